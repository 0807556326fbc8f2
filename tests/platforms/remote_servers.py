"""Has `server_host` run the processes of `RedisServer` and `PostgresServer`, which Windows cannot run or pause."""

import json
import os
import socket
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.server import ServerProcess
from tests.platforms.server_host import ADDRESS


class Host:
    """The connection to `server_host`."""

    def __init__(self, address: str) -> None:
        port, key = address.split(":")
        self._socket = socket.create_connection(("127.0.0.1", int(port)))
        self._socket.sendall(f"{key}\n".encode())
        self._replies = self._socket.makefile("rb")
        self._mutex = threading.Lock()

    def ask(self, *request: object) -> Any:
        with self._mutex:
            self._socket.sendall(json.dumps(request).encode() + b"\n")
            reply = json.loads(self._replies.readline())
        if "error" in reply:
            raise RuntimeError(f"the host of the servers failed at {request}: {reply['error']}")
        return reply["result"]

    def close(self) -> None:
        self._replies.close()
        self._socket.close()


class RemoteProcess:
    """What `ServerProcess` uses of a `subprocess.Popen`, for a server on the host."""

    def __init__(self, host: Host, server: ServerProcess, kind: str, arguments: Sequence[str]) -> None:
        self._host = host
        self._name = str(server.folder)
        host.ask("launch", self._name, kind, server.port, arguments)

    def ask(self, operation: str) -> Any:
        return self._host.ask(operation, self._name)

    def poll(self) -> int | None:
        return self.ask("poll")

    def terminate(self) -> None:
        self.ask("terminate")

    def kill(self) -> None:
        self.ask("kill")

    def wait(self) -> None:
        """Return at once, because `terminate` and `kill` have waited."""


def use_host(config: pytest.Config) -> None:
    """Start all servers of this run of pytest on the host."""
    if ADDRESS not in os.environ:
        raise pytest.UsageError("on Windows, start these tests through tests/platforms/server_host.py")
    host = Host(os.environ[ADDRESS])
    config.add_cleanup(host.close)

    def launch_redis(server: Any) -> None:
        server.process = RemoteProcess(host, server, "redis", server.arguments)

    def describe_postgres(server: Any, folder: Path, *settings: str) -> None:
        ServerProcess.__init__(server, folder)
        server.settings = settings

    def launch_postgres(server: Any) -> None:
        server.process = RemoteProcess(host, server, "postgres", server.settings)

    patch = pytest.MonkeyPatch()
    patch.setattr(RedisServer, "launch", launch_redis)
    patch.setattr(PostgresServer, "__init__", describe_postgres)
    patch.setattr(PostgresServer, "launch", launch_postgres)
    patch.setattr(PostgresServer, "_end", ServerProcess._end)
    patch.setattr(PostgresServer, "__exit__", ServerProcess.__exit__)
    for kind in (RedisServer, PostgresServer):
        patch.setattr(kind, "pause", lambda server: server.process.ask("pause"))
        patch.setattr(kind, "resume", lambda server: server.process.ask("resume"))
