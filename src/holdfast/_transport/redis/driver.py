"""Has redis-py open a connection, and takes the socket from it.

redis-py does the handshake: TLS, the login, and whatever an application's connection class adds. The TCP connection
comes from `dialing`, through a class that is put between redis-py's `Connection` and its subclasses. The host stays
as the user gave it, so TLS checks the name.
"""

import asyncio
import contextlib
import functools
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from ..._insides import redis_connection
from ..._insides.interruptions import raise_interruption
from ..._util.clock import monotonic, timeout_until
from ...errors import HoldfastError, Misuse, Unavailable
from .. import async_dialing, dialing, names
from ..gate import Gate, connection_gate
from ..off_loop import off_loop
from ..tls import unreadable
from . import twemproxy
from .protocol import connection_error
from .target import Login, RedisTarget


@functools.lru_cache(maxsize=1024)
def gate_of(where: str) -> Gate:
    """Return the gate that all blocking connections of this process to a server share."""
    return connection_gate(f"Redis at {where}")


@dataclass(slots=True)
class _Dial:
    """The time limit of one TCP connection, and where that has led."""

    timeout_s: float
    host: str = ""
    address: str = ""

    def failed(self, error: Exception, server: RedisTarget) -> HoldfastError:
        """Return holdfast's error for one of redis-py."""
        if server.encrypted and isinstance(error.__context__, FileNotFoundError):
            why = unreadable("ssl_ca_certs=, ssl_certfile= or ssl_keyfile=", error.__context__)
            return Unavailable(f"no connection to Redis at {server.where}: {why}")
        failure = connection_error(error, server.where)
        if isinstance(failure, Unavailable):
            # A hung server, or a balancer without one, accepts connections, and would win every race.
            names.pass_over(self.host, self.address)
        return failure


def open_socket(server: RedisTarget, timeout_s: float, handshake_s: float) -> Any:
    """Return a socket that is logged in. Raises `Unavailable`, or `Misuse` if the server refuses the login.

    The server has to accept the connection within ``timeout_s``. Each later step may take ``handshake_s``.
    """
    until = monotonic() + timeout_s
    login = server.login
    try:
        return _open_socket(server, login, timeout_s, handshake_s)
    except Misuse as refusal:
        raise_interruption(refusal)
        if not server.refresh_login(login):
            raise
    return _open_socket(server, server.login, timeout_until(until, monotonic()), handshake_s)


def _open_socket(server: RedisTarget, login: Login, timeout_s: float, handshake_s: float) -> Any:
    started = monotonic()
    dial = _Dial(gate_of(server.where).wait(timeout_s))
    connection = _new_connection(server, login, dial, handshake_s - (timeout_s - dial.timeout_s))
    try:
        connection.connect()
    except Exception as error:
        # redis-py and valkey-py each have a class of this name.
        if type(error).__name__ == "TimeoutError":
            gate_of(server.where).timed_out()
        else:
            gate_of(server.where).answered()
        if twemproxy.is_suspected(server, error):
            twemproxy.refuse(server, started + timeout_s)
        raise dial.failed(error, server) from error
    return redis_connection.take_socket(connection)


async def open_writer(server: RedisTarget, timeout_s: float, handshake_s: float) -> asyncio.StreamWriter:
    """Do as `open_socket` does, on an event loop. Here ``handshake_s`` limits all steps together."""
    started = monotonic()
    login = server.login
    try:
        return await _open_writer(server, login, timeout_s, handshake_s)
    except Misuse:
        if not server.refresh_login(login):
            raise
    left_s = timeout_until(started + handshake_s, monotonic())
    return await _open_writer(server, server.login, min(timeout_s, left_s), left_s)


async def _open_writer(server: RedisTarget, login: Login, timeout_s: float, handshake_s: float) -> asyncio.StreamWriter:
    started = monotonic()
    task = asyncio.current_task()
    assert task is not None
    earlier_cancellations = task.cancelling()
    dial = _Dial(timeout_s)
    connection = _new_connection(server, login, dial, handshake_s)
    try:
        async with asyncio.timeout(handshake_s):
            if server.encrypted:
                await _load_certificates(connection)
            await connection.connect()
        if task.cancelling() > earlier_cancellations:
            # The driver has swallowed a cancellation, and the caller would go on to wait for its lock.
            raise asyncio.CancelledError
    except (Exception, asyncio.CancelledError) as error:
        if redis_connection.has_writer(connection):
            redis_connection.take_writer(connection).close()
        if isinstance(error, asyncio.CancelledError):
            raise
        if twemproxy.is_suspected(server, error):
            await off_loop(functools.partial(twemproxy.refuse, server, started + timeout_s))
        raise dial.failed(error, server) from error
    return redis_connection.take_writer(connection)


async def _load_certificates(connection: Any) -> None:
    """Have redis-py make its TLS context in a thread. On the loop, each retry would delay the news of a lost lease."""
    with contextlib.suppress(Exception):  # redis-py tries again as it connects, and reports the error then
        await off_loop(connection.ssl_context.get)


def _new_connection(server: RedisTarget, login: Login, dial: _Dial, handshake_s: float) -> Any:
    """Return a connection of redis-py that is not open yet."""
    connection_class = redis_connection.with_dialing(server.connection_class, _dial, _async_dial)
    connection = connection_class(**server.options_with(login))
    for limit in ("socket_timeout", "socket_connect_timeout"):
        own_s = server.options.get(limit)
        setattr(connection, limit, handshake_s if own_s is None else min(own_s, handshake_s))
    dial.timeout_s = min(dial.timeout_s, connection.socket_connect_timeout)
    connection.holdfast_dial = dial
    return connection


def _dial(connection: Any, own_dial: Callable[[Any], socket.socket]) -> socket.socket:
    """Open the socket for a blocking connection, in place of redis-py's ``own_dial``."""
    if connection.socket_type or not connection.host:  # the application has its own wishes for the look-up
        return own_dial(connection)
    dial: _Dial = connection.holdfast_dial
    dial.host = connection.host
    try:
        sock = dialing.connect(dial.host, connection.port, dial.timeout_s)
    except names.LookUpTimeoutError as error:
        # redis-py drops the text of a timeout, and the gate would blame the server.
        raise ConnectionError(str(error)) from error
    try:
        dial.address = dialing.peer_of(sock)
        _set_options(sock, connection)
        sock.settimeout(connection.socket_timeout)
    except BaseException:
        sock.close()
        raise
    return sock


async def _async_dial(connection: Any, own_dial: Callable[[Any], Awaitable[None]]) -> None:
    """Open the streams for a connection of `redis.asyncio`, in place of redis-py's ``own_dial``."""
    arguments = redis_connection.stream_arguments(connection)
    host = arguments.pop("host", None)
    port = arguments.pop("port", None)
    # asyncio looks no address up. And only asyncio can heed what a subclass says about the socket.
    if not host or names.is_numeric(host) or arguments.keys() & {"family", "flags", "local_addr"}:
        await own_dial(connection)
        return
    if arguments.get("ssl"):
        arguments.setdefault("server_hostname", host)
    dial: _Dial = connection.holdfast_dial
    dial.host = host
    with contextlib.ExitStack() as on_error:
        try:
            sock = on_error.enter_context(await async_dialing.connect(host, port, dial.timeout_s))
        except TimeoutError as error:
            raise ConnectionError(str(error)) from error  # redis-py drops the text of a timeout
        dial.address = dialing.peer_of(sock)
        _set_options(sock, connection)
        on_error.pop_all()  # from here on, the event loop closes the socket
    async with asyncio.timeout(connection.socket_connect_timeout):
        reader, writer = await asyncio.open_connection(sock=sock, **arguments)
        redis_connection.give_streams(connection, reader, writer)


def _set_options(sock: socket.socket, connection: Any) -> None:
    tcp_options: dict[int, int | bytes] = {socket.TCP_NODELAY: 1}
    if connection.socket_keepalive:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        tcp_options.update(connection.socket_keepalive_options)
    for option, value in tcp_options.items():
        sock.setsockopt(socket.IPPROTO_TCP, option, value)
