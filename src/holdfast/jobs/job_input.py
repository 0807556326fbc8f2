"""Buffers the input items that one process contributes to a shared batch job, in a temporary file.

The upload of the items to the server can begin before the whole input has been read.
"""

from __future__ import annotations

import contextlib
import sqlite3
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Any

from ..clock import monotonic
from ..errors import HoldfastError
from ..thread_queue import longest_sleep_s
from .items import InputFingerprint, JobItem, blocks, check_line, id_range, identity

CACHE_KIB = 16_000
"""The size of SQLite's memory cache, in KiB, for the temporary database that buffers a batch job's input lines."""

TABLES = """
CREATE TABLE item (id BLOB PRIMARY KEY, occurrence INTEGER, line BLOB, position INTEGER) WITHOUT ROWID;
CREATE TABLE repeated (line BLOB PRIMARY KEY, times INTEGER) WITHOUT ROWID;
CREATE TABLE known (id BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE fresh (id BLOB PRIMARY KEY) WITHOUT ROWID
"""


class JobInput:
    """The input lines that one process submits to a batch job, buffered in a temporary file. Each
    non-empty line is one work item.

    Pass ``lines`` without line ends. To stream the input, pass ``is_complete=False``, then call `add` and
    finally `finish` from any thread.

    Raises `Misuse` for an invalid line, and `HoldfastError` if the file cannot be written.
    """

    def __init__(self, lines: Iterable[bytes] = (), *, is_complete: bool = True) -> None:
        self._changed = threading.Condition(threading.RLock())
        # The empty name makes SQLite use a temporary file, in the folder given by SQLITE_TMPDIR or TMPDIR. The file is
        # deleted when this object is garbage-collected or the process ends.
        self._db = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        for setting in ("journal_mode = OFF", "synchronous = OFF", "temp_store = FILE", f"cache_size = -{CACHE_KIB}"):
            self._db.execute(f"PRAGMA {setting}")
        for statement in TABLES.split(";"):
            self._db.execute(statement)
        self._fingerprints: list[InputFingerprint] = []
        self._lines = 0  # how many lines were read, empty ones included
        self._items = 0
        # The SQLite table "fresh" lists the work items that this process has yet to upload. It is filled on first use,
        # and this flag says whether that has happened.
        self._tracks = False
        self._complete = False
        self._error: BaseException | None = None
        self.add(lines)
        if is_complete:
            self.finish()

    # The following methods fill this buffer with a batch job's input lines, as they are read.

    def add(self, lines: Iterable[bytes]) -> None:
        """Append ``lines`` to this on-disk buffer of a batch job's input. Empty lines are ignored.

        Raises `Misuse` if a line is too long, and `HoldfastError` if the buffer cannot be written.
        """
        add = "INSERT OR IGNORE INTO item VALUES (?, ?, ?, ?)"
        repeat = "INSERT INTO repeated VALUES (?, 2) ON CONFLICT (line) DO UPDATE SET times = times + 1"
        with self._writing() as execute:
            for line in lines:
                self._lines += 1
                check_line(line, self._lines)
                if not line:
                    continue
                id = identity(line, 1)
                if not execute(add, (id, 1, line, self._items)).rowcount:
                    execute(repeat, (line,))
                    (times,) = execute("SELECT times FROM repeated WHERE line = ?", (line,)).fetchone()
                    id = identity(line, times)
                    execute(add, (id, times, line, self._items))
                self._items += 1
                if self._tracks:
                    execute("INSERT INTO fresh SELECT ?1 WHERE NOT EXISTS (SELECT 1 FROM known WHERE id = ?1)", (id,))

    def finish(self, error: BaseException | None = None) -> None:
        """Declare that no more lines will be added to this buffer.

        If reading the lines failed, pass the exception as ``error``. It is raised in the threads that use the buffer.
        """
        with self._changed:
            self._complete, self._error = True, error
            self._changed.notify_all()

    @contextlib.contextmanager
    def _writing(self) -> Generator[Callable[..., sqlite3.Cursor]]:
        """Run the ``with`` block as one transaction on this object's SQLite database, with other threads locked out.
        Yields the function that executes SQL.
        """
        try:
            with self._changed:
                self._db.execute("BEGIN")
                try:
                    yield self._db.execute
                finally:
                    self._db.execute("COMMIT")
                    self._changed.notify_all()
        except sqlite3.Error as error:
            raise HoldfastError(
                f"the input cannot be written to a temporary file: {error}; set TMPDIR to use another folder"
            ) from error

    # The following methods let other threads check, or wait for, the progress of the thread that reads
    # a batch job's input lines.

    def __bool__(self) -> bool:
        """Return whether this buffer has any input lines yet."""
        return self._items > 0

    def __len__(self) -> int:
        """Return the number of non-empty lines that have been added to this buffer."""
        return self._items

    @property
    def is_complete(self) -> bool:
        """Whether this process has finished reading the input lines that the user supplied for a batch job. If reading
        failed, that error is raised instead.
        """
        with self._changed:
            if self._error is not None:
                raise self._error
            return self._complete

    def wait_for_items(self, timeout_s: float) -> bool:
        """Wait until this buffer has its first line, or until it is clear that none will come. Return False if
        ``timeout_s`` seconds pass first.
        """
        return self._wait(lambda: self._items > 0 or self.is_complete, timeout_s)

    def wait_until_complete(self, timeout_s: float) -> bool:
        """Wait until all lines have been added to this buffer. Return False if ``timeout_s`` seconds pass first."""
        return self._wait(lambda: self.is_complete, timeout_s)

    def _wait(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        until = monotonic() + timeout_s
        with self._changed:
            while not condition():
                left_s = until - monotonic()
                if left_s <= 0:
                    return False
                self._changed.wait(min(left_s, longest_sleep_s()))
            return True

    def has(self, id: str) -> bool:
        """Return whether this process has read the input line ``id`` for a batch job. A line's id
        is its hash, in hexadecimal.
        """
        return self.position(id) is not None

    def position(self, id: str) -> int | None:
        """Return the position, counted from 0, of the buffered line with the given ``id``. Return
        None if there is no such line.
        """
        with self._changed:
            row = self._db.execute("SELECT position FROM item WHERE id = ?", (bytes.fromhex(id),)).fetchone()
        return None if row is None else row[0]

    # The following methods go through all buffered lines. Call them only after the last line has been added.

    def fingerprints(self, partitions: int) -> list[InputFingerprint]:
        """Summarize the work items that this process submits to a batch job, for comparison with what the server has.

        The job is split into ``partitions`` shards. Return one fingerprint per shard: the
        number of items, and a checksum.
        """
        if len(self._fingerprints) != partitions:
            self._fingerprints = [
                InputFingerprint().plus(self._ids(partition, partitions)) for partition in range(partitions)
            ]
        return self._fingerprints

    def _ids(self, partition: int, partitions: int) -> Iterator[bytes]:
        rows = self._rows("SELECT id FROM item WHERE id BETWEEN ? AND ?", id_range(partition, partitions))
        return (row[0] for row in rows)

    def items_except(self, known: Iterable[bytes], partition: int, partitions: int) -> Iterator[JobItem]:
        """Return this process's input lines for one partition of a batch job, except those whose ids are in ``known``.

        A job's input is split into ``partitions`` parts, and ``partition`` is the number of the part to return.
        """
        ids = [(id,) for id in known]
        with self._writing():
            self._db.execute("DELETE FROM known")
            self._db.executemany("INSERT OR IGNORE INTO known VALUES (?)", ids)
        rows = self._rows(
            "SELECT id, line, occurrence FROM item WHERE id BETWEEN ? AND ? AND id NOT IN (SELECT id FROM known)",
            id_range(partition, partitions),
        )
        return _as_items(rows)

    def in_order(self) -> Iterator[JobItem]:
        """Iterate over the buffered lines in the order in which they were added."""
        rows = self._rows("SELECT id, line, occurrence FROM item ORDER BY position", ())
        return _as_items(rows)

    def _rows(self, query: str, arguments: Sequence[Any]) -> Iterator[tuple[Any, ...]]:
        with self._changed:
            cursor = self._db.execute(query, arguments)
        while True:
            with self._changed:
                rows = cursor.fetchmany(1000)
            if not rows:
                return
            yield from rows

    # The following methods track which buffered lines have been uploaded to the server. This lets the upload begin
    # before the last line is read.

    def unpublished(self, partitions: int) -> list[int]:
        """List the partitions of a shared work queue for which this process still has items to upload.

        The partitions are numbered from 0 to ``partitions - 1``.
        """
        with self._writing() as execute:
            if not self._tracks:
                self._tracks = True
                execute("INSERT INTO fresh SELECT id FROM item")
            if not execute("SELECT 1 FROM fresh LIMIT 1").fetchone():
                return []
            query = "SELECT 1 FROM fresh WHERE id BETWEEN ? AND ? LIMIT 1"
            return [one for one in range(partitions) if execute(query, id_range(one, partitions)).fetchone()]

    def next_block(self, partition: int, partitions: int) -> list[JobItem]:
        """Return the next chunk of buffered lines to upload, or an empty list if none are left.

        Lines are split by id into ``partitions`` equal ranges. Only those in range number ``partition`` are considered.
        """
        with self._changed:
            rows = self._db.execute(
                "SELECT id, line, occurrence FROM fresh JOIN item USING (id) WHERE id BETWEEN ? AND ?",
                id_range(partition, partitions),
            )
            for block in blocks(_as_items(rows)):
                return block
        return []

    def mark_published(self, items: Sequence[JobItem]) -> None:
        """Mark ``items``, input lines of a batch job, as uploaded, so that this process does not upload them again.
        Another process may have done the upload.
        """
        ids = [(bytes.fromhex(one.id),) for one in items]
        with self._writing():
            self._db.executemany("INSERT OR IGNORE INTO known VALUES (?)", ids)
            self._db.executemany("DELETE FROM fresh WHERE id = ?", ids)

    def close(self) -> None:
        """Delete the temporary file."""
        with self._changed:
            self._db.close()

    def __del__(self) -> None:
        self._db.close()


def _as_items(rows: Iterable[tuple[Any, ...]]) -> Iterator[JobItem]:
    """Convert SQLite rows of ``(id, line, occurrence)`` to `JobItem` objects. ``occurrence`` is 1 for the first copy of
    a line, 2 for the second, and so on.
    """
    return (JobItem(id.hex(), line, occurrence) for id, line, occurrence in rows)
