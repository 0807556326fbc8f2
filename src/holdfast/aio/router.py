"""The router of the asyncio API."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
import sys
from collections.abc import Awaitable, Callable, Collection
from datetime import timedelta
from functools import partial
from typing import Any, TypeVar, cast

from .._util.clock import in_seconds
from ..errors import Misuse, Unsupported
from ..placement.hashing import Key
from ..routing.health import Try
from ..routing.outcomes import UNKNOWN
from ..routing.router import RouterBase, result_to_close, sending

T = TypeVar("T")

_closing: set[asyncio.Task[None]] = set()  # the event loop keeps only weak references


class Router(RouterBase):
    """`holdfast.Router` for async functions, with the same options. Tasks and event loops may share one."""

    async def call(
        self,
        key: Key,
        send: Callable[[str], Awaitable[T]],
        *,
        repeatable: bool | None = None,
        timeout_s: float | timedelta | None = None,
    ) -> T:
        """Return what the last ``await send(node)`` returns, or raise its error. Any other result is closed.

        At the end of ``timeout_s``, ``send`` is cancelled and `TimeoutError` is raised. A cancellation from outside
        says nothing about the node. With ``hedge_s``, ``send`` runs in other tasks, and the slower one is cancelled.
        Both options need asyncio.
        """
        current = self._first(key, repeatable, in_seconds(timeout_s))
        outer = sys.exception()
        if self._hedge_s is not None and current.call.is_repeatable:
            return cast(T, await self._race(current, partial(self._start, send), self._wait, self._discard))
        while True:
            try:
                if current.call.until == math.inf:
                    result = await self._send(send, current)
                else:
                    async with asyncio.timeout_at(_loop("timeout_s").time() + current.call.until - self._now()):
                        result = await self._send(send, current)
            except BaseException as error:
                if (following := self._after(current, error, outer, False)) is None:
                    raise
            else:
                following = current  # so that the result is closed if the judge raises
                try:
                    if (following := self._after(current, result, outer, True)) is None:
                        return result
                finally:
                    if following is not None:
                        await self._close_before(result, None if following is current else following)
            current = following

    async def _close_before(self, result: object, following: Try | None) -> None:
        try:
            await _close(result)
        except BaseException:  # a cancellation, so the next try is never sent
            if following is not None:
                self._routes.end(following, UNKNOWN)
            raise

    async def _send(self, send: Callable[[str], Awaitable[T]], current: Try) -> T:
        before = sending.set((self, current))
        try:
            result = send(current.node)
            if not inspect.isawaitable(cast(object, result)):
                raise Misuse("send is not async: use holdfast.Router")
            return await result
        finally:
            with contextlib.suppress(ValueError):  # the garbage collector closes a coroutine in any context
                sending.reset(before)

    def _start(self, send: Callable[[str], Awaitable[T]], current: Try) -> Any:
        return _loop("hedge_s").create_task(self._send(send, current))

    async def _wait(self, running: Collection[Any], timeout_s: float | None) -> None:
        await asyncio.wait(running, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)

    def _discard(self, future: Any, won: list[object]) -> None:
        future.cancel()
        future.add_done_callback(partial(_close_result, won))  # it may have its result, or ignore the cancellation


def _close_result(won: list[object], task: asyncio.Task[Any]) -> None:
    if (result := result_to_close(task, won)) is not None:
        closing = task.get_loop().create_task(_close(result))
        _closing.add(closing)
        closing.add_done_callback(_closing.discard)


async def _close(result: object) -> None:
    with contextlib.suppress(Exception):  # it must not fail a call that has another answer
        name = next((name for name in ("aclose", "close", "cancel") if hasattr(result, name)), None)
        if name is not None and inspect.isawaitable(closing := getattr(result, name)()):
            await closing


def _loop(option: str) -> asyncio.AbstractEventLoop:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise Unsupported(f"{option} needs asyncio: leave it out under trio") from None
