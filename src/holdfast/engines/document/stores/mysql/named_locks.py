"""The advisory locks of MySQL (GET_LOCK), by which a client wakes the next one in a queue."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

import pymysql  # type: ignore[import-untyped]

from ...store import AdvisoryLocks
from .connection import MySqlConnection

REPLY_S = 5.0
"""How much longer than its own timeout the reply to GET_LOCK may take."""


class NamedLocks(AdvisoryLocks):
    """A connection to a MySQL server for advisory locks (GET_LOCK)."""

    def __init__(self, connection: MySqlConnection) -> None:
        self._connection = connection
        self._holds: str | None = None

    def wait(self, mine: str, ahead: str, timeout_s: float) -> None:
        waiting = f"GET_LOCK(%s, {timeout_s:.3f}), RELEASE_LOCK(%s)"
        if self._holds == mine:
            self._send(f"SELECT {waiting}", (_lock_name(ahead),) * 2, timeout_s + REPLY_S)
        else:
            self._holds = mine
            names = (_lock_name(mine), _lock_name(ahead), _lock_name(ahead))
            self._send(f"SELECT GET_LOCK(%s, 0), {waiting}", names, timeout_s + REPLY_S)

    def release(self, timeout_s: float) -> None:
        mine, self._holds = self._holds, None
        if mine is not None:
            self._send("SELECT RELEASE_LOCK(%s)", (_lock_name(mine),), timeout_s)

    def _send(self, statement: str, values: Sequence[str], timeout_s: float) -> None:
        try:
            self._connection.send(statement, values, timeout_s)
        except pymysql.err.MySQLError as error:
            raise self._connection.failure(error) from error

    def close(self) -> None:
        self._connection.close()


def _lock_name(claim_id: str) -> str:
    """Return the name of a claim's advisory lock, which may have at most 64 characters."""
    return "holdfast:" + (claim_id if len(claim_id) <= 48 else hashlib.blake2b(claim_id.encode()).hexdigest()[:48])
