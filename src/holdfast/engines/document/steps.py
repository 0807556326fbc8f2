"""The steps of an operation on a store. An operation yields them, and its caller executes them."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, NamedTuple, TypeVar

T = TypeVar("T")


class Call(NamedTuple):
    """A call to the store that keeps the locks."""

    method: str
    args: tuple[Any, ...]


class Pause(NamedTuple):
    """A pause before the next call to a store."""

    pause_s: float


class WriteTurn(NamedTuple):
    """A hint to wait until no other operation of this client changes a queue. The turn ends with the operation."""

    address: str
    is_urgent: bool


Step = Call | Pause | WriteTurn

Steps = Generator[Step, Any, T]
"""An operation that yields steps, receives the replies, and returns a result."""

Ask = Callable[..., Steps[Any]]
"""Takes the name of a store's method and its arguments, and returns the operation that calls it."""
