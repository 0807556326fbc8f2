"""The link to PostgreSQL for an event loop."""

import asyncio
import contextlib
import functools
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import override

from ..._runtime.threads import refuse_subinterpreter
from ..._transport.off_loop import off_loop
from ..._transport.operations import run_async, unwrap
from ..._util.clock import SHORTEST_TIMEOUT_S
from ..._util.contexts import in_empty_context
from ...contract import LISTEN_S, Deliver, Request
from ...errors import HoldfastError, Misuse, Unavailable
from ...model import Turnstile
from .async_pool import AsyncPostgresPool
from .cleanup import TIMEOUT_S
from .connection import Call, abandon
from .links import PostgresLinkBase
from .loop_listener import LoopListener
from .replies import ATTEMPTS
from .schema import NOTIFY
from .shared_connection import SharedPostgresConnection
from .signals import SignalSource


class AsyncPostgresLink(PostgresLinkBase):
    """A link whose tasks pipeline their calls, usually on one connection, which also receives the signals.

    Where signals need a connection of their own or cannot arrive, a `SignalSource` with its thread takes over.
    """

    @override
    def _start(self) -> None:
        refuse_subinterpreter()
        super()._start()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._signals = SignalSource(self._target, self._system, self.inbox, self._probe, None)
        self._pool = AsyncPostgresPool(self._target, self._system, self._follow_calls)
        self._listener = LoopListener(self._pool.first, self._system, self.inbox)
        self._cleaning: asyncio.Task[None] | None = None
        # Only one task at a time opens the connection for signals, because each attempt occupies a thread.
        self._connecting_signals = asyncio.Lock()
        self._closed = False

    def _follow_calls(self) -> None:
        self._signals.follow_calls()
        self._listener.follow_calls()

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        loop = asyncio.get_running_loop()
        until = loop.time() + timeout_s
        if self._signals.must_tie(request):
            await self._connect_signals(self._signals.tie, timeout_s)
        call: Call = request.body  # type: ignore[assignment]
        for attempt in range(ATTEMPTS):
            shared = self._pool.choose(call) or await self._connected(until - loop.time())
            (reply,) = await shared.exchange([call], max(SHORTEST_TIMEOUT_S, until - loop.time()), self._replies.begins)
            if attempt < ATTEMPTS - 1 and self._replies.must_resend(reply):
                await asyncio.sleep(0.002 * self._system.random())
                continue
            outcome = self._replies.parse(request, reply, shared.connection)
            self._signals.note(request, outcome)
            self._clean_up(shared)
            return outcome
        raise AssertionError("unreachable")

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        if not requests:
            return []
        loop = asyncio.get_running_loop()
        until = loop.time() + timeout_s
        try:
            if any(map(self._signals.must_tie, requests)):
                await self._connect_signals(self._signals.tie, timeout_s)
            first: Call = requests[0].body  # type: ignore[assignment]
            shared = self._pool.choose(first) or await self._connected(until - loop.time())
        except HoldfastError as error:
            return [error] * len(requests)
        outcomes = await run_async(
            self._replies.call_many(requests, shared.connection),
            lambda calls: shared.exchange(calls, max(SHORTEST_TIMEOUT_S, until - loop.time()), self._replies.begins),
        )
        for request, outcome in zip(requests, outcomes, strict=True):
            self._signals.note(request, outcome)
        self._clean_up(shared)
        return outcomes

    def _clean_up(self, shared: SharedPostgresConnection) -> None:
        call = self._cleanup.due()
        if call is not None and not shared.closed:
            self._cleaning = in_empty_context(
                asyncio.create_task, self._run_cleanup(shared, call), name="holdfast-postgres-sweep"
            )

    async def _run_cleanup(self, shared: SharedPostgresConnection, call: Call) -> None:
        (reply,) = await shared.exchange([call], TIMEOUT_S, self._replies.begins)
        self._cleanup.note(reply)

    async def _connected(self, timeout_s: float) -> SharedPostgresConnection:
        self._loop = asyncio.get_running_loop()
        return await self._pool.first(timeout_s)

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        if self._closed:
            raise Misuse("this client is closed")
        self._loop = asyncio.get_running_loop()
        if self._signals.replace_callbacks(deliver, resync):
            return False
        until = self._system.monotonic() + timeout_s
        listener = self._listener
        listener.deliver = deliver
        listener.resync = resync
        if listener.shared is not None:
            return False
        if not self._target.listens_with_calls or (await self._connected(timeout_s)).connection.pooled:
            listen = functools.partial(self._signals.listen, deliver, resync)
            return await self._connect_signals(listen, self._left_s(until))
        async with self._alone(self._left_s(until)):
            is_new = listener.shared is None
            if is_new:
                await listener.subscribe(self._left_s(until))
        return is_new

    async def _connect_signals[T](self, connect: Callable[[float], T], timeout_s: float) -> T:
        """Run ``connect`` in a thread."""
        until = self._system.monotonic() + timeout_s
        async with self._alone(timeout_s):
            return await off_loop(functools.partial(connect, self._left_s(until)), self._system.thread)

    @contextlib.asynccontextmanager
    async def _alone(self, timeout_s: float) -> AsyncGenerator[None]:
        """Let one task at a time subscribe. Raises `Unavailable` if another is still doing so after ``timeout_s``."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._connecting_signals.acquire()
        except TimeoutError:
            why = (
                f"could not open the LISTEN/NOTIFY connection to PostgreSQL at {self._target.where} within "
                f"{timeout_s:.1f} s"
            )
            raise Unavailable(why) from None
        try:
            yield
        finally:
            self._connecting_signals.release()

    async def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        channel = self._channel_of(turnstile)
        if self._listener.shared is not None:
            await self._listener.add(channel, turnstile.address, timeout_s)
        else:
            await off_loop(
                functools.partial(self._signals.watch, channel, turnstile.address, timeout_s), self._system.thread
            )

    async def unwatch(self, turnstile: Turnstile) -> None:
        channel = self._channel_of(turnstile)
        self._listener.remove(channel)
        self._signals.unwatch(channel)

    def _probe(self, channel: str | None, timeout_s: float) -> bool:
        """Implement `listener.Probe`. This waits for the event loop, so do not call it from the loop's thread."""

        async def probe() -> bool:
            shared = await self._connected(timeout_s)
            if channel is not None:
                call: Call = (NOTIFY, (channel.encode(), b""))
                (reply,) = await shared.exchange([call], timeout_s, self._replies.begins)
                unwrap(reply)
            return shared.connection.pooled

        assert self._loop is not None
        future = asyncio.run_coroutine_threadsafe(probe(), self._loop)
        done = self._system.event()
        future.add_done_callback(lambda _: done.set())
        if not done.wait(timeout_s):
            future.cancel()
            raise Unavailable(f"PostgreSQL at {self._target.where} did not answer in time")
        return future.result()

    async def close(self) -> None:
        self._closed = True
        self._listener.close()
        if self._cleaning is not None:
            self._cleaning.cancel()
        self._pool.stop_opening()
        await off_loop(self._signals.close, self._system.thread)
        await self._pool.close()

    def abandon(self) -> None:
        for shared in self._pool.connections:
            if not shared.closed:
                abandon(shared.connection)
        self._signals.abandon()
        self._start()
