"""Making the embedded engine's file smaller after much of it was deleted."""

import contextlib
import sqlite3
from pathlib import Path

from .file_locks import CHECKPOINT, TRANSACTION, FileBusy, FileLocks, while_busy

FREE_BYTES = 1 << 20
"""A file is shrunk only if it has at least this many unused bytes."""

USED_BYTES = 1 << 26
"""A file with more data is not shrunk. VACUUM blocks all writers, but up to this size for well under a second."""

BUSY_S = 2.0
"""How long shrinking waits for other connections."""


def compact(path: Path) -> None:
    """Shrink a SQLite file with VACUUM, if it has a lot of free space and little data.

    If the file is busy, or much of it is in use, it keeps its size, and the unused part is filled again later.
    """
    with contextlib.suppress(FileBusy), contextlib.ExitStack() as stack:
        locks = FileLocks.on(path)
        # In this order, no transaction has to wait for another process's checkpoint.
        for byte in (CHECKPOINT, TRANSACTION):
            stack.callback(locks.release, byte, stack)
            while_busy(lambda _: locks.take(byte, stack), BUSY_S)  # noqa: B023
        with contextlib.closing(sqlite3.Connection(path, timeout=BUSY_S, isolation_level=None)) as connection:
            shrink(connection)


def shrink(connection: sqlite3.Connection) -> None:
    """Do the work of `compact` on an open connection."""
    numbers = [connection.execute(f"PRAGMA {name}").fetchone()[0] for name in ("freelist_count", "page_count")]
    page_bytes = connection.execute("PRAGMA page_size").fetchone()[0]
    free, total = (number * page_bytes for number in numbers)
    if free >= FREE_BYTES and total - free <= USED_BYTES:
        with contextlib.suppress(sqlite3.OperationalError):  # VACUUM fails while other connections use the file.
            connection.execute("VACUUM")
            connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
