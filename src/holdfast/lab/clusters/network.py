"""A network on the loopback that can be cut in two. It needs Linux.

Sentinel, Redis Cluster and MongoDB tell their clients and each other where the members are, so a member can have only
one address. That is a relay's. The relay learns a connection's side from the process that opened it.
"""

import json
import subprocess
import sys
from collections.abc import Collection

from ..servers import free_port
from . import relays


class Switchboard:
    """The relays of one deployment. Unless it ``is_cuttable``, there are none, and servers are reached directly."""

    def __init__(self, is_cuttable: bool) -> None:
        self._fronts: dict[int, int] = {}
        self._process = None
        if is_cuttable:
            command = [sys.executable, "-m", relays.__name__]
            pipe = subprocess.PIPE
            self._process = subprocess.Popen(command, bufsize=0, stdin=pipe, stdout=pipe, process_group=0)

    def front(self, port: int, *, renames: bool = False) -> int:
        """Return the port at which clients and other members reach the server's ``port``.

        With ``renames``, a server's own address in what is sent to this port is replaced by that of its relay.
        """
        if self._process is None:
            return port
        if port not in self._fronts:
            self._fronts[port] = free_port()
            self._order("listen", port, self._fronts[port], renames)
        return self._fronts[port]

    def cut(self, ports: Collection[int], pids: Collection[int]) -> None:
        """Separate the servers' ``ports`` and the processes ``pids`` from all others.

        Nothing crosses the cut, not even the end of a connection.
        """
        self._order("cut", list(ports), list(pids))

    def heal(self) -> None:
        """End the cut. What was sent over an older connection arrives, as TCP would deliver it."""
        self._order("heal")

    def close(self) -> None:
        """Close all relays and their connections."""
        if self._process is not None:
            self._process.kill()
            self._process.communicate()

    def _order(self, *words: object) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps(words).encode() + b"\n")
        if not self._process.stdout.readline():
            raise RuntimeError(f"the process of the relays has ended instead of carrying out {words}")
