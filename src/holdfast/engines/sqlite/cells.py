"""Reading and writing cells in the SQLite file.

A cell is a stored value plus a dictionary of entries. Only the holder of a lock may write it.

The table ``cell`` has one row per cell, with its version and its permitted writer. The table ``entry`` has a row for
the value, and a further row for each dictionary entry.

The caller must run these functions inside a transaction.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from ...model import CellReply, CellSnapshot, Change, Fence

# A cell's main value is stored in the same table as its keyed entries, under the empty key, which no entry can have.
_VALUE = ""
_CELL = "SELECT turnstile, token, claim, opening, version, op_id, op_applied FROM cell WHERE name = ?"
_ENTRY = "SELECT value FROM entry WHERE cell = ? AND key = ?"


def open_cell(db: sqlite3.Connection, name: str, fence: Fence) -> CellReply:
    """Make a lock holder the only client that may write the stored value ``name``.

    ``fence`` identifies the holder by its lock and fencing token. The result says whether the holder was accepted and,
    if so, contains the current value.
    """
    # A cell that does not exist yet is created.
    row = db.execute(_CELL, (name,)).fetchone()
    if row is None:
        db.execute("INSERT INTO cell VALUES (?, ?, ?, ?, ?, 1, '', '')", (name, *fence))
        return CellReply(True, 1, fence.token, turnstile=fence.turnstile)
    current, version = Fence(*row[:4]), row[4]
    if current.turnstile != fence.turnstile:
        return CellReply(False, version, current.token, foreign=True, turnstile=current.turnstile)
    newer = fence.token > current.token or (
        fence.token == current.token and fence.claim == current.claim and fence.opening > current.opening
    )
    if newer:
        version += 1
        db.execute(
            "UPDATE cell SET token = ?, claim = ?, opening = ?, version = ? WHERE name = ?", (*fence[1:], version, name)
        )
    if not newer and fence != current:
        return CellReply(False, version, current.token, turnstile=fence.turnstile)
    return CellReply(True, version, fence.token, _get(db, name, _VALUE), (), False, fence.turnstile)


def put(
    db: sqlite3.Connection,
    name: str,
    fence: Fence,
    version: int,
    op_id: str,
    value: bytes | None,
    changes: Sequence[Change],
) -> CellReply:
    """Update the record ``name``, which has one main value and any number of key-value entries.

    ``value`` is the new main value, or None to keep the old one. ``changes`` are the updates to the entries. ``op_id``
    is a unique id for this write, so that a retry is not applied twice.

    Only one lock holder at a time may write the record. ``fence`` says which holder is calling. The write is refused if
    another holder has taken over, or if the record's version is no longer ``version``.
    """
    row = db.execute(_CELL, (name,)).fetchone()
    if row is None:
        return CellReply(False)
    current, current_version, last_op, last_applied = Fence(*row[:4]), row[4], row[5], row[6]
    if current == fence and last_op == op_id:
        return CellReply(
            True, current_version, fence.token, None, tuple(one == "1" for one in last_applied), False, fence.turnstile
        )
    if current != fence or current_version != version:
        return CellReply(False, current_version, current.token, turnstile=current.turnstile)
    if value is not None:
        _set(db, name, _VALUE, value)
    applied = tuple(_change(db, name, change) for change in changes)
    db.execute(
        "UPDATE cell SET version = ?, op_id = ?, op_applied = ? WHERE name = ?",
        (current_version + 1, op_id, "".join("1" if one else "0" for one in applied), name),
    )
    return CellReply(True, current_version + 1, fence.token, None, applied, False, fence.turnstile)


def read(db: sqlite3.Connection, name: str, keys: Sequence[str] | None, with_value: bool) -> CellSnapshot:
    """Read the cell ``name`` from the SQLite database, and return a snapshot of it.

    A cell consists of a main value and any number of key-value entries. ``with_value`` and ``keys``
    select which of these are read.
    """
    # If `keys` is None, all key-value entries are read.
    row = db.execute(_CELL, (name,)).fetchone()
    if row is None:
        return CellSnapshot()
    if keys is None:
        rows = db.execute("SELECT key, value FROM entry WHERE cell = ? AND key > ''", (name,))
        entries: dict[str, bytes] = dict(rows.fetchall())
    else:
        found = ((key, _get(db, name, key)) for key in keys if key)
        entries = {key: value for key, value in found if value is not None}
    return CellSnapshot(_get(db, name, _VALUE) if with_value else None, row[4], row[1], row[2], entries)


def drop(db: sqlite3.Connection, name: str) -> bool:
    """Delete the cell (a lock-protected value) called ``name`` from the database, together with the key-value entries
    stored in it. Return whether the cell existed.
    """
    db.execute("DELETE FROM entry WHERE cell = ?", (name,))
    return db.execute("DELETE FROM cell WHERE name = ?", (name,)).rowcount > 0


def _change(db: sqlite3.Connection, name: str, change: Change) -> bool:
    """Set, create or delete one key-value entry of the record ``name`` in the SQLite
    database, as ``change`` specifies.
    """
    # Return False if nothing had to be changed.
    if change.value is None:
        return db.execute("DELETE FROM entry WHERE cell = ? AND key = ?", (name, change.key)).rowcount > 0
    if change.create:
        made = db.execute("INSERT OR IGNORE INTO entry VALUES (?, ?, ?)", (name, change.key, change.value))
        return made.rowcount > 0
    _set(db, name, change.key, change.value)
    return True


def _get(db: sqlite3.Connection, name: str, key: str) -> bytes | None:
    row = db.execute(_ENTRY, (name, key)).fetchone()
    return None if row is None else row[0]


def _set(db: sqlite3.Connection, name: str, key: str, value: bytes) -> None:
    db.execute("INSERT OR REPLACE INTO entry VALUES (?, ?, ?)", (name, key, value))
