"""The data under the lock: one row of SQL, which counts the stale writes that it accepts."""

import contextlib
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg

from holdfast import fence

from .contenders import Guard, Held
from .engines import Server


class Stock:
    """The row as one holder sees it. With a fencing token, each read and write may raise `holdfast.StaleToken`."""

    def __init__(self, database: Any, token: int | None = None) -> None:
        self._database = database  # a connection of sqlite3 or psycopg
        self._token = token

    def create(self) -> None:
        self._run("CREATE TABLE stock AS SELECT 1 AS id, 0 AS version, 0 AS stale, 0 AS fence")

    def draw_token(self) -> None:
        """Take the next number from the row itself, which gives fencing to a lock that has no tokens."""
        self._token = self._run("UPDATE stock SET fence = fence + 1 RETURNING fence")

    def read(self) -> int:
        return self._run("SELECT version FROM stock")

    def write(self, read_version: int) -> None:
        """Write the row. The write is stale if another one came after the writer's read."""
        self._run(f"UPDATE stock SET version = version + 1, stale = stale + CAST(version <> {read_version} AS int)")

    def stale_writes(self) -> int:
        return self._run("SELECT stale FROM stock")

    def _run(self, statement: str) -> int:
        # On PostgreSQL, a commit would release the advisory lock.
        commits = isinstance(self._database, sqlite3.Connection)
        with self._database if commits else contextlib.nullcontext():
            cursor = self._database.cursor()
            if self._token is not None:
                fence.row(cursor, "stock", {"id": 1}, self._token, mark="?")
            cursor.execute(statement)
            return cursor.fetchall()[0][0] if cursor.description else 0


def _file_in(folder: Path) -> contextlib.closing[sqlite3.Connection]:
    database = sqlite3.connect(folder / "stock.db")
    database.executescript("PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY")
    return contextlib.closing(database)


@contextlib.contextmanager
def for_holder(guard: Guard, held: Held, folder: Path) -> Iterator[Stock]:
    """Open the row for one turn under the lock."""
    if guard is Guard.CONNECTION:
        yield Stock(held.connection)
        return
    with _file_in(folder) as database:
        stock = Stock(database, held.token if guard is Guard.TOKEN else None)
        if guard is Guard.OWN_TOKEN:
            stock.draw_token()
        yield stock


@contextlib.contextmanager
def for_bench(guard: Guard, server: Server) -> Iterator[Stock]:
    """Open the row without a lock, to create it or to read its count."""
    with psycopg.connect(server.url) if guard is Guard.CONNECTION else _file_in(server.folder) as database:
        yield Stock(database)
