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
    """A pause before the next call to a store."""

    pause_s: float


class WriteTurn(NamedTuple):
    """A step that an operation yields before it changes a lock's queue, so that one client's operations do
    not compete with each other.

    It asks the caller to wait until no other operation of this client is changing that queue, and then to keep the
    others waiting until this operation ends. It is only a hint.
    """

    address: str
    is_urgent: bool


Step = Call | Pause | WriteTurn

Steps = Generator[Step, Any, T]
"""An operation that yields steps, receives the replies, and returns a result."""

Ask = Callable[..., Steps[Any]]
"""Takes the name of a store's method and its arguments, and returns the operation that calls it."""
