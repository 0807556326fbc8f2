"""Finding the Redis primary through Sentinel, and connecting to it.

For each new connection, the client asks the Sentinels one by one, starting with those that were right last time. One
may have missed a failover, so a new primary is tried as soon as a majority names it; without a majority, the most often
named is tried first. The server must confirm that it is a primary and has loaded its data.

A primary that is replaced while it is paused takes some seconds to notice. So the client asks again before it reuses an
idle connection. If no Sentinel answers, it reuses the connection, because their outage must not make leases expire.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, TypeVar

from ..._transport.connection_pool import IDLE_S, ConnectionPool
from ..._transport.operations import run, run_async
from ..._transport.redis.connections import RedisConnection, SharedRedisConnection, open_connection
from ..._transport.redis.protocol import ErrorReply, pack, reply_or_error
from ..._transport.redis.target import RedisTarget
from ..._transport.urls import ONLY_SERVICE
from ..._util.clock import monotonic
from ...contract import Request
from ...errors import HoldfastError, Misuse, Unavailable
from ...model import Turnstile
from .async_links import AsyncRedisLink
from .deployments import SentinelAddresses
from .links import MAX_CONNECTIONS, RedisLink

T = TypeVar("T")

ROLE_AND_PING = pack("ROLE") + pack("PING")
"""ROLE shows whether a server is a replica, and PING fails while it loads its data."""


class ServerQuery(NamedTuple):
    """Commands to send to a Redis server over a new connection."""

    server: RedisTarget
    commands: bytes
    size: int
    """The number of commands."""
    share: float
    """The timeout, as a fraction of the time that is left for the search."""


Answer = tuple[Any, Any]
"""The connection (None if connecting failed), and the first reply or the error."""


def first_reply(replies: Sequence[Any]) -> Any:
    return next((one for one in replies if isinstance(one, (ErrorReply, Exception))), replies[0])


class PrimarySearch:
    """Finds the primary server of a service by asking the Redis Sentinels."""

    def __init__(self, addresses: SentinelAddresses) -> None:
        self._addresses = addresses
        # Those that named the right primary in the last search come first.
        self._sentinels = list(addresses.sentinels)
        self._primary = ""
        self.answered = False
        """Whether any Sentinel answered in the last search."""

    def operation(self, known: str = "") -> Generator[ServerQuery, Answer, Any]:
        """Yield queries until the primary is found, and return a connection to it. ``known`` is its last address."""
        if self._addresses.service == ONLY_SERVICE:
            self._addresses = self._addresses._replace(service=(yield from self._only_service()))
        addresses = self._addresses
        command = pack("SENTINEL", "GET-MASTER-ADDR-BY-NAME", addresses.service)
        errors: list[str] = []
        ignorant: list[str] = []
        refusal: Misuse | None = None
        self.answered = False
        sentinels = self._sentinels
        named: dict[str, list[RedisTarget]] = {}
        """By address, the Sentinels that name it as the primary."""
        tried: set[str] = set()
        for number, sentinel in enumerate(sentinels):
            reply = yield from self._ask(sentinel, command, 1 / (len(sentinels) - number + 1))
            if isinstance(reply, Exception):
                refusal = reply if isinstance(reply, Misuse) else refusal
                errors.append(str(reply))
                continue
            self.answered = True
            if not reply:
                ignorant.append(sentinel.where)
                continue
            where = f"{reply[0].decode()}:{int(reply[1])}"
            named.setdefault(where, []).append(sentinel)
            if where not in tried and (where == known or len(named[where]) > len(sentinels) // 2):
                tried.add(where)
                if connection := (yield from self._check(where, named[where], errors)):
                    return connection
        for where in sorted((where for where in named if where not in tried), key=lambda where: -len(named[where])):
            if connection := (yield from self._check(where, named[where], errors)):
                return connection
        if refusal is not None:
            raise refusal
        if ignorant and not self._primary:
            raise Misuse(
                f"no service {addresses.service!r} is known to the Sentinel at {', '.join(ignorant)}: check the "
                "name of the service"
            )
        raise Unavailable(
            f"could not find a reachable primary of the Redis service {addresses.service!r} through any "
            f"Sentinel; the errors were: {'; '.join(errors)}"
        )

    def _only_service(self) -> Generator[ServerQuery, Answer, str]:
        """Return the name of the service that the Sentinels watch. Raises `Misuse` unless there is exactly one."""
        errors: list[Exception] = []
        for number, sentinel in enumerate(self._sentinels):
            reply = yield from self._ask(sentinel, pack("SENTINEL", "MASTERS"), 1 / (len(self._sentinels) - number + 2))
            if isinstance(reply, Exception):
                errors.append(reply)
                continue
            names = sorted(fields[fields.index(b"name") + 1].decode() for fields in reply)
            if len(names) == 1:
                self._sentinels.sort(key=lambda other: other is not sentinel)
                return str(names[0])
            error = Misuse(f"the Sentinel at {sentinel.where} watches {names}: add ?master_name=NAME to the URL")
            if names:
                raise error
            errors.append(error)
        unanswered = Unavailable(f"no Sentinel answers: {'; '.join(map(str, errors))}")
        raise next((error for error in errors if isinstance(error, Misuse)), unanswered)

    def _check(
        self, where: str, witnesses: Sequence[RedisTarget], errors: list[str]
    ) -> Generator[ServerQuery, Answer, Any]:
        """Return a connection to ``where`` if it is a primary. Otherwise append to ``errors``, and return None."""
        host, _, port = where.rpartition(":")
        connection, role = yield ServerQuery(self._addresses.primary.at(host, int(port)), ROLE_AND_PING, 2, 0.6)
        role = reply_or_error(role)
        if not isinstance(role, Exception) and role[0] == b"master":
            self._sentinels = sorted(self._sentinels, key=lambda sentinel: sentinel not in witnesses)
            return connection
        if connection is not None:
            connection.close()
        if isinstance(role, Misuse):
            raise role
        why = f": {role}" if isinstance(role, Exception) else ", which is a replica"
        errors.append(f"{', '.join(one.where for one in witnesses)} names {where}{why}")
        return None

    def doubt(self) -> None:
        """Ask another Sentinel first next time, because the server found last may no longer be the primary."""
        self._sentinels = [*self._sentinels[1:], self._sentinels[0]]

    def moved_to(self, where: str) -> bool:
        """Store the address of the primary server. Return whether the address has changed."""
        before, self._primary = self._primary, where
        return before not in ("", where)

    def _ask(self, sentinel: RedisTarget, command: bytes, share: float) -> Generator[ServerQuery, Answer, Any]:
        connection, reply = yield ServerQuery(sentinel, command, 1, share)
        if isinstance(reply, Misuse) and (without_password := without_login(sentinel, reply)):
            connection, reply = yield ServerQuery(without_password, command, 1, share)
        if connection is not None:
            connection.close()
        if type(reply) is ErrorReply and "unknown command" in reply.text:
            where = sentinel.where
            return Misuse(f"{where} is not a Sentinel: if it is a standalone Redis server, connect to redis://{where}")
        return reply_or_error(reply)


def without_login(sentinel: RedisTarget, refusal: Misuse) -> RedisTarget | None:
    """Return the Sentinel's options without a login if ``refusal`` rejects the password, and otherwise None.

    Many Sentinels have no password although the primary has one.
    """
    if "without any password" not in str(refusal) and "WRONGPASS" not in str(refusal):
        return None
    options = {name: value for name, value in sentinel.options.items() if name not in ("username", "password")}
    return replace(sentinel, options=options)


def connect_to_primary(search: PrimarySearch, timeout_s: float, known: str = "") -> RedisConnection:
    """Return a new connection to the primary. ``known`` is its last address."""
    until = monotonic() + timeout_s

    def ask(query: ServerQuery) -> Answer:
        step_s = max(0.001, (until - monotonic()) * query.share)
        try:
            connection = RedisConnection(query.server, step_s)
        except HoldfastError as error:
            return None, error
        try:
            return connection, first_reply(connection.exchange(query.commands, query.size, step_s))
        except BaseException:
            connection.close()
            raise

    connection: RedisConnection = run(search.operation(known), ask)
    return connection


class SentinelLink(RedisLink):
    """The link to the primary of a Sentinel service, for threads."""

    def __init__(self, addresses: SentinelAddresses, channel_of: Callable[[Turnstile], bytes]) -> None:
        self._search = PrimarySearch(addresses)
        super().__init__(replace(addresses.primary, where=addresses.where), channel_of)

    def _new_pool(self) -> ConnectionPool[RedisConnection]:
        where = f"Redis at {self._server.where}"
        return ConnectionPool(MAX_CONNECTIONS, self._open_connection, where, refresh=self._refresh)

    def _leave_server(self) -> None:
        self._search.doubt()
        super()._leave_server()

    def _refresh(self, idle: RedisConnection, timeout_s: float) -> RedisConnection:
        """Return a new connection, since a failover may have happened, or ``idle`` if no Sentinel answers."""
        try:
            return self._open_connection(timeout_s / 2, idle.where)
        except Unavailable:
            if not self._search.answered and idle.is_fresh():
                return idle
            raise

    def _open_connection(self, timeout_s: float, known: str = "") -> RedisConnection:
        connection = connect_to_primary(self._search, timeout_s, known)
        if self._search.moved_to(connection.where):
            self._pool.discard_idle()
            subscriber = self._subscriber
            if subscriber and subscriber.connection and subscriber.connection.where != connection.where:
                subscriber.reconnect()
        return connection


class AsyncSentinelLink(AsyncRedisLink):
    """The link to the primary of a Sentinel service, for an event loop."""

    def __init__(self, addresses: SentinelAddresses, channel_of: Callable[[Turnstile], bytes]) -> None:
        self._addresses = addresses
        self._search = PrimarySearch(addresses)
        super().__init__(replace(addresses.primary, where=addresses.where), channel_of)

    def _new_link(self) -> AsyncSentinelLink:
        return AsyncSentinelLink(self._addresses, self._channel_of)

    def _leave_server(self) -> None:
        self._search.doubt()
        super()._leave_server()

    async def call(self, request: Request[T], timeout_s: float) -> T:
        await self._refresh(timeout_s)
        return await super().call(request, timeout_s)

    async def _exchange(self, bodies: Sequence[Any], timeout_s: float) -> list[Any]:
        try:
            await self._refresh(timeout_s)
        except HoldfastError as error:
            return [error] * len(bodies)
        return await super()._exchange(bodies, timeout_s)

    async def _refresh(self, timeout_s: float) -> None:
        """Replace an idle connection, since a failover may have happened, unless no Sentinel answers."""
        idle = self._connection
        if idle is None or idle.closed or not idle.is_idle(IDLE_S):
            return
        try:
            await self._connect(timeout_s / 2)
        except Unavailable:
            if not self._search.answered:
                return
            idle.close()
            raise
        if self._connection is not idle:
            idle.close()

    async def _open_connection(self, timeout_s: float) -> SharedRedisConnection:
        loop = asyncio.get_running_loop()
        until = loop.time() + timeout_s

        async def ask(query: ServerQuery) -> Answer:
            step_s = max(0.001, (until - loop.time()) * query.share)
            try:
                connection = await open_connection(query.server, step_s)
            except HoldfastError as error:
                return None, error
            try:
                return connection, first_reply(await connection.exchange(query.commands, query.size, step_s))
            except BaseException:
                connection.close()
                raise

        known = "" if self._connection is None or self._connection.closed else self._connection.where
        connection: SharedRedisConnection = await run_async(self._search.operation(known), ask)
        if self._search.moved_to(connection.where):
            self._close_connections()
            subscriber = self._subscriber
            if subscriber and subscriber.connection and subscriber.connection.where != connection.where:
                subscriber.reconnect()
        return connection
