"""memcached: one server, or several independent ones among which a client distributes its keys."""

import os
import shutil
import socket
from pathlib import Path
from typing import override

from .server import NotInstalled, ServerProcess
from .several import ServerGroup


class MemcachedServer(ServerProcess):
    """A memcached server for tests."""

    @property
    def address(self) -> tuple[str, int]:
        return "127.0.0.1", self.port

    @override
    def argv(self) -> list[str]:
        binary = shutil.which("memcached")
        if binary is None:
            raise NotInstalled("memcached", "memcached")
        user = ["-u", "nobody"] if os.geteuid() == 0 else []  # memcached refuses to run as root
        return [binary, "-l", "127.0.0.1", "-p", str(self.port), "-U", "0", "-t", "1", *user]

    @override
    def answers(self) -> bool:
        with socket.create_connection(self.address, 1) as probe:
            probe.sendall(b"version\r\n")
            return probe.recv(64).startswith(b"VERSION")


class MemcachedServers(ServerGroup[MemcachedServer]):
    """Several independent memcached servers for tests."""

    def __init__(self, folder: Path, *, count: int = 5) -> None:
        self.servers = []
        for number in range(count):
            subfolder = folder / str(number)
            subfolder.mkdir()
            self.servers.append(MemcachedServer(subfolder))
