"""Keys and values in a SQLite file, as a node of the replicated store. The file has no turnstiles or cells."""

import contextlib
import sqlite3
from collections.abc import Generator, Iterable
from pathlib import Path

from ..._util.clock import wall
from ..._util.private_files import make_file, make_folder
from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from .file import first_transaction, refuse_network, sync_commits, use_log
from .file_locks import TRANSACTION, FileBusy, while_busy
from .forking import ProcessConnection

APPLICATION_ID = 0x486F6C4E  # "HolN" in ASCII
LAYOUT = 1
PAGE_BYTES = 4096
BUSY_S = 2.0
"""How long a transaction waits for the transactions of other processes."""

EXPIRED_PER_PUT = 2
"""How many expired keys each `put` deletes at most."""

# Scans go through this table page by page, in the order of `number`. An update never changes a row's `number`, so a row
# cannot move into a page that was already read.
SCHEMA = """
CREATE TABLE kept (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    space TEXT NOT NULL,
    key BLOB NOT NULL,
    value BLOB NOT NULL,
    until_ms INTEGER NOT NULL,
    UNIQUE (space, key)
);
CREATE INDEX kept_number ON kept (space, number);
CREATE INDEX kept_until ON kept (until_ms) WHERE until_ms > 0;
"""


class SqliteKeyValues(ProcessConnection):
    """Stores keys and values in a SQLite file.

    Keys are grouped into spaces, and may expire. ``prefix`` is prepended to the name of each space, so that several
    instances can share one file. Keys are read and written only inside `transaction`.
    """

    def __init__(self, path: Path, prefix: str) -> None:
        super().__init__(path)
        self._prefix = f"{prefix}/"

    def now_ms(self) -> int:
        return int(wall() * 1000)

    @contextlib.contextmanager
    def transaction(self, *, writes: bool) -> Generator[None]:
        """A context manager that runs its body in a transaction and then commits.

        Raise `Unavailable` if the transaction failed, and `OutcomeUnknown` if it may have been committed.
        """
        with self._lock:
            if self._closed:
                raise Unavailable(
                    f"the SQLite file {self.path} was closed by this client; create a new client to use it again"
                )
            try:
                while_busy(lambda _: self._begin(writes), BUSY_S)
                with self._errors_as(Unavailable):
                    yield
                with self._errors_as(OutcomeUnknown):
                    self._connected.commit()
            finally:
                self._end_transaction()

    def _begin(self, writes: bool) -> None:
        with self._errors_as(Unavailable):
            if self._connection is None:
                self._connection = self._connect(_create_file, _open_file)
            # A reader takes it too: without its POSIX lock, a checkpoint could change the pages that it reads.
            self._locks.take(TRANSACTION, self)
            self._connection.execute("BEGIN IMMEDIATE" if writes else "BEGIN")

    @contextlib.contextmanager
    def _errors_as(self, kind: type[HoldfastError]) -> Generator[None]:
        try:
            yield
        except sqlite3.Error as error:
            if kind is Unavailable and getattr(error, "sqlite_errorname", "").startswith("SQLITE_BUSY"):
                kind = FileBusy
            raise kind(f"SQLite failed on {self.path}: {error}") from error
        except FileBusy:  # it is an OSError too
            raise
        except OSError as error:
            raise kind(f"the SQLite file {self.path} cannot be used: {error.strerror or error}") from error

    def close(self) -> None:
        with self._lock:
            self._closed = True
            self._close_file()

    def get(self, space: str, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None if it is missing or has expired."""
        found = self._run("SELECT value, until_ms FROM kept WHERE space = ? AND key = ?", space, key).fetchone()
        if found is None or (found[1] and found[1] <= self.now_ms()):
            return None
        return found[0]  # type: ignore[no-any-return]

    def size(self, space: str, key: bytes) -> int:
        """Return the length of the value of ``key`` without reading it, or 0 if it is missing or has expired."""
        query = "SELECT length(value) FROM kept WHERE space = ? AND key = ? AND (until_ms = 0 OR until_ms > ?)"
        found = self._run(query, space, key, self.now_ms()).fetchone()
        return 0 if found is None else int(found[0])

    def put(self, space: str, key: bytes, value: bytes, until_ms: int) -> None:
        """Store a value. It expires at ``until_ms`` (milliseconds since 1970), or never if that is 0."""
        self._run(
            "INSERT INTO kept (space, key, value, until_ms) VALUES (?, ?, ?, ?) ON CONFLICT (space, key)"
            " DO UPDATE SET value = excluded.value, until_ms = excluded.until_ms",
            *(space, key, value, until_ms),
        )
        expired = "SELECT number FROM kept WHERE until_ms > 0 AND until_ms <= ? LIMIT ?"
        self._connected.execute(f"DELETE FROM kept WHERE number IN ({expired})", (self.now_ms(), EXPIRED_PER_PUT))

    def until_ms(self, space: str, key: bytes) -> int:
        """Return when a key that exists expires, or 0 for never."""
        return int(self._run("SELECT until_ms FROM kept WHERE space = ? AND key = ?", space, key).fetchone()[0])

    def drop(self, space: str, key: bytes) -> None:
        self._run("DELETE FROM kept WHERE space = ? AND key = ?", space, key)

    def scan(
        self, space: str, cursor: int, limit: int, size: int | None = None
    ) -> tuple[int, Iterable[tuple[bytes, bytes]]]:
        """Return a cursor for the next call, and up to ``limit`` keys with their values from the namespace ``space``.

        Pass 0 as ``cursor`` in the first call. A returned cursor of 0 means that there are no more keys.
        With ``size``, each value is cut to that many bytes.
        """
        query = "SELECT number, key, value, until_ms FROM kept WHERE space = ? AND number > ? ORDER BY number LIMIT ?"
        whole_rows = self._run(query, space, cursor, limit)  # this reads one row at a time
        rows = [(number, key, value[:size], until_ms) for number, key, value, until_ms in whole_rows]
        now_ms = self.now_ms()
        found = [(key, value) for _, key, value, until_ms in rows if not until_ms or until_ms > now_ms]
        return (rows[-1][0] if len(rows) == limit else 0), found

    def count(self, space: str) -> int:
        """Return the number of keys in ``space``, including expired ones that have not been deleted yet."""
        return self._run("SELECT count(*) FROM kept WHERE space = ?", space).fetchone()[0]  # type: ignore[no-any-return]

    def spaces(self) -> Iterable[str]:
        """Return the spaces that contain unexpired keys."""
        rows = self._connected.execute(
            "SELECT DISTINCT space FROM kept WHERE until_ms = 0 OR until_ms > ?", (self.now_ms(),)
        )
        mine = len(self._prefix)
        return [space[mine:] for (space,) in rows.fetchall() if space.startswith(self._prefix)]

    def _run(self, query: str, space: str, *values: object) -> sqlite3.Cursor:
        return self._connected.execute(query, (self._prefix + space, *values))

    @property
    def _connected(self) -> sqlite3.Connection:
        assert self._connection is not None
        return self._connection


def _create_file(path: Path) -> None:
    refuse_network(path)
    make_folder(path.parent)
    make_file(path)
    use_log(path, APPLICATION_ID, PAGE_BYTES)


def _open_file(path: Path) -> sqlite3.Connection:
    connection = sqlite3.Connection(path, timeout=BUSY_S, isolation_level=None, check_same_thread=False)
    try:
        sync_commits(connection, path)
        with first_transaction(connection, path, SCHEMA, APPLICATION_ID, LAYOUT):
            return connection
    except BaseException:
        connection.close()
        raise
