"""Buffers one process's input in a temporary file. Publishing can begin before all of it is read."""

import contextlib
import math
import sqlite3
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Any

from ..._util.thread_queue import SIGNALS_S
from ...errors import HoldfastError
from .items import InputFingerprint, JobItem, check_line, id_range, identity
from .open_lists import OpenList

CACHE_KIB = 16_000

TABLES = """
CREATE TABLE item (id BLOB PRIMARY KEY, occurrence INTEGER, line BLOB, position INTEGER) WITHOUT ROWID;
CREATE TABLE repeated (line BLOB PRIMARY KEY, times INTEGER) WITHOUT ROWID;
CREATE TABLE known (id BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE fresh (id BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE sorted (position, text)
"""


class JobInput:
    """The input of one process. Each non-empty line, without its line end, is one item.

    To stream, pass ``is_complete=False``, then call `add` and finally `finish` from any thread. `fingerprints`,
    `items_except` and `in_order` need the complete input. Raises `Misuse` for an invalid line, and `HoldfastError` if
    the file cannot be written.
    """

    def __init__(self, lines: Iterable[bytes] = (), *, is_complete: bool = True) -> None:
        self._changed = threading.Condition(threading.RLock())
        # The empty name makes SQLite use a temporary file, in the folder given by SQLITE_TMPDIR or TMPDIR. The file is
        # deleted when this object is garbage-collected or the process ends.
        self._db = sqlite3.Connection("", isolation_level=None, check_same_thread=False)
        for setting in ("journal_mode = OFF", "synchronous = OFF", "temp_store = FILE", f"cache_size = -{CACHE_KIB}"):
            self._db.execute(f"PRAGMA {setting}")
        for statement in TABLES.split(";"):
            self._db.execute(statement)
        self._fingerprints: list[InputFingerprint] = []
        self._lines = 0  # how many lines were read, empty ones included
        self._items = 0
        self._digest = 0  # as in `InputFingerprint`
        self._first_id = b""
        self._last_id = b""
        # Whether the table "fresh", of the unpublished items, has been filled. That happens on first use.
        self._tracks = False
        self._complete = False
        self._error: BaseException | None = None
        self.add(lines)
        if is_complete:
            self.finish()

    def add(self, lines: Iterable[bytes]) -> None:
        """Append ``lines``. Raises like the constructor."""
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
                self._digest ^= int.from_bytes(id, "big")
                self._first_id = self._first_id or id
                self._last_id = id
                if self._tracks:
                    execute("INSERT INTO fresh SELECT ?1 WHERE NOT EXISTS (SELECT 1 FROM known WHERE id = ?1)", (id,))

    def finish(self, error: BaseException | None = None) -> None:
        """End the input. An ``error`` of the reader is raised in the threads that use the input."""
        with self._changed:
            self._complete = True
            self._error = error
            self._changed.notify_all()

    @contextlib.contextmanager
    def _writing(self) -> Generator[Callable[..., sqlite3.Cursor]]:
        """Hold the mutex and a transaction, and yield the function that executes SQL."""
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

    def __len__(self) -> int:
        return self._items

    @property
    def is_complete(self) -> bool:
        """Whether all input is read. Raises the reader's error if it failed."""
        with self._changed:
            if self._error is not None:
                raise self._error
            return self._complete

    def wait_for_items(self, timeout_s: float) -> bool:
        """Wait for the first item or the end of the input. Return False on timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: self._items > 0 or self.is_complete, timeout_s)

    def wait_until_complete(self, timeout_s: float) -> bool:
        """Wait for the end of the input. Return False on timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: self.is_complete, timeout_s)

    def read_to_end(self) -> None:
        """Wait for the end of the input, in steps between which a signal is noticed."""
        while not self.wait_until_complete(SIGNALS_S):
            pass

    def has(self, id: str) -> bool:
        return self.position(id) < math.inf

    def position(self, id: str) -> float:
        """Return the position of the item ``id``, from 0, or infinity if it is not in this input."""
        with self._changed:
            row = self._db.execute("SELECT position FROM item WHERE id = ?", (bytes.fromhex(id),)).fetchone()
        return math.inf if row is None else row[0]

    def sorted(self, texts: Iterable[tuple[str, str]]) -> Iterator[str]:
        """Return the texts of (id, text) in the order of the items. This works once."""
        with self._writing() as execute:
            for id, text in texts:
                execute("INSERT INTO sorted VALUES (?, ?)", (self.position(id), text))
        return (row[0] for row in self._rows("SELECT text FROM sorted ORDER BY position", ()))

    @property
    def fingerprint(self) -> InputFingerprint:
        """The fingerprint of the items that have been read so far."""
        with self._changed:
            return InputFingerprint(self._items, self._digest)

    def fingerprint_of_first(self, items: int) -> InputFingerprint:
        if items >= self._items:
            return self.fingerprint
        rows = self._rows("SELECT id FROM item WHERE position < ?", (items,))
        return InputFingerprint().plus(row[0] for row in rows)

    def as_open_list(self, owner: str, *, has_ended: bool) -> OpenList:
        """Describe what has been read so far."""
        with self._changed:
            return OpenList(owner, self.fingerprint, self._first_id.hex(), self._last_id.hex(), has_ended)

    def fingerprints(self, partitions: int) -> list[InputFingerprint]:
        """Return the fingerprint of each partition's items, to compare with what is published."""
        if len(self._fingerprints) != partitions:
            self._fingerprints = [
                InputFingerprint().plus(self._ids(partition, partitions)) for partition in range(partitions)
            ]
        return self._fingerprints

    def _ids(self, partition: int, partitions: int) -> Iterator[bytes]:
        rows = self._rows("SELECT id FROM item WHERE id BETWEEN ? AND ?", id_range(partition, partitions))
        return (row[0] for row in rows)

    def items_except(self, known: Iterable[bytes], partition: int, partitions: int) -> Iterator[JobItem]:
        """Return the items of ``partition`` whose ids are not in ``known``, in order."""
        ids = set(known)
        query = "SELECT id, line, occurrence FROM item WHERE id BETWEEN ? AND ? ORDER BY position"
        return _as_items(row for row in self._rows(query, id_range(partition, partitions)) if row[0] not in ids)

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

    def unpublished(self, partitions: int) -> list[int]:
        """Return the partitions that have unpublished items."""
        with self._writing() as execute:
            if not self._tracks:
                self._tracks = True
                execute("INSERT INTO fresh SELECT id FROM item")
            if not execute("SELECT 1 FROM fresh LIMIT 1").fetchone():
                return []
            query = "SELECT 1 FROM fresh WHERE id BETWEEN ? AND ? LIMIT 1"
            return [
                partition
                for partition in range(partitions)
                if execute(query, id_range(partition, partitions)).fetchone()
            ]

    def unpublished_items(self, partition: int, partitions: int) -> Iterator[JobItem]:
        """Return the unpublished items of ``partition``, in order."""
        query = "SELECT id, line, occurrence FROM fresh JOIN item USING (id) WHERE id BETWEEN ? AND ? ORDER BY position"
        return _as_items(self._rows(query, id_range(partition, partitions)))

    def mark_published(self, items: Sequence[JobItem]) -> None:
        """Mark ``items`` as published, by this process or another."""
        ids = [(bytes.fromhex(item.id),) for item in items]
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
    return (JobItem(id.hex(), line, occurrence) for id, line, occurrence in rows)
