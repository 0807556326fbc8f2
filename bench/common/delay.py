"""A relay that delays all bytes between clients and local servers, as a network between real machines does.

The relay is a process of its own, so that it does not compete with a client for the GIL. It waits in ``select``,
because the timeouts of ``epoll`` and of asyncio are whole milliseconds.
"""

import contextlib
import select
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterable, Iterator
from typing import NamedTuple

HOST = "127.0.0.1"


@contextlib.contextmanager
def delayed(ports: Iterable[int], one_way_s: float) -> Iterator[dict[int, int]]:
    """Run a relay in front of each of the local ``ports``. Yield the relay's port for each server's port."""
    targets = list(ports)
    command = [sys.executable, __file__, str(one_way_s), *map(str, targets)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as relay:
        assert relay.stdout is not None
        yield dict(zip(targets, map(int, relay.stdout.readline().split()), strict=True))


class _Packet(NamedTuple):
    """Bytes on their way. Empty ``data`` says that the sender has closed the connection."""

    due: float
    sink: socket.socket
    data: bytes


class _Relay:
    """The listening sockets, the connections, and the bytes that are on their way."""

    def __init__(self, ports: Iterable[int], one_way_s: float) -> None:
        self._one_way_s = one_way_s
        self._targets = {socket.create_server((HOST, 0)): port for port in ports}
        self._sinks: dict[socket.socket, socket.socket] = {}
        # All packets have the same delay, so the first is always the next that is due.
        self._packets = deque[_Packet]()

    def run(self) -> None:
        """Print the relay's ports, and pass bytes on until standard input ends."""
        print(*(listener.getsockname()[1] for listener in self._targets), flush=True)
        while True:
            wait_s = max(0.0, self._packets[0].due - time.monotonic()) if self._packets else None
            readable, _, _ = select.select([sys.stdin, *self._targets, *self._sinks], [], [], wait_s)
            for source in readable:
                if source is sys.stdin:
                    return
                if source in self._targets:
                    self._accept(source)
                else:
                    self._receive(source)
            while self._packets and self._packets[0].due <= time.monotonic():
                self._deliver(self._packets.popleft())

    def _accept(self, listener: socket.socket) -> None:
        client, _ = listener.accept()
        server = socket.create_connection((HOST, self._targets[listener]))
        for source, sink in ((client, server), (server, client)):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._sinks[source] = sink

    def _receive(self, source: socket.socket) -> None:
        try:
            data = source.recv(1 << 16)
        except OSError:
            data = b""
        self._packets.append(_Packet(time.monotonic() + self._one_way_s, self._sinks[source], data))
        if not data:
            del self._sinks[source]
            source.close()

    def _deliver(self, packet: _Packet) -> None:
        with contextlib.suppress(OSError):  # the receiver has gone
            if packet.data:
                packet.sink.sendall(packet.data)
            else:
                packet.sink.shutdown(socket.SHUT_RDWR)


if __name__ == "__main__":
    _Relay(map(int, sys.argv[2:]), float(sys.argv[1])).run()
