"""Sending requests to one Redis server from coroutines. The clock and the connections come from outside."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol

from ..._transport.operations import ParallelOperations, as_operation, run_async
from ..._transport.redis.protocol import MAX_RESENDS, Command, pack_body, to_resend
from ..._util.clock import SHORTEST_TIMEOUT_S
from ...contract import Request
from ...errors import HoldfastError
from .links import RedisLinkBase, commands_of
from .queries import RedisBody, Steps


class Connection(Protocol):
    """A connection that many tasks share. It returns a failure as an exception in place of the reply."""

    @property
    def closed(self) -> bool: ...

    def send_soon(self, payload: bytes, timeout_s: float) -> Awaitable[Any]: ...

    def exchange(self, payload: bytes, count: int, timeout_s: float) -> Awaitable[list[Any]]: ...


class AsyncRedisCalls[C: Connection](RedisLinkBase):
    """The part of a link that sends requests, and sends them again if the server asks for another form."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._connection: C | None = None

    async def _connect(self, timeout_s: float) -> C:
        """Open the connection for requests, and keep it in ``_connection``."""
        raise NotImplementedError

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        body: RedisBody = request.body  # type: ignore[assignment]
        if callable(body):
            return request.parse(await self._run(body(), timeout_s))
        if self._verifier is not None and self._now() >= self._verifier.due_at:
            (reply,) = await self.exchange((body,), timeout_s)
            return self._result(request, reply)
        # Between two checks the verifier is not needed: a restart ends every connection, and each new one is greeted.
        connection = self._connection
        if connection is None or connection.closed:
            connection = await self._connect(timeout_s)
        if isinstance(body, bytes):
            payload = body
            refusal = None
        else:
            payload = body.ready or body.by_sha()
            refusal = body.refusal
        reply = await connection.send_soon(payload, timeout_s)
        is_value = type(reply) is bytes or type(reply) is int
        if is_value and reply != refusal:
            return request.parse(reply)
        (reply,) = await self._resend(connection, [body], [reply], timeout_s)
        return self._result(request, reply)

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        if not any(callable(request.body) for request in requests):
            return self._results(requests, await self.exchange(commands_of(requests), timeout_s))
        until = self._now() + timeout_s
        operations = ParallelOperations(map(as_operation, requests))
        while operations.requests:
            left_s = max(SHORTEST_TIMEOUT_S, until - self._now())
            operations.receive(await self.call_many(operations.requests, left_s))
        return operations.results

    async def exchange(self, bodies: Sequence[Command], timeout_s: float) -> list[Any]:
        """Send several commands at once. Return a reply or an exception for each."""
        return await self._exchange(bodies, timeout_s) if bodies else []

    async def _exchange(self, bodies: Sequence[Command], timeout_s: float) -> list[Any]:
        connection = self._connection
        if connection is None or connection.closed:
            try:
                connection = await self._connect(timeout_s)
            except HoldfastError as error:
                return [error] * len(bodies)
        return await self._ask(connection, bodies, timeout_s)

    async def _ask(self, connection: C, bodies: Sequence[Command], timeout_s: float) -> list[Any]:
        replies = await connection.exchange(b"".join(map(pack_body, bodies)), len(bodies), timeout_s)
        return await self._resend(connection, list(bodies), replies, timeout_s)

    async def _resend(self, connection: C, bodies: list[Command], replies: list[Any], timeout_s: float) -> list[Any]:
        """Send again the commands whose replies ask for that. Return the last reply to each command."""
        for _ in range(MAX_RESENDS):
            again = to_resend(bodies, replies)
            if not again:
                break
            payload = b"".join(again.values())
            new_replies = await connection.exchange(payload, len(again), timeout_s)
            for index, reply in zip(again, new_replies, strict=True):
                replies[index] = reply
        return replies

    async def _run(self, operation: Steps, timeout_s: float) -> object:
        until = self._now() + timeout_s
        return await run_async(
            operation, lambda requests: self.call_many(requests, max(SHORTEST_TIMEOUT_S, until - self._now()))
        )
