"""What the SQLite engine takes from the operating system: a connection, random ids, lock files, sockets and threads.

`SqliteProcess` reaches all of them through an `OperatingSystem`. The simulator passes in another one, and so
runs the engine's decisions unchanged.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

from ..common.own_thread import in_own_thread
from . import clock, liveness, signals
from .database import SqliteFile
from .file import file_mode, live_folder
from .liveness import LivenessChecks, LivenessLock
from .signals import SignalPort, SignalSocket


class OperatingSystem:
    """The operating system's side of the SQLite file at ``path``. With ``syncs``, commits wait for the disk."""

    def __init__(self, path: Path, *, syncs: bool = False) -> None:
        self.path = path
        self.syncs = syncs
        self.folder = live_folder(path)
        signals.prepare(self.folder)

    def boot_id(self) -> str:
        """Return an id that changes whenever the machine starts."""
        return clock.boot_id()

    def new_inbox(self) -> str:
        """Return an id that no other client of the file has."""
        return os.urandom(6).hex()

    def database(self, creates: bool) -> SqliteFile:
        """Return a new connection, which opens the file at its first transaction."""
        return SqliteFile(self.path, creates, syncs=self.syncs)

    def has_folder(self) -> bool:
        """Return whether the folder for lock files and sockets exists."""
        return self.folder.is_dir()

    def show_alive(self, inbox: str) -> LivenessLock:
        """Show other processes that the client ``inbox`` is alive, until the result is closed or the process ends."""
        return LivenessLock(self.folder, inbox, file_mode(self.path))

    def liveness_check(self) -> Callable[[str], bool]:
        """Return a function that says whether a client is alive. If in doubt, it returns True."""
        return LivenessChecks(self.folder).is_alive

    def clients(self) -> list[str]:
        """Return the inboxes of all clients that have not cleaned up yet, dead or alive."""
        return liveness.clients(self.folder)

    def dead_processes(self, among: list[str] | None) -> Iterator[str]:
        """Yield the clients in ``among``, or in a sample of all, that ended without cleaning up.

        Each is forgotten when the next one is asked for, so the caller must have removed its claims by then.
        """
        return liveness.dead_processes(self.folder, among)

    def signal_port(self, inbox: str) -> SignalPort:
        """Return the means by which the client ``inbox`` sends and receives signals."""
        return SignalSocket(self.folder, inbox, file_mode(self.path))

    def remove_signal_port(self, inbox: str) -> None:
        """Delete the socket of a client that has ended."""
        signals.remove(self.folder, inbox)

    def uninterrupted[T](self, function: Callable[[], T]) -> T:
        """Call ``function`` where no signal handler can interrupt it."""
        return in_own_thread(function)
