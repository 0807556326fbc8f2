"""The router of the asyncio API."""

import asyncio
import contextlib
import inspect
import math
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Coroutine, Iterable
from datetime import timedelta
from functools import partial
from typing import Any, cast

from .._insides.modules import imported
from ..errors import Misuse, Unsupported
from ..placement.hashing import Key
from ..routing.batch import Batch
from ..routing.health import Try
from ..routing.hedging import race, result_to_close
from ..routing.key_groups import KeyGroup
from ..routing.outcomes import UNKNOWN
from ..routing.router_base import RouterBase, sending, with_keys

_closing: set[asyncio.Task[None]] = set()  # the event loop keeps only weak references


class Router(RouterBase):
    """`holdfast.Router` for async functions, with the same options. Tasks and event loops may share one."""

    async def call[T](
        self,
        key: Key,
        send: Callable[[str], Awaitable[T]],
        *,
        repeatable: bool | None = None,
        timeout_s: float | timedelta | None = None,
    ) -> T:
        """Await ``send(node)`` with the node of ``key``, and return its result. Fail over as `holdfast.Router.call`
        does.

        When ``timeout_s`` is over, ``send`` is cancelled and `TimeoutError` is raised. A cancellation from outside does
        not count against the node. With ``hedge_s``, ``send`` runs in other tasks, and the slower task is cancelled.
        Hedging needs asyncio.
        """
        current = self._begin(self._routes.first, key, repeatable, timeout_s)
        outer = sys.exception()
        if self._hedge_s is not None and current.call.is_repeatable:
            return cast(T, await race(self, current, partial(self._start, send), self._wait, self._discard))
        while True:
            try:
                if current.call.until == math.inf:
                    result = await self._send(send, current)
                else:
                    async with _timeout(current.call.until - self._now()):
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

    async def call_many[KeyT: Key, T](
        self,
        keys: Iterable[KeyT],
        send: Callable[[str, list[KeyT]], Awaitable[T]],
        *,
        repeatable: bool | None = None,
        timeout_s: float | timedelta | None = None,
    ) -> list[tuple[list[KeyT], T]]:
        """Like `holdfast.Router.call_many`, but send the groups concurrently, under asyncio or trio.

        ``send`` may run in other tasks, which all end before this call does. When ``timeout_s`` is over, ``send`` is
        cancelled, and `BatchFailed` is raised with a `TimeoutError` as its cause.

        The first five failovers do not wait for the other groups, so a node can get five more requests than from the
        blocking router. Later failovers wait until all running requests have ended.
        """
        batch = self._begin(self._begin_batch, keys, repeatable, timeout_s)
        try:
            await _for_each(batch.first_groups, partial(self._serve, send, batch))
        except GeneratorExit:  # nothing can be awaited any more
            batch.abandon()
            raise
        except BaseException:
            await _close_all(batch.abandon())
            raise
        return batch.finish()

    async def _serve(self, send: Callable[[str, Any], Awaitable[object]], batch: Batch, group: KeyGroup) -> None:
        """Send a group, and then the next round of retries, if one is due."""
        if batch.start(group):
            await self._send_group(send, batch, group)
        if batch.is_round_due():
            await (_running_trio() or asyncio).sleep(0)  # so that groups that fail at the same moment share the round
            groups = batch.next_round()
            await _close_all(batch.take_unwanted())
            await _for_each(groups, partial(self._serve, send, batch))

    async def _send_group(self, send: Callable[[str, Any], Awaitable[object]], batch: Batch, group: KeyGroup) -> None:
        until = group.current.call.until
        try:
            async with contextlib.nullcontext() if until == math.inf else _timeout(until - self._now()):
                reply = await self._send(with_keys(send, group), group.current)
        except BaseException as error:
            batch.end(group, error, is_result=False)
        else:
            batch.end(group, reply, is_result=True)

    async def _close_before(self, result: object, following: Try | None) -> None:
        try:
            await _close(result)
        except BaseException:  # a cancellation, so the next try is never sent
            if following is not None:
                self._routes.end(following, UNKNOWN)
            raise

    async def _send[T](self, send: Callable[[str], Awaitable[T]], current: Try) -> T:
        before = sending.set((self, current))
        try:
            result = send(current.node)
            if not inspect.isawaitable(cast(object, result)):
                raise Misuse("send is not async: use holdfast.Router")
            return await result
        finally:
            with contextlib.suppress(ValueError):  # the garbage collector closes a coroutine in any context
                sending.reset(before)

    def _start[T](self, send: Callable[[str], Awaitable[T]], current: Try) -> Any:
        return _hedging_loop().create_task(self._send(send, current))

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


async def _close_all(results: list[object]) -> None:
    async with contextlib.AsyncExitStack() as stack:  # a cancellation of one close must not skip the others
        for result in results:
            stack.push_async_callback(_close, result)


async def _for_each(groups: list[KeyGroup], serve: Callable[[KeyGroup], Coroutine[Any, Any, None]]) -> None:
    """Serve groups concurrently. An error cancels the other groups, and is raised without an exception group."""
    if len(groups) <= 1:
        for group in groups:
            await serve(group)
        return
    trio = _running_trio()
    try:
        if trio is None:
            async with asyncio.TaskGroup() as task_group:
                tasks = [task_group.create_task(serve(group)) for group in groups]
            for task in tasks:
                task.result()  # a task group ignores a task that was cancelled, whose keys would then be missing
        else:
            async with trio.open_nursery() as nursery:
                for group in groups:
                    nursery.start_soon(serve, group)
        return
    except BaseExceptionGroup as errors:
        # trio repeats a cancellation at the next checkpoint, so it can give way to any other error.
        others = [error for error in errors.exceptions if trio is None or not isinstance(error, trio.Cancelled)]
        first = (others or errors.exceptions)[0]
    raise first  # outside the handler, to keep the error's context


def _timeout(timeout_s: float) -> contextlib.AbstractAsyncContextManager[object]:
    """Return a context manager that cancels its block after ``timeout_s``, and then raises `TimeoutError`."""
    trio = _running_trio()
    return asyncio.timeout(timeout_s) if trio is None else _trio_timeout(trio, timeout_s)


@contextlib.asynccontextmanager
async def _trio_timeout(trio: Any, timeout_s: float) -> AsyncGenerator[None]:
    with trio.move_on_after(max(0.0, timeout_s)) as scope:
        yield
    if scope.cancelled_caught:
        raise TimeoutError


def _running_trio() -> Any:
    """Return the module trio if it runs this task, and None under asyncio."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return imported("trio")
    return None


def _hedging_loop() -> asyncio.AbstractEventLoop:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise Unsupported("hedge_s needs asyncio: leave it out under trio") from None
