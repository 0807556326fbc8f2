"""Runs engine operations that are written as generators.

An operation does no I/O itself. It yields requests, and receives the replies as the result of ``yield``. So the same
operation works with blocking connections (`run`) and with asyncio connections (`run_async`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Sequence
from typing import Any, TypeVar

from ...contract import Request
from ...errors import HoldfastError

T = TypeVar("T")
Q = TypeVar("Q")
R = TypeVar("R")

Operation = Generator[Sequence[Any], list[Any], Any]

AT_ONCE = 100
"""The maximum number of engine operations in one batch. The requests of a batch are sent to the server together."""


def run(operation: Generator[Q, R, T], exchange: Callable[[Q], R]) -> T:
    """Run a generator that yields requests: send each request with ``exchange``, and return the generator's result."""
    try:
        requests = next(operation)
        while True:
            requests = operation.send(exchange(requests))
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    finally:
        operation.close()


async def run_async(operation: Generator[Q, R, T], exchange: Callable[[Q], Awaitable[R]]) -> T:
    """Run the generator ``operation`` to its end, and return its result.

    For each request that it yields, await ``exchange(request)`` and send the reply back into the generator.
    """
    try:
        requests = next(operation)
        while True:
            requests = operation.send(await exchange(requests))
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    finally:
        operation.close()


def as_operation(request: Request[T]) -> Generator[Sequence[Any], Sequence[Any], T]:
    """Wrap ``request`` in a generator that leaves the I/O to its caller.

    The generator yields the request, and the caller passes the server's reply back in with ``send()``. That reply
    becomes the generator's return value.
    """
    body: Any = request.body
    if callable(body):
        return request.parse((yield from body()))  # pyright: ignore[reportGeneralTypeIssues]
    (result,) = yield [request]
    if isinstance(result, Exception):
        raise result
    return result  # type: ignore[no-any-return]


def in_batches(operations: Sequence[T]) -> Iterator[Sequence[T]]:
    """Split a list of database operations into batches, each to be sent to the server together.

    The first operation gets a batch to itself, because the others may depend on it. For example, it may create an
    etcd lease that they share.
    """
    yield operations[:1]
    for start in range(1, len(operations), AT_ONCE):
        yield operations[start : start + AT_ONCE]


class ParallelOperations:
    """A group of generators that each yield requests to a server. They are advanced in lockstep, so that their
    requests can be sent as one batch.
    """

    # To use this class, send `self.requests` to the server and pass the replies to `receive`. Repeat until no requests
    # are left. `self.results` then has each operation's return value or exception.

    def __init__(self, operations: Iterable[Operation]) -> None:
        self._operations = list(operations)
        self.results: list[Any] = [None] * len(self._operations)
        self.requests: list[Any] = []
        # Several generators add their server requests to the one list `self.requests`. To route the replies back, keep
        # a pair (generator's index, number of requests) for each unfinished generator.
        self._counts: list[tuple[int, int]] = []
        self._advance([(index, None) for index in range(len(self._operations))])

    def receive(self, replies: list[Any]) -> None:
        """Distribute the server's ``replies`` to a batch of requests among the operations that made those requests.

        Each operation is a generator. It is resumed with its own replies, and runs until its next request or its end.
        """
        shares: list[tuple[int, list[Any] | None]] = []
        start = 0
        for index, count in self._counts:
            shares.append((index, replies[start : start + count]))
            start += count
        self._advance(shares)

    def _advance(self, shares: list[tuple[int, list[Any] | None]]) -> None:
        self.requests, self._counts = [], []
        for index, replies in shares:
            try:
                requests = self._operations[index].send(replies)  # type: ignore[arg-type]
            except StopIteration as end:
                self.results[index] = end.value
            except HoldfastError as error:
                self.results[index] = error
            else:
                self._add(index, requests)

    def _add(self, index: int, requests: Sequence[Any]) -> None:
        self.requests += requests
        self._counts.append((index, len(requests)))
