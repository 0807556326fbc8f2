"""What a soak test measures of an engine's servers."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

from holdfast.lab.servers import ServerProcess

from .limits import Stored


class Site:
    """An engine under a soak test, with methods that measure its servers' stored entries, memory and CPU time.

    This base class is used for the in-memory engine, which has no servers. It reports zero for everything.
    """

    keeps_names = False
    """Whether the engine still stores a lock's last fencing token for some time after the lock is released.

    That keeps tokens increasing even if a clock is set back.
    """

    def __init__(self, url: str, servers: Sequence[ServerProcess] = ()) -> None:
        self.url = url
        self.servers = servers

    def stored(self) -> Stored:
        """Return how many keys, rows or znodes the servers store, split into permanent and expiring ones."""
        return Stored(0, 0)

    def age(self) -> bool:
        """Backdate the server's records of unused locks, so that clients will delete them as expired, and return True.

        On engines that expire such records without help from clients, do nothing and return False.
        """
        return False

    def visit(self) -> None:
        """Run a short job, if it is other clients that delete what one has left."""

    def memory_mb(self) -> float:
        """Return how much memory the servers use, in megabytes."""
        return sum(map(_anonymous_mb, self._pids()))

    def cpu_s(self) -> float:
        """Return the CPU time of the servers and their child processes."""
        return sum(map(_cpu_s, self._pids()))

    def _pids(self) -> Sequence[int]:
        return [server.process.pid for server in self.servers if server.process is not None]


def _anonymous_mb(pid: int) -> float:
    """Return how many megabytes of RAM the process ``pid`` uses, not counting memory-mapped files."""
    with contextlib.suppress(OSError):  # the process may have just ended
        for line in Path(f"/proc/{pid}/status").read_text().splitlines():
            if line.startswith("RssAnon"):
                return int(line.split()[1]) / 1024
    return 0.0


def _cpu_s(pid: int) -> float:
    """Return the CPU time of a process."""
    with contextlib.suppress(OSError):
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    return 0.0
