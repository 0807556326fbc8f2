"""Tells whether a transaction of PostgreSQL has failed.

After an error that the program has caught, PostgreSQL answers COMMIT by rolling back. The drivers raise nothing, so
Django and SQLAlchemy report a commit. Afterwards no trace is left, so the question must be asked before.
"""

import sys
from collections.abc import Callable
from typing import Any

from .._insides.interruptions import raise_interruption
from .._util.messages import get_logger

log = get_logger("holdfast.once")

IN_ERROR = 3
"""libpq's ``PQTRANS_INERROR``."""

IN_FAILED_TRANSACTION = "25P02"
"""The SQLSTATE with which a failed transaction refuses each statement."""


def warn_of_failed_commit() -> None:
    log.warning(
        "PostgreSQL has rolled a transaction back instead of committing it, because of an earlier error, so its keys "
        "of once() will run again: put a savepoint around each statement whose error you catch"
    )


def _is_in_error(driver_connection: Any) -> bool:
    """Return whether psycopg or psycopg2 reports a failed transaction. This sends nothing."""
    info = getattr(driver_connection, "info", None)
    return getattr(info, "transaction_status", None) == IN_ERROR


class DjangoStatus:
    """The status of a connection after its last statement. Django has no hook before a commit."""

    has_failed = False

    @classmethod
    def of(cls, connection: Any) -> DjangoStatus:
        """Return the status of a connection of Django, and keep it up to date from now on."""
        if connection.vendor != "postgresql":
            return cls()
        status = next((wrapper for wrapper in connection.execute_wrappers if isinstance(wrapper, cls)), None)
        if status is None:
            status = cls()
            # The program's `execute_wrapper` block removes the last wrapper when it ends, so ours goes first.
            connection.execute_wrappers.insert(0, status)
        status.has_failed = _is_in_error(connection.connection)
        return status

    def __call__(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
        try:
            return execute(sql, params, many, context)
        finally:
            self.has_failed = _is_in_error(context["connection"].connection)


def has_session_failed(session: Any) -> bool:
    """Return whether the transaction on the default engine of an SQLAlchemy session has failed."""
    try:
        if session.get_bind().dialect.name != "postgresql":
            return False
        connection = session.connection()
    except Exception as error:  # no default engine, as with shards, or an error that the commit will report itself
        raise_interruption(error)
        return False
    return has_connection_failed(connection)


def has_connection_failed(connection: Any) -> bool:
    """Return whether the transaction of an SQLAlchemy connection has failed."""
    errors = sys.modules["sqlalchemy.exc"]
    if connection.dialect.name != "postgresql" or connection.invalidated or connection.closed:
        return False  # the commit of a lost connection reports that itself
    if connection.dialect.driver != "asyncpg":
        return _is_in_error(connection.connection.driver_connection)
    try:
        connection.exec_driver_sql("SELECT 1")  # asyncpg does not show the status
    except errors.DBAPIError as error:
        if getattr(error.orig, "sqlstate", None) != IN_FAILED_TRANSACTION:
            raise  # this very statement has failed the transaction, which the program must learn
        return True
    return False
