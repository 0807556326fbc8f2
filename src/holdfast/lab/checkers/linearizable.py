"""Checks that the operations that a test recorded for each key are linearizable (Herlihy and Wing).

The results that clients got must be possible if each operation took effect at one moment between its call and its
reply. The module `order_search` looks for such an order. Operations that did not succeed are treated as follows:

* Unknown outcome, or the process died: the operation may take effect at any time after its call, or never.
* Failed with an error, and without effect: the operation is left out.
* Refused by the server: the operation changed nothing. At some moment during the call, the key's state must
  have justified the refusal.

The operation "open" is an exception. A lock holder calls it to become the only writer of a value. Even a refused "open"
may have been in effect for a while. For example, A's "open" succeeds, but the reply is lost. Then a newer holder B
opens the value. A retries and is refused, although it was the writer until B came.

The search for one key gives up without a decision after `MOST_STEPS` steps, which takes some seconds.
"""

from collections.abc import Callable, Iterable

from ..history import OUTCOMES, Event
from .holders import Name, text
from .models import (
    DONE,
    REFUSED,
    UNKNOWN,
    CellModel,
    FencedRegisterModel,
    HistoryOperation,
    Model,
    RegisterModel,
    freeze,
    unanswered,
)
from .order_search import MOST_STEPS, DeadEnd, GaveUp, search
from .verdict import Verdict

MODELS: tuple[Callable[[], Model], ...] = (CellModel, RegisterModel, FencedRegisterModel)
SHOWN_STATES = 3


def check(events: Iterable[Event], most_steps: int = MOST_STEPS) -> Verdict:
    """Check that the operations recorded in ``events`` are linearizable, separately for each key.

    This searches for a sequential order of the key's operations that explains all their results. If the search takes
    more than ``most_steps`` steps, it gives up and reports the key as undecided.
    """
    verdict = Verdict("linearizable")
    for key, operations in by_key(events).items():
        ops = {operation.op for operation in operations}
        model = next((model for make in MODELS if ops <= (model := make()).ops), None)
        if model is None:
            continue
        try:
            stuck = search(model, operations, most_steps)
        except GaveUp:
            verdict.undecided.append(
                f"{text(key)}: checking {len(operations)} operations would take more than {most_steps:,} "
                "steps: use fewer clients at once, or record the value's version with each result"
            )
            continue
        verdict.checked += len(operations)
        if stuck is not None:
            verdict.add("not linearizable", _contradiction(model, key, stuck), *_proof(stuck))
    return verdict


def by_key(events: Iterable[Event]) -> dict[Name, list[HistoryOperation]]:
    """Pair calls and outcomes into operations, by key.

    Failed operations and unanswered reads say nothing, and are left out.
    """
    keys: dict[Name, list[HistoryOperation]] = {}
    pending: dict[Name, HistoryOperation] = {}
    for event in events:
        what = event["what"]
        if what == "call":
            operation = pending[event["id"]] = unanswered(event, event["op"], freeze(event.get("value")))
            keys.setdefault(event["key"], []).append(operation)
        elif what in OUTCOMES and (ended := pending.pop(event["id"], None)) is not None:
            ended.end = event
            ended.outcome = what
            ended.answer = freeze(event.get("value"))
            ended.answers = what == DONE and "value" in event
            ended.version = event.get("version")
            ended.token = event.get("token")
    return {key: list(filter(_says_something, operations)) for key, operations in keys.items()}


def _says_something(operation: HistoryOperation) -> bool:
    is_unanswered_read = operation.outcome == UNKNOWN and operation.op == "read"
    return operation.outcome != "failed" and not is_unanswered_read


def _contradiction(model: Model, key: Name, stuck: DeadEnd) -> str:
    """Return the error message for a linearizability violation on ``key``. It names the operation whose result was
    impossible, and lists the key's possible states before that operation.
    """
    operation = stuck.operation
    states = "; or ".join(map(model.describe, stuck.states[:SHOWN_STATES]))
    more = f"; or {len(stuck.states) - SHOWN_STATES} more" if len(stuck.states) > SHOWN_STATES else ""
    caveat = (
        f", no matter which of the {len(stuck.open)} operations pending at that time took effect" if stuck.open else ""
    )
    return (
        f"impossible result: {operation.call['who']}'s {operation.op} of {text(key)} was "
        f"{_answer(operation)}. That cannot be explained{caveat}: the key's state before it was {states}{more}"
    )


def _answer(operation: HistoryOperation) -> str:
    if operation.outcome == REFUSED:
        return "refused"
    end = operation.end or {}
    results = [f"{name} {end[name]!r}" for name in ("value", "version", "token") if name in end]
    return "answered with " + ", ".join(results) if results else "done"


def _proof(stuck: DeadEnd) -> list[Event]:
    """Return the evidence for a linearizability violation: the recorded call and reply events of the
    operations involved, sorted by time.
    """
    involved = {
        id(event): event
        for operation in (*stuck.before, *stuck.open, stuck.operation)
        for event in (operation.call, operation.end)
        if event
    }
    return sorted(involved.values(), key=lambda event: event["at"])
