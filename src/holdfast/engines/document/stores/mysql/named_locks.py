"""The advisory locks of MySQL (GET_LOCK), by which a client wakes the next one in a queue."""

import hashlib
from collections.abc import Callable, Sequence
from typing import Any, override

import pymysql  # type: ignore[import-untyped]

from .....errors import HoldfastError, OutcomeUnknown, Unavailable
from ...hand_over_locks import Conflict, HandOverLocks
from ...store import AdvisoryLocks, Document, DocumentStore
from ..server_store import version_of
from .connection import ASK_READ_ONLY, MySqlConnection, is_any_on
from .statements import READ, REPLACE

REPLY_S = 5.0
"""How much longer than its own timeout the reply to GET_LOCK may take."""


class NamedLocks(AdvisoryLocks):
    """A connection to a MySQL server for advisory locks (GET_LOCK)."""

    def __init__(self, connection: MySqlConnection) -> None:
        self._connection = connection
        self._holds: str | None = None

    @override
    def wait(self, mine: str, ahead: str, timeout_s: float) -> None:
        self._send(*self._begin_wait(mine, ahead, timeout_s), timeout_s + REPLY_S)

    def _begin_wait(self, mine: str, ahead: str, timeout_s: float) -> tuple[str, Sequence[str]]:
        """Count ``mine`` as held, and return the statement for `wait` with its values."""
        waiting = f"GET_LOCK(%s, {timeout_s:.3f}), RELEASE_LOCK(%s)"
        names = (_lock_name(ahead),) * 2
        if self._holds == mine:
            return f"SELECT {waiting}", names
        self._holds = mine
        return f"SELECT GET_LOCK(%s, 0), {waiting}", (_lock_name(mine), *names)

    @override
    def release(self, timeout_s: float) -> None:
        mine, self._holds = self._holds, None
        if mine is not None:
            self._send("SELECT RELEASE_LOCK(%s)", (_lock_name(mine),), timeout_s)

    def _send(self, statement: str, values: Sequence[str], timeout_s: float) -> tuple[int, Sequence[tuple[Any, ...]]]:
        try:
            return self._connection.send(statement, values, timeout_s)
        except pymysql.err.MySQLError as error:
            raise self._connection.failure(error) from error

    @override
    def close(self) -> None:
        self._connection.close()


class BatchedNamedLocks(NamedLocks, HandOverLocks):
    """`NamedLocks` on a connection that takes several statements in one request. Each is a transaction of its own."""

    def __init__(self, connection: MySqlConnection, table: str, stands_in_for: Callable[[DocumentStore], bool]) -> None:
        super().__init__(connection)
        self._read = READ.format(table=f"`{table}`")
        self._replace = REPLACE.format(table=f"`{table}`")
        self._stands_in_for = stands_in_for
        connection.on_demoted = None  # kept open, it would keep its advisory lock

    @override
    def stands_in_for(self, backend: DocumentStore) -> bool:
        return self._stands_in_for(backend)

    @override
    def wait_and_read(self, mine: str, ahead: str, key: str, timeout_s: float) -> Document | None:
        waiting, names = self._begin_wait(mine, ahead, timeout_s)
        statements = f"{waiting}; {self._read}; {ASK_READ_ONLY}"
        _, rows = self._send(statements, (*names, key), timeout_s + REPLY_S)
        _, *documents, read_only = rows
        # A former primary goes on answering reads.
        return Document(*documents[0]) if documents and not is_any_on(read_only) else None

    @override
    def read(self, key: str, timeout_s: float) -> Document | None:
        try:
            _, rows = self._send(self._read, (key,), timeout_s)
        except OutcomeUnknown as error:  # a query changes nothing
            raise Unavailable(*error.args) from None
        return Document(*rows[0]) if rows else None

    @override
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        new = version_of(text)
        count, _ = self._send(self._replace, (new, text, key, version), timeout_s)
        return new if count else None

    @override
    def write_and_release(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        new = version_of(text)
        statements = f"{self._replace}; SELECT IF(ROW_COUNT() > 0, RELEASE_LOCK(%s), 0); {self._read} AND version != %s"
        values = (new, text, key, version, _lock_name(self._holds or ""), key, new)
        try:
            count, (_, *documents) = self._send(statements, values, timeout_s)
        except HoldfastError as error:
            # Even a refusal may be that of a later statement, after the first was committed.
            raise OutcomeUnknown(*error.args) from error
        if not count:
            return Conflict(Document(*documents[0])) if documents else None
        self._holds = None
        return new


def takes_batches(connection: MySqlConnection, timeout_s: float) -> bool:
    """Return whether a connection runs all statements of a request. A proxy may refuse them, or run only the first."""
    try:
        return len(connection.send("SELECT 1; SELECT ROW_COUNT()", (), timeout_s)[1]) == 2
    except pymysql.err.MySQLError:
        return False


def _lock_name(claim_id: str) -> str:
    """Return the name of a claim's advisory lock, which may have at most 64 characters."""
    return "holdfast:" + (claim_id if len(claim_id) <= 48 else hashlib.blake2b(claim_id.encode()).hexdigest()[:48])
