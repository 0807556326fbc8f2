"""A minimal HTTP/2 client for gRPC calls. It does no I/O.

The engine for etcd uses it. The existing ways to talk to etcd do not suit a lock library:

* grpcio starts threads that do not survive a fork.
* The ``h2`` package took 0.3 ms of CPU time for each pair of requests.
* etcd's JSON gateway takes twice as long as gRPC, and doubles the server's load. It also cannot
  add keys to an open watch.

The caller passes in the bytes that it receives, and takes the bytes to send from a buffer. Each received gRPC message
is handed to the call that it belongs to.

The server is told not to use HPACK's dynamic table of headers. So each header block can be
decoded by itself, or skipped.
"""

import struct
from collections import deque
from collections.abc import Callable, Iterable

from .call import Http2Call, grpc_status
from .hpack import literal

# The types of frames, from RFC 9113.
_DATA = 0
_HEADERS = 1
_RST = 3
_SETTINGS = 4
_PING = 6
_GOAWAY = 7
_WINDOW = 8
_CONTINUATION = 9

# The flags of frames.
_END_STREAM = 1
_ACK = 1
_END_HEADERS = 4
_PADDED = 8
_PRIORITY = 32

# The names of settings.
_HEADER_TABLE_SIZE = 1
_ENABLE_PUSH = 2
_MAX_CONCURRENT_STREAMS = 3
_INITIAL_WINDOW_SIZE = 4

# The reasons for resetting a stream.
_REFUSED_STREAM = 7
_CANCEL = 8

# A frame's head begins with a size of three bytes, which `struct` can only handle in two parts.
_PACK_HEAD = struct.Struct(">BHBBI").pack
_UNPACK_HEAD = struct.Struct(">HBBBI").unpack_from
_HEAD_BYTES = 9
_FRAME_BYTES = 16384
_DEFAULT_WINDOW_BYTES = 65535
_MAX_STREAM = (1 << 31) - 1

_FIRST_CALLS = 100
"""The initial limit on concurrent gRPC calls (HTTP/2 streams). The server's own limit
replaces it, once that is known.
"""

_WINDOW_BYTES = 1 << 30
"""The flow-control window for received data, both of each stream and of the connection."""

_MEASURING_PING = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""The payload of the HTTP/2 ping that etcd sends along with its replies, to measure the connection.

This client acknowledges such a ping only together with its next request. Acknowledging each one at once would
double the number of packets.
"""

type MetadataFor = Callable[[bytes, bytes], Iterable[tuple[bytes, bytes]]]
"""Returns the header fields that a service needs besides gRPC's, for a call's path and login. Results are cached."""


def _no_metadata(path: bytes, login: bytes) -> Iterable[tuple[bytes, bytes]]:
    return ()


class NotHttp2(Exception):
    """Raised if a server does not use HTTP/2."""


class Http2Connection:
    """The state of an HTTP/2 connection to a gRPC server.

    The caller must send the bytes in ``out``. They can wait for the next request unless ``urgent`` is true. Once
    ``closing`` is true, the server accepts no new requests.
    """

    def __init__(self, authority: bytes, tls: bool, metadata_for: MetadataFor = _no_metadata) -> None:
        self.out = bytearray(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        settings = struct.pack(">HIHIHI", _HEADER_TABLE_SIZE, 0, _ENABLE_PUSH, 0, _INITIAL_WINDOW_SIZE, _WINDOW_BYTES)
        self._frame(_SETTINGS, 0, 0, settings)
        self._frame(_WINDOW, 0, 0, struct.pack(">I", _WINDOW_BYTES - _DEFAULT_WINDOW_BYTES))
        self.calls: dict[int, Http2Call] = {}
        self.closing = False
        self.urgent = True
        self._metadata_for = metadata_for
        # In HPACK's static table, 0x83 is the method POST, 0x86 the scheme http, and 0x87 https.
        self._scheme_and_host = (b"\x83\x87" if tls else b"\x83\x86") + literal(b":authority", authority)
        self._heads: dict[tuple[bytes, bytes], bytes] = {}
        self._queued: deque[tuple[Http2Call, bytes]] = deque()  # calls that are not sent yet, with their header fields
        self._max_calls = _FIRST_CALLS
        self._has_settings = False  # they are the first frame of every server that speaks HTTP/2
        self._next_stream = 1  # a client's streams have the odd numbers
        self._window = _DEFAULT_WINDOW_BYTES  # how many bytes the server still accepts on the whole connection
        self._first_window = _DEFAULT_WINDOW_BYTES  # how many it accepts on a new stream
        self._received = 0  # the bytes received since the last WINDOW_UPDATE for the connection
        self._data = b""  # the start of an incomplete frame
        # The stream and the first flags of an incomplete header block, and what has arrived of it.
        self._block: tuple[int, int, bytes] | None = None

    def _frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        size = len(payload)
        if kind != _PING or payload != _MEASURING_PING:
            self.urgent = True
        self.out += _PACK_HEAD(size >> 16, size & 0xFFFF, kind, flags, stream)
        self.out += payload

    def start(self, call: Http2Call, path: bytes, login: bytes) -> None:
        """Start a gRPC call, or queue it if the server allows no more calls at the same time.

        ``login`` is the authentication token, or b''.
        """
        head = self._heads.get((path, login))
        if head is None:
            fields = [(b":path", path), (b"content-type", b"application/grpc"), (b"te", b"trailers")]
            fields += self._metadata_for(path, login)
            head = self._scheme_and_host + b"".join(literal(*field) for field in fields)
            if len(self._heads) > 64:
                self._heads.clear()
            self._heads[path, login] = head
        if len(self.calls) < self._max_calls:
            self._open(call, head)
        else:
            self._queued.append((call, head))

    def _open(self, call: Http2Call, head: bytes) -> None:
        call.id = self._next_stream
        self._next_stream += 2
        if self._next_stream > _MAX_STREAM - 100_000:
            # New calls must use another connection, because the stream numbers of this one run out soon.
            self.closing = True
        call.window = self._first_window
        call.not_done = False
        self.calls[call.id] = call
        kind = _HEADERS
        while len(head) > _FRAME_BYTES:
            self._frame(kind, 0, call.id, head[:_FRAME_BYTES])
            kind = _CONTINUATION
            head = head[_FRAME_BYTES:]
        self._frame(kind, _END_HEADERS, call.id, head)

    def _open_queued(self) -> None:
        while self._queued and len(self.calls) < self._max_calls:
            call, head = self._queued.popleft()
            self._open(call, head)
            self._send_data(call)

    def send(self, call: Http2Call, message: bytes, last: bool) -> None:
        """Send a message on an open call. ``last`` says that no other follows."""
        call.unsent.append((b"\0" + struct.pack(">I", len(message)) + message, last))
        self._send_data(call)

    def _send_data(self, call: Http2Call) -> None:
        while call.unsent:
            piece, last = call.unsent[0]
            size = min(self._window, call.window, _FRAME_BYTES)
            if size <= 0:
                return
            part = piece[:size]
            rest = piece[size:]
            self._window -= len(part)
            call.window -= len(part)
            self._frame(_DATA, _END_STREAM if last and not rest else 0, call.id, part)
            if rest:
                call.unsent[0] = (rest, last)
            else:
                call.unsent.pop(0)

    def cancel(self, call: Http2Call) -> None:
        """Cancel a call, whether it has started or is queued."""
        if self.calls.pop(call.id, None) is not None:
            self._frame(_RST, 0, call.id, struct.pack(">I", _CANCEL))
            self._open_queued()
        elif not call.id:
            self._queued = deque(queued for queued in self._queued if queued[0] is not call)

    def end_calls(self) -> None:
        """End all calls, also the queued ones, after the connection was lost."""
        calls = [*self.calls.values(), *(call for call, _ in self._queued)]
        self.calls.clear()
        self._queued.clear()
        for call in calls:
            call.end()

    def ping(self) -> None:
        self._frame(_PING, 0, 0, b"holdfast")

    def receive(self, piece: bytes) -> None:
        """Process received data. Raises `NotHttp2` if the server does not use HTTP/2."""
        data = self._data + piece if self._data else piece
        at = 0
        end = len(data)
        if not self._has_settings and data[:1] > b"\0":
            raise NotHttp2(f"the server's reply is not HTTP/2: its first bytes are {data[:40]!r}")
        while end - at >= _HEAD_BYTES:
            high, low, kind, flags, stream = _UNPACK_HEAD(data, at)
            size = high << 8 | low
            if not self._has_settings and (kind != _SETTINGS or size > _FRAME_BYTES):
                raise NotHttp2(f"the server's reply is not HTTP/2: its first bytes are {data[:40]!r}")
            stop = at + _HEAD_BYTES + size
            if stop > end:
                break
            self._on_frame(kind, flags, stream & _MAX_STREAM, data[at + _HEAD_BYTES : stop])
            at = stop
        self._data = data[at:]

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == _DATA:
            self._on_data(flags, stream, payload)
        elif kind in (_HEADERS, _CONTINUATION):
            self._on_headers(kind, flags, stream, payload)
        elif kind == _WINDOW:
            self._on_window(stream, int.from_bytes(payload, "big"))
        elif kind == _SETTINGS and not flags & _ACK:
            # A server may apply its settings only at the acknowledgement, so that precedes the data that they allow.
            self._frame(_SETTINGS, _ACK, 0, b"")
            self._on_settings(payload)
        elif kind == _PING and not flags & _ACK:
            self._frame(_PING, _ACK, 0, payload)
        elif kind == _RST:
            if call := self.calls.get(stream):
                call.not_done = int.from_bytes(payload, "big") == _REFUSED_STREAM
                call.text = "the server canceled the call"
                self._end(call)
        elif kind == _GOAWAY:
            self._on_goaway(last_seen=int.from_bytes(payload[:4], "big"))

    def _on_goaway(self, last_seen: int) -> None:
        """End the calls that a server which shuts down has not seen. It still answers the others."""
        self.closing = True
        unseen = [self.calls.pop(stream) for stream in list(self.calls) if stream > last_seen]
        unseen += [call for call, _ in self._queued]
        self._queued.clear()
        for call in unseen:
            call.not_done = True
            call.text = "the server is shutting down"
            call.end()

    def _on_data(self, flags: int, stream: int, payload: bytes) -> None:
        size = len(payload)
        self._received += size
        if self._received > _WINDOW_BYTES // 4:
            self._frame(_WINDOW, 0, 0, struct.pack(">I", self._received))
            self._received = 0
        call = self.calls.get(stream)
        if call is None:
            return
        call.received += size
        if call.received > _WINDOW_BYTES // 4:
            self._frame(_WINDOW, 0, stream, struct.pack(">I", call.received))
            call.received = 0
        call.feed(payload[1 : size - payload[0]] if flags & _PADDED else payload)
        if flags & _END_STREAM:
            self._end(call)
        elif call.awaited and len(call.messages) >= call.awaited and not call.ended:
            # The caller need not wait for the status. The stream counts as open until that has arrived.
            self._frame(_DATA, _END_STREAM, stream, b"")
            call.end()

    def _on_headers(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == _HEADERS:
            if flags & _PADDED:
                payload = payload[1 : len(payload) - payload[0]]
            if flags & _PRIORITY:
                payload = payload[5:]
            self._block = (stream, flags, payload)
        elif self._block is not None:
            first_stream, first_flags, start = self._block
            self._block = (first_stream, first_flags, start + payload)
        if not flags & _END_HEADERS or self._block is None:
            return
        stream, first_flags, block = self._block
        self._block = None
        call = self.calls.get(stream)
        if call is not None:
            status, text = grpc_status(block)
            if status is not None:
                call.status = status
                call.text = text
            if first_flags & _END_STREAM:
                self._end(call)

    def _end(self, call: Http2Call) -> None:
        self.calls.pop(call.id, None)
        if self._queued:
            self._open_queued()
        call.end()

    def _on_window(self, stream: int, size: int) -> None:
        # Stream 0 stands for the whole connection.
        if not stream:
            self._window += size
            for call in list(self.calls.values()):
                self._send_data(call)
        elif stream in self.calls:
            call = self.calls[stream]
            call.window += size
            self._send_data(call)

    def _on_settings(self, payload: bytes) -> None:
        if not self._has_settings:
            # Unless the server's first SETTINGS frame sets a limit, HTTP/2 allows any number of concurrent calls.
            self._has_settings = True
            self._max_calls = _MAX_STREAM
        for at in range(0, len(payload) - 5, 6):
            name, value = struct.unpack_from(">HI", payload, at)
            if name == _MAX_CONCURRENT_STREAMS:
                self._max_calls = value
            elif name == _INITIAL_WINDOW_SIZE:
                for call in list(self.calls.values()):
                    call.window += value - self._first_window
                    self._send_data(call)
                self._first_window = value
        self._open_queued()
