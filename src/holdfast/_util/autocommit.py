"""Asks the connection of an SQL driver whether its last statement is already committed."""

from typing import Any


def has_committed(connection: Any) -> bool:
    """Return whether a connection of psycopg, asyncpg, SQLite or PyMySQL says that it is in no transaction."""
    if hasattr(connection.__class__, "is_in_transaction"):
        return not connection.is_in_transaction()
    status = getattr(connection, "server_status", None)
    return (
        getattr(getattr(connection, "info", None), "transaction_status", None) == 0
        or getattr(connection, "in_transaction", None) is False
        or (isinstance(status, int) and not status & 1)  # SERVER_STATUS_IN_TRANS
    )
