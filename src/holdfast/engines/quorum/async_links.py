"""The connections of one event loop to the nodes of a quorum, one to each node, shared by all tasks."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, TypeVar

from ..._transport.redis.nodes.async_connections import AsyncNodeConnections
from ..._transport.redis.target import RedisTarget
from ...continuity import Continuity
from ...contract import LISTEN_S, Deliver, Request
from ...errors import Misuse, Unsupported
from ...model import Turnstile
from .async_calls import AsyncQuorumCalls
from .nodes import QuorumNodes
from .signals import AsyncQuorumSubscribers

T = TypeVar("T")


class _Wakeup:
    __slots__ = ("_future",)

    def __init__(self) -> None:
        self._future: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def wake(self) -> None:
        if not self._future.done():
            self._future.set_result(None)

    async def wait(self, until: float) -> None:
        timer = self._future.get_loop().call_at(until, self.wake)
        try:
            await self._future
        finally:
            timer.cancel()


class _AsyncioTasks:
    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def wakeup(self) -> _Wakeup:
        return _Wakeup()

    def gather(self, coroutines: Sequence[Coroutine[Any, Any, T]]) -> Awaitable[list[T]]:
        return asyncio.gather(*coroutines)


class AsyncQuorumLink:
    """The link to a quorum for an event loop."""

    lifeline = None

    def __init__(self, targets: list[RedisTarget], continuity: Continuity) -> None:
        self._targets = targets
        self._continuity = continuity
        self._start()

    def _start(self) -> None:
        self.inbox = secrets.token_hex(8)
        self._nodes = QuorumNodes(self._targets, continuity=self._continuity)
        self._connections = AsyncNodeConnections(self._nodes)
        self._calls = AsyncQuorumCalls(self._nodes, self._connections, _AsyncioTasks())
        self._subscribers = AsyncQuorumSubscribers(self._targets, self.inbox)

    async def call(self, request: Request[T], timeout_s: float) -> T:
        return await self._calls.call(request, timeout_s)

    async def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        return await self._calls.call_many(requests, timeout_s)

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        if self._calls.closed:
            raise Misuse("this client is closed")
        return await self._subscribers.listen(deliver, resync, timeout_s)

    async def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        raise Unsupported(
            "the quorum engine has no groups feature: to watch members join or leave a group, use another "
            "engine, such as a single Redis server"
        )

    async def unwatch(self, turnstile: Turnstile) -> None:
        return

    async def close(self) -> None:
        self._calls.closed = True
        await self._subscribers.close()
        await self._connections.close()

    def abandon(self) -> None:
        self._connections.abandon()
        self._subscribers.abandon()
        self._start()
