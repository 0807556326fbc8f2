"""The connections between holdfast's own Redis links and a real Redis server, in virtual time."""

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

from holdfast._transport.redis.protocol import ErrorReply, ReplyParser, pack

from ..backends.real_redis import Database
from .plan import Check
from .scheduler import Scheduler


def encode_reply(reply: Any) -> bytes:
    """Return a parsed reply in the form in which Redis sends it."""
    if isinstance(reply, ErrorReply):
        return b"-%b\r\n" % reply.text.encode()
    if isinstance(reply, list):
        return b"*%d\r\n%b" % (len(reply), b"".join(map(encode_reply, reply)))
    if isinstance(reply, bytes):
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    return b"$-1\r\n" if reply is None else b":%d\r\n" % reply


class Network:
    """All connections of a run. It keeps their subscriptions, and lets the server execute everything else."""

    def __init__(self, scheduler: Scheduler, database: Database, latencies_s: tuple[float, ...]) -> None:
        self.scheduler = scheduler
        self.requests = 0
        """How many requests for data the server has executed."""
        self._database, self._latencies_s = database, latencies_s
        self._wires: list[Wire] = []

    def connect(self, receive: Callable[[bytes], object]) -> Wire:
        self._wires.append(wire := Wire(self, self._latencies_s[len(self._wires) % len(self._latencies_s)], receive))
        return wire

    def execute(self, wire: Wire, payload: bytes) -> None:
        for command in wire.parser.feed(payload):
            verb, *arguments = command
            if verb == b"CLIENT":
                wire.answer(b"+OK\r\n")
            elif verb == b"PING":
                wire.answer(encode_reply([b"pong", b""]) if wire.channels else b"+PONG\r\n")
            elif verb in (b"SUBSCRIBE", b"UNSUBSCRIBE"):
                for channel in arguments:
                    (wire.channels.add if verb == b"SUBSCRIBE" else wire.channels.discard)(channel)
                    wire.answer(encode_reply([verb.lower(), channel, len(wire.channels)]))
            else:
                self.requests += 1
                (reply,), published = self._database.execute(pack(*command), 1)
                wire.answer(encode_reply(reply))
                for channel, text in published:
                    for other in self._wires:
                        if channel in other.channels:
                            other.answer(encode_reply([b"message", channel, text]))


class Wire:
    """One connection. What was sent arrives even if the connection is closed meanwhile."""

    def __init__(self, network: Network, latency_s: float, receive: Callable[[bytes], object]) -> None:
        self.parser = ReplyParser()
        self.channels: set[bytes] = set()
        self._network, self._latency_s, self._receive = network, latency_s, receive

    def send(self, payload: bytes) -> None:
        self._network.scheduler.later(self._latency_s, partial(self._network.execute, self, payload))

    def answer(self, data: bytes) -> None:
        self._network.scheduler.later(self._latency_s, partial(self._receive, data))


class Socket:
    """What stands in for `socket.socket` during a run."""

    network: Network

    def __init__(self, *_: object) -> None:
        self._scheduler = self.network.scheduler
        self._wire = self.network.connect(self._receive)
        self._data = bytearray()
        self._timeout_s: float | None = None
        self._is_closed = self._is_shut = False
        self._asker = ""  # who has sent a request, and not yet read any of its reply

    def _receive(self, data: bytes) -> None:
        self._data += data

    def _refuse_closed(self) -> None:
        if self._is_closed:
            raise OSError(9, "Bad file descriptor")

    def connect(self, *_: object) -> None:
        pass

    setsockopt = connect

    def fileno(self) -> int:
        return -1

    def getsockname(self) -> tuple[str, int]:
        return "127.0.0.1", 0

    getpeername = getsockname

    def gettimeout(self) -> float | None:
        return self._timeout_s

    def settimeout(self, timeout_s: float | None) -> None:
        self._refuse_closed()
        self._timeout_s = timeout_s

    def sendall(self, payload: bytes) -> None:
        self._refuse_closed()
        # redis-py sends its greetings without waiting for each reply, and so does a subscriber.
        if not self._wire.channels and b"\r\nCLIENT\r\n" not in payload:
            who = self._scheduler.current.name
            if self._asker:
                why = f"{who} sends a request on a connection where the reply to a request of {self._asker} comes first"
                self._scheduler.end(Check.OWN_REPLY, why)
            self._asker = who
        self._wire.send(bytes(payload))

    def recv(self, size: int) -> bytes:
        self._refuse_closed()
        if not self._scheduler.wait(lambda: self._data or self._is_shut, self._timeout_s):
            raise BlockingIOError if self._timeout_s == 0 else TimeoutError
        data, self._data = bytes(self._data[:size]), self._data[size:]
        self._asker = ""
        return data

    def recv_into(self, buffer: bytearray) -> int:
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def shutdown(self, _: int = socket.SHUT_RDWR) -> None:
        self._refuse_closed()
        self._is_shut = True

    def close(self) -> None:
        self._is_closed = True


class Transport(asyncio.Transport):
    """A connection of the event loop."""

    def __init__(self, network: Network, loop: asyncio.AbstractEventLoop, protocol: Any) -> None:
        super().__init__({"socket": None})
        self._loop, self._protocol = loop, protocol
        self._wire = network.connect(partial(loop.call_soon_threadsafe, self._receive))
        self._is_closing = False

    def _receive(self, data: bytes) -> None:
        if not self._is_closing:
            self._protocol.data_received(data)

    def write(self, data: Any) -> None:
        if not self._is_closing:
            self._wire.send(bytes(data))

    def get_protocol(self) -> Any:
        return self._protocol

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._loop.call_soon(lambda: self._protocol.connection_lost(None))

    abort = close
