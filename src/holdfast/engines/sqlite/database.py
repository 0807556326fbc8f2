"""A SQLite connection that all threads of a client share.

This module runs transactions, waits while the file is busy, translates SQLite's errors, and handles forks.

A mutex lets one thread at a time use the connection. With a connection per thread, the threads would instead wait for
each other in SQLite's busy handler, which sleeps.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
import threading
import time
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from ...chance import chance
from ...clock import monotonic
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from .file import is_missing, open_empty, open_file

T = TypeVar("T")

MIN_PAUSE_S = 0.00003
MAX_PAUSE_S = 0.002
"""The longest pause, in seconds, between two attempts to lock a busy SQLite file. The pauses start at `MIN_PAUSE_S`
and grow up to this value.
"""

FILE_CHECK_S = 1.0
"""The interval, in seconds, for checking whether the open SQLite file has been deleted or replaced on disk."""

CHECKPOINT_EVERY = 200
"""A process runs a checkpoint after this many transactions, to copy SQLite's write-ahead log into the database file. A
transaction adds about five pages to that log.

SQLite's automatic checkpoints stay on, with a higher threshold. They cover processes that run
fewer transactions than this.
"""

MAX_ATTEMPTS = 20
"""The maximum number of attempts for a transaction that keeps being interrupted.

A signal handler or finalizer can interrupt a transaction and need the database itself, for example to release a lock.
The interrupted transaction is then rolled back and retried.
"""

NO_FILE = (0, 0)
"""The placeholder for the pair ``(device, inode)`` when the database file does not exist."""


class FileBusy(Unavailable):
    """Raised if another transaction on the SQLite file did not end in time."""


class SqliteFile:
    """A SQLite database file on which all threads of a process run their transactions. The first transaction opens it.

    If the file does not exist, it is created. With ``creates=False``, it is instead treated as an
    empty database until it exists.
    """

    def __init__(self, path: Path, creates: bool = True) -> None:
        self.path = path
        self._creates = creates
        self._connection: sqlite3.Connection | None = None
        self.file = NO_FILE
        self._check_at = 0.0
        self._closed = False
        # An RLock is used because it records which thread owns it. If the owner were kept in a separate variable, a
        # KeyboardInterrupt could leave that variable out of date.
        self._lock = threading.RLock()
        self._commits = 0
        self._checkpointing = threading.Lock()
        _files[id(self)] = self

    @property
    def is_open(self) -> bool:
        return self._connection is not None

    @property
    def is_stand_in(self) -> bool:
        """Whether an empty in-memory database is being used in place of the SQLite file,
        because the file does not exist.
        """
        return not self._creates and self.file == NO_FILE

    @property
    def is_used_by_this_thread(self) -> bool:
        """Whether the calling thread is already in a transaction on this SQLite file.

        That happens when a signal handler interrupts a transaction and then uses the file itself.
        """
        return self._lock._is_owned()  # type: ignore[attr-defined, no-any-return]

    def run(self, work: Callable[[sqlite3.Connection], T], timeout_s: float, *, wait: bool = True) -> T:
        """Run ``work(connection)`` in a SQLite transaction, commit, and return its result.

        ``work`` may run more than once. If a signal handler or finalizer needs the same connection meanwhile, the
        transaction is rolled back and repeated.

        Raises `FileBusy` if the database stays locked for ``timeout_s`` seconds. The keyword argument ``wait=False``
        makes it raise at once. Raises `OutcomeUnknown` if the commit failed.
        """
        until = monotonic() + timeout_s
        pause_s = MIN_PAUSE_S
        left_s = timeout_s if wait else 0.0
        while True:
            try:
                result = self._run_locked(work, left_s)
                break
            except FileBusy:
                left_s = until - monotonic()
                if not wait or left_s <= 0:
                    raise
            time.sleep(min(left_s, pause_s * (0.5 + chance.random())))
            pause_s = min(MAX_PAUSE_S, pause_s * 1.5)
        if self._commits >= CHECKPOINT_EVERY:
            self._commits = 0
            with contextlib.suppress(RuntimeError):  # no thread can be started while the interpreter shuts down
                threading.Thread(target=self._checkpoint, name="holdfast-checkpoint", daemon=True).start()
        return result

    def _run_locked(self, work: Callable[[sqlite3.Connection], T], wait_s: float) -> T:
        lock = self._lock
        if self.is_used_by_this_thread:
            return self._run_nested(work)
        try:
            try:
                if not lock.acquire(timeout=max(0.0, wait_s)):
                    raise FileBusy(
                        f"{self.path} is busy: timed out waiting for other threads of this process to finish "
                        "using this SQLite file"
                    )
                return self._transact(work)
            finally:
                self._unlock()
        finally:  # Unlock a second time, in case a KeyboardInterrupt cut the first `_unlock` short.
            self._unlock()

    def _run_nested(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run ``work`` in a transaction, when called from a signal handler or finalizer that has interrupted another
        transaction in the same thread. The interrupted transaction is rolled back first.
        """
        try:
            self._roll_back_interrupted()
            return self._transact(work)
        finally:
            self._roll_back_unfinished()

    def _roll_back_interrupted(self) -> None:
        """Roll back the SQLite transaction that a signal handler has interrupted in this thread, if there is one. The
        transaction is retried after the handler returns.

        A handler calls this before it starts a transaction of its own, because SQLite allows only one writer at a time.
        """
        connection = self._connection
        if connection is not None and connection.in_transaction:
            try:
                # This code runs inside a signal handler. The interrupted function will later resume on this connection,
                # unaware of the rollback. Make the connection read-only, so that its remaining writes fail.
                connection.execute("PRAGMA query_only = ON")
                connection.execute("ROLLBACK")
            except sqlite3.Error as error:
                raise self._translate(error, False) from error
            self._connection = None

    def _unlock(self) -> None:
        """Roll back an unfinished transaction, and let other threads begin theirs."""
        if self._lock._is_owned():  # type: ignore[attr-defined]
            self._roll_back_unfinished()
            self._lock.release()

    def _roll_back_unfinished(self) -> None:
        if self._connection is not None and self._connection.in_transaction:
            self._roll_back(self._connection)

    def _transact(self, work: Callable[[sqlite3.Connection], T]) -> T:
        for _ in range(MAX_ATTEMPTS):
            connection, committing = self._connection, False
            try:
                if connection is None or monotonic() >= self._check_at:
                    connection = self._current()
                execute = connection.execute
                execute("BEGIN IMMEDIATE")
                result = work(connection)
                committing = True
                execute("COMMIT")
                self._commits += 1
                return result
            except BaseException as error:
                if connection is not None and connection is not self._connection:
                    # The connection was replaced in mid-transaction. A signal handler does that when it needs the
                    # database, for example to release a lock. It has rolled our transaction back, so start over.
                    connection.close()
                    if isinstance(error, Exception):
                        continue
                if isinstance(error, sqlite3.Error):
                    raise self._translate(error, committing) from error
                raise
        raise Unavailable(
            f"gave up on a transaction on {self.path}, because signal handlers interrupted it {MAX_ATTEMPTS} "
            "times; each attempt was rolled back, so it is safe to try again"
        )

    def _checkpoint(self) -> None:
        """Copy SQLite's write-ahead log into the main database file. This runs in a background thread,
        because it blocks on disk writes.
        """
        if self._checkpointing.acquire(blocking=False):
            try:
                existing = self.path.as_uri() + "?mode=rw"
                with contextlib.suppress(sqlite3.Error), contextlib.closing(sqlite3.connect(existing, uri=True)) as own:
                    own.execute("PRAGMA wal_checkpoint(PASSIVE)")
            finally:
                self._checkpointing.release()

    def _roll_back(self, connection: sqlite3.Connection) -> None:
        try:
            connection.execute("ROLLBACK")
        except sqlite3.Error:
            self._drop_connection()

    def _current(self) -> sqlite3.Connection:
        """Return the open connection to the SQLite file. Open a new one if the file was deleted or replaced."""
        if self._closed:
            raise Unavailable(f"this client's connection to {self.path} is closed")
        former = None
        if self._connection is not None and self._file_at_path() != self.file:
            former, self._connection = self._connection, None
        try:
            return self._connection or self._open()
        finally:
            self._check_at = monotonic() + FILE_CHECK_S
            if former is not None:
                # The replaced database file is closed only after the new one was opened. Otherwise the new file could
                # get the same inode number, and could not be told from the old one.
                former.close()

    def _open(self) -> sqlite3.Connection:
        if _unusable and os.path.realpath(self.path) in _unusable:
            raise Misuse(
                f"this process was forked in the middle of a transaction on {self.path} and cannot use the file: start "
                "processes with the method 'spawn', or fork while no call to holdfast is running"
            )
        if self._creates or not is_missing(self.path):
            connection, self.file = open_file(self.path), self._file_at_path()
        else:
            connection, self.file = open_empty(), NO_FILE
        if self._connection is not None:  # a signal handler has already opened another connection
            connection.close()
            return self._connection
        self._connection = connection
        return connection

    def _file_at_path(self) -> tuple[int, int]:
        """Return the device and the inode number of the SQLite file."""
        try:
            found = os.stat(self.path)
        except OSError:
            return NO_FILE
        return found.st_dev, found.st_ino

    def _translate(self, error: sqlite3.Error, committing: bool) -> HoldfastError:
        """Return the exception of holdfast for an error of SQLite."""
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF
        if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            return FileBusy(f"{self.path} is busy: another process is in a transaction")
        if code in (sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_CORRUPT):
            return Misuse(f"{self.path} is damaged or belongs to another program ({error}): name another file")
        if code in (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_PERM, sqlite3.SQLITE_AUTH):
            return Misuse(f"{self.path} cannot be written by this user ({error}): name another file")
        if code == sqlite3.SQLITE_TOOBIG:
            return Misuse(f"a value is too large for {self.path}: {error}")
        if code == sqlite3.SQLITE_ERROR:
            return Misuse(
                f"{self.path} has tables that this release of holdfast does not know ({error}); another version "
                "of holdfast or another program may have changed the file: use that version, or name another file"
            )
        if committing:
            return OutcomeUnknown(f"the commit to {self.path} failed, and may or may not have taken effect: {error}")
        return Unavailable(f"{self.path} cannot be used: {error}")

    def _drop_connection(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def close(self, timeout_s: float) -> None:
        """Close the connection to the SQLite file, unless another thread still uses it after ``timeout_s`` seconds."""
        self._closed = True
        self._check_at = 0.0
        if self._lock.acquire(timeout=timeout_s):
            try:
                # If this method was called from a signal handler that interrupted a transaction, roll that
                # transaction back before closing.
                self._roll_back_interrupted()
                self._drop_connection()
            finally:
                self._lock.release()

    # The following methods handle forks. A child process would inherit SQLite's record of which files it has locked,
    # and that record is wrong in the child. So all files are closed before a fork.

    def close_for_fork(self) -> bool:
        """Close the connection before a fork, because a child process must not inherit it."""
        # The result is False if the connection could not be closed, because a running transaction did not end in time.
        if self._lock._is_owned() or not self._lock.acquire(timeout=FORK_S):  # type: ignore[attr-defined]
            return False
        if not self._checkpointing.acquire(timeout=FORK_S):
            self._lock.release()
            return False
        self._drop_connection()
        return True

    def after_fork_in_parent(self) -> None:
        self._checkpointing.release()
        self._lock.release()

    def after_fork_in_child(self, was_closed: bool) -> None:
        """Mark this SQLite connection as closed in a forked child process, which must not
        use its parent's connection.
        """
        self._lock = threading.RLock()
        self._checkpointing = threading.Lock()
        self._closed = True
        self._check_at = 0.0
        if not was_closed:
            # The parent forked in the middle of a transaction, so its connection was still open. SQLite does not
            # support carrying an open database across a fork, so the child must never use this file.
            _unusable.add(os.path.realpath(self.path))
            _inherited.append(self._connection)
            self._connection = None


class _Fork(threading.local):
    def __init__(self) -> None:
        self.closed: list[SqliteFile] = []


FORK_S = 1.0
"""The SQLite connection must be closed before `os.fork`, because a child process must not inherit it. This is how many
seconds to wait for another thread's transaction to end first.
"""

_files: weakref.WeakValueDictionary[int, SqliteFile] = weakref.WeakValueDictionary()
_fork = _Fork()
_inherited: list[sqlite3.Connection | None] = []
_unusable: set[str] = set()
"""Paths of files that this process can't use, because it was forked in the middle of a transaction on them."""


def _before_fork() -> None:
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
    closed = set(_fork.closed)
    _fork.closed = []
    for file in list(_files.values()):
        file.after_fork_in_child(file in closed)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_in_parent, after_in_child=_after_in_child)
