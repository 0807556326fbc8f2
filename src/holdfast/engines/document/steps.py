"""The instructions that a lock operation on a document store can yield: call the store, sleep,
or wait for a turn to write.

Each operation is a generator that does no I/O. Its caller carries out the instructions.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, NamedTuple, TypeVar

T = TypeVar("T")


class Call(NamedTuple):
    """A description of one call to a document store: the name of the method, and its arguments."""

    method: str
    args: tuple[Any, ...]


class Pause(NamedTuple):
    """An instruction that an operation yields in order to sleep for ``pause_s`` seconds before its next
    call to the document store.
    """

    pause_s: float


class WriteTurn(NamedTuple):
    """An instruction that means "wait for my turn to write to the queue of the lock ``address``".

    Lock operations are generators, and yield this instruction before they write. Their caller should then wait until
    the same client's other operations on that queue have ended. It should also hold back new ones until this operation
    ends. Taking turns only avoids write conflicts, and is not needed for correctness.
    """

    address: str
    is_urgent: bool


Step = Call | Pause | WriteTurn

Steps = Generator[Step, Any, T]
"""An operation that yields steps, receives the replies, and returns a result."""

Ask = Callable[..., Steps[Any]]
"""Takes the name of a store's method and its arguments, and returns the operation that calls it."""
