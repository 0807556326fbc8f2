"""The connections of one event loop to the nodes of a quorum, one to each node, shared by all tasks."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, override

from ..._transport.redis.nodes.async_connections import AsyncNodeConnections
from ..._transport.redis.nodes.async_subscribers import AsyncNodeSubscribers
from ...contract import LISTEN_S, Deliver
from ...errors import Misuse
from ...model import Turnstile
from .async_calls import AsyncQuorumCalls
from .links import QuorumLinkBase
from .signals import QuorumSubscription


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

    def gather[T](self, coroutines: Sequence[Coroutine[Any, Any, T]]) -> Awaitable[list[T]]:
        return asyncio.gather(*coroutines)


class AsyncQuorumLink(QuorumLinkBase):
    """The link to a quorum for an event loop. A task for each node receives its signals."""

    @override
    def _start(self) -> None:
        super()._start()
        self._connections = AsyncNodeConnections(self._nodes)
        self._calls = AsyncQuorumCalls(self._nodes, self._connections, _AsyncioTasks())
        self.call = self._calls.call
        self.call_many = self._calls.call_many
        self._changed = asyncio.Event()
        self._subscription = QuorumSubscription(self._nodes.size, self.inbox, self._changed.set)
        self._subscribers = AsyncNodeSubscribers(self._nodes.targets, self._subscription)

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        if self._calls.closed:
            raise Misuse("this client is closed")
        self._subscription.votes.deliver = deliver
        self._subscription.resync = resync
        self._subscribers.start()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not self._subscription.is_decided():
                    self._changed.clear()
                    await self._changed.wait()
        return self._subscription.begin()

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
