"""The router of the asyncio API."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Callable, Collection
from typing import Any, TypeVar, cast

from .._util import forks
from ..errors import Misuse, Unsupported
from ..placement.hashing import Key
from ..routing.router import RouterBase

T = TypeVar("T")


class Router(RouterBase):
    """`holdfast.Router` for async functions, with the same options. Tasks and event loops may share one."""

    async def call(self, key: Key, send: Callable[[str], Awaitable[T]]) -> T:
        """Return ``await send(node)``, or raise its last error.

        The timeout belongs inside ``send``: a cancellation from outside says nothing about the node. With ``hedge_s``,
        which needs asyncio, ``send`` runs in other tasks, and the slower one is cancelled.
        """
        forks.check()
        if self._hedge_s is not None:
            return cast(T, await self._race(key, lambda node: self._start(send, node), self._wait))
        outer, tries = sys.exception(), [self._routes.first(key)]
        while True:
            try:
                result = await _awaitable(send(tries[-1][0]))
            except BaseException as error:
                if not self._has_failed(tries[-1], error, outer):
                    raise
                self._retry(key, tries, error)
            else:
                self._routes.end(tries[-1])
                return result

    def _start(self, send: Callable[[str], Awaitable[T]], node: str) -> Any:
        async def run() -> T:
            return await _awaitable(send(node))

        try:
            task = asyncio.get_running_loop().create_task(run())
        except RuntimeError:
            raise Unsupported("hedge_s needs asyncio: leave it out under trio") from None
        task.add_done_callback(lambda _: task.cancelled() or task.exception())  # or asyncio logs a loser's error
        return task

    async def _wait(self, running: Collection[Any], timeout_s: float | None) -> None:
        await asyncio.wait(running, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)


def _awaitable(result: Awaitable[T]) -> Awaitable[T]:
    if not inspect.isawaitable(cast(object, result)):
        raise Misuse("send is not async: use holdfast.Router")
    return result
