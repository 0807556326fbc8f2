"""The link to ZooKeeper for asyncio. What it shares with the blocking one is in `links`."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from ..._runtime.threads import refuse_subinterpreter
from ..._transport.operations import operation_on, run_async
from ...continuity import Continuity
from ...contract import LISTEN_S, Deliver, Request
from ...errors import HoldfastError, Misuse
from ...model import Signal, Turnstile
from .links import ZooKeeperLinkBase, ZooKeeperOperations
from .requests import writes
from .target import ZooKeeperTarget

T = TypeVar("T")


class AsyncZooKeeperLink(ZooKeeperLinkBase):
    """The connections of one client to a ZooKeeper ensemble, shared by all tasks of an event loop."""

    def __init__(self, target: ZooKeeperTarget, namespace: str, continuity: Continuity) -> None:
        refuse_subinterpreter()
        super().__init__(target, namespace, continuity)
        self._loop = asyncio.get_running_loop()

    def _on_loop(self, callback: Callable[..., Any], *args: Any) -> None:
        with contextlib.suppress(RuntimeError):  # the event loop may be closed
            self._loop.call_soon_threadsafe(callback, *args)

    async def call(self, request: Request[T], timeout_s: float) -> T:
        return await self._link_for(request)._call(request, timeout_s)

    async def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        links = self._by_link(requests)
        if len(links) <= 1:
            return await next(iter(links), self)._call_many(requests, timeout_s)
        shares = [[requests[position] for position in positions] for positions in links.values()]
        replies = await asyncio.gather(
            *(link._call_many(share, timeout_s) for link, share in zip(links, shares, strict=True))
        )
        found = {
            position: reply
            for positions, share in zip(links.values(), replies, strict=True)
            for position, reply in zip(positions, share, strict=True)
        }
        return [found[position] for position in range(len(requests))]

    async def _call(self, request: Request[T], timeout_s: float) -> T:
        until = self._loop.time() + timeout_s
        if not self.session.ready.is_set() and (error := await self._connect(timeout_s)):
            raise error
        wrote = False

        async def exchange(requests: Sequence[Any]) -> list[Any]:
            nonlocal wrote
            wrote = wrote or writes(requests)
            replies = await self._exchange(requests, until)
            if replies is None:
                raise self._timeout_error(timeout_s, wrote)
            return replies

        result: T = await run_async(operation_on(self, request), exchange)
        return result

    async def _call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        if not requests:
            return []
        until = self._loop.time() + timeout_s
        if not self.session.ready.is_set() and (error := await self._connect(timeout_s)):
            return [error] * len(requests)
        operations = ZooKeeperOperations(self, requests)
        while operations.requests:
            replies = await self._exchange(operations.requests, until)
            if replies is None:
                operations.fail(functools.partial(self._timeout_error, timeout_s))
            else:
                operations.receive(replies)
        return operations.results

    async def _exchange(self, requests: Sequence[Any], until: float) -> list[Any] | None:
        """Send several requests at once. Return their replies, or None if they do not all arrive in time."""
        received: asyncio.Future[list[Any] | None] = self._loop.create_future()
        self.session.exchange(requests, functools.partial(self._on_loop, _set_result, received))
        timer = self._loop.call_at(until, _set_result, received, None)
        try:
            replies = await received
        finally:
            timer.cancel()
        if replies is None:
            self.session.on_timeout()
        return replies

    async def _connect(self, timeout_s: float) -> HoldfastError | None:
        """Wait until the ZooKeeper session is open. Return None, or an exception if that takes too long."""
        finished = asyncio.Event()

        def on_finished() -> None:
            self._on_loop(finished.set)

        try:
            self.session.connect(on_finished)
        except Misuse as error:
            return error
        try:
            async with asyncio.timeout(timeout_s):
                await finished.wait()
        except TimeoutError:
            pass
        finally:
            self.session.cancel_connect(on_finished)
        if self.session.ready.is_set():
            return None
        self.session.on_timeout()
        return self.session.connect_error(timeout_s)

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        def deliver_on_loop(signal: Signal) -> None:
            self._on_loop(deliver, signal)

        return self._listen(deliver_on_loop, lambda: self._on_loop(resync))

    async def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        await self.call(self._watch(turnstile), timeout_s)

    async def unwatch(self, turnstile: Turnstile) -> None:
        self.watcher.unwatch(turnstile)

    async def close(self) -> None:
        await asyncio.to_thread(self._end_sessions)


def _set_result(future: asyncio.Future[list[Any] | None], replies: list[Any] | None) -> None:
    if not future.done():
        future.set_result(replies)
