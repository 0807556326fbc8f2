"""Defines the instructions that a lock operation can yield to the code that runs it.

Each operation is a generator that does no I/O itself. It yields an instruction to call the database, to sleep, or to
wait until the same client's other writes to a lock are done.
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
    """A request to sleep for ``pause_s`` seconds. Generators that do no I/O themselves yield it, and
    their caller does the sleeping.
    """

    pause_s: float


class WriteTurn(NamedTuple):
    """A request to take an in-process mutex before updating the database record of the lock named ``address``.

    An operation such as acquiring the lock yields this request, and then holds the mutex until it finishes.
    So one client's threads or tasks write one at a time. That only saves compare-and-swap retries, and is
    not needed for correctness.
    """

    address: str
    is_urgent: bool


Step = Call | Pause | WriteTurn

Steps = Generator[Step, Any, T]
"""A database operation, written as a generator. It yields instructions such as "call the database" or "sleep", receives
their results, and finally returns a ``T``.
"""

Ask = Callable[..., Steps[Any]]
"""A function through which a generator calls the database, as in ``yield from ask("read", key)``. It takes the name of
a `DocumentStore` method, and that method's arguments.
"""
