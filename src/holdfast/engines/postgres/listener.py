"""Receiving signals by LISTEN/NOTIFY, in a thread that pings a quiet connection and reopens a lost one."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import psycopg

from ... import model
from ..._util.messages import get_logger
from ...contract import Deliver
from ...errors import HoldfastError, Misuse, Unavailable, Unsupported
from ...model import Signal
from .connection import PostgresConnection, abandon
from .system import System
from .target import Postgres

log = get_logger("holdfast.postgres")

PING_S = 5.0
"""After this long without data, the listener tests its connection with a query that has the same timeout."""

CONNECT_S = 5.0
"""How long one attempt to reconnect may take."""

Probe = Callable[[str | None, float], bool]
"""``probe(channel, timeout_s)`` returns whether the client's calls go through a pooler, which can break LISTEN.

If ``channel`` is given, it also sends a test notification there.
"""

_KINDS = {"a": (model.ADMITTED,), "b": (model.WANTED, model.ADMITTED), "c": (model.CHECK,), "w": (model.WANTED,)}


def signals_of(payload: str, address: str | None) -> list[Signal]:
    """Return the signals in a notification. ``address`` is set if it came on the channel of a turnstile."""
    if address:
        return [Signal(model.CHANGED, address)]
    try:
        key = bytes.fromhex(payload[1:]).decode()
    except ValueError:  # another program sent this
        return []
    return [Signal(kind, key) for kind in _KINDS.get(payload[:1], ())]


class PostgresListener:
    """A thread that receives a client's signals on a connection of its own."""

    def __init__(self, target: Postgres, system: System, inbox: str) -> None:
        self._system = system
        self.target = target
        self.deliver: Deliver | None = None
        self.resync: Callable[[], None] = lambda: None
        self.on_disconnect: Callable[[], None] = lambda: None
        self.connected = system.event()
        self._connection: PostgresConnection | None = None
        self._inbox = inbox
        self.channel = f"holdfast_{inbox}"
        # By channel, the address of its turnstile, or "" for the inbox.
        self._channels: dict[str, str] = {self.channel: ""}
        self._confirmed: set[str] = set()
        self._changed = system.condition()
        self._notified = system.event()
        self._closing = system.event()
        self._wake = system.wake_socket()
        self._thread = system.thread(self._run, "holdfast-postgres-signals")

    def start(self, probe: Probe, timeout_s: float) -> None:
        """Connect, and start the thread. With ``listen_url=``, raise `Misuse` unless a probe arrives in time."""
        until = self._system.monotonic() + timeout_s
        self._connect(until)
        self._thread.start()
        if self.target.listens_elsewhere:
            probe(self.channel, max(0.001, until - self._system.monotonic()))
            if not self._notified.wait(max(0.0, until - self._system.monotonic())):
                raise Misuse(
                    f"a test notification sent to PostgreSQL at {self.target.where} did not arrive on the "
                    f"listening connection to {self.target.listener.where}: listen_url= must point to the "
                    "same database, and must not go through a pooler in transaction mode"
                )

    def add(self, channel: str, address: str, timeout_s: float) -> None:
        """Listen on a turnstile's channel. Raises `Unavailable` if the server does not confirm that in time."""
        with self._changed:
            self._channels[channel] = address
        self._wake.wake()
        with self._changed:
            if not self._changed.wait_for(lambda: channel in self._confirmed, timeout_s):
                raise Unavailable(
                    f"PostgreSQL at {self.target.where} did not confirm the subscription to {address} in time"
                )

    def remove(self, channel: str) -> None:
        with self._changed:
            self._channels.pop(channel, None)
        self._wake.wake()

    def wake(self) -> None:
        self._wake.wake()

    def close(self) -> None:
        self._closing.set()
        self._wake.wake()
        if self._thread.is_alive() and self._thread.ident != self._system.thread_id():
            self._thread.join(PING_S)
        elif not self._thread.ident:
            self._close_sockets()

    def abandon(self) -> None:
        if self._connection is not None and not self._connection.closed:
            abandon(self._connection)
        self._wake.close()

    def _connect(self, until: float) -> None:
        target = self.target.listener
        if target.is_asynchronous:
            raise Unsupported(
                "holdfast cannot receive PostgreSQL notifications through an async connection function: also "
                "pass the server's URL as listen_url=, or connect with a URL, a pool or a non-async function"
            )
        made = None if target.make is None else target.make()
        connection = PostgresConnection(target, self._system, max(0.05, until - self._system.monotonic()), made)
        try:
            if self.target.ends_with_connection:
                if connection.pooled:
                    raise Unsupported(
                        "the option ends_with_connection needs a direct connection to the server, but this "
                        "one goes through a connection pooler: give the server's own URL as listen_url="
                    )
                connection.query(f"SELECT \"{self.target.schema}\".tie('{self._inbox}')", until)
            with self._changed:
                self._confirmed.clear()
            self._update_channels(connection, until)
        except BaseException:
            connection.close()
            raise
        former, self._connection = self._connection, connection
        if former is not None:
            former.close()
        self.connected.set()

    def _update_channels(self, connection: PostgresConnection, until: float) -> None:
        with self._changed:
            new, old = self._channels.keys() - self._confirmed, self._confirmed - self._channels.keys()
        if new or old:
            commands = [*(f'LISTEN "{one}"' for one in new), *(f'UNLISTEN "{one}"' for one in old)]
            connection.query("; ".join(commands), until)
            with self._changed:
                self._confirmed = (self._confirmed | new) - old
                self._changed.notify_all()

    def _run(self) -> None:
        pause_s = 0.02
        while not self._closing.is_set():
            try:
                self._receive()
            except (HoldfastError, psycopg.Error, OSError) as error:
                log.info("the connection for notifications from PostgreSQL broke, and is being reopened: %s", error)
            if self._closing.is_set():
                break
            self.connected.clear()
            # The server may only be slow. Closing a connection that leases are tied to would tell it that we are dead.
            if self._connection is not None and not self.target.ends_with_connection:
                self._connection.close()
            self.on_disconnect()
            while not self._closing.is_set():
                try:
                    self._connect(self._system.monotonic() + CONNECT_S)
                    pause_s = 0.02
                    self.resync()
                    break
                except Exception as error:
                    log.debug("the connection for PostgreSQL notifications cannot be opened yet, retrying: %s", error)
                    self._closing.wait(pause_s * (1 + self._system.random()) / 2)
                    pause_s = min(2.0, pause_s * 2)
        self._close_sockets()

    def _receive(self) -> None:
        """Receive signals until the listener is closed. Raises if the connection is lost."""
        connection = self._connection
        assert connection is not None
        pg = connection.pg
        while not self._closing.is_set():
            if connection.life != self.target.history.life:
                raise Unavailable("the server or the schema has changed")
            for notification in iter(pg.notifies, None):
                self._deliver(notification)
            readable = self._system.ready_sockets(
                self._system.monotonic() + PING_S, connection.fileno, self._wake.fileno
            )
            if self._wake.fileno in readable:
                self._wake.clear()
                self._update_channels(connection, self._system.monotonic() + CONNECT_S)
            if connection.fileno in readable:
                pg.consume_input()
            elif not readable:
                connection.query("SELECT 1", self._system.monotonic() + PING_S)

    def _deliver(self, notification: Any) -> None:
        self._notified.set()
        if self.deliver is not None:
            address = self._channels.get(notification.relname.decode())
            for signal in signals_of(notification.extra.decode(), address):
                self.deliver(signal)

    def _close_sockets(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._wake.close()
