"""Checks that the results of racing calls of Django's cache are ones that one Redis could give.

Some order of each key's calls must explain them: they must be linearizable. A call that has raised `Unavailable` must
have had no effect. After `OutcomeUnknown`, it may take effect at any later time, or never.

The cache differs from one Redis in two ways. A key whose results are right but for these is counted, and is no failure:

* **A ``delete`` also replaces an earlier ``set`` that is still on its way.** It has not seen that value, so it may
  return False. Its effect is still checked, and True has no such excuse.
* **A write returns once one node has it.** While a ``set`` or ``delete`` that has returned is on its way to the other
  node, another process can read the earlier value there. The writer's own reads have no such excuse.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field, replace

from holdfast.lab.checkers.linearizable import by_key
from holdfast.lab.checkers.models import DONE, UNKNOWN, HistoryOperation, State
from holdfast.lab.checkers.order_search import DeadEnd, search
from holdfast.lab.history import Event


@dataclass
class Outcome:
    """What a history has shown."""

    calls: int
    errors: int
    failures: list[str] = field(default_factory=list[str])
    """A report for each key with a wrong result."""
    inexact_deletes: int = 0
    """How many keys need the excuse for the result of ``delete``."""
    early_reads: int = 0
    """How many keys need the excuse for a write that is on its way."""


class OneRedis:
    """A key that holds a number, or None while it is missing. No value expires."""

    ops = frozenset({"add", "delete", "get", "incr", "set", "touch"})

    def initial(self) -> State:
        return (None,)

    def prepare(self, operations: Sequence[HistoryOperation]) -> None:
        pass

    def silent(self, operation: HistoryOperation) -> bool:
        return operation.op in ("get", "touch")

    def step(self, state: State, operation: HistoryOperation) -> State | None:
        stored, result = _execute(operation.op, state[0], operation.value)
        is_possible = not operation.answers or operation.answer == result
        return (stored,) if is_possible else None

    def over(self, state: State, operation: HistoryOperation) -> bool:
        return False

    def describe(self, state: State) -> str:
        return "missing" if state[0] is None else str(state[0])


def _execute(verb: str, stored: int | None, value: Hashable) -> tuple[Hashable, Hashable]:
    """Return the key's value after a call, and the call's result. That of ``incr`` is None if the key is missing."""
    match verb, stored:
        case "add", None:
            return value, True
        case "add", _:
            return stored, False
        case "delete", _:
            return None, stored is not None
        case "incr", int():
            return stored + 1, stored + 1
        case "set", _:
            return value, None
        case "touch", _:
            return stored, stored is not None
        case _:
            return stored, stored


def judge(history: list[Event]) -> Outcome:
    """Look for results that one Redis could not give.

    An event's ``at`` is its position in the history, and ``time_s`` its time. The end of a successful call has
    ``arrives_s``, the time by which all its requests reach their servers.
    """
    calls = sum(event["what"] == "call" for event in history)
    outcome = Outcome(calls, errors=sum("error" in event for event in history))
    for operations in by_key(history).values():
        if search(OneRedis(), operations) is None:
            continue
        promised = [replace(one, answers=False) if _is_raced_delete(one, operations) else one for one in operations]
        if search(OneRedis(), promised) is None:
            outcome.inexact_deletes += 1
        elif dead_end := search(OneRedis(), [one for one in promised if not _is_early_read(one, operations)]):
            outcome.failures.append(_report(dead_end))
        else:
            outcome.early_reads += 1
    return outcome


def _is_raced_delete(operation: HistoryOperation, operations: list[HistoryOperation]) -> bool:
    """Return whether this is a ``delete`` that found no value while another process's ``set`` was under way."""
    if operation.op != "delete" or operation.answer is not False:
        return False
    writes = (other for other in _of_others(operation, operations) if other.op == "set")
    earlier = (write for write in writes if write.call["at"] < _end(operation)["at"])
    return any(write.outcome == UNKNOWN or _is_unfinished(write, operation.call) for write in earlier)


def _is_early_read(operation: HistoryOperation, operations: list[HistoryOperation]) -> bool:
    """Return whether this is a ``get`` that began after another process's write had returned, but had not arrived."""
    if operation.op != "get":
        return False
    writes = (other for other in _of_others(operation, operations) if other.op in ("set", "delete"))
    returned = (write for write in writes if write.outcome == DONE and _end(write)["at"] < operation.call["at"])
    return any(_is_unfinished(write, operation.call) for write in returned)


def _of_others(operation: HistoryOperation, operations: list[HistoryOperation]) -> list[HistoryOperation]:
    return [other for other in operations if other.call["who"] != operation.call["who"]]


def _is_unfinished(write: HistoryOperation, moment: Event) -> bool:
    """Return whether ``write`` had yet to return at ``moment``, or to reach one of its nodes."""
    end = _end(write)
    return moment["at"] < end["at"] or moment["time_s"] < end["arrives_s"]


def _end(operation: HistoryOperation) -> Event:
    assert operation.end is not None, "no process dies during a call"
    return operation.end


def _report(dead_end: DeadEnd) -> str:
    states = " or ".join(sorted(map(OneRedis().describe, dead_end.states)))
    involved = sorted((*dead_end.before, *dead_end.open, dead_end.operation), key=lambda other: other.call["at"])
    headline = f"wrong: {_describe(dead_end.operation)}, although {dead_end.operation.call['key']} was {states}"
    return "\n    ".join((headline, *map(_describe, involved)))


def _describe(operation: HistoryOperation) -> str:
    call = operation.call
    end = _end(operation)
    argument = "" if operation.value is None else operation.value
    result = f"returned {operation.answer}" if operation.outcome == DONE else "has an unknown outcome"
    return f"{call['who']}'s {operation.op}({argument}) from {call['time_s']:.4f} to {end['time_s']:.4f} s {result}"
