"""The file in which a session notes its claims.

It consists of rows of `ROW_BYTES`, each with fields in UTF-8 up to `END`. The first row has the file's own device and
inode, and the client's owner. Each other row is empty, or has a claim's id and turnstile.

A missing row only leaves a lease to expire. The one harmful row is that of a claim which was detached, so a file that
cannot be written is made void.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
import socket
import sys
import threading
from pathlib import Path

from .._insides.interruptions import raise_interruption
from .._util import descriptors
from .._util.messages import get_logger
from .._util.private_files import is_shared, make_folder
from ..engines.sqlite.clock import boot_id
from ..engines.sqlite.liveness import SUFFIX, LivenessLock
from ..model import MARK, Turnstile

log = get_logger("holdfast.process")

PREFIX = "claims1-"
"""How the names of all files of this layout begin."""
ROW_BYTES = 1024
"""No row crosses a page, so a process that is killed has written a row whole or not at all."""
END = b"\xff"
"""No text in UTF-8 has this byte."""

if sys.platform == "win32":
    _seeking = threading.RLock()

    def _write_at(fd: int, data: bytes, offset: int, /) -> int:
        with _seeking:
            os.lseek(fd, offset, os.SEEK_SET)
            os.write(fd, data)
            # If a signal handler has moved the position, the caller sees a failed write.
            return os.lseek(fd, 0, os.SEEK_CUR) - offset

else:
    _write_at = os.pwrite  # a mapped file would be faster, but a full disk could then kill the process by SIGBUS


def prefix_for(identity: str) -> str:
    """Return how the names of an engine's files begin under this kernel. Another kernel's locks may not show here."""
    kernel = boot_id() if sys.platform in ("linux", "darwin") else socket.gethostname()
    return PREFIX + hashlib.sha256(ascii((kernel, identity)).encode()).hexdigest()[:24]


def _seal(name: str, fd: int) -> str:
    """Return what tells a file from its copies, which nobody has locked."""
    status = os.fstat(fd)
    return f"{name} {status.st_dev} {status.st_ino}\0"


def warn_of_failure(folder: Path, error: object) -> None:
    log.warning("the liveness_dir %s cannot be used, so leases will have to expire after a crash: %s", folder, error)


class ClaimFile:
    """A session's own file. Threads and signal handlers use it without a mutex: a race can cost a row, but no more."""

    def __init__(self, folder: Path, prefix: str, owner: str) -> None:
        make_folder(folder)
        self.name = f"{prefix}-{os.urandom(8).hex()}"
        self._path = folder / (self.name + SUFFIX)
        self._offsets: dict[str, int] = {}
        self._free: list[int] = []
        self._unused = itertools.count(ROW_BYTES, ROW_BYTES)
        lock = LivenessLock(folder, self.name, 0o660 if is_shared(folder) else 0o600)
        # The lock is dropped, and never closed: another thread may be about to write to its descriptor.
        self._lock: LivenessLock | None = lock
        self._write((_seal(self.name, lock.fd) + owner).encode(errors="replace") + END, 0)

    @property
    def lifeline(self) -> int | None:
        lock = self._lock
        return None if lock is None else lock.fd

    def note(self, claim_id: str, turnstile: Turnstile) -> None:
        if claim_id in self._offsets or turnstile.kind == MARK:  # a record counts even before it is detached
            return
        try:
            offset = self._free.pop()
        except IndexError:
            offset = next(self._unused)
        row = f"{claim_id}\0{turnstile.capacity}\0{turnstile.announces}\0{turnstile.address}".encode() + END
        # A row is listed for as long as it may be written, so that `strike` finds it after any interruption.
        if self._offsets.setdefault(claim_id, offset) == offset and len(row) <= ROW_BYTES:
            self._write(row, offset)

    def strike(self, claim_id: str) -> None:
        if offset := self._offsets.get(claim_id):
            self._write(END, offset)
            if offset := self._offsets.pop(claim_id, 0):
                self._free.append(offset)

    def _write(self, data: bytes, offset: int) -> None:
        lock = self._lock
        try:
            descriptors.check()  # the descriptor's number may belong to a file of the program by now
            if lock is not None and _write_at(lock.fd, data, offset) != len(data):
                raise OSError("a write was cut short")
        except OSError as error:
            self.make_void()
            raise_interruption(error)
            warn_of_failure(self._path.parent, error)

    def make_void(self) -> None:
        # Either step is enough. Windows deletes no open file, and the folder may have become read-only.
        if (lock := self._lock) is not None:
            with contextlib.suppress(OSError):
                descriptors.check()
                os.ftruncate(lock.fd, 0)
                self._lock = None
            del lock
            with contextlib.suppress(OSError):
                self._path.unlink()
                self._lock = None

    def close(self) -> None:
        if not self._offsets:
            self.make_void()
        self._lock = None


def read_claims(name: str, fd: int) -> tuple[str, dict[str, Turnstile]]:
    """Return a file's owner, and its claims by id. Raises `ValueError` if the file is void, damaged or a copy."""
    data = os.read(fd, os.fstat(fd).st_size)
    rows = (data[start : start + ROW_BYTES].partition(END) for start in range(0, len(data), ROW_BYTES))
    first, *others = [row.decode() for row, end, _ in rows if row and end]
    seal = _seal(name, fd)
    if not first.startswith(seal):
        raise ValueError("the file is a copy")
    claims: dict[str, Turnstile] = {}
    for row in others:
        claim_id, capacity, announces, address = row.split("\0", 3)
        kind, turnstile_name = address.split(":", 1)
        claims[claim_id] = Turnstile(kind, turnstile_name, int(capacity), announces == "True")
    return first.removeprefix(seal), claims
