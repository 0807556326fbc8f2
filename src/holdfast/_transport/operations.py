"""Runs operations on blocking connections (`run`) and on those of asyncio (`run_async`)."""

from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Sequence
from typing import Any

from .._insides.interruptions import raise_interruption
from ..errors import HoldfastError
from ..model import Request

type Operation = Generator[Sequence[Any], list[Any], Any]

AT_ONCE = 100
"""The most operations whose requests are sent together."""


def run[Q, R, T](operation: Generator[Q, R, T], exchange: Callable[[Q], R]) -> T:
    """Send each request of an operation with ``exchange``, and return its result."""
    try:
        requests = next(operation)
        while True:
            requests = operation.send(exchange(requests))
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    finally:
        operation.close()


async def run_async[Q, R, T](operation: Generator[Q, R, T], exchange: Callable[[Q], Awaitable[R]]) -> T:
    """Do what `run` does, but await ``exchange``."""
    try:
        requests = next(operation)
        while True:
            requests = operation.send(await exchange(requests))
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    finally:
        operation.close()


def unwrap(reply: Any) -> Any:
    """Return a reply unchanged, or raise it if it is an exception."""
    if isinstance(reply, Exception):
        raise reply
    return reply


def each_outcome[T](call: Callable[..., T], *columns: Iterable[Any]) -> list[T | Exception]:
    """Do as `map` does, but return a `HoldfastError` in place of the result of a call that raises it."""
    outcomes: list[T | Exception] = []
    for arguments in zip(*columns, strict=True):
        try:
            outcomes.append(call(*arguments))
        except HoldfastError as error:
            raise_interruption(error)
            outcomes.append(error)
    return outcomes


def operation_on[T](link: object, request: Request[T]) -> Generator[Sequence[Any], list[Any], T]:
    """Return the operation of a request whose body takes a link. Its result is parsed."""
    start: Callable[[object], Operation] = request.body  # type: ignore[assignment]
    return request.parse((yield from start(link)))


def as_operation[T](request: Request[T]) -> Generator[Sequence[Any], Sequence[Any], T]:
    """Return the operation that sends one request."""
    if callable(request.body):
        start: Callable[[], Generator[Sequence[Any], Sequence[Any], object]] = request.body  # pyright: ignore[reportAssignmentType]
        return request.parse((yield from start()))
    (result,) = yield [request]
    return unwrap(result)  # type: ignore[no-any-return]


def in_batches[T](operations: Sequence[T]) -> Iterator[Sequence[T]]:
    """Split operations into batches. The first is alone, since the others may need it, as for a lease of etcd."""
    yield operations[:1]
    for start in range(1, len(operations), AT_ONCE):
        yield operations[start : start + AT_ONCE]


class ParallelOperations:
    """Operations that advance in lockstep, so that their requests are sent as one batch.

    Send ``requests`` and pass the replies to `receive`, until none are left. ``results`` then has each operation's
    value or exception.
    """

    def __init__(self, operations: Iterable[Operation]) -> None:
        self._operations = list(operations)
        self.results: list[Any] = [None] * len(self._operations)
        self.requests: list[Any] = []
        # The index of each unfinished operation, and the number of its requests.
        self._counts: list[tuple[int, int]] = []
        self._advance([(index, None) for index in range(len(self._operations))])

    def receive(self, replies: list[Any]) -> None:
        """Resume each operation with its own replies."""
        shares: list[tuple[int, list[Any] | None]] = []
        start = 0
        for index, count in self._counts:
            shares.append((index, replies[start : start + count]))
            start += count
        self._advance(shares)

    def _advance(self, shares: list[tuple[int, list[Any] | None]]) -> None:
        self.requests = []
        self._counts = []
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
