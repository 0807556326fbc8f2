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

# A stored record has one main value plus a dictionary. Both go into the same key-value table, where the main
# value uses this reserved key.
_VALUE = ""
_CELL = "SELECT turnstile, token, claim, opening, version, op_id, op_applied FROM cell WHERE name = ?"
_ENTRY = "SELECT value FROM entry WHERE cell = ? AND key = ?"


def open_cell(db: sqlite3.Connection, name: str, fence: Fence) -> CellReply:
    """Make a lock holder the only client that may write the stored value ``name``.

    ``fence`` identifies the holder by its lock and fencing token. The result says whether the holder was accepted and,
    if so, contains the current value.
    """
    # If nothing is stored under `name` yet, create an empty record with the caller as its writer.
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
    """Update the lock-protected record ``name``, which consists of a value and a dictionary.

    - ``fence``: the caller's lock and fencing token. The write is refused if another holder has taken over.
    - ``version``: the expected version. The write is refused if the stored one differs.
    - ``op_id``: a unique id, so that a retry is not applied twice.
    - ``value``: the new value, or None to keep the old one.
    - ``changes``: the updates to the dictionary.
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
    """Read the record ``name``, which consists of a value and a dictionary, from the SQLite database.

    ``with_value`` says whether to read the value. ``keys`` lists the dictionary keys to read, or is None for all.
    """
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
    """Delete the record ``name`` and all its data from the SQLite database. Return whether it existed."""
    db.execute("DELETE FROM entry WHERE cell = ?", (name,))
    return db.execute("DELETE FROM cell WHERE name = ?", (name,)).rowcount > 0


def _change(db: sqlite3.Connection, name: str, change: Change) -> bool:
    """Set, create or delete one key-value entry of the record ``name`` in the SQLite
    database, as ``change`` specifies.

    Return False if the entry to delete was missing, or if the entry to create already existed.
    """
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
