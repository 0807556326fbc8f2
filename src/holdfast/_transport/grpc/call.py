"""One gRPC call on an HTTP/2 connection, without I/O."""

from collections.abc import Callable
from functools import lru_cache
from urllib.parse import unquote

from .hpack import header_fields


class Http2Call:
    """A gRPC call on an HTTP/2 connection, and the messages that it has received.

    `status` is the gRPC status code, or -1 if the server has not sent it yet, and `text` is its message. `not_done`
    says that the server certainly did not execute the call. `id` is 0 until the call has started. If `awaited` is set,
    the client keeps its side of the stream open until so many messages have arrived.

    `not_done` is true in three cases: the call has not started, the server has reset it with REFUSED_STREAM, or the
    server's GOAWAY says that it has not seen the call.
    """

    __slots__ = (
        "_missing", "_pieces", "awaited", "ended", "id", "messages", "not_done", "on_end", "on_message", "received",
        "status", "text", "unsent", "window",
    )  # fmt: skip

    def __init__(
        self,
        on_end: Callable[[Http2Call], None] | None = None,
        on_message: Callable[[bytes], None] | None = None,
    ) -> None:
        self.id = 0
        self.messages: list[bytes] = []
        self.awaited = 0
        self.status = -1
        self.text = ""
        self.ended = False
        self.not_done = True
        self.on_end = on_end
        self.on_message = on_message
        self.window = 0  # how many bytes the server still accepts on this stream
        # Each message comes with a flag that is true for the call's last one.
        self.unsent: list[tuple[bytes, bool]] = []
        # Bytes received since the last WINDOW_UPDATE for this stream.
        self.received = 0
        self._pieces: list[bytes] = []  # the start of an incomplete message
        self._missing = 0  # how many bytes of the message are missing

    def feed(self, piece: bytes) -> None:
        """Take the payload of a DATA frame, and pass on each message that it completes."""
        if len(piece) < self._missing:
            # Joining the pieces at each arrival would copy the beginning of a large message again and again.
            self._pieces.append(piece)
            self._missing -= len(piece)
            return
        data = b"".join((*self._pieces, piece)) if self._pieces else piece
        at = 0
        end = len(data)
        while True:
            # A message begins with a byte that says whether it is compressed, and four bytes for its size.
            start = stop = at + 5
            if start <= end:
                stop += int.from_bytes(data[at + 1 : start], "big")
            if stop > end:
                break
            message = data[start:stop]
            at = stop
            if self.on_message is None:
                self.messages.append(message)
            else:
                self.on_message(message)
        self._pieces = [data[at:]] if at < end else []
        self._missing = stop - end

    def end(self) -> None:
        if not self.ended:
            self.ended = True
            if self.on_end is not None:
                self.on_end(self)


@lru_cache(maxsize=64)
def grpc_status(block: bytes) -> tuple[int | None, str]:
    """Return the gRPC status code and message in the headers of a reply.

    For an HTTP error, the code is 1000 plus the HTTP status.
    """
    status: int | None = None
    text = ""
    for name, value in header_fields(block):
        if name == b"grpc-status":
            status = int(value)
        elif name == b"grpc-message":
            text = unquote(value.decode("latin-1"))
        elif name == b":status" and value != b"200":
            status = 1000 + int(value)
            text = f"HTTP status {value.decode()}"
    return status, text
