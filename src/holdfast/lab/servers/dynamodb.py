"""A server that speaks the protocol of DynamoDB: dynalite."""

import itertools
import socket
from pathlib import Path
from typing import override

from .server import ServerProcess, find_program

# dynalite ends when a client is killed between the header and the body of a request, as happens in a storm.
_OUTLIVE_CLIENTS = 'process.on("uncaughtException", (error) => { if (error.code !== "ECONNRESET") throw error; });\n'


class DynamoServer(ServerProcess):
    """A DynamoDB emulator (dynalite) for tests. It keeps its data when it is restarted."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self._numbers = itertools.count()

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def new_url(self) -> str:
        """Return a ``dynamodb://`` URL for this test server that names a new, unused table."""
        return f"dynamodb://us-east-1/holdfast-{next(self._numbers)}?endpoint={self.endpoint}&create=true"

    @override
    def argv(self) -> list[str]:
        program = find_program("dynamodb", "dynalite", package="dynalite of npm")
        listen = ["--host", "127.0.0.1", "--port", str(self.port)]
        return [program, *listen, "--path", str(self.folder / "data"), "--createTableMs", "0"]

    @override
    def environment(self) -> dict[str, str]:
        return {"NODE_OPTIONS": "--require ./outlive_clients.cjs"}

    @override
    def launch(self) -> None:
        (self.folder / "outlive_clients.cjs").write_text(_OUTLIVE_CLIENTS)
        super().launch()

    @override
    def answers(self) -> bool:
        socket.create_connection(("127.0.0.1", self.port), 1).close()
        return True
