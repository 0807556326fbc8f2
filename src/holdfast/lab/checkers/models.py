"""Sequential models of registers and cells, for the linearizability checker. A state is an immutable tuple.

- A cell has ``open`` (``token``; also ``claim`` and ``opening`` if a lease opens it again), ``put`` (``value``;
  ``under``, the id of the ``open``; optionally ``expects``, a version), ``read`` and ``drop``. An ``open`` needs a
  newer token or opening, and a ``put`` needs the latest ``open``. Both raise the version by one. Entries are not
  checked. A ``put`` with ``expects`` must be refused at any other version: after a failover, two processes can share
  one opening.
- A register has ``write``, ``read``, ``cas`` (``expects``, ``value``), ``incr``, and with a ``token`` also ``fenced
  write`` and ``fenced read``.
"""

import json
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol, override

from ..history import Event

DONE = "done"
REFUSED = "refused"
UNKNOWN = "unknown"


@dataclass(eq=False, slots=True)
class HistoryOperation:
    """One operation, with the events of its call and its end."""

    call: Event
    end: Event | None
    # `DONE`, `REFUSED` or `UNKNOWN`.
    outcome: str
    op: str
    value: Hashable
    answer: Hashable
    answers: bool
    """Whether the operation succeeded and its result was recorded. If not, ``answer`` is meaningless."""
    version: int | None
    token: int | None
    fence: ModelFence | None = None
    """On a cell: the opening that the operation uses or, for "open", asks for."""


def unanswered(call: Event, op: str, value: Hashable, fence: ModelFence | None = None) -> HistoryOperation:
    """Return an operation whose outcome is unknown."""
    return HistoryOperation(
        call=call, end=None, outcome=UNKNOWN, op=op, value=value, answer=None, answers=False, version=None, token=None,
        fence=fence,
    )  # fmt: skip


class ModelFence(NamedTuple):
    """An opening of a cell under a lease."""

    token: int
    claim: str
    # The openings under one lease are numbered from 1, and only the newest may write.
    opening: int


NO_FENCE = ModelFence(0, "", 0)
type State = tuple[Any, ...]


class Model(Protocol):
    """A sequential specification of one kind of value."""

    ops: frozenset[str]

    def initial(self) -> State:
        """Return the state before any operation."""
        ...

    def prepare(self, operations: Sequence[HistoryOperation]) -> None:
        """Look at all operations, for example to find shortcuts. Call this before any other method."""
        ...

    def silent(self, operation: HistoryOperation) -> bool:
        """Return whether ``operation`` never changes the state."""
        ...

    def step(self, state: State, operation: HistoryOperation) -> State | None:
        """Return the state after ``operation``, or None if its result is impossible in ``state``."""
        ...

    def over(self, state: State, operation: HistoryOperation) -> bool:
        """Return whether ``operation`` can never happen after ``state``, as a rising counter at 5 is never read as 3.

        In doubt, return False. That only slows the search, whereas a wrong True can falsify its result.
        """
        ...

    def describe(self, state: State) -> str:
        """Return ``state`` as text for a report, such as "value 3"."""
        ...


class RegisterModel:
    """A value that clients write, read, increment, or compare and set.

    ``cas`` writes only if the value equals ``expects``, and returns whether it wrote. ``incr`` returns the new value.
    """

    ops = frozenset({"write", "read", "cas", "incr"})

    def __init__(self) -> None:
        self.only_rises = False

    def initial(self) -> State:
        return (None,)

    def prepare(self, operations: Sequence[HistoryOperation]) -> None:
        self.only_rises = all(operation.op in ("incr", "read") for operation in operations)

    def silent(self, operation: HistoryOperation) -> bool:
        return operation.op == "read" or operation.outcome == REFUSED

    def step(self, state: State, operation: HistoryOperation) -> State | None:
        if operation.outcome == REFUSED:
            return state
        op = operation.op
        (stored,) = state
        if op == "read":
            return state if stored == operation.answer else None
        if op == "write":
            return (operation.value,)
        if op == "incr":
            raised = (stored or 0) + 1
            return (raised,) if not operation.answers or operation.answer == raised else None
        wrote = stored == freeze(operation.call.get("expects"))
        if operation.answers and operation.answer != wrote:
            return None
        return (operation.value,) if wrote else state

    def over(self, state: State, operation: HistoryOperation) -> bool:
        if not self.only_rises or operation.outcome != DONE or type(operation.answer) is not int:
            return False
        return (state[0] or 0) > operation.answer - (operation.op == "incr")

    def describe(self, state: State) -> str:
        return f"value {json.dumps(state[0])}"


class FencedRegisterModel(RegisterModel):
    """A register with a fence: ``fenced write`` and ``fenced read`` succeed only if no higher token was used before."""

    ops = RegisterModel.ops | {"fenced write", "fenced read"}

    @override
    def initial(self) -> State:
        return (None, 0)

    @override
    def step(self, state: State, operation: HistoryOperation) -> State | None:
        value, token = state
        if operation.op not in ("fenced write", "fenced read"):
            after = super().step((value,), operation)
            return None if after is None else (*after, token)
        if operation.outcome == REFUSED:
            return state
        own = operation.call["token"]
        if own < token or (operation.answers and operation.answer != value):
            return None
        return (operation.value if operation.op == "fenced write" else value, own)

    @override
    def describe(self, state: State) -> str:
        return f"{super().describe(state)}, token {state[1]}"


class CellModel:
    """A cell. The operation "drop" means that the engine lost it."""

    ops = frozenset({"open", "put", "read", "drop"})

    def __init__(self) -> None:
        self.drops = False
        self.bump = 1

    def initial(self) -> State:
        return (NO_FENCE, 0, None)

    def prepare(self, operations: Sequence[HistoryOperation]) -> None:
        self.drops = any(operation.op == "drop" for operation in operations)
        # If no result has a version, the model does not count versions. Fewer states differ then.
        self.bump = int(any(operation.version is not None for operation in operations))
        # By the id of the "open" call, which later operations name in `under`.
        fences: dict[Any, ModelFence] = {}
        numbers: dict[tuple[int, str], int] = {}
        for operation in operations:
            call = operation.call
            if operation.op == "open":
                lease = call.get("token") or 0, str(call.get("claim", call["who"]))
                numbers[lease] = numbers.get(lease, 0) + 1
                fence = ModelFence(*lease, call.get("opening") or numbers[lease])
                operation.fence = fences[call["id"]] = fence
            elif (opening := call.get("under")) is not None:
                operation.fence = fences.get(opening, NO_FENCE)

    def silent(self, operation: HistoryOperation) -> bool:
        return operation.op == "read" or operation.outcome == REFUSED

    def step(self, state: State, operation: HistoryOperation) -> State | None:
        if operation.op == "open":
            return self._open(state, operation)
        if operation.op == "put":
            return self._put(state, operation)
        if operation.op == "read":
            return self._read(state, operation)
        return state if operation.outcome == REFUSED else self.initial()

    def _open(self, state: State, operation: HistoryOperation) -> State | None:
        fence, version, value = state
        assert operation.fence is not None
        is_newer = _is_older(fence, operation.fence)
        is_allowed = is_newer or operation.fence == fence  # an open may be repeated, and then changes nothing
        if operation.outcome == REFUSED:
            return None if is_allowed else state
        if not is_allowed:
            return None
        after = (operation.fence, version + self.bump, value) if is_newer else state
        return after if _agrees(operation, after) else None

    def _put(self, state: State, operation: HistoryOperation) -> State | None:
        fence, version, _ = state
        is_outdated = operation.call.get("expects", version) != version
        if operation.outcome == REFUSED:
            return state if operation.fence != fence or is_outdated else None
        if operation.fence not in (None, fence) or is_outdated:
            return None
        version += self.bump
        if operation.version not in (None, version):
            return None
        return fence, version, state[2] if operation.value is None else operation.value

    def _read(self, state: State, operation: HistoryOperation) -> State | None:
        fence: ModelFence = state[0]
        if operation.outcome == REFUSED:
            return state if operation.fence != fence else None
        if operation.fence not in (None, fence) or operation.token not in (None, fence.token):
            return None
        return state if _agrees(operation, state) else None

    def over(self, state: State, operation: HistoryOperation) -> bool:
        if self.drops or operation.outcome == REFUSED:
            return False
        fence: ModelFence = state[0]
        version: int = state[1]
        own = operation.fence
        if operation.version is not None and version > operation.version - (operation.op == "put"):
            return True
        if own is None:
            return False
        return _is_older(own, fence) or (operation.op == "open" and operation.outcome == UNKNOWN and own == fence)

    def describe(self, state: State) -> str:
        fence, version, value = state
        opened = f"opened {fence.opening} under token {fence.token}" if fence.token else "never opened"
        return f"value {json.dumps(value)}, version {version}, {opened}"


def _is_older(fence: ModelFence, other: ModelFence) -> bool:
    """Compare by token and, under the same lease, by opening."""
    is_same_lease = fence.token == other.token and fence.claim == other.claim
    return fence.token < other.token or (is_same_lease and fence.opening < other.opening)


def _agrees(operation: HistoryOperation, state: State) -> bool:
    return operation.version in (None, state[1]) and (not operation.answers or operation.answer == state[2])


def freeze(value: Any) -> Hashable:
    """Convert a JSON value to a hashable one: lists and objects become text."""
    return json.dumps(value, sort_keys=True) if isinstance(value, (list, dict)) else value
