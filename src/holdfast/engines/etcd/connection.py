"""Connections to one member of an etcd cluster: one for a thread, and one for all tasks of an event loop."""

import asyncio
import functools
import math
import socket
import ssl
from collections.abc import Callable, Sequence
from typing import Any, cast, override

from ..._insides.interruptions import raise_interruption
from ..._transport import async_dialing, dialing, handshakes, names
from ..._transport.grpc.call import Http2Call
from ..._transport.grpc.http2 import Http2Connection, NotHttp2
from ..._transport.whole_reads import WholeReads
from ..._util import descriptors
from ..._util.clock import monotonic
from .errors import reply_of
from .members import ClusterMembers
from .requests import EtcdRequest

KEEPALIVE = (("TCP_KEEPIDLE", 5), ("TCP_KEEPALIVE", 5), ("TCP_KEEPINTVL", 2), ("TCP_KEEPCNT", 3))
"""The options for probes of a silent connection. TCP_KEEPALIVE is the name that macOS has for TCP_KEEPIDLE."""


def set_options(sock: socket.socket) -> None:
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in KEEPALIVE:
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def etcd_metadata(path: bytes, login: bytes) -> list[tuple[bytes, bytes]]:
    """Return the header fields of a call that etcd needs besides gRPC's."""
    fields: list[tuple[bytes, bytes]] = []
    # With this header, an etcd server that has no cluster leader refuses the call instead of waiting for one. Such a
    # server must still tell which cluster it belongs to.
    if not path.endswith(b"/MemberList"):
        fields.append((b"hasleader", b"true"))
    if login:
        fields.append((b"token", login))
    return fields


def start_call(connection: Http2Connection, request: EtcdRequest, call: Http2Call, login: bytes) -> Http2Call:
    connection.start(call, request.path, login)
    last = len(request.messages) - 1
    if request.is_stream:
        # etcd's gRPC proxy drops the replies that it still owes as soon as the client closes its side.
        call.awaited = len(request.messages)
        last = -1
    for position, message in enumerate(request.messages):
        connection.send(call, message, last=position == last)
    return call


class EtcdConnection:
    """A connection to one etcd server, used by one thread at a time."""

    def __init__(self, members: ClusterMembers, timeout_s: float) -> None:
        self.members = members
        self.member = members.current
        self.cluster: int | None = None
        self.idle_since = 0.0
        self.closed = False
        self.is_reusable = True
        self._timeout_s = -1.0  # the socket's current timeout; -1 if none was set yet
        host, port = members.target.hosts[self.member]
        tls = members.target.tls
        self._gate = members.gates[self.member]
        timeout_s = self._gate.wait(timeout_s)
        sock: socket.socket | None = None
        try:
            if tls is None:
                sock = dialing.connect(host, port, timeout_s)
            else:
                shake = functools.partial(tls.context().wrap_socket, server_hostname=host)
                sock = handshakes.connect(members.openers[self.member], (host, port), shake, timeout_s)
            set_options(sock)
            self.sock = sock
        except OSError as error:
            if sock is not None:
                sock.close()
            raise_interruption(error)
            self._gate.failed(error)
            raise members.connect_error(self.member, error) from error
        descriptors.watch_socket(self.sock)
        self._connection = Http2Connection(members.names[self.member].encode(), tls is not None, etcd_metadata)

    def is_fresh(self) -> bool:
        """Return whether an idle connection can still be used."""
        if self.member != self.members.current:
            return False
        self._timeout_s = -1.0
        try:
            self.sock.settimeout(0)
            while data := self.sock.recv(65536):
                self._connection.receive(data)
        except (OSError, NotHttp2) as error:
            raise_interruption(error)
            return isinstance(error, (BlockingIOError, ssl.SSLWantReadError)) and not self._connection.closing
        return False

    def exchange(self, requests: Sequence[EtcdRequest], timeout_s: float, silent_s: float = math.inf) -> list[Any]:
        """Send several requests at once. Return a reply or an exception for each of them.

        Give up after ``silent_s`` already if nothing at all has arrived by then.
        """
        connection = self._connection
        sock = self.sock
        login = self.members.login
        self.is_reusable = False  # if this is interrupted, half a frame may have been sent or read
        calls = [start_call(connection, request, Http2Call(), login) for request in requests]
        failure: Exception | None = None
        until = monotonic() + timeout_s
        wait_s = min(timeout_s, silent_s)
        try:
            self._set_timeout(wait_s)
            self._send()
            while not all(call.ended for call in calls):
                self._set_timeout(wait_s)
                data = sock.recv(65536)
                if not data:
                    raise ConnectionError("the server closed the connection")
                connection.receive(data)
                if connection.urgent:
                    self._send()
                if (wait_s := until - monotonic()) <= 0 and not all(call.ended for call in calls):
                    raise TimeoutError
            self.is_reusable = True
            self._gate.answered()
        except (OSError, NotHttp2) as error:
            failure = error
            dialing.pass_over(self.members.target.hosts[self.member][0], sock)
            self.close()
            # A time limit's TimeoutError must reach the caller, and is no fault of the member.
            raise_interruption(error)
            self._gate.failed(error)
        if connection.closing:
            self.close()
        target = self.members.target
        name = self.members.names[self.member]
        return [reply_of(request, call, failure, target, name) for request, call in zip(requests, calls, strict=True)]

    def _set_timeout(self, timeout_s: float) -> None:
        # This costs a system call, so it is done only if the present timeout is too far off.
        if not timeout_s / 2 < self._timeout_s <= timeout_s * 1.05:
            self._timeout_s = timeout_s
            self.sock.settimeout(timeout_s)

    def _send(self) -> None:
        connection = self._connection
        out = bytes(connection.out)
        connection.urgent = False
        connection.out.clear()
        self.sock.sendall(out)

    def close(self) -> None:
        self.closed = True
        descriptors.check()
        self.sock.close()


class SharedEtcdConnection(WholeReads):
    """A connection to one etcd server, shared by all tasks of an event loop.

    The future `lost` completes when the connection is lost.
    """

    def __init__(self, members: ClusterMembers, member: int) -> None:
        super().__init__()
        self.members = members
        self.member = member
        self.cluster: int | None = None
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.received_at = 0.0
        self.transport: Any = None
        has_tls = members.target.tls is not None
        self._connection = Http2Connection(members.names[self.member].encode(), has_tls, etcd_metadata)
        self._failure: Exception | None = None
        self._sends_soon = False

    @property
    def closed(self) -> bool:
        return self.lost.done() or self._connection.closing or self.transport.is_closing()

    @override
    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self._send()

    @override
    def data_received(self, data: bytes) -> None:
        self.received_at = monotonic()
        try:
            self._connection.receive(data)
        except NotHttp2 as error:
            self.fail(error)
        if self._connection.urgent:
            self._send()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._failure = self._failure or exc or ConnectionError("the server closed the connection")
        self._connection.end_calls()
        if not self.lost.done():
            self.lost.set_result(None)

    def _send(self) -> None:
        connection = self._connection
        if connection.out and not self.transport.is_closing():
            self.transport.write(bytes(connection.out))
        connection.out.clear()
        connection.urgent = self._sends_soon = False

    async def exchange(
        self, requests: Sequence[EtcdRequest], timeout_s: float, silent_s: float = math.inf
    ) -> list[Any]:
        """Send several requests at once. Return a reply or an exception for each of them.

        Give up after ``silent_s`` already if nothing at all has arrived by then.
        """
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        remaining = len(requests)

        def on_end(call: Http2Call) -> None:
            nonlocal remaining
            remaining -= 1
            if not remaining and not done.done():
                done.set_result(None)

        sent_at = monotonic()
        login = self.members.login
        try:
            calls = [start_call(self._connection, request, Http2Call(on_end), login) for request in requests]
            self._send()
        except BaseException:
            self.close()  # an interruption may have left half a frame in the buffer, or a whole one to be sent twice
            raise
        if self.lost.done():
            self._connection.end_calls()
        failure: Exception | None = None
        try:
            async with asyncio.timeout(timeout_s):
                if silent_s < timeout_s:
                    await asyncio.wait([done], timeout=silent_s)
                    if not done.done() and self.received_at < sent_at:
                        raise TimeoutError
                await done
        except TimeoutError as error:
            failure = error
            if self.received_at < sent_at:
                self.fail(error)
        finally:
            for call in calls:
                if not call.ended:
                    self.cancel(call)
        target = self.members.target
        name = self.members.names[self.member]
        failure = failure or self._failure
        return [reply_of(request, call, failure, target, name) for request, call in zip(requests, calls, strict=True)]

    def open_stream(
        self, path: bytes, on_message: Callable[[bytes], None], on_end: Callable[[Http2Call], None]
    ) -> Http2Call:
        """Start a gRPC call that stays open for messages in both directions."""
        call = Http2Call(on_end, on_message)
        self._connection.start(call, path, self.members.login)
        self._send()
        return call

    def send(self, call: Http2Call, message: bytes) -> None:
        """Send a message on an open call. Those of one iteration of the loop share a write."""
        self._connection.send(call, message, last=False)
        if not self._sends_soon:
            self._sends_soon = True
            self.lost.get_loop().call_soon(self._send)

    def cancel(self, call: Http2Call) -> None:
        self._connection.cancel(call)
        self._send()

    def ping(self) -> None:
        self._connection.ping()
        self._send()

    def fail(self, error: Exception) -> None:
        self._failure = self._failure or error
        if not self.transport.is_closing():
            dialing.pass_over(self.members.target.hosts[self.member][0], self.transport.get_extra_info("socket"))
        self.transport.abort()

    def close(self) -> None:
        self.transport.abort()

    def abandon(self) -> None:
        if not self.transport.is_closing():
            descriptors.point_at_nothing(self.transport.get_extra_info("socket").fileno())
        _abandoned.append(self)


_abandoned: list[SharedEtcdConnection] = []
"""Inherited connections, kept so that their destructors, which would disturb the parent's event loop, never run."""


async def connect(
    members: ClusterMembers, member: int, timeout_s: float, handshake_s: float = 0.0
) -> SharedEtcdConnection:
    """Connect within ``timeout_s``, or within ``handshake_s`` if that is longer and the server has accepted."""
    host, port = members.target.hosts[member]
    tls = members.target.tls
    context = tls.context() if tls else None
    loop = asyncio.get_running_loop()
    until = loop.time() + max(timeout_s, handshake_s)
    address = ""
    try:
        sock = await async_dialing.connect(host, port, timeout_s)
        address = dialing.peer_of(sock)
        async with asyncio.timeout_at(until):
            _, connection = await loop.create_connection(
                lambda: SharedEtcdConnection(members, member),
                sock=sock,
                ssl=context,
                server_hostname=host if tls else None,
            )
        if connection.closed:  # its socket is gone too
            connection.close()
            raise ConnectionError("the server closed the connection")
        set_options(cast(socket.socket, connection.transport.get_extra_info("socket")))
    except OSError as error:
        names.pass_over(host, address)
        raise members.connect_error(member, error) from error
    except asyncio.CancelledError:  # its caller has run out of time
        names.pass_over(host, address)
        raise
    return connection
