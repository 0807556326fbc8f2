"""The connection to one ZooKeeper server, with faster reads and writes than kazoo's.

kazoo hands each request to its I/O thread, which sends the requests one by one. It also needs two socket reads for
each reply. Here, the calling thread sends a whole batch of requests itself, in one write. One read takes all the
replies that have arrived.

No other file of this engine uses kazoo's private names. They are needed for more than speed. kazoo's public API cannot
create container znodes, list a session's znodes, or tell the granted session timeout. Nor can it leave a server that
hangs or runs alone without ending the session, or connect to an ensemble that has lost its latest transactions.
"""

import contextlib
import math
import socket
import struct
import threading
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any

from ..._insides.interruptions import raise_interruption
from ..._insides.rlocks import is_owned
from ..._transport import dialing, names
from ..._transport.green_sockets import shut_down
from ..._util.chance import chance
from ..._util.clock import monotonic
from ...continuity import Continuity
from .heartbeats import Heartbeats

# kazoo has no type annotations.
_client: Any = import_module("kazoo.client")
_connection: Any = import_module("kazoo.protocol.connection")
_exceptions: Any = import_module("kazoo.exceptions")
_serialization: Any = import_module("kazoo.protocol.serialization")


HUNG_UP = (
    "the server closes new connections: it is starting, has no quorum, or has reached its limit of "
    "connections from this machine (maxClientCnxns)"
)

LOOK_UP_S = 1.0
"""How long a round of attempts waits for the hosts' addresses. A later answer serves the next round."""

SHUNNED_S = 5.0
"""For how long a server that belongs to no ensemble of the URL's size is left out."""

_ERROR_OF_STATE = {
    _client.KeeperState.AUTH_FAILED: _exceptions.AuthFailedError,
    _client.KeeperState.CLOSED: _exceptions.ConnectionClosedError,
    _client.KeeperState.EXPIRED_SESSION: _exceptions.SessionExpiredError,
}
"""The states in which a KazooClient takes no requests, each with the exception that kazoo answers them with."""


class ReplySlot:
    """Stands in for kazoo's `AsyncResult`, and passes the reply to one request of a batch to ``put``."""

    __slots__ = ("_index", "_put")

    def __init__(self, put: Callable[[int, Any], None], index: int) -> None:
        self._put = put
        self._index = index

    def set(self, value: Any = None) -> None:
        self._put(self._index, value)

    set_exception = set


class BufferedSocket:
    """A non-blocking socket with a buffer for received data."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self._data = b""
        self._at = 0
        self.fileno = sock.fileno
        self.setblocking = sock.setblocking
        self.getpeername = sock.getpeername
        self.send = sock.send
        self.close = sock.close

    def pending(self) -> int:
        return len(self._data) - self._at

    def recv(self, count: int) -> bytes:
        if self._at >= len(self._data):
            self._data = self.sock.recv(1 << 16)
            self._at = 0
        piece = self._data[self._at : self._at + count]
        self._at += len(piece)
        return piece

    def next_message(self) -> bytes | None:
        """Return the next complete message from the server, or None if it has not arrived yet."""
        if self._at >= len(self._data):
            try:
                self._data = self.sock.recv(1 << 16)
            except BlockingIOError:
                return None
            self._at = 0
        if len(self._data) - self._at < 4:
            return None
        (size,) = struct.unpack_from(">i", self._data, self._at)
        end = self._at + 4 + size
        if len(self._data) < end:
            return None
        message = self._data[self._at + 4 : end]
        self._at = end
        return message


class _SocketWrite:
    """The progress of one socket write, kept so that a signal handler which interrupts the write can finish it."""

    __slots__ = ("data", "entries", "sending", "sent", "xid")

    def __init__(self, entries: Sequence[Any], data: bytes, send: Callable[[bytes], int], xid: int) -> None:
        # kazoo matches replies by these entries. As an iterator, they reach it only once even if a signal handler
        # reruns the sending code.
        self.entries = iter(entries)
        self.data = data
        # For the same reason, `map` calls `send(data)` only at the first iteration.
        self.sending = map(send, (data,))
        # After the send, this has the number of bytes accepted. It stays empty if the socket is full or broken.
        self.sent: list[int] = []
        self.xid = xid


class ZooKeeperConnection(_connection.ConnectionHandler):  # type: ignore[misc]
    """A connection of a KazooClient on which any thread can send requests.

    If a server accepts the connection but does not reply, the next server is tried after `first_timeout_s`. This time
    doubles with each attempt.
    """

    client: Any
    handler: Any
    continuity: Continuity
    first_timeout_s = 1.0
    address: tuple[str, int] | None = None  # of the server that accepted the last connection
    granted_s = 0.0  # the session timeout that the server has granted
    _timeout_s = 0.0  # how long the next attempt to connect may take
    _servers = 0  # how many addresses the hosts resolve to
    # How many times in a row a server closed the connection without answering.
    _refusals = 0
    _hurries_until: float | None = None  # see `_step_s`
    _has_login_broken = False  # whether the connection broke during the last login by SASL
    comes_back = False  # whether the present server is tried first when its connection ends
    _socket: Any
    _read_sock: Any
    _write_sock: Any
    _xid: int

    def __init__(self, *args: Any, **options: Any) -> None:
        base: Any = super()
        base.__init__(*args, **options)
        self.shunned_until: dict[tuple[str, int] | None, float] = {}
        self.resolved: list[tuple[str, str, int]] = []  # each host's name, with one of its IP addresses and its port
        self._round: list[tuple[str, str, int]] = []  # those of them that are being tried, in order
        self.heartbeats = Heartbeats(monotonic())
        self._writing = threading.RLock()
        self._open = False  # whether threads may write to the socket
        self._unsent = b""  # what the socket has not accepted of the last write
        self._write_begun: _SocketWrite | None = None
        # A signal handler that sends while we encode uses up our request ids. We then encode again.
        self._was_interrupted = False

    def post(self, requests: Sequence[tuple[Any, ReplySlot]]) -> None:
        """Send the requests in order, without waiting for the replies."""
        lock = self._writing
        if is_owned(lock):  # a signal handler or finalizer has interrupted this thread
            self._finish_write()
            self._was_interrupted = True
            while is_owned(lock):
                # The interrupted code cannot continue until we return. Release its mutex, or kazoo's I/O thread could
                # never receive the reply that we need.
                lock.release()
        while not self._post(requests):
            pass

    def _post(self, requests: Sequence[tuple[Any, ReplySlot]]) -> bool:
        """Send the requests, or queue them if the socket is busy.

        Return False, with nothing sent, if a signal handler interrupted this call to send requests of its own.
        """
        lock = self._writing
        try:
            lock.acquire()
            self._finish_write()
            queue = self.client._queue
            if not self._open or queue or self._unsent:
                queue.extend(requests)
                self._wake(len(requests))
            elif not self._write_requests(requests):
                return False
            elif self._unsent:
                self._wake(1)
            return True
        finally:
            # A signal handler that interrupted this method may already have released the lock.
            try:  # noqa: SIM105  # an interruption could come within `contextlib.suppress`, before the release
                lock.release()
            except RuntimeError:
                pass

    def _wake(self, count: int) -> None:
        """Wake kazoo's I/O thread for ``count`` queued requests."""
        # If the wake-up socket's buffer is full, the thread has unread bytes and will wake up anyway.
        with contextlib.suppress(BlockingIOError):
            self._write_sock.send(b"\0" * count)  # kazoo's I/O thread consumes one byte for each queued request

    def _write_requests(self, requests: Sequence[tuple[Any, ReplySlot]]) -> bool:
        """Encode and write the requests. Return False, with nothing written, if a signal handler has sent its own."""
        self._was_interrupted = False
        write = self._new_write(requests)
        # Do not call any function between this `if` and setting `_write_begun`. A signal handler could run during the
        # call and use the connection unnoticed.
        if self._was_interrupted:
            return False
        # A signal handler that interrupts us from now on finishes this write before it starts its own.
        self._write_begun = write
        self._finish_write()
        return True

    def _new_write(self, requests: Sequence[tuple[Any, ReplySlot]]) -> _SocketWrite:
        """Encode the requests with the next request ids (xids), behind what is left of the last write."""
        xid = self._xid
        messages = [self._unsent]
        entries: list[Any] = []
        for request, slot in requests:
            body = bytes(request.serialize())
            xid = xid % 0x7FFFFFFF + 1
            messages.append(struct.pack(">iii", len(body) + 8, xid, request.type) + body)
            entries.append((request, slot, xid))
        send = self._socket.send if type(self._socket) is BufferedSocket else _send_nothing
        return _SocketWrite(entries, b"".join(messages), send, xid)

    def _finish_write(self) -> None:
        """Finish the write that was begun last. Each writer calls this first, since an exception may have ended one.

        Otherwise its request ids would be used again, and kazoo would pass their replies to the wrong requests.
        """
        write = self._write_begun
        if write is None:
            return
        self.client._pending.extend(write.entries)
        try:
            write.sent.extend(write.sending)
        except OSError as error:  # if the socket is broken, the next read reports it
            raise_interruption(error)
        unsent = write.data[sum(write.sent) :]
        if self._write_begun is write:
            # One statement without a call, so that no signal handler sees the write ended but its ids still unused.
            self._write_begun, self._unsent, self._xid = None, unsent, write.xid

    def stop_writing(self) -> None:
        """Stop sending on this socket. Later requests are held until kazoo has reconnected."""
        with self._writing:
            self._open, self._unsent, self._write_begun = False, b"", None

    def _read_response(self, header: Any, buffer: Any, offset: int) -> Any:
        """Reconnect if a reply is missing. kazoo would end its thread, and the session with all its claims."""
        pending = self.client._pending
        if not pending or pending[0][2] != header.xid:
            raise _connection.ConnectionDropped("a reply is missing; check any proxy in front of the server")
        if header.err not in _exceptions.EXCEPTIONS:  # kazoo's thread would also die of a newer server's error code
            header = header._replace(err=_exceptions.APIError.code)
        base: Any = super()
        return base._read_response(header, buffer, offset)

    def _expand_client_hosts(self) -> Any:
        addresses = self._look_up_hosts()
        if self.client.randomize_hosts:
            chance.shuffle(addresses)
        self.resolved = list(addresses)
        self._servers = len(addresses)
        # The server that was left last may hang, and would use up time that a lease needs.
        addresses.sort(key=lambda each: each[1:] == self.address)
        self._round = [each for each in addresses if not self._is_shunned(*each[1:])]
        return self._round

    def _is_shunned(self, ip: str, port: int) -> bool:
        return monotonic() < self.shunned_until.get((ip, port), 0.0)

    def _look_up_hosts(self) -> list[tuple[str, str, int]]:
        """Look all hosts up at once, and leave out those without an address."""
        until = monotonic() + LOOK_UP_S
        hosts: list[tuple[str, int]] = [(host.strip(), port) for host, port in self.client.hosts]
        look_ups = {host: names.begin(host) for host, _ in hosts if not names.is_numeric(host)}
        found: list[tuple[str, str, int]] = []
        for host, port in hosts:
            try:
                addresses = look_ups[host].wait(until - monotonic()) if host in look_ups else [host]
                found += [(host, address, port) for address in addresses]
            except OSError as error:
                self.handler.last_error = str(error)
        return found

    def _step_s(self) -> float:
        """Return how long the next server may be silent, apart from the usual timeouts.

        A minority of the servers may be off or hang, so a new client spends only a head start on each of that many.
        The others get the usual time, since all may be slow.
        """
        now = monotonic()
        if self._hurries_until is None:
            # Two addresses of a single host may well be one server, by IPv4 and IPv6.
            has_others = len(self.client.hosts) > 1 or self._servers > 2
            self._hurries_until = now + self._servers // 2 * dialing.HEAD_START_S if has_others else now
        return dialing.HEAD_START_S if now < self._hurries_until else math.inf

    def _connect_attempt(self, *args: Any) -> Any:
        """Connect to one server, and serve that connection until it ends."""
        base: Any = super()
        status = base._connect_attempt(*args)
        while self.comes_back and status is None and not self.client._stopped.is_set():
            self.comes_back = False
            status = base._connect_attempt(*args)
        return status

    def _connect(self, host: Any, hostip: Any, port: Any) -> Any:
        base: Any = super()
        of_host = [ip for name, ip, its_port in self._round if (name, its_port) == (host, port)]
        # Those before `hostip` have had their turn in this round.
        later = of_host[of_host.index(hostip) + 1 :]
        self.handler.host = host
        self.handler.step_s = self._step_s()
        self.handler.other_addresses = [ip for ip in later if not self._is_shunned(ip, port)]
        try:
            timeouts = base._connect(host, hostip, port)
        except _connection.ConnectionDropped:
            if self._refusals and not self.continuity.is_reached:
                self._probe(hostip, port)
            raise
        self.address = self.handler.address, port
        with self._writing:
            # A TLS socket is not thread-safe, so only kazoo's I/O thread may write to it.
            self._open = type(self._socket) is BufferedSocket
        return timeouts

    def _probe(self, hostip: str, port: int) -> None:
        """Find out whether what hangs up is a ZooKeeper without a leader, which is worth waiting for."""
        with contextlib.suppress(OSError), dialing.connect(hostip, port, self.first_timeout_s) as sock:
            sock.sendall(b"srvr")  # the one command that every server allows
            if b"ZooKeeper instance" in sock.recv(256):
                self.continuity.is_reached = True

    def _invoke(self, timeout: float, request: Any, xid: int | None = None) -> Any:
        base: Any = super()
        if not isinstance(request, _serialization.Connect):
            return base._invoke(timeout, request, xid)
        self._timeout_s = max(self._timeout_s, self.first_timeout_s)
        # A ZooKeeper server refuses clients that have seen a later transaction id (zxid) than its own, as happens
        # after it has lost its data. Once all servers have refused this client, pretend to have seen no transaction
        # (zxid 0), in order to be let in. A server that only lags has caught up before the session is used.
        have_all_refused = self._refusals >= max(self._servers, len(self.client.hosts))
        pretends = have_all_refused and request.last_zxid_seen > 0
        if pretends:
            request = request._replace(last_zxid_seen=0)
        try:
            result: Any = base._invoke(min(timeout, self._timeout_s, self.handler.step_s), request, xid)
        except self.handler.timeout_exception:
            self._timeout_s = min(2 * self._timeout_s, timeout)
            raise
        except _connection.ConnectionDropped:
            self._refusals = 0 if pretends else self._refusals + 1
            self.handler.last_error = HUNG_UP
            raise
        self._timeout_s = 0.0
        self._refusals = 0
        self.granted_s = result[0].time_out / 1000
        self.heartbeats = Heartbeats(monotonic())
        return result

    def _authenticate_with_sasl(self, *args: Any) -> None:
        """Log in. kazoo takes a broken connection for a wrong password, and gives up the session with its claims."""
        base: Any = super()
        try:
            base._authenticate_with_sasl(*args)
        except _exceptions.SessionClosedRequireSaslError as error:  # kazoo's thread would die of this refusal
            raise _exceptions.AuthFailedError from error
        except _exceptions.AuthFailedError as error:
            # Older servers do hang up at a wrong password, so a second break in a row counts as that.
            if self._has_login_broken or not isinstance(error.__cause__, _connection.ConnectionDropped):
                raise
            self._has_login_broken = True
            raise _connection.ConnectionDropped("the connection broke during the login") from error
        self._has_login_broken = False

    def _send_request(self, read_timeout: float, connect_timeout: float) -> None:
        """Send from kazoo's queue, in its I/O thread: all of our requests at its head, or else one of kazoo's own."""
        with self._writing:
            self._finish_write()
            queue = self.client._queue
            requests: list[tuple[Any, ReplySlot]] = []
            while queue and type(queue[0][1]) is ReplySlot:
                requests.append(queue.popleft())
            if requests:
                with contextlib.suppress(BlockingIOError):
                    self._read_sock.recv(len(requests))  # remove the bytes with which `_wake` has woken this thread
                self._write_requests(requests)
            elif not self._unsent:
                base: Any = super()
                base._send_request(read_timeout, connect_timeout)
        self._write_unsent(connect_timeout)

    def _write_unsent(self, timeout: float) -> None:
        with self._writing:
            self._finish_write()
            unsent = self._unsent
        if unsent:
            write: Any = self._write
            write(unsent, timeout)
            with self._writing:
                self._unsent = b""

    def _send_ping(self, connect_timeout: float) -> None:
        self._write_unsent(connect_timeout)
        base: Any = super()
        with self._writing:
            base._send_ping(connect_timeout)

    def _read_header(self, timeout: float) -> Any:
        message = self._socket.next_message() if type(self._socket) is BufferedSocket else None
        if message is None:
            base: Any = super()
            header, message, offset = base._read_header(timeout)
        else:
            header, offset = _serialization.ReplyHeader.deserialize(message, 0)
        if header.xid != _connection.WATCH_XID:
            self.heartbeats.note(monotonic())
        return header, message, offset


class ZooKeeperClient(_client.KazooClient):  # type: ignore[misc]
    """A KazooClient with a `ZooKeeperConnection`."""

    def __init__(self, first_timeout_s: float, continuity: Continuity, **options: Any) -> None:
        base: Any = super()
        base.__init__(**options)
        own: Any = self
        sasl = own._connection.sasl_options
        self._connection = ZooKeeperConnection(
            self, options["connection_retry"].copy(), logger=own.logger, sasl_options=sasl
        )
        self._connection.first_timeout_s = first_timeout_s
        self._connection.continuity = continuity

    @property
    def granted_s(self) -> float:
        return self._connection.granted_s

    def silence_s(self) -> float:
        return self._connection.heartbeats.silence_s(monotonic())

    def reconnect(self) -> None:
        """Connect to the same server again. The next one of the round might be silent."""
        self._connection.comes_back = True
        break_connection(self)

    def _session_callback(self, state: Any) -> None:
        # Stop writes before kazoo handles the change of state. A request sent any later would never get a reply.
        self._connection.stop_writing()
        base: Any = super()
        base._session_callback(state)


def post(client: Any, requests: Sequence[tuple[Any, ReplySlot]]) -> None:
    """Send the requests in order, without waiting. Each slot gets a reply or an exception."""
    client_state = client.client_state
    if client_state in _ERROR_OF_STATE:
        for _, slot in requests:
            slot.set_exception(_ERROR_OF_STATE[client_state]())
        return
    try:
        client._connection.post(requests)
    except (AttributeError, OSError) as error:  # the connection is being closed
        raise_interruption(error)
        for _, slot in requests:
            slot.set_exception(_exceptions.ConnectionClosedError())


def break_connection(client: Any) -> None:
    """Interrupt the connection of a KazooClient that gets no replies, so that it reconnects."""
    sock = client._connection._socket
    plain = sock.sock if type(sock) is BufferedSocket else sock
    if plain is not None:
        with contextlib.suppress(OSError):  # the connection may be broken already
            shut_down(plain)


def all_hosts_name_one_server(client: Any) -> bool:
    """Return whether each host of a connected client resolves to the present server, and to no other."""
    connection = client._connection
    is_ipv6 = ":" in connection.address[0]
    # A server may have an address in each family, so only those of the present family can be compared.
    comparable = [(host, ip, port) for host, ip, port in connection.resolved if (":" in ip) == is_ipv6]
    are_all_resolved = {(host, port) for host, _, port in comparable} == set(client.hosts)
    return are_all_resolved and all((ip, port) == connection.address for _, ip, port in comparable)


def shun_server(client: Any) -> None:
    """Leave the present server, and keep away from it for a while."""
    client._connection.shunned_until[client._connection.address] = monotonic() + SHUNNED_S
    break_connection(client)


def abandon(client: Any) -> None:
    """Drop the connection that a forked child process inherited. The parent process can still use it."""
    connection = client._connection
    for sock in (connection._socket, connection._read_sock, connection._write_sock):
        if sock is not None:
            sock.close()


def sasl_and_timeout_s(client: Any) -> tuple[Any, float]:
    return client._connection.sasl_options, client._session_timeout / 1000


def _send_nothing(data: bytes) -> int:
    return 0
