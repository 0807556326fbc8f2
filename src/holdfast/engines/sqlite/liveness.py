"""Tells whether another process is alive, by means of one lock file per process.

A process keeps its file locked with flock as long as it lives. The kernel releases the lock when the process dies.
Checking process ids would be unsafe, because they are reused, and differ between containers.

An flock is shared by all copies of the file descriptor. So a child process that is deliberately given the descriptor
keeps the file locked. A forked child closes its copy as soon as it notices the fork. Windows has neither forks nor
flock, and its own locks take the place of flock.
"""

import contextlib
import os
import sys
import time
import weakref
from collections.abc import Generator, Iterator
from pathlib import Path

from ..._util import descriptors, forks
from ..._util.chance import chance
from ..._util.private_files import give_to_owner

if sys.platform == "win32":
    from . import windows_locks

    _try_lock = windows_locks.try_lock

    def _close(fd: int, delete: Path | None = None) -> None:
        windows_locks.unlock(fd)  # closing unlocks too, but Windows does not promise when
        os.close(fd)
        if delete is not None:
            # Windows deletes no file that is open. So this cannot hit a file that its owner has locked meanwhile. If
            # anybody else has it open, it stays until the next search for dead processes.
            with contextlib.suppress(PermissionError):
                delete.unlink(missing_ok=True)

else:
    import fcntl

    def _try_lock(fd: int, shared: bool) -> bool:
        try:
            fcntl.flock(fd, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def _close(fd: int, delete: Path | None = None) -> None:
        try:
            if delete is not None:
                delete.unlink(missing_ok=True)  # while it is locked, so that its owner cannot lock it meanwhile
        finally:
            os.close(fd)


SUFFIX = ".alive"
MAX_STALE_CHECKS = 64
"""The most lock files to check in one search for dead processes. If there are more, a random sample is checked."""
MAX_OPEN = 64
"""The most lock files of other processes that are kept open for the next check."""
MAX_DENIALS = 100
"""How often Windows may refuse to open a lock file. It does so while another process deletes the file."""
_READ_WRITE = os.O_RDWR | getattr(os, "O_BINARY", 0)


def _is_at(path: Path, fd: int) -> bool:
    try:
        return os.path.samestat(os.fstat(fd), os.stat(path))
    except FileNotFoundError:
        return False


def _create(path: Path, mode: int) -> int:
    for _ in range(MAX_DENIALS if sys.platform == "win32" else 0):
        with contextlib.suppress(PermissionError):
            return os.open(path, _READ_WRITE | os.O_CREAT, mode)
        time.sleep(0.005)
    return os.open(path, _READ_WRITE | os.O_CREAT, mode)


class LivenessLock:
    """A locked file that shows other processes that this one is alive. The lock ends with the process."""

    def __init__(self, folder: Path, inbox: str, mode: int) -> None:
        self._path = folder / (inbox + SUFFIX)
        self.fd = -1
        self.fd = self._open_and_lock(mode)
        _locks.add(self)
        descriptors.watch(self, _let_go)

    def __del__(self) -> None:
        # The client was never closed, so it may still have claims.
        self.close(remove=False)

    def _open_and_lock(self, mode: int) -> int:
        while True:
            fd = _create(self._path, mode)
            # Try again if another process deleted the new file before this process locked it.
            if _try_lock(fd, shared=False) and _is_at(self._path, fd):
                if sys.platform != "win32":
                    give_to_owner(fd, self._path.parent)
                    os.fchmod(fd, mode)  # the umask may have removed permissions that other users need
                return fd
            os.close(fd)
            time.sleep(0.001)

    @property
    def exists(self) -> bool:
        """Whether the lock file still exists. Without it, other processes cannot tell that this one is alive."""
        return _is_at(self._path, self.fd)

    def close(self, *, remove: bool) -> None:
        """Unlock and close the file, and delete it if ``remove``.

        Keep the file if this client may still have claims: other processes take it for a crash, and remove them.
        """
        if self.fd >= 0:
            fd, self.fd = self.fd, -1
            _close(fd, delete=self._path if remove else None)


class OpenFile:
    """A file that stays open until this object is garbage-collected."""

    def __init__(self, path: str, flags: int = os.O_RDONLY) -> None:
        self.fd = -1
        self.fd = os.open(path, flags)
        descriptors.watch(self, _let_go)

    def __del__(self) -> None:
        if self.fd >= 0:
            _close(self.fd)


def _let_go(file: LivenessLock | OpenFile) -> None:
    file.fd = -1


class LivenessChecks:
    """Checks whether other processes are alive, by their lock files in ``folder``."""

    def __init__(self, folder: Path) -> None:
        self._folder = str(folder)
        self._opened: dict[str, OpenFile] = {}

    def is_alive(self, inbox: str) -> bool:
        """Return whether the client ``inbox`` is alive. If in doubt, return True."""
        opened = self._opened.get(inbox)
        if opened is not None and not _try_lock(opened.fd, shared=True):
            return True
        # The process may have created its file anew since we opened it.
        self._opened.pop(inbox, None)
        try:
            opened = OpenFile(f"{self._folder}/{inbox}{SUFFIX}")
        except OSError:
            # Without a lock file there is no way to tell, so its claims end only when their leases expire.
            return True
        # The lock is shared, or two processes that check at once would each take the other for the owner.
        if _try_lock(opened.fd, shared=True):
            return False
        if sys.platform != "win32":  # Windows cannot delete a file that is open
            if len(self._opened) >= MAX_OPEN:
                self._opened.clear()
            self._opened[inbox] = opened
        return True


def clients(folder: Path) -> list[str]:
    """Return the ids of all processes that have a lock file in ``folder``, dead or alive."""
    try:
        return [name.removesuffix(SUFFIX) for name in os.listdir(folder) if name.endswith(SUFFIX)]
    except FileNotFoundError:
        return []


def dead_processes(folder: Path, among: list[str] | None = None) -> Iterator[str]:
    """Yield the ids of processes that have ended without deleting their lock file in ``folder``.

    Only the ids in ``among`` are checked, or a sample of all.
    """
    if among is None:
        found = clients(folder)
        among = chance.sample(found, min(MAX_STALE_CHECKS, len(found)))
    with contextlib.closing(dead_files(folder, among)) as files:
        for inbox, _ in files:
            yield inbox


def dead_files(folder: Path, among: list[str]) -> Generator[tuple[str, int]]:
    """Yield each dead process's id and its locked file, which is deleted when the caller asks for the next."""
    for inbox in among:
        path = folder / (inbox + SUFFIX)
        try:
            fd = os.open(path, _READ_WRITE)
        except OSError:
            continue
        is_needed = True
        try:
            # The file may have been deleted meanwhile, and made anew by a process that was only about to lock it.
            if _try_lock(fd, shared=False) and _is_at(path, fd):
                yield inbox, fd
                # The caller has now cleaned up after the dead process, so its lock file is no longer needed.
                is_needed = False
        finally:
            _close(fd, delete=None if is_needed else path)


_locks: weakref.WeakSet[LivenessLock] = weakref.WeakSet()


def _after_fork() -> None:
    for lock in list(_locks):
        lock.close(remove=False)


forks.in_child(_after_fork)
