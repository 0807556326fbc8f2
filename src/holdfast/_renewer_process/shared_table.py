"""A table of leases in shared memory. A program uses it to communicate with the helper process that renews its leases.

Each process writes its own part of a row, and reads the other part. Neither waits for the other. Each part has a
checksum, so a reader can detect a half-finished write and read again.

This has three benefits. A hung helper cannot block the program. A restarted helper finds all leases. A program that was
paused sees at once which leases were renewed meanwhile.
"""

from __future__ import annotations

import fcntl
import marshal
import mmap
import os
import struct
import tempfile
import zlib
from typing import NamedTuple

from ..core.claim_state import REFUTED
from ..model import Claim, Turnstile

ROWS = 1 << 15
"""The number of rows in the shared-memory table of leases. Each lease takes one row, so a helper process can renew at
most this many for a client. Rows that were never written take no memory.
"""

ROW_BYTES = 1024
LEASE_BYTES = 960
"""Each lease has a row in a shared-memory table. This many bytes of the row are for the main program, which describes
the lease there. The rest is for the helper process that renews the lease.
"""

TABLE_FD = 3
"""The file descriptor through which the helper process inherits the shared-memory table of the leases to renew."""

TRIES = 3
"""How many times to try reading an entry from shared memory. A read fails its checksum if another process is
writing the entry at that moment.
"""

_PREFIX = struct.Struct("<II")
_RENEWAL = struct.Struct("<Qd")


class TableHeader(NamedTuple):
    """The header of the shared-memory table of leases. The main program writes it, and the helper process that
    renews those leases reads it.
    """

    beat: float
    """The main program's heartbeat: when its code for renewing leases last ran, according to `clock.now`. The helper
    process uses this to detect that the program hangs.
    """
    rows: int
    """How many rows of the shared table of leases have been used so far. The process that renews the leases
    need not read beyond them.
    """
    check_s: float
    """The interval, in seconds, at which the helper process should check the shared-memory
    table for leases to renew.
    """


class TableLease(NamedTuple):
    """An entry in a shared-memory table of leases. The main program writes the entry, and a helper process
    reads it to renew the lease.
    """

    number: int
    """A unique id for the lease. Ids are never reused."""
    deadline: float
    """When the lease expires unless it is renewed."""
    hold_until: float
    """When to stop renewing the lease."""
    turnstile: Turnstile
    claim: Claim
    token: int


class SharedTable:
    """The memory that a program shares with the process that renews its leases. ``fd`` is its file descriptor."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._memory = mmap.mmap(fd, (1 + ROWS) * ROW_BYTES)

    @classmethod
    def make(cls) -> SharedTable:
        """Create an empty table of leases in shared memory. The helper process that renews leases can open
        it by its file descriptor.
        """
        if hasattr(os, "memfd_create"):
            fd = os.memfd_create("holdfast")
        else:
            with tempfile.TemporaryFile() as file:
                fd = os.dup(file.fileno())
        os.ftruncate(fd, (1 + ROWS) * ROW_BYTES)
        # Move the descriptor to a number above `TABLE_FD`, because that number is reserved for passing the
        # table to the child process.
        table = cls(fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, TABLE_FD + 1))
        os.close(fd)
        return table

    def close(self) -> None:
        """Close the file descriptor of the shared memory. The memory itself stays usable for as
        long as this object exists.
        """
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)

    # The following methods are called by the main program, which holds the leases.

    def write_header(self, header: TableHeader) -> None:
        """Serialize ``header``, and write it at offset 0 of this shared-memory table."""
        self._write(0, marshal.dumps(tuple(header)))

    def write(self, row: int, lease: TableLease) -> None:
        """Write ``lease`` into the given ``row`` of this table in shared memory. A separate process reads the table,
        and renews the leases in it on this program's behalf.
        """
        turnstile, claim = lease.turnstile, lease.claim
        fields = (lease.number, lease.deadline, lease.hold_until, turnstile.kind, turnstile.name, turnstile.capacity,
                  turnstile.announces, claim.id, claim.weight, claim.ttl_s, claim.inbox, lease.token)  # fmt: skip
        text = marshal.dumps(fields)
        assert len(text) <= LEASE_BYTES - _PREFIX.size, "names have MAX_NAME_BYTES at most"
        self._write(_start_of(row), text)

    def erase(self, row: int) -> None:
        """Clear one row of the shared-memory table of leases, so that the helper process stops renewing that lease."""
        self._write(_start_of(row), b"")

    def renewed_until(self, row: int, number: int) -> float:
        """Return the expiry time that a lease got when the helper process last renewed it, or 0 if that never happened.

        ``row`` is the lease's position in shared memory. Rows are reused, so ``number`` identifies the lease itself.
        """
        text = self._read(_start_of(row) + LEASE_BYTES, ROW_BYTES - LEASE_BYTES)
        renewed, deadline = _RENEWAL.unpack(text) if text else (0, 0.0)
        return deadline if renewed == number else 0.0

    def read_error(self) -> str:
        """Return the error message that the lease-renewing helper process left in shared memory when it
        failed, or "" if there is none.
        """
        return (self._read(ROW_BYTES // 2, ROW_BYTES // 2) or b"").decode(errors="replace")

    # The following methods are called by the helper process that renews the program's leases.

    def read_header(self) -> TableHeader | None:
        """Return the header of this shared-memory table, or None if it has not been written yet."""
        text = self._read(0, LEASE_BYTES)
        return TableHeader(*marshal.loads(text)) if text else None

    def read(self, row: int) -> TableLease | None:
        """Return the lease in one row of the shared-memory table, or None if the row is empty or being written.

        The main program and the helper process that renews its leases each write an expiry time. The returned
        lease has the later of the two, or `REFUTED` once the helper has written that.
        """
        text = self._read(_start_of(row), LEASE_BYTES)
        if not text:
            return None
        number, deadline, hold_until, kind, name, capacity, announces, *claim, token = marshal.loads(text)
        renewed = self.renewed_until(row, number)
        deadline = REFUTED if renewed == REFUTED else max(deadline, renewed)
        return TableLease(
            number, deadline, hold_until, Turnstile(kind, name, capacity, announces), Claim(*claim), token
        )

    def write_renewal(self, row: int, number: int, deadline: float) -> None:
        """Record in shared memory that a lease was renewed until ``deadline``. ``number`` identifies the lease, and
        ``row`` is its row in this table.

        The helper process that renews leases calls this, and the main program reads the result.
        """
        self._write(_start_of(row) + LEASE_BYTES, _RENEWAL.pack(number, deadline))

    def write_error(self, message: str) -> None:
        """Write an error message to shared memory, where the main program can read it. The helper process that renews
        leases calls this when an error makes it exit.
        """
        self._write(ROW_BYTES // 2, message.encode(errors="replace")[: ROW_BYTES // 2 - _PREFIX.size])

    # The following methods store byte strings with a checksum, so that a reader can detect a half-written one.

    def _write(self, at: int, text: bytes) -> None:
        self._memory[at : at + _PREFIX.size + len(text)] = _PREFIX.pack(zlib.crc32(text), len(text)) + text

    def _read(self, at: int, most: int) -> bytes | None:
        """Read the entry at offset ``at`` of the shared memory, verify its checksum, and return its data. ``most`` is
        the largest valid size in bytes.

        Return None if the checksum is still wrong after a few tries. That happens while another
        process is writing the entry.
        """
        for _ in range(TRIES):
            checksum, size = _PREFIX.unpack_from(self._memory, at)
            if size <= most:
                text = self._memory[at + _PREFIX.size : at + _PREFIX.size + size]
                if zlib.crc32(text) == checksum:
                    return text
        return None


def _start_of(row: int) -> int:
    return (1 + row) * ROW_BYTES
