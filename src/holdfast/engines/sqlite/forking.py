"""Opens and closes a SQLite connection with its `FileLocks`, and keeps a forked child from using its parent's.

SQLite records for the whole process which files it has locked. A child inherits that record but not the locks, and a
new connection would rely on it, and could corrupt the file. So the child must have closed every inherited connection to
a file before it opens one. Where it is possible, the parent closes them before the fork.
"""

import contextlib
import os
import sqlite3
import threading
import weakref
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

from ..._insides.leaks import leak
from ..._insides.rlocks import is_owned
from ..._util import descriptors, forks
from ...errors import Misuse
from .file import SAFE_CHECKPOINTS
from .file_locks import NO_FILE, TRANSACTION, FileLocks, file_at

FORK_S = 1.0
"""How long a fork waits for another thread's transaction to end."""


class ProcessConnection:
    """The base class of objects that keep a connection to a SQLite file. In a forked child, they are closed."""

    def __init__(self, path: Path) -> None:
        forks.check()
        self.path = path
        self._connection: sqlite3.Connection | None = None
        self._closed = False
        self._log = NO_FILE
        self._log_path = ""
        self._locks = FileLocks(path)
        self._new_mutexes()
        _files[id(self)] = self

    def _new_mutexes(self) -> None:
        # An RLock records which thread owns it. If the owner were kept in a separate variable, a KeyboardInterrupt
        # could leave that variable out of date.
        self._lock = threading.RLock()
        self._checkpointing = threading.Lock()

    def _connect(
        self, create: Callable[[Path], None], connect: Callable[[Path], sqlite3.Connection]
    ) -> sqlite3.Connection:
        """Have ``create(path)`` put the file into WAL mode, and return ``connect(path)``, which must have read it.

        Raises `FileBusy`, or `Misuse` if this process could not close an inherited connection.
        """
        descriptors.check()
        real_path = os.path.realpath(self.path)
        if why := _unusable.get(real_path):
            raise Misuse(why)
        # The locks come after `create`, since they would block the change to WAL mode. They come before `connect`,
        # or another process could delete the log that it has opened.
        create(self.path)
        locks = FileLocks.on(self.path)
        with contextlib.ExitStack() as on_failure:
            try:
                locks.take(TRANSACTION, self)
                connection = connect(self.path)
                on_failure.callback(connection.close)
                locks.keep_index()
            finally:
                locks.release(TRANSACTION, self)
            on_failure.pop_all()
        self._locks = locks
        self._log_path = f"{real_path}-wal"
        self._log = file_at(self._log_path)
        descriptors.watch(self, ProcessConnection._let_go)
        return connection

    def _end_transaction(self) -> None:
        """Roll back what was not committed, and let others begin."""
        try:
            if self._connection is not None and self._connection.in_transaction:
                self._connection.execute("ROLLBACK")
        except sqlite3.Error:
            self._drop_connection()
        finally:
            self._locks.release(TRANSACTION, self)

    def _drop_connection(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
        self._locks.release(TRANSACTION, self)
        self._locks = FileLocks(self.path)

    def _close_file(self) -> None:
        """Close the connection. If no other one is left, have SQLite move the log into the file, and delete it."""
        # A checkpoint keeps the file open, so let it end.
        if self._checkpointing.acquire(timeout=FORK_S):
            self._checkpointing.release()
        self._drop_connection()
        # Our own locks kept that connection from deleting the log, so another one has to come and go.
        if file_at(self._log_path) == self._log != NO_FILE and os.path.realpath(self.path) not in _unusable:
            self._run_apart("PRAGMA user_version")

    def _run_apart(self, statement: str) -> tuple[int, ...] | None:
        """Run ``statement`` on a connection of its own, and return its first row, or None after an error."""
        # `Path.as_uri` would import urllib.request, and this may run in a signal handler or at exit.
        existing = f"file:{quote(os.fsencode(self.path.absolute()), safe='')}?mode=rw"
        with (
            contextlib.suppress(sqlite3.Error),
            contextlib.closing(sqlite3.Connection(existing, timeout=0, uri=True)) as own,
        ):
            own.execute(SAFE_CHECKPOINTS)  # each connection has its own setting, and the checkpoints run on this one
            row: tuple[int, ...] | None = own.execute(statement).fetchone()
            return row
        return None

    def _take_mutexes(self, timeout_s: float) -> bool:
        """Wait until nobody uses the file, and keep it so. Return False if that takes too long."""
        if is_owned(self._lock) or not self._lock.acquire(timeout=timeout_s):
            return False
        if not self._checkpointing.acquire(timeout=timeout_s):
            self._lock.release()
            return False
        return True

    def close_for_fork(self) -> bool:
        """Close the connection until `after_fork_in_parent`. Return False if a transaction did not end in time."""
        if not self._take_mutexes(FORK_S):
            return False
        self._drop_connection()
        return True

    def after_fork_in_parent(self) -> None:
        self._checkpointing.release()
        self._lock.release()

    def after_fork_in_child(self, was_closed: bool) -> None:
        """Close this object in a forked child, or else mark its file as unusable."""
        if not was_closed and not self._take_mutexes(0.0):
            self._leak(
                f"this process was forked in the middle of a transaction on {self.path} and cannot use the file: start "
                "processes with the method 'spawn', or fork while no call to holdfast is running"
            )
        elif self._connection is not None and file_at(self._log_path) not in (self._log, NO_FILE):
            # Closing may delete the write-ahead log, which is no longer the one that this connection knows.
            self._leak(
                f"this process was forked by C code while its parent had {self.path} open, and cannot use the file: "
                "close the client before the fork, or do not use it until after the fork"
            )
        self._drop_connection()
        self._new_mutexes()
        self._closed = True

    def _let_go(self) -> None:
        if self._connection is not None:
            self._leak(
                f"this process closed the file descriptors of {self.path} while holdfast was using them, as daemon "
                "libraries do, and cannot use the file: close the client before that, or do not use it until afterwards"
            )

    def _leak(self, why: str) -> None:
        """Keep the connection from ever being closed, and refuse all further use of the file with ``why``."""
        _unusable[os.path.realpath(self.path)] = why
        leak(self._connection)
        self._connection = None


class _Fork(threading.local):
    def __init__(self) -> None:
        self.closed: list[ProcessConnection] = []


_files: weakref.WeakValueDictionary[int, ProcessConnection] = weakref.WeakValueDictionary()
_fork = _Fork()
_unusable: dict[str, str] = {}
"""Why this process cannot use a file, by the file's real path."""


def _before_fork() -> None:
    descriptors.check()
    _fork.closed = []
    # `close_for_fork` takes each file's mutex. To avoid deadlocks, always visit the files in the order of their
    # creation. `valuerefs` returns a copy, so other threads may add files meanwhile.
    for reference in _files.valuerefs():
        file = reference()
        if file is not None and file.close_for_fork():
            _fork.closed.append(file)


def _after_in_parent() -> None:
    while _fork.closed:
        _fork.closed.pop().after_fork_in_parent()


def _after_in_child() -> None:
    closed, _fork.closed = set(_fork.closed), []
    for file in list(_files.values()):
        file.after_fork_in_child(file in closed)


forks.around(_before_fork, _after_in_parent)
forks.in_child(_after_in_child)
