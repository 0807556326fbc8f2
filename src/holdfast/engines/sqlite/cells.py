"""Cells in the SQLite file. The caller must run these functions inside a transaction.

The table ``cell`` has each cell's fence and version. The table ``entry`` has a row for the value, and one for each
entry.
"""

import sqlite3
from collections.abc import Sequence

from ...model import CellNames, CellReply, CellSnapshot, Fence
from ..common import cell_change
from ..common.cell_change import CellHead, PutArguments

# The key under which a cell's value is stored among its entries.
_VALUE = ""
_CELL = "SELECT turnstile, token, claim, opening, version, op_id, op_applied FROM cell WHERE name = ?"
_ENTRY = "SELECT value FROM entry WHERE cell = ? AND key = ?"
_EXISTS = "SELECT 1 FROM entry WHERE cell = ? AND key = ?"


def open_cell(db: sqlite3.Connection, name: str, fence: Fence) -> CellReply:
    stored = _head(db, name, with_value=True)
    reply, head = cell_change.open_cell(stored, fence)
    if head is not stored:
        _set_head(db, name, head)
    return reply


def put(db: sqlite3.Connection, name: str, write: PutArguments) -> CellReply:
    asked = cell_change.keys_to_look_up(write.changes)
    existing = {key for key in asked if db.execute(_EXISTS, (name, key)).fetchone()}
    done = cell_change.put(_head(db, name, with_value=False), existing, write)
    if done.head is not None:
        if write.value is not None:
            _set(db, name, _VALUE, write.value)
        for key, entry in done.entries.items():
            _set(db, name, key, entry)
        _set_head(db, name, done.head)
    return done.reply


def read(db: sqlite3.Connection, name: str, keys: Sequence[str] | None, with_value: bool) -> CellSnapshot:
    head = _head(db, name, with_value)
    if head is None:
        return CellSnapshot()
    if keys is None:
        rows = db.execute("SELECT key, value FROM entry WHERE cell = ? AND key > ''", (name,))
        entries: dict[str, bytes] = dict(rows.fetchall())
    else:
        found = ((key, _get(db, name, key)) for key in keys if key)
        entries = {key: value for key, value in found if value is not None}
    return cell_change.read(head, entries, None, with_value)


def drop(db: sqlite3.Connection, name: str) -> bool:
    db.execute("DELETE FROM entry WHERE cell = ?", (name,))
    return db.execute("DELETE FROM cell WHERE name = ?", (name,)).rowcount > 0


def names(db: sqlite3.Connection, space: str, prefixes: Sequence[str]) -> CellNames:
    """Return the names that start with one of ``prefixes``. Each stored name starts with ``space``."""
    found: list[str] = []
    for prefix in prefixes:
        between = space + prefix, f"{space}{prefix[:-1]};"  # ";" is the character after ":"
        rows = db.execute("SELECT name FROM cell WHERE name >= ? AND name < ?", between)
        found += [name.removeprefix(space) for (name,) in rows]
    return CellNames(tuple(found))


def _head(db: sqlite3.Connection, name: str, with_value: bool) -> CellHead | None:
    row = db.execute(_CELL, (name,)).fetchone()
    if row is None:
        return None
    return CellHead.from_stored(Fence(*row[:4]), row[4], row[5], row[6], _get(db, name, _VALUE) if with_value else None)


def _set_head(db: sqlite3.Connection, name: str, head: CellHead) -> None:
    """Store all of ``head`` but its value."""
    fields = (name, *head.fence, head.version, *head.stored_put())
    db.execute("INSERT OR REPLACE INTO cell VALUES (?, ?, ?, ?, ?, ?, ?, ?)", fields)


def _get(db: sqlite3.Connection, name: str, key: str) -> bytes | None:
    row = db.execute(_ENTRY, (name, key)).fetchone()
    return None if row is None else row[0]


def _set(db: sqlite3.Connection, name: str, key: str, value: bytes | None) -> None:
    if value is None:
        db.execute("DELETE FROM entry WHERE cell = ? AND key = ?", (name, key))
    else:
        db.execute("INSERT OR REPLACE INTO entry VALUES (?, ?, ?)", (name, key, value))
