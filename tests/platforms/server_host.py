"""Runs Redis and PostgreSQL on Linux for tests that run on Windows, under Wine or beside WSL.

``python -m tests.platforms.server_host COMMAND…`` serves until COMMAND ends, and exits with its code. COMMAND finds the
host by the variable `ADDRESS`, and `remote_servers` is its end of the connection. Each request and each reply is a line
of JSON. The servers of a connection end with it, so a test that is killed leaves none behind.
"""

import contextlib
import json
import os
import secrets
import socket
import sys
import tempfile
import threading
from pathlib import Path
from typing import Any

from holdfast.lab.servers.postgres import PostgresServer, template
from holdfast.lab.servers.redis import RedisServer
from tests.platforms import wine_crashes

ADDRESS = "HOLDFAST_SERVER_HOST"
"""The variable with the host's port on 127.0.0.1 and, after a colon, the key that keeps other users out."""


class Servers:
    """The servers of one process of tests. A name stands for a folder, which keeps its data across restarts."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._stack = stack
        self._servers: dict[str, RedisServer | PostgresServer] = {}

    def launch(self, name: str, kind: str, port: int, arguments: list[str]) -> None:
        if name not in self._servers:
            folder = Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-")))
            self._servers[name] = RedisServer(folder) if kind == "redis" else PostgresServer(folder, *arguments)
            self._stack.push(self._servers[name])
        server = self._servers[name]
        if isinstance(server, RedisServer):
            server.arguments = tuple(arguments)
        server.port = port
        server.launch()

    def poll(self, name: str) -> int | None:
        process = self._servers[name].process
        return -1 if process is None else process.poll()

    def terminate(self, name: str) -> None:
        process = self._servers[name].process
        assert process is not None
        process.terminate()
        process.wait()

    def kill(self, name: str) -> None:
        self._servers[name].kill()

    def pause(self, name: str) -> None:
        self._servers[name].pause()

    def resume(self, name: str) -> None:
        self._servers[name].resume()


def serve(connection: socket.socket, key: str) -> None:
    with contextlib.suppress(ConnectionError), connection, contextlib.ExitStack() as stack:
        lines = stack.enter_context(connection.makefile("rb"))
        if not secrets.compare_digest(lines.readline(100).strip(), key.encode()):
            return
        servers = Servers(stack)
        for line in lines:
            operation, *arguments = json.loads(line)
            reply: dict[str, Any]
            try:
                reply = {"result": getattr(servers, operation)(*arguments)}
            except Exception as error:
                reply = {"error": repr(error)}
            connection.sendall(json.dumps(reply).encode() + b"\n")


def main(command: list[str]) -> int:
    template()  # now, because two threads would each create one
    key = secrets.token_hex(16)
    served: list[tuple[socket.socket, threading.Thread]] = []
    listener = socket.create_server(("127.0.0.1", 0))

    def accept() -> None:
        while True:
            connection, _ = listener.accept()
            thread = threading.Thread(target=serve, args=(connection, key))
            served.append((connection, thread))
            thread.start()

    threading.Thread(target=accept, daemon=True).start()
    # WSL passes only the variables that WSLENV names to a program of Windows.
    environment = {**os.environ, ADDRESS: f"{listener.getsockname()[1]}:{key}", "WSLENV": ADDRESS}
    try:
        return wine_crashes.run(command, environment, ADDRESS)
    finally:
        for connection, thread in served:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            thread.join()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
