"""Starts several independent Redis servers, for testing locks that need the agreement of a majority of them."""

from pathlib import Path

from .redis import RedisServer
from .several import ServerGroup

SYNCED = ("--appendonly", "yes", "--appendfsync", "always", "--no-appendfsync-on-rewrite", "no")
"""Redis options that write each change to disk before it is acknowledged. holdfast needs this to store values safely on
a majority of Redis servers.
"""


class QuorumServers(ServerGroup[RedisServer]):
    """Several independent Redis servers for tests, of which a majority must grant a lock."""

    def __init__(self, folder: Path, *arguments: str, count: int = 5) -> None:
        self.servers = []
        for number in range(count):
            subfolder = folder / str(number)
            subfolder.mkdir()
            self.servers.append(RedisServer(subfolder, *arguments))

    @property
    def url(self) -> str:
        return url_of(self.servers)

    def reset(self) -> None:
        """Delete all data on all servers."""
        for server in self.servers:
            assert server.command("FLUSHALL").startswith(b"+OK")


def url_of(nodes: list[RedisServer] | list[int]) -> str:
    """Return the URL of a quorum of Redis servers, given as servers or ports."""
    ports = [node if isinstance(node, int) else node.port for node in nodes]
    return "redis+quorum://" + ",".join(f"127.0.0.1:{port}" for port in ports)
