"""The steps of an operation on a store. An operation yields them, and its caller executes them."""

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
    """A request for exclusive access, within one client, to the lock queue at ``address``. An operation (a generator)
    yields it before it writes to that queue.

    The code that runs the operation should wait until the client's other operations on that queue have ended, and hold
    back new ones until this one ends. This only avoids write conflicts, and is not needed for correctness.
    """

    address: str
    is_urgent: bool


Step = Call | Pause | WriteTurn

Steps = Generator[Step, Any, T]
"""An operation that yields steps, receives the replies, and returns a result."""

Ask = Callable[..., Steps[Any]]
"""Takes the name of a store's method and its arguments, and returns the operation that calls it."""
