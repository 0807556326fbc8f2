"""A document store of your own, on a SQLite table. docs/other-engines.md shows how to use and test it."""

import contextlib
import os
import sqlite3
import uuid
from collections.abc import Generator, Sequence
from typing import Any

import holdfast
from holdfast.engines.document import Document, DocumentStore


class SqlTable(DocumentStore):
    name = "sql-table"
    scope = "machine"

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = path
        self._change("CREATE TABLE IF NOT EXISTS documents (key TEXT PRIMARY KEY, text TEXT, version TEXT)", (), 5)

    @property
    def identity(self) -> str:
        return f"sql-table:{self.path}"

    def read(self, key: str, timeout_s: float) -> Document | None:
        rows = self._rows("SELECT text, version FROM documents WHERE key = ?", (key,), timeout_s)
        return Document(*rows[0]) if rows else None

    def write(self, key: str, text: str, version: str | None, timeout_s: float) -> str | None:
        new = uuid.uuid4().hex
        if version is None:
            done = self._change("INSERT OR IGNORE INTO documents VALUES (?, ?, ?)", (key, text, new), timeout_s)
        else:
            command = "UPDATE documents SET text = ?, version = ? WHERE key = ? AND version = ?"
            done = self._change(command, (text, new, key, version), timeout_s)
        return new if done else None

    def delete(self, key: str, version: str, timeout_s: float) -> bool:
        return self._change("DELETE FROM documents WHERE key = ? AND version = ?", (key, version), timeout_s) == 1

    def list(self, prefix: str, after: str, timeout_s: float) -> list[str]:
        command = "SELECT key FROM documents WHERE key > ? AND key GLOB ? ORDER BY key LIMIT 1000"
        return [key for (key,) in self._rows(command, (after, prefix + "*"), timeout_s)]

    def _rows(self, command: str, values: Sequence[str], timeout_s: float) -> Sequence[Any]:
        with self._connection(timeout_s) as connection:
            return connection.execute(command, values).fetchall()

    def _change(self, command: str, values: Sequence[str], timeout_s: float) -> int:
        with self._connection(timeout_s) as connection:
            return connection.execute(command, values).rowcount

    @contextlib.contextmanager
    def _connection(self, timeout_s: float) -> Generator[sqlite3.Connection]:
        try:
            with contextlib.closing(sqlite3.connect(self.path, timeout_s, isolation_level=None)) as connection:
                yield connection
        except sqlite3.OperationalError as error:  # the file is locked
            raise holdfast.Unavailable(str(error)) from error
