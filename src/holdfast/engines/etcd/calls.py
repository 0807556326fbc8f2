"""Requests to whichever member of an etcd cluster answers.

Threads use a pool of connections. The tasks of an event loop share one connection.
"""

import asyncio
import functools
import threading
from collections.abc import Sequence
from typing import Any

from ..._insides.interruptions import raise_interruption
from ..._transport.async_opener import AsyncOpener
from ..._transport.connection_pool import NoFreeConnection
from ..._transport.operations import run, run_async
from ..._transport.shrinking_pool import LONG_SPARE_S, ShrinkingPool
from ..._util.clock import monotonic, timeout_until
from ..._util.secret_url import hide_variables
from ...errors import HoldfastError, Misuse, Unavailable, Unsupported
from ..common.connector import Connector
from .connection import EtcdConnection, SharedEtcdConnection, connect
from .members import ClusterMembers, MemberAttempts
from .requests import EtcdRequest

MAX_CONNECTIONS = 64
"""The limit of the pool. If all connections are in use, a thread waits for one, but a renewal opens an extra one."""

MEMBER_ERRORS = (Unavailable, Unsupported)
"""Errors of one member, after which another one is tried."""


class EtcdCalls:
    """Sends requests to an etcd cluster over connections that all threads of a process share."""

    def __init__(self, members: ClusterMembers) -> None:
        self.members = members
        # A member that has died looks like a full one while the next member serves, so a refusal lowers no limit.
        self.pool: ShrinkingPool[EtcdConnection] = ShrinkingPool(
            MAX_CONNECTIONS,
            lambda timeout_s: EtcdConnection(members, timeout_s),
            f"etcd at {members.target.where}",
            spare_s=LONG_SPARE_S,
            least_size=MAX_CONNECTIONS,
        )
        members.on_switch = self.pool.discard_idle
        # Reentrant, because a signal handler may call etcd while its own thread holds this lock.
        self._handshake = threading.RLock()

    def exchange(self, requests: Sequence[EtcdRequest], until: float, *, waits: bool = True) -> list[Any]:
        """Send several requests at once. Return a reply or an exception for each of them.

        If all pooled connections are in use, wait for one, or with ``waits=False`` open another.
        """
        members = self.members
        attempts = MemberAttempts(members, until)

        def send(connection: EtcdConnection) -> tuple[EtcdConnection, list[Any]]:
            try:
                if not members.is_ready(connection):
                    self._shake_hands(connection, attempts)
                if attempts.is_outdated:
                    return connection, []
                replies = connection.exchange(requests, *attempts.timeouts_s(requests, _now()))
                if connection.closed:
                    members.failed(connection.member, "the connection broke")
                return connection, replies
            finally:
                # Another thread may have switched to the next member, and closed only the idle connections.
                connection.is_reusable &= connection.member == members.current

        try:
            while True:
                member = members.current
                try:
                    connection, replies = self.pool.lend(send, until - _now(), waits, attempts.share_s(_now()))
                except NoFreeConnection:
                    raise
                except MEMBER_ERRORS as error:  # `exchange` returns its errors, so the requests were not sent
                    raise_interruption(error)
                    attempts.failed(member, error, _now())
                    continue
                if not attempts.should_retry(connection, requests, replies, _now()):
                    return replies
        except HoldfastError as error:
            raise_interruption(error)
            return [error] * len(requests)

    @hide_variables
    def _shake_hands(self, connection: EtcdConnection, attempts: MemberAttempts) -> None:
        members = self.members
        name = members.names[connection.member]

        def exchange(requests: Sequence[EtcdRequest]) -> list[Any]:
            replies = connection.exchange(requests, *attempts.timeouts_s(requests, _now()))
            if connection.closed and not isinstance(replies[0], HoldfastError):
                raise Unavailable(f"etcd at {name} closed the connection")
            return replies

        if not members.needs_login:
            run(members.handshake(connection), exchange)
            return
        try:
            # All threads share one login. This is within the `try`, because an interruption can come as soon as the
            # mutex is acquired.
            if not self._handshake.acquire(timeout=timeout_until(attempts.until, _now())):
                raise Unavailable(f"etcd at {name} did not answer a login in time")
            run(members.handshake(connection), exchange)
        finally:
            try:  # noqa: SIM105  # an interruption could come within `contextlib.suppress`, before the release
                self._handshake.release()
            except RuntimeError:
                pass

    def close(self) -> None:
        self.pool.close()
        for opener in self.members.openers:
            opener.dismiss()

    def abandon(self) -> None:
        """Drop the connections that a forked child process inherited. The parent process can still use them."""
        for connection in self.pool:
            connection.sock.close()


class AsyncEtcdCalls:
    """Sends requests to an etcd cluster over one connection that all tasks share."""

    def __init__(self, members: ClusterMembers) -> None:
        self.members = members
        self.closed = False
        self._connection: SharedEtcdConnection | None = None
        # With one for all, a task would wait for the attempt on a dead member, and blame the next member for it.
        self._connectors = [Connector[SharedEtcdConnection]("etcd") for _ in members.names]
        self._opener = AsyncOpener[int, SharedEtcdConnection](
            functools.partial(connect, members), lambda member: members.connect_error(member, TimeoutError())
        )
        self._handshake = asyncio.Lock()

    async def exchange(self, requests: Sequence[EtcdRequest], until: float) -> list[Any]:
        """Send several requests at once. Return a reply or an exception for each of them."""
        attempts = MemberAttempts(self.members, until)
        try:
            while True:
                member = self.members.current
                try:
                    connection = await self.connect(attempts)
                except MEMBER_ERRORS as error:
                    attempts.failed(member, error, _now())
                    continue
                replies: list[Any] = []
                if not attempts.is_outdated:
                    replies = await connection.exchange(requests, *attempts.timeouts_s(requests, _now()))
                if connection.lost.done() or connection.transport.is_closing():
                    self.members.failed(connection.member, "the connection broke")
                if not attempts.should_retry(connection, requests, replies, _now()):
                    return replies
        except HoldfastError as error:
            return [error] * len(requests)

    async def connect(self, attempts: MemberAttempts) -> SharedEtcdConnection:
        connection = self._connection
        member = self.members.current
        if connection is None or connection.closed or connection.member != member:
            if self.closed:
                raise Misuse("this client is closed")
            attempt = functools.partial(self._open, member)
            where = self.members.names[member]
            connection = await self._connectors[member].connect(attempt, where, attempts.share_s(_now()))
        if not self.members.is_ready(connection):
            await self._shake_hands(connection, attempts)
        return connection

    async def _open(self, member: int, timeout_s: float) -> SharedEtcdConnection:
        connection = await self._opener.open(member, timeout_s)
        if member != self.members.current:
            connection.close()
            raise Unavailable(f"no connection to etcd at {self.members.names[member]} in time")
        if self._connection is not None:
            self._connection.close()
        self._connection = connection
        return connection

    @hide_variables
    async def _shake_hands(self, connection: SharedEtcdConnection, attempts: MemberAttempts) -> None:
        # All tasks share one handshake.
        try:
            async with asyncio.timeout(attempts.until - _now()):
                await self._handshake.acquire()
        except TimeoutError:
            raise Unavailable(f"etcd at {self.members.names[connection.member]} did not answer in time") from None
        try:
            steps = self.members.handshake(connection)
            await run_async(steps, lambda sent: connection.exchange(sent, *attempts.timeouts_s(sent, _now())))
        finally:
            self._handshake.release()

    async def close(self) -> None:
        self.closed = True
        for connector in self._connectors:
            connector.close()
        if self._connection is not None:
            self._connection.close()
            await self._connection.lost
        await self._opener.close()

    def abandon(self) -> None:
        if self._connection is not None:
            self._connection.abandon()
        self._opener.abandon()


_now = monotonic
