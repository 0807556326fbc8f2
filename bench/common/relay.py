"""A relay between a client and its server that counts round trips."""

import contextlib
import socket
import threading
from types import TracebackType
from typing import Any, Self


class Relay:
    """A TCP proxy that counts the round trips between a client and the local server at ``port``.

    A new round trip begins when the client sends its first data, or sends again after the server has answered.
    """

    def __init__(self, port: int) -> None:
        self.trips = 0
        self.bytes = 0  # in both directions
        self._target = port
        self._connections: list[socket.socket] = []

    def __enter__(self) -> Self:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._listen, daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for one in (self._listener, *self._connections):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
            one.close()

    def _listen(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                server = socket.create_connection(("127.0.0.1", self._target))
                self._connections += client, server
                spoke = [server]
                for source, sink in ((client, server), (server, client)):
                    source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._pass_on, args=(source, sink, client, spoke), daemon=True).start()

    def _pass_on(self, source: socket.socket, sink: socket.socket, client: socket.socket, spoke: list[Any]) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                self.trips += source is client and spoke[0] is not client
                self.bytes += len(data)
                spoke[0] = source
                sink.sendall(data)
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
