"""A server of Redis or Valkey."""

import socket
from pathlib import Path
from typing import override

from .server import ServerProcess, find_program


class RedisServer(ServerProcess):
    """A Redis server for tests, or a Valkey server if only that is installed."""

    # `arguments` are added to its command line.

    def __init__(self, folder: Path, *arguments: str) -> None:
        super().__init__(folder)
        self.arguments = arguments

    @property
    def url(self) -> str:
        return f"redis://127.0.0.1:{self.port}/0"

    @override
    def argv(self) -> list[str]:
        binary = find_program("redis", "redis-server", "valkey-server", package="redis-server")
        listen = ["--bind", "127.0.0.1", "--port", str(self.port), "--save", "", "--dir", str(self.folder)]
        return [binary, *listen, *self.arguments]

    @override
    def answers(self) -> bool:
        with socket.create_connection(("127.0.0.1", self.port), 1) as probe:
            probe.sendall(b"PING\r\n")
            return probe.recv(64)[:5] in (b"+PONG", b"-NOAU")

    def command(self, *words: str) -> bytes:
        """Send a command to the Redis server, and return the raw reply."""
        with socket.create_connection(("127.0.0.1", self.port), 30) as connection:
            parts = [f"${len(word.encode())}\r\n{word}\r\n" for word in words]
            connection.sendall(f"*{len(words)}\r\n{''.join(parts)}".encode())
            return connection.recv(1 << 16)
