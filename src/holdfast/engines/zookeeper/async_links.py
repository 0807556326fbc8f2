"""The link to ZooKeeper for asyncio. What it shares with the blocking one is in `links`."""

import asyncio
import contextlib
import functools
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, override

from ..._runtime.threads import refuse_subinterpreter
from ..._transport.off_loop import off_loop
from ..._util.clock import monotonic
from ..._util.contexts import BackgroundThread
from ...continuity import Continuity
from ...contract import LISTEN_S, Deliver, Request
from ...model import Turnstile
from .history import SeenWrites
from .links import ZooKeeperLinkBase
from .target import ZooKeeperTarget


class AsyncZooKeeperLink(ZooKeeperLinkBase):
    """The connections of one client to a ZooKeeper ensemble, shared by all tasks of an event loop."""

    def __init__(self, target: ZooKeeperTarget, namespace: str, continuity: Continuity, history: SeenWrites) -> None:
        refuse_subinterpreter()
        super().__init__(target, namespace, continuity, history)
        self._loop = asyncio.get_running_loop()

    def _on_loop(self, callback: Callable[..., Any], *args: Any) -> None:
        with contextlib.suppress(RuntimeError):  # the event loop may be closed
            self._loop.call_soon_threadsafe(callback, *args)

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        return await self._link_for(request)._call(request, timeout_s)

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        return await self._call_many(requests, timeout_s)

    @override
    async def _side_by_side(self, calls: Sequence[Coroutine[Any, Any, None]]) -> None:
        await asyncio.gather(*calls)

    @override
    async def _exchange(self, requests: Sequence[Any], until: float) -> list[Any] | None:
        received: asyncio.Future[list[Any] | None] = self._loop.create_future()
        self.session.exchange(requests, functools.partial(self._on_loop, _set_result, received))
        timer = self._loop.call_later(until - monotonic(), _set_result, received, None)
        try:
            return await received
        finally:
            timer.cancel()

    @override
    async def _open_session(self, timeout_s: float) -> None:
        finished = asyncio.Event()
        on_finished = functools.partial(self._on_loop, finished.set)
        self.session.connect(on_finished)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await finished.wait()
        finally:
            self.session.cancel_connect(on_finished)

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        return self._listen(functools.partial(self._on_loop, deliver), functools.partial(self._on_loop, resync))

    async def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        await self.call(self._watch(turnstile), timeout_s)

    async def unwatch(self, turnstile: Turnstile) -> None:
        self.watcher.unwatch(turnstile)

    async def close(self) -> None:
        # No daemon thread: the sessions must end even if this task is cancelled and the program exits.
        await off_loop(self._end_sessions, lambda end, name: BackgroundThread(target=end, name=name, daemon=False))


def _set_result(future: asyncio.Future[list[Any] | None], replies: list[Any] | None) -> None:
    if not future.done():
        future.set_result(replies)
