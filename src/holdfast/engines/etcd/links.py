"""The links to etcd, for threads and for asyncio."""

import asyncio
import contextlib
import functools
import secrets
import socket
import threading
from collections.abc import Callable, Sequence
from typing import Any, override

from ..._transport.operations import ParallelOperations, in_batches, operation_on, run, run_async
from ..._util.clock import monotonic
from ..._util.contexts import BackgroundThread
from ..._util.shortages import raise_if_shortage
from ...continuity import Continuity
from ...contract import LISTEN_S, Deliver, Request
from ...errors import Misuse, Unavailable
from ...model import Turnstile
from ..common.own_thread import in_own_thread
from .calls import AsyncEtcdCalls, EtcdCalls
from .cells import CellOperations
from .members import ClusterMembers
from .state import LinkState, Operation
from .target import EtcdTarget
from .turnstile import TurnstileOperations
from .watcher import ClaimWatcher


class EtcdLinkBase:
    """What both links to etcd share."""

    lifeline = None
    _calls: Any

    def __init__(self, target: EtcdTarget, space: bytes, continuity: Continuity) -> None:
        self._target = target
        self._space = space
        self._continuity = continuity
        self._start()

    def _start(self) -> None:
        """Start as a new client. A forked child process calls this too, to drop its parent's state."""
        self.inbox = secrets.token_hex(8)
        self._members = ClusterMembers(self._target, self._continuity)
        self.state = LinkState(self._space, self._members.cluster)
        self.turnstiles = TurnstileOperations(self.state)
        self.cells = CellOperations(self.state)
        self.watcher: ClaimWatcher | None = None
        self._members.cluster.on_forgotten = self.state.forget_all
        self._closed = False

    def _set_watcher(self, watcher: ClaimWatcher | None) -> None:
        self.watcher = self.turnstiles.watcher = watcher

    def _all_of[T](self, requests: Sequence[Request[T]]) -> Operation[list[T | Exception]]:
        """Run the operations of ``requests`` side by side, and return a result or an exception for each."""
        results: list[T | Exception] = []
        # Renewals are sent all at once. They need no new etcd lease, and under load each round trip is long.
        for batch in [requests] if all(request.op == "renew" for request in requests) else in_batches(requests):
            operations = ParallelOperations(operation_on(self, request) for request in batch)
            while operations.requests:
                operations.receive((yield operations.requests))
            results += operations.results
        return results

    def _is_listening(self, deliver: Deliver) -> bool:
        """Return whether there is a watcher already, whose signals then go to ``deliver``."""
        if self._closed:
            raise Misuse("this client is closed")
        if self.watcher is None:
            return False
        self.state.deliver = deliver
        return True

    def abandon(self) -> None:
        self._calls.abandon()
        if self.watcher is not None:
            self.watcher.abandon()
        self._start()


class EtcdLink(EtcdLinkBase):
    """The link for threads. A separate thread runs the watches and delivers the signals."""

    @override
    def _start(self) -> None:
        super()._start()
        self._calls: EtcdCalls = EtcdCalls(self._members)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._lock = threading.Lock()

    def call[T](self, request: Request[T], timeout_s: float) -> T:
        return run(operation_on(self, request), functools.partial(self._calls.exchange, until=monotonic() + timeout_s))

    def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        exchange = functools.partial(self._calls.exchange, until=monotonic() + timeout_s, waits=False)
        return run(self._all_of(requests), exchange)

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        return not self._is_listening(deliver) and in_own_thread(functools.partial(self._listen, deliver))

    def _listen(self, deliver: Deliver) -> bool:
        with self._lock:
            if self._is_listening(deliver):
                return False
            self._loop = _start_loop()
            self._set_watcher(ClaimWatcher(self.state, AsyncEtcdCalls(self._members), self._loop, deliver))
            return True

    def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        if self.watcher is None or self._loop is None:
            raise Misuse("watch() needs listen() to be called first, to start receiving notifications")
        started = asyncio.run_coroutine_threadsafe(self.watcher.watch(turnstile, timeout_s), self._loop)
        try:
            started.result(timeout_s + 1)
        except TimeoutError:
            where = self._target.where
            raise Unavailable(f"etcd at {where} did not confirm the watch on {turnstile.address} in time") from None

    def unwatch(self, turnstile: Turnstile) -> None:
        if self.watcher is not None:
            self.watcher.unwatch(turnstile)

    def close(self) -> None:
        self._closed = True
        self._calls.close()
        in_own_thread(self._close_watcher)

    def _close_watcher(self) -> None:
        with self._lock:
            watcher = self.watcher
            self._set_watcher(None)
            if watcher is not None and self._loop is not None:
                asyncio.run_coroutine_threadsafe(watcher.close(), self._loop).result(5)
                self._loop.call_soon_threadsafe(self._loop.stop)


def _start_loop() -> asyncio.AbstractEventLoop:
    """Run a new event loop in a thread. Raises `Unavailable` if no file descriptor or thread is free."""
    try:
        # A loop that fails to open its selector and its pair of sockets is left half made, and its finalizer prints an
        # error. So first see whether three descriptors are free.
        with contextlib.ExitStack() as spare:
            for _ in range(3):
                spare.enter_context(socket.socket())
        loop = asyncio.new_event_loop()
    except OSError as error:
        raise_if_shortage(error)
        raise
    try:
        BackgroundThread(target=_run_loop, args=(loop,), name="holdfast-etcd-signals", daemon=True).start()
    except RuntimeError:
        loop.close()
        raise
    return loop


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    asyncio.set_event_loop(loop)
    loop.run_forever()
    loop.close()


class AsyncEtcdLink(EtcdLinkBase):
    """The link for the tasks of an event loop."""

    @override
    def _start(self) -> None:
        super()._start()
        self._calls: AsyncEtcdCalls = AsyncEtcdCalls(self._members)

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        exchange = functools.partial(self._calls.exchange, until=monotonic() + timeout_s)
        return await run_async(operation_on(self, request), exchange)

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        exchange = functools.partial(self._calls.exchange, until=monotonic() + timeout_s)
        return await run_async(self._all_of(requests), exchange)

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        if self._is_listening(deliver):
            return False
        self._set_watcher(ClaimWatcher(self.state, self._calls, asyncio.get_running_loop(), deliver))
        return True

    async def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        if self.watcher is None:
            raise Misuse("watch() needs listen() first: this client is not receiving notifications yet")
        await self.watcher.watch(turnstile, timeout_s)

    async def unwatch(self, turnstile: Turnstile) -> None:
        if self.watcher is not None:
            self.watcher.unwatch(turnstile)

    async def close(self) -> None:
        self._closed = True
        watcher = self.watcher
        self._set_watcher(None)
        if watcher is not None:
            await watcher.close()
        else:
            await self._calls.close()
