"""Models of how stored values behave when operations run one at a time. The linearizability checker compares
recorded results with them.

There are models for a plain register and for a `Cell`, a value that only a lock's latest holder may write.

A model's state is an immutable tuple. The method ``step`` returns the state after an operation, or None if
the recorded result is impossible in that state. The method ``silent`` tells whether an operation never
changes the state, like a read.
"""

from __future__ import annotations

import json
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from ..history import Event

DONE, REFUSED, UNKNOWN = "done", "refused", "unknown"


@dataclass(eq=False, slots=True)
class HistoryOperation:
    """One read or write that a client made during a test. ``call`` and ``end`` are the log entries
    for its start and its end.
    """

    call: Event
    end: Event | None
    # `DONE` if this read or write succeeded, `REFUSED` if the server rejected it, or `UNKNOWN` if it may or may not
    # have taken effect.
    outcome: str
    op: str
    value: Hashable
    answer: Hashable
    """The value that this operation returned to the client, such as the result of a read."""
    answers: bool
    """Whether this operation succeeded and its return value was recorded. If not, the field
    ``answer`` is meaningless.
    """
    version: int | None
    token: int | None
    fence: ModelFence | None = None
    """The lock holder's permission to write that this operation uses. It is set only for values
    that are protected by a lock.

    A holder gets its permission with an operation called "open". For that operation, this is the
    permission that it asks for.
    """


class ModelFence(NamedTuple):
    """The credentials that a lock holder sends with a write, as the linearizability checker models them."""

    token: int  # the lock holder's fencing token
    claim: str  # the id of the holder's lock request
    # A lock holder can get several write handles for the same data. They are numbered from 1, and only
    # the newest handle may write.
    opening: int


NO_FENCE = ModelFence(0, "", 0)
State = tuple[Any, ...]


class Model(Protocol):
    """A sequential specification of one kind of stored value, such as a register. The linearizability checker tests
    recorded results against it.
    """

    # The names of the operations, such as "read", that this model supports in a linearizability check.

    ops: frozenset[str]

    def initial(self) -> State:
        """Return the state that a stored value has before any operation. The linearizability
        check starts from this state.
        """
        ...

    def prepare(self, operations: Sequence[HistoryOperation]) -> None:
        """Let this model preview all recorded ``operations`` before the linearizability check starts. Call
        this before any other method.

        A model can use the preview to find shortcuts. For example, a register that is only ever
        incremented is faster to check.
        """
        ...

    def silent(self, operation: HistoryOperation) -> bool:
        """Return whether ``operation`` is read-only, for the purposes of a linearizability check."""
        ...

    def step(self, state: State, operation: HistoryOperation) -> State | None:
        """Apply a recorded operation to the model's ``state``, and return the new state. Return None if the operation
        could not have returned its recorded result in that state.
        """
        ...

    def over(self, state: State, operation: HistoryOperation) -> bool:
        """Return whether ``operation`` can never happen once the stored value has reached ``state``.

        For example, a counter that only rises can never be read as 3 once it has reached 5. The linearizability checker
        uses this to cut its search short.

        If in doubt, return False. That only slows the check, whereas a wrong True can falsify its result.
        """
        ...

    def describe(self, state: State) -> str:
        """Return a stored value's ``state`` as text, such as "value 3", for the report of a
        linearizability violation.
        """
        ...


class RegisterModel:
    """The expected behaviour of a simple value that clients write, read, increment, or compare and set."""

    # The operation `cas` (compare-and-set) writes only if the current value equals `expects`, and returns whether it
    # wrote. `incr` returns the new value. An operation that was refused leaves the value unchanged.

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
        op, (stands,) = operation.op, state
        if op == "read":
            return state if stands == operation.answer else None
        if op == "write":
            return (operation.value,)
        if op == "incr":
            raised = (stands or 0) + 1
            return (raised,) if not operation.answers or operation.answer == raised else None
        did = stands == freeze(operation.call.get("expects"))
        if operation.answers and operation.answer != did:
            return None
        return (operation.value,) if did else state

    def over(self, state: State, operation: HistoryOperation) -> bool:
        if not self.only_rises or operation.outcome != DONE or type(operation.answer) is not int:
            return False
        return (state[0] or 0) > operation.answer - (operation.op == "incr")

    def describe(self, state: State) -> str:
        return f"value {json.dumps(state[0])}"


class FencedRegisterModel(RegisterModel):
    """A model, for linearizability checks, of a stored value that refuses reads and writes
    with outdated fencing tokens.
    """

    # The operations `fenced write` and `fenced read` carry a fencing token, and succeed only if no higher token was
    # used before. Other operations are never refused.

    ops = RegisterModel.ops | {"fenced write", "fenced read"}

    def initial(self) -> State:
        return (None, 0)

    def step(self, state: State, operation: HistoryOperation) -> State | None:
        value, token = state
        if operation.op not in ("fenced write", "fenced read"):
            stands = super().step((value,), operation)
            return None if stands is None else (*stands, token)
        if operation.outcome == REFUSED:
            return state
        own = operation.call["token"]
        if own < token or (operation.answers and operation.answer != value):
            return None
        return (operation.value if operation.op == "fenced write" else value, own)

    def describe(self, state: State) -> str:
        return f"{super().describe(state)}, token {state[1]}"


class CellModel:
    """The linearizability checker's model of a cell. A cell is a stored value that is guarded by a lock, and only that
    lock's latest holder may write it.
    """

    # The operations that a test can record for a value that is protected by a lock. "open" makes the caller the only
    # permitted writer, "put" writes, and "read" reads. "drop" means that the servers lost the value.

    ops = frozenset({"open", "put", "read", "drop"})

    def __init__(self) -> None:
        self.drops = False
        self.bump = 1

    def initial(self) -> State:
        return (NO_FENCE, 0, None)

    def prepare(self, operations: Sequence[HistoryOperation]) -> None:
        self.drops = any(operation.op == "drop" for operation in operations)
        self.bump = int(any(operation.version is not None for operation in operations))
        # A client gets write access with an "open" call, and each logged write names that call's id. This maps the id
        # to the call's fencing token and related ids.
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
        fence: ModelFence = state[0]
        version: int = state[1]
        value = state[2]
        op, own = operation.op, operation.fence
        if op == "open":
            assert own is not None
            newer = _is_older(fence, own)
            if operation.outcome == REFUSED:
                return None if newer or own == fence else state
            if newer:
                state = own, version + self.bump, value
            elif own != fence:
                return None
            return state if _agrees(operation, state) else None
        if op == "put":
            if operation.outcome == REFUSED:
                return state if own != fence else None
            if own not in (None, fence):
                return None
            state = fence, version + self.bump, value if operation.value is None else operation.value
            return state if operation.version in (None, state[1]) else None
        if op == "read":
            if operation.outcome == REFUSED:
                return state if own != fence else None
            if own not in (None, fence) or operation.token not in (None, fence.token):
                return None
            return state if _agrees(operation, state) else None
        return state if operation.outcome == REFUSED else self.initial()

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


def _is_older(one: ModelFence, other: ModelFence) -> bool:
    """Return whether the write handle ``one`` is older than ``other``.

    The handle with the lower fencing token is older. If both come from the same lease, the one that
    was opened first is older.
    """
    return one.token < other.token or (one[:2] == other[:2] and one.opening < other.opening)


def _agrees(operation: HistoryOperation, state: State) -> bool:
    return operation.version in (None, state[1]) and (not operation.answers or operation.answer == state[2])


def freeze(value: Any) -> Hashable:
    """Convert a JSON value to a hashable one: lists and objects become text."""
    return json.dumps(value, sort_keys=True) if isinstance(value, (list, dict)) else value
