"""Doubles SQLite's locks with locks that a process cannot lose by accident.

SQLite takes POSIX locks. A process loses all of these on a file when it closes any descriptor of that file, as after
reading or copying it. Others would then delete the write-ahead log under it, or write at the same time. Linux also has
locks that belong to one descriptor (OFD locks). They conflict with POSIX locks, so SQLite heeds them in any program.

Elsewhere, all of this does nothing. Windows does not need it, since its locks belong to a handle.
"""

import errno
import functools
import os
import struct
import sys
import time
import weakref
from collections.abc import Callable
from pathlib import Path

from ..._util import forks
from ..._util.chance import chance
from ..._util.clock import monotonic
from ..._util.pauses import AROUND, GrowingPause
from ...errors import Unavailable
from .liveness import OpenFile

if sys.platform == "linux":
    import fcntl


# The first two bytes are part of SQLite's file formats: https://sqlite.org/walformat.html#locking_matrix
FILE_IN_USE = 0x4000_0002
"""While this byte of the database is locked, a connection that closes does not delete the log."""
INDEX_IN_USE = 128
"""While this byte of the ``-shm`` file is locked, a connection that opens does not empty that file."""
TRANSACTION = 0x4000_0200
"""The byte of the database that is locked during a transaction. It is the first one after those that SQLite uses."""
CHECKPOINT = TRANSACTION + 1
"""The byte that is locked during a checkpoint. Of two checkpoints at once, the slower would restore old pages."""

BUSY_PAUSE = GrowingPause(0.00003, 0.002, factor=1.5, jitter=AROUND)
"""The pause between two attempts to lock a busy file."""

NO_FILE = (0, 0)
"""The placeholder for the pair ``(device, inode)`` when a file does not exist."""


class FileBusy(Unavailable):
    """Raised if another transaction on the SQLite file did not end in time."""


def while_busy[T](attempt: Callable[[float], T], timeout_s: float) -> T:
    """Call ``attempt`` with the seconds that are left, and again while it raises `FileBusy` and some are left."""
    until = monotonic() + timeout_s
    left_s = timeout_s
    failures = 0
    while True:
        try:
            return attempt(left_s)
        except FileBusy:
            left_s = until - monotonic()
            if left_s <= 0:
                raise
        time.sleep(min(left_s, BUSY_PAUSE.jittered_s(failures, chance.random())))
        failures += 1


def file_at(path: Path | str) -> tuple[int, int]:
    """Return the device and the inode number of a file, or `NO_FILE`."""
    try:
        found = os.stat(path)
    except OSError:
        return NO_FILE
    return found.st_dev, found.st_ino


class FileLocks:
    """This process's locks on one SQLite file. They end with the last reference to this object.

    All connections of the process share them, since closing the descriptors of one would drop the POSIX locks of the
    others. Those are all that keeps out a writer that does not know `TRANSACTION`, such as the sqlite3 shell.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._files: list[OpenFile] = []  # the database comes first
        self._has_index = False
        self._owners: dict[int, object] = {}

    @staticmethod
    def on(path: Path) -> FileLocks:
        """Return the locks on a file in WAL mode, with `FILE_IN_USE`. Raises `FileBusy` or `Unavailable`."""
        locks = _by_file.setdefault(file_at(path), FileLocks(path))
        if not locks._files:
            locks._open(str(path), os.O_RDWR)
        locks._lock(0, "F_RDLCK", FILE_IN_USE)
        return locks

    def keep_index(self) -> None:
        """Lock `INDEX_IN_USE`. A connection must have read first, since only the first one rebuilds a stale index."""
        if not self._has_index:
            self._open(f"{os.path.realpath(self._path)}-shm", os.O_RDONLY)
            self._has_index = True
        self._lock(-1, "F_RDLCK", INDEX_IN_USE)

    def take(self, byte: int, owner: object) -> None:
        """Lock ``byte`` for ``owner``, or raise `FileBusy`. Call `release` in either case."""
        # The kernel does not tell this process's connections apart.
        if self._owners.setdefault(byte, owner) is not owner:
            raise FileBusy(f"{self._path} is busy: another client of this process is in a transaction")
        self._lock(0, "F_WRLCK", byte)

    def is_held(self, byte: int, owner: object) -> bool:
        return self._owners.get(byte) is owner

    def release(self, byte: int, owner: object) -> None:
        """Unlock ``byte``, unless it is another owner's."""
        # It may be locked without an owner, if a signal handler has taken and released it in the middle of `take`.
        if self._owners.setdefault(byte, owner) is owner:
            self._lock(0, "F_UNLCK", byte)
            self._owners.pop(byte, None)

    def close(self) -> None:
        """Close the descriptors now, for all connections."""
        self._files = []
        self._has_index = False

    def _open(self, path: str, flags: int) -> None:
        try:
            if sys.platform == "linux":
                self._files.append(OpenFile(path, flags))
        except OSError as error:
            raise Unavailable(f"{path} cannot be used: {error.strerror}") from error

    def _lock(self, file: int, kind: str, byte: int) -> None:
        files = self._files  # keeps them open, even if another thread calls `close`
        if sys.platform == "linux" and files and files[file].fd >= 0:
            try:
                fcntl.fcntl(files[file].fd, fcntl.F_OFD_SETLK, _flock(kind, byte))
            except OSError as error:
                # Some emulations of Linux have no such locks, and answer EINVAL.
                if error.errno != errno.EINVAL and kind != "F_UNLCK":
                    raise FileBusy(f"{self._path} is busy: another process is in a transaction") from None


if sys.platform == "linux":

    @functools.cache
    def _flock(kind: str, byte: int) -> bytes:
        """Return the ``struct flock`` for one byte."""
        return struct.pack("hhqqi0q", getattr(fcntl, kind), os.SEEK_SET, byte, 1, 0)


_by_file: weakref.WeakValueDictionary[tuple[int, int], FileLocks] = weakref.WeakValueDictionary()


def _after_fork() -> None:
    # The child's descriptors share the parent's locks, and would keep them after the parent's death.
    for locks in list(_by_file.values()):
        locks.close()
    _by_file.clear()


forks.in_child(_after_fork)
