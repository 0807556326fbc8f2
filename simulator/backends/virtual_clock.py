"""Real servers in virtual time: a wall clock that the simulation sets, and one such server for each process."""

import mmap
import multiprocessing.util
import os
import shutil
import struct
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from holdfast.lab.servers.server import NotInstalled

from ..clocks import EPOCH_S

_MICROSECONDS = struct.Struct("q")


class VirtualClock:
    """The wall clock of a server that is started with ``environment``. Its files are in ``folder``."""

    def __init__(self, folder: Path) -> None:
        library, file = folder / "clock.so", folder / "clock"
        source = Path(__file__).with_name("clock_shim.c")
        subprocess.run([compiler(), "-O2", "-shared", "-fPIC", source, "-o", library], check=True)
        file.write_bytes(bytes(_MICROSECONDS.size))
        with file.open("r+b") as opened:
            self._shared = mmap.mmap(opened.fileno(), _MICROSECONDS.size)
        self.environment = {"LD_PRELOAD": str(library), "SIMULATED_CLOCK": str(file)}
        self.set(EPOCH_S)

    def set(self, unix_s: float) -> None:
        """Make the clock show this time until it is set again."""
        _MICROSECONDS.pack_into(self._shared, 0, int(unix_s * 1e6))


def compiler() -> str:
    """Return the C compiler that builds the clock. Raises `NotInstalled` without one, and on any system but Linux."""
    found = shutil.which("cc")
    if found is None or sys.platform != "linux":
        raise NotInstalled("a C compiler for Linux", "gcc")
    return found


class Closable(Protocol):
    def close(self) -> None: ...


_closers: list[Callable[[], object]] = []


def exit_now(number: int, _: object) -> None:
    """Handle a signal by closing this process's servers and ending it. A simulated task could catch `SystemExit`."""
    try:
        for close in _closers:
            close()
    finally:
        os._exit(128 + number)


def one_per_process[S: Closable](start: Callable[[], S]) -> Callable[[], S]:
    """Return a function that starts a server at its first call in a process. The server is closed when that ends."""
    servers: dict[int, S] = {}

    def server() -> S:
        process = os.getpid()
        if process not in servers:
            servers[process] = start()
            # Unlike `atexit`, this also runs in the workers of a pool, and only in the process that registered it.
            _closers.append(multiprocessing.util.Finalize(None, servers[process].close, exitpriority=0))
        return servers[process]

    return server
