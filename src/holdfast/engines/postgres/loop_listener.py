"""Receiving signals in an event loop, on a connection that also carries the tasks' calls."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

from ..._util.clock import timeout_until
from ..._util.contexts import in_empty_context
from ..._util.messages import get_logger
from ...contract import Deliver
from ...model import UNSUBSCRIBED, Signal
from . import listener
from .listener import check_replies, command, signals_of
from .names import SqlSignal
from .shared_connection import SharedPostgresConnection
from .system import System

log = get_logger("holdfast.postgres")


class LoopListener:
    """The subscriptions of an asyncio client. It pings a quiet connection, and moves to another if that is lost.

    It runs on timers, so an application that cancels all tasks or closes its loop finds no endless task.
    """

    def __init__(
        self, connected: Callable[[float], Awaitable[SharedPostgresConnection]], system: System, inbox: str
    ) -> None:
        self._connected = connected
        self._system = system
        self._inbox = inbox
        self.deliver: Deliver = lambda signal: None
        self.resync: Callable[[], None] = lambda: None
        # By channel, the address of its turnstile, or "" for the inbox.
        self._channels: dict[str, str] = {SqlSignal.CHANNEL_PREFIX + inbox: ""}
        self.shared: SharedPostgresConnection | None = None
        """The connection that was last subscribed, or None before `subscribe` has succeeded."""
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None
        self._resubscriptions = 0  # the attempts since `subscribe` last succeeded
        self._closed = False

    async def subscribe(self, timeout_s: float) -> None:
        """Listen to all channels on the link's first connection."""
        until = self._system.monotonic() + timeout_s
        shared = await self._connected(timeout_s)
        shared.on_notification = self._deliver
        commands = [f'LISTEN "{channel}"' for channel in self._channels]
        commands += shared.connection.attendance(self._inbox, has_listened=self.shared is not None)
        await self._send(shared, commands, timeout_until(until, self._system.monotonic()))
        self.shared = shared
        self._resubscriptions = 0
        shared.on_end = self._plan
        self._plan()

    async def add(self, channel: str, address: str, timeout_s: float) -> None:
        """Listen on a turnstile's channel. Raises `Unavailable` if the server does not confirm that in time."""
        assert self.shared is not None
        self._channels[channel] = address
        await self._send(self.shared, [f'LISTEN "{channel}"'], timeout_s)

    def remove(self, channel: str) -> None:
        if self._channels.pop(channel, None) is not None and self.shared is not None:
            self.shared.send_unawaited(command(f'UNLISTEN "{channel}"'))

    def follow_calls(self) -> None:
        """Renew a lost subscription without a further pause, since a call has just connected."""
        if self._resubscriptions:
            self._plan(skips_pause=True)

    def close(self) -> None:
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        if self._task is not None:
            self._task.cancel()

    async def _send(self, shared: SharedPostgresConnection, commands: Sequence[str], timeout_s: float) -> None:
        check_replies(shared.connection, await shared.exchange([*map(command, commands)], timeout_s, False))

    def _deliver(self, notification: Any) -> None:
        address = self._channels.get(notification.relname.decode())
        for signal in signals_of(notification.extra.decode(errors="replace"), address):
            self.deliver(signal)

    def _plan(self, *, skips_pause: bool = False) -> None:
        """Set the timer for the next ping or attempt to subscribe. A running task does that at its end."""
        shared = self.shared
        if self._closed or self._task is not None or shared is None:
            return
        if self._timer is not None:
            self._timer.cancel()
        random = self._system.random()
        # The first attempt to subscribe again comes at once.
        must_pause = self._resubscriptions > 0 and not skips_pause
        pause_s = listener.RECONNECT_PAUSE.jittered_s(self._resubscriptions - 1, random) if must_pause else 0.0
        delay_s = pause_s if shared.closed else listener.PING_S - shared.quiet_s
        self._timer = in_empty_context(shared.loop.call_later, max(0.0, delay_s), self._tend, shared)

    def _tend(self, shared: SharedPostgresConnection) -> None:
        if shared.closed:
            self._start_task(self._resubscribe())
        elif shared.quiet_s < listener.PING_S - 0.001:  # a timer may be a little early
            self._plan()
        elif shared.awaited:  # that call's own timeout tests the connection
            self._timer = in_empty_context(shared.loop.call_later, listener.PING_S, self._tend, shared)
        else:
            self._start_task(self._ping(shared))

    def _start_task(self, work: Coroutine[Any, Any, None]) -> None:
        self._task = in_empty_context(asyncio.create_task, work, name="holdfast-postgres-signals")
        self._task.add_done_callback(self._task_ended)

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        self._task = None
        self._plan()

    async def _ping(self, shared: SharedPostgresConnection) -> None:
        await shared.exchange([command("SELECT 1")], listener.PING_S, False)  # silence closes the connection

    async def _resubscribe(self) -> None:
        self._resubscriptions += 1
        self.deliver(Signal(UNSUBSCRIBED))
        try:
            await self.subscribe(listener.CONNECT_S)
        except Exception as error:
            log.debug("the connection for PostgreSQL notifications cannot be opened yet, retrying: %s", error)
        else:
            self.resync()
