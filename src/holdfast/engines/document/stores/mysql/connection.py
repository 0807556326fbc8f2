"""One connection to a MySQL server, and what its errors mean."""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from typing import Any

import pymysql  # type: ignore[import-untyped]
from pymysql.constants import CLIENT, CR, ER  # type: ignore[import-untyped]

from .....clock import monotonic
from .....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported
from ...store import Throttled

NOT_EXECUTED = (ER.LOCK_DEADLOCK, ER.LOCK_WAIT_TIMEOUT, ER.UNKNOWN_COM_ERROR, 3101)
"""The MySQL error codes which mean that a statement had no effect. Either it was rolled back after a conflict with
another transaction, or the cluster node is not ready yet.
"""
TOO_MANY = (ER.CON_COUNT_ERROR, ER.TOO_MANY_USER_CONNECTIONS, ER.USER_LIMIT_REACHED)
READ_ONLY = (ER.OPTION_PREVENTS_STATEMENT, 1792, 1836)
REFUSED = (
    ER.ACCESS_DENIED_ERROR,
    ER.DBACCESS_DENIED_ERROR,
    ER.TABLEACCESS_DENIED_ERROR,
    ER.BAD_DB_ERROR,
    ER.NO_DB_ERROR,
)


class _PyMySqlConnection(pymysql.connections.Connection):  # type: ignore[misc]
    """A PyMySQL connection that skips loading CA certificates when the server's certificate will not be verified."""

    def _create_ssl_ctx(self, sslp: Any) -> Any:
        if sslp:
            return super()._create_ssl_ctx(sslp)  # pyright: ignore[reportAttributeAccessIssue, reportUnknownMemberType, reportUnknownVariableType]
        # Without TLS settings, newer PyMySQL releases encrypt if they can, but do not verify the server. They still
        # load the system's CA certificates, which is the slowest part of connecting. This context skips that.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context


class MySqlConnection:
    """A connection to a MySQL server, used by one thread at a time.

    ``settings`` are arguments for PyMySQL. ``where`` and ``table`` name the server and the table in error messages.
    """

    def __init__(self, settings: dict[str, Any], where: str, table: str, timeout_s: float) -> None:
        self.closed = False
        self.idle_since = monotonic()
        self._where = where
        self._table = table
        try:
            self._connection: Any = _PyMySqlConnection(
                **settings,
                autocommit=True,
                charset="utf8mb4",
                client_flag=CLIENT.FOUND_ROWS,
                connect_timeout=max(1.0, timeout_s),
                read_timeout=max(1.0, timeout_s),
                write_timeout=max(1.0, timeout_s),
                init_command="SET time_zone = '+00:00'",
            )
        except pymysql.err.MySQLError as error:
            raise self._refusal(error) or Unavailable(self._text(error)) from error
        except RuntimeError as error:  # PyMySQL raises this if the password needs encryption, and it lacks a package
            raise Unsupported(
                f"MySQL at {where} wants an encrypted password: use TLS (?ssl_ca=…), or pip install cryptography"
            ) from error

    def send(self, statement: str, values: Sequence[str], timeout_s: float) -> tuple[int, Sequence[tuple[Any, ...]]]:
        """Run an SQL statement. Return the number of rows that it found or changed, and the rows."""
        self._connection._read_timeout = self._connection._write_timeout = max(0.01, timeout_s)
        with self._connection.cursor() as cursor:
            count = cursor.execute(statement % tuple(map(self._literal, values)))
            return count, cursor.fetchall()

    def _literal(self, value: str) -> str:
        """Quote ``value`` as an SQL string literal."""
        # Use PyMySQL's escaping only where it is needed, because it is slow on JSON: it escapes every double quote.
        if "'" in value or "\\" in value or not value.isascii():
            return str(self._connection.escape(value))
        return f"'{value}'"

    def failure(self, error: Exception) -> HoldfastError:
        """Convert ``error``, raised while sending an SQL statement, to a holdfast exception, and return that. If it is
        unknown whether the statement was executed, also close the connection.
        """
        if refusal := self._refusal(error):
            return refusal
        number = number_of(error)
        if number < CR.CR_ERROR_FIRST and number not in (ER.QUERY_INTERRUPTED, ER.SERVER_SHUTDOWN, 0):
            return HoldfastError(self._text(error))
        self.close()
        return OutcomeUnknown(self._text(error))

    def _refusal(self, error: Exception) -> HoldfastError | None:
        """Convert a MySQL error to a holdfast exception if it is a known kind of refusal, such as a missing
        privilege. Otherwise return None.
        """
        number, text = number_of(error), self._text(error)
        if number in NOT_EXECUTED:
            return Unavailable(text)
        if number in TOO_MANY:
            return Throttled(text, 0.5)
        if number in REFUSED:
            return Misuse(f"{text}; holdfast needs SELECT, INSERT, UPDATE and DELETE on the table {self._table}")
        if number in READ_ONLY:
            return Unavailable(f"{text}; holdfast needs the primary, not a replica")
        if number == ER.NET_PACKET_TOO_LARGE:
            return Misuse(f"{text}; store smaller values, or raise max_allowed_packet on the MySQL server")
        return None

    def _text(self, error: Exception) -> str:
        return f"MySQL at {self._where}: {error.args[-1] if error.args else type(error).__name__}"

    def is_fresh(self) -> bool:
        """Ping the MySQL server, and return whether this idle connection still works."""
        try:
            self._connection._read_timeout = 1.0
            self._connection.ping(reconnect=False)
        except (pymysql.err.MySQLError, OSError):
            return False
        return True

    def close(self) -> None:
        """Close the socket without sending MySQL's quit command. After a fork, the parent process may still be
        using the same connection.
        """
        self.closed = True
        self._connection._force_close()


def number_of(error: Exception) -> int:
    """Return the MySQL error code in a PyMySQL exception, or 0 if it has none."""
    return error.args[0] if error.args and isinstance(error.args[0], int) else 0
