"""Check that holders come one at a time, and that their tokens rise."""

import ctypes
import mmap
import os
from pathlib import Path

import holdfast
import holdfast.aio


class Counts(ctypes.Structure):
    """The memory that all processes of a subject share.

    Only the lock under test protects it. If that lock fails, some increments are lost, but a count never returns to 0.
    """

    _fields_ = (
        *((name, ctypes.c_int64) for name in ("is_held", "last_pid", "last_token")),
        *((name, ctypes.c_int64) for name in ("sales", "holds", "moves", "tokens", "second_holders", "stale_tokens")),
        ("commit_s", ctypes.c_double),  # how long a holder waits before its write; the bench sets it between rounds
    )


class Watch:
    """One process's view of the `Counts` in a file."""

    def __init__(self, file: str) -> None:
        with open(file, "r+b") as opened:
            self.counts = Counts.from_buffer(mmap.mmap(opened.fileno(), 0))
        self._pid = os.getpid()

    @staticmethod
    def create(file: Path) -> Watch:
        file.write_bytes(bytes(Counts()))
        return Watch(str(file))

    def enter(self, token: int | None) -> None:
        """Note that a caller has got the lock, with this fencing token if it has one."""
        counts = self.counts
        if counts.is_held:
            counts.second_holders += 1
        counts.is_held = True
        counts.holds += 1
        if counts.last_pid != self._pid:
            counts.last_pid = self._pid
            counts.moves += 1
        if token is not None:
            counts.tokens += 1
            if token <= counts.last_token:
                counts.stale_tokens += 1
            counts.last_token = token

    def leave(self, *, sales: int) -> None:
        self.counts.sales += sales
        self.counts.is_held = False


def has_token(lease: holdfast.Lease | holdfast.aio.Lease) -> bool:
    """Return whether a sticky lock's lease has a token, which depends on the engine and on the source tree."""
    try:
        _ = lease.token
    except holdfast.Misuse:
        return False
    return True
