"""The table of leases in memory that a program shares with its helper process.

Each process writes its own part of a row, and reads the other part. Neither waits for the other: a checksum reveals a
half-finished write. So a hung helper cannot block the program, a restarted helper finds all leases, and a program that
was paused sees at once which leases were renewed meanwhile.
"""

import fcntl
import marshal
import mmap
import os
import struct
import zlib
from importlib import import_module
from typing import NamedTuple

from .._util.descriptors import nameless_file
from ..core.claim_state import REFUTED
from ..model import Claim, Turnstile

if not hasattr(os, "memfd_create"):
    # `nameless_file` then needs this at the first lease, which may be taken where an import can fail.
    import_module("tempfile")

ROWS = 1 << 15
"""The most leases that a helper renews. Rows that were never written take no memory."""

ROW_BYTES = 1024
LEASE_BYTES = 960
"""The program's part of a row. The rest is the helper's."""

TABLE_FD = 3
"""The descriptor by which the helper inherits the table."""

TRIES = 3
"""How often an entry is read if its checksum is wrong, as it is while the other process writes it."""

_PREFIX = struct.Struct("<II")
_RENEWAL = struct.Struct("<Qd")


class TableHeader(NamedTuple):
    """What the program tells the helper besides the leases."""

    beat: float
    """When the program's renewer last ran, by `clock.now`."""
    rows: int
    """How many rows have been used so far."""
    check_s: float
    """The interval at which the helper should read the table."""


class TableLease(NamedTuple):
    """The program's part of a row."""

    number: int
    """An id that is never reused."""
    deadline: float
    """When the lease expires unless it is renewed."""
    hold_until: float
    """When to stop renewing the lease."""
    turnstile: Turnstile
    claim: Claim
    token: int


class SharedTable:
    """The shared memory behind the descriptor ``fd``."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._memory = mmap.mmap(fd, (1 + ROWS) * ROW_BYTES)

    @classmethod
    def make(cls) -> SharedTable:
        """Create an empty table."""
        fd = nameless_file("holdfast")
        os.ftruncate(fd, (1 + ROWS) * ROW_BYTES)
        # `TABLE_FD` is reserved for passing the table to the helper.
        table = cls(fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, TABLE_FD + 1))
        os.close(fd)
        return table

    def close(self) -> None:
        """Close the descriptor. The memory stays usable for as long as this object exists."""
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)

    def write_header(self, header: TableHeader) -> None:
        self._write(0, marshal.dumps(tuple(header)))

    def write(self, row: int, lease: TableLease) -> None:
        turnstile = lease.turnstile
        claim = lease.claim
        fields = (lease.number, lease.deadline, lease.hold_until, turnstile.kind, turnstile.name, turnstile.capacity,
                  turnstile.announces, claim.id, claim.weight, claim.ttl_s, claim.inbox, lease.token)  # fmt: skip
        text = marshal.dumps(fields)
        assert len(text) <= LEASE_BYTES - _PREFIX.size, "names have MAX_NAME_BYTES at most"
        self._write(_start_of(row), text)

    def erase(self, row: int) -> None:
        self._write(_start_of(row), b"")

    def renewed_until(self, row: int, number: int) -> float:
        """Return the deadline of the helper's last renewal, or 0. Rows are reused, so ``number`` names the lease."""
        text = self._read(_start_of(row) + LEASE_BYTES, ROW_BYTES - LEASE_BYTES)
        renewed, deadline = _RENEWAL.unpack(text) if text else (0, 0.0)
        return deadline if renewed == number else 0.0

    def read_error(self) -> str:
        """Return the message that a failed helper has left, or ""."""
        return (self._read(ROW_BYTES // 2, ROW_BYTES // 2) or b"").decode(errors="replace")

    def read_header(self) -> TableHeader | None:
        """Return the header, or None if it has not been written yet."""
        text = self._read(0, LEASE_BYTES)
        return TableHeader(*marshal.loads(text)) if text else None

    def read(self, row: int) -> TableLease | None:
        """Return a row's lease, or None if the row is empty or being written.

        Its deadline is the later of the program's and the helper's, or `REFUTED` once the helper has written that.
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
        """Tell the program that the helper has renewed a lease until ``deadline``."""
        self._write(_start_of(row) + LEASE_BYTES, _RENEWAL.pack(number, deadline))

    def write_error(self, message: str) -> None:
        """Tell the program why the helper exits."""
        self._write(ROW_BYTES // 2, message.encode(errors="replace")[: ROW_BYTES // 2 - _PREFIX.size])

    def _write(self, at: int, text: bytes) -> None:
        self._memory[at : at + _PREFIX.size + len(text)] = _PREFIX.pack(zlib.crc32(text), len(text)) + text

    def _read(self, at: int, most: int) -> bytes | None:
        """Return the entry at ``at``, of at most ``most`` bytes, or None if its checksum stays wrong."""
        for _ in range(TRIES):
            checksum, size = _PREFIX.unpack_from(self._memory, at)
            if size <= most:
                text = self._memory[at + _PREFIX.size : at + _PREFIX.size + size]
                if zlib.crc32(text) == checksum:
                    return text
        return None


def _start_of(row: int) -> int:
    return (1 + row) * ROW_BYTES
