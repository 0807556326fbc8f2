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
    """The work items that one process contributes to a shared batch job, buffered in a temporary file.

    ``lines`` are the items, without their line ends. Empty lines are ignored. If ``is_complete`` is False, another
    thread may `add` more items until it calls `finish`.

    The file is a temporary SQLite database, so the environment variables SQLITE_TMPDIR and TMPDIR choose its folder. It
    is deleted when this object is garbage-collected or the process ends.

    Raises `Misuse` if a line is not a valid item, and `HoldfastError` if the file cannot be written.
    """

    def __init__(self, lines: Iterable[bytes] = (), *, is_complete: bool = True) -> None:
        self._changed = threading.Condition(threading.RLock())
        self._db = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        for setting in ("journal_mode = OFF", "synchronous = OFF", "temp_store = FILE", f"cache_size = -{CACHE_KIB}"):
            self._db.execute(f"PRAGMA {setting}")
        for statement in TABLES.split(";"):
            self._db.execute(statement)
        self._fingerprints: list[InputFingerprint] = []
        self._lines = 0  # how many lines were read, empty ones included
        self._items = 0
        # Whether the temporary table "fresh", which lists the items not yet sent to the
        # engine, is being kept up to date.
        self._tracks = False
        self._complete = False
        self._error: BaseException | None = None
        self.add(lines)
        if is_complete:
            self.finish()

    # The following methods are used while the input is still being read.

    def add(self, lines: Iterable[bytes]) -> None:
        """Add each non-empty input line as an item of the job. Raises `Misuse` if a line is too long, and
        `HoldfastError` if the temporary file cannot be written.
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
        """Mark the job's input as complete. ``error`` is the exception that kept it from
        being read to the end, if any.
        """
        with self._changed:
            self._complete, self._error = True, error
            self._changed.notify_all()

    @contextlib.contextmanager
    def _writing(self) -> Generator[Callable[..., sqlite3.Cursor]]:
        """Run the ``with`` block as one transaction on the temporary SQLite file that buffers the job's input. Other
        threads are locked out meanwhile. Yields the function that executes SQL.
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

    # The following methods report how much of the input has arrived.

    def __bool__(self) -> bool:
        """Return whether at least one item has been read from the job's input so far."""
        return self._items > 0

    def __len__(self) -> int:
        """Return how many items have been read from the job's input so far."""
        return self._items

    @property
    def is_complete(self) -> bool:
        """Whether the job's input has been read to its end. If reading it failed, that error is raised."""
        with self._changed:
            if self._error is not None:
                raise self._error
            return self._complete

    def wait_for_items(self, timeout_s: float) -> bool:
        """Wait until the first item has been read from the job's input, or the input has ended. Return False if
        ``timeout_s`` seconds pass first.
        """
        return self._wait(lambda: self._items > 0 or self.is_complete, timeout_s)

    def wait_until_complete(self, timeout_s: float) -> bool:
        """Wait until the job's input has been read to its end. Return False if ``timeout_s`` seconds pass first."""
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
        """Return whether the input read so far contains an item with this id."""
        return self.position(id) is not None

    def position(self, id: str) -> int | None:
        """Return the index of an item among this process's input items, counted from 0. Return None
        if no item has this ``id``.
        """
        with self._changed:
            row = self._db.execute("SELECT position FROM item WHERE id = ?", (bytes.fromhex(id),)).fetchone()
        return None if row is None else row[0]

    # The following methods work on all items at once, and are for use after the whole input has been read.

    def fingerprints(self, partitions: int) -> list[InputFingerprint]:
        """Return a fingerprint of this process's input items for each partition of the batch job.

        ``partitions`` is the number of partitions. A fingerprint consists of the number of items in the partition,
        and a digest of their ids.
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
        """Return the input items that belong to ``partition``, except those whose ids are in ``known``.

        ``partitions`` is the total number of partitions into which the job's items are divided.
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
        """Iterate over the batch job's items that this process has read from its input, in their original order."""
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

    # The methods below track which of a batch job's input items have been uploaded to the server. This lets the upload
    # begin while input is still being read.

    def unpublished(self, partitions: int) -> list[int]:
        """Return the numbers of the job's partitions that still have input items to upload to the server.

        ``partitions`` is the total number of partitions. An item counts as uploaded once
        `mark_published` has been called for it.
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
        """Return the next group of input items to upload to the server for one ``partition`` of a batch job.

        ``partitions`` is the total number of partitions. Return an empty list if the partition
        has nothing left to upload.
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
        """Record that these input items are now on the server, so that they are not uploaded again.

        It does not matter whether this process or another one uploaded them.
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
    """Convert ``(id, input line, occurrence)`` rows to `JobItem` objects. ``occurrence`` numbers the repeats of a line
    that appears more than once in the job's input.
    """
    return (JobItem(id.hex(), line, occurrence) for id, line, occurrence in rows)
