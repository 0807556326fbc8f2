"""MySQL and MariaDB as a store of documents: one table with one row for each document.

Each call is one statement in a transaction of its own. An UPDATE names the version that the row must have, and an
INSERT has one winner, so nothing depends on the isolation level.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar
from urllib.parse import unquote, urlsplit

import pymysql  # type: ignore[import-untyped]
from pymysql.constants import CLIENT, CR, ER  # type: ignore[import-untyped]

from ....clock import monotonic
from ....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported, shown
from ...common.connection_pool import ConnectionPool
from ...common.facts import ServerAccess
from ...common.urls import is_host, is_port, parse_options
from ..store import AdvisoryLocks, Document, DocumentStore, Throttled

T = TypeVar("T")

MAX_CONNECTIONS = 8
"""Open connections of one process. By default a server allows 151, and calls are short."""

REPLY_S = 5.0
"""How much longer than the wait itself the reply may take."""

OPTIONS = ("table", "unix_socket", "ssl_ca", "ssl_cert", "ssl_key")

CREATE = """
CREATE TABLE IF NOT EXISTS {table} (
  name VARCHAR(160) CHARACTER SET ascii COLLATE ascii_bin NOT NULL PRIMARY KEY,
  version CHAR(16) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  document MEDIUMTEXT CHARACTER SET ascii COLLATE ascii_bin NOT NULL
) ENGINE=InnoDB
"""

NOT_EXECUTED = (ER.LOCK_DEADLOCK, ER.LOCK_WAIT_TIMEOUT, ER.UNKNOWN_COM_ERROR, 3101)
"""The server rolled the statement back in favour of another one, or its cluster did. Or the node is not ready yet."""
TOO_MANY = (ER.CON_COUNT_ERROR, ER.TOO_MANY_USER_CONNECTIONS, ER.USER_LIMIT_REACHED)
READ_ONLY = (ER.OPTION_PREVENTS_STATEMENT, 1792, 1836)
REFUSED = (
    ER.ACCESS_DENIED_ERROR,
    ER.DBACCESS_DENIED_ERROR,
    ER.TABLEACCESS_DENIED_ERROR,
    ER.BAD_DB_ERROR,
    ER.NO_DB_ERROR,
)

_TABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}")


class MySqlStore(DocumentStore):
    """A document store that keeps holdfast's data in one table of a MySQL or MariaDB database. The table's
    default name is ``holdfast``.

    ``target`` is a URL like ``mysql://user:password@host:3306/database?table=holdfast``, or a PyMySQL
    connection. If you pass a connection, holdfast only copies its settings. It opens its own connections, which
    take no part in your transactions.
    """

    name = "mysql"
    is_reentrant = True
    # A document must fit into the server's max_allowed_packet, which is at least 16 MiB by default.
    most_bytes = 8 << 20

    def __init__(self, target: Any, table: str = "holdfast") -> None:
        self._settings, self.table = _parse(target, table) if isinstance(target, str) else (_settings_of(target), table)
        if not _TABLE.fullmatch(self.table):
            raise Misuse(f"table= must be a plain name (at most 64 letters, digits and _), not {shown(self.table)}")
        socket, context = self._settings.get("unix_socket"), self._settings.get("ssl")
        has_tls = "ssl_ca" in self._settings or context is not None
        is_checked = has_tls and (context is None or context.check_hostname)
        self._where = str(socket or f"{self._settings['host']}:{self._settings['port']}")
        self._identity = f"mysql:{self._where}/{self._settings['database']}/{self.table}"
        if socket is None:
            has_login = "password" in self._settings or "ssl_cert" in self._settings
            self.access = ServerAccess((self._settings["host"],), has_login, has_tls, is_checked)
        self._pool = self._new_pool()

    def _new_pool(self) -> ConnectionPool[_Connection]:
        return ConnectionPool(MAX_CONNECTIONS, self._connect, f"MySQL at {self.where}")

    @property
    def where(self) -> str:
        return self._where

    @property
    def identity(self) -> str:
        return self._identity

    def read(self, key: str, timeout_s: float) -> Document | None:
        rows = self._query("SELECT document, version FROM {table} WHERE name = %s", (key,), timeout_s)
        return Document(*rows[0]) if rows else None

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        new = hashlib.blake2b(text.encode(), digest_size=8).hexdigest()
        if version is None:
            statement = "INSERT INTO {table} (name, version, document) VALUES (%s, %s, %s)"
            return new if self._execute(statement, (key, new, text), timeout_s) else None
        statement = "UPDATE {table} SET version = %s, document = %s WHERE name = %s AND version = %s"
        return new if self._execute(statement, (new, text, key, version), timeout_s) else None

    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        return self._execute("DELETE FROM {table} WHERE name = %s AND version = %s", (key, version), timeout_s) == 1

    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        statement = "SELECT name FROM {table} WHERE name > %s AND name >= %s AND name < %s ORDER BY name LIMIT 1000"
        return [name for (name,) in self._query(statement, (after, prefix, prefix + "~"), timeout_s)]

    def time(self, timeout_s: float) -> float | None:
        return float(self._query("SELECT UNIX_TIMESTAMP(NOW(6))", (), timeout_s)[0][0])

    def settings(self, timeout_s: float) -> Mapping[str, str]:
        names = "'version', 'innodb_flush_log_at_trx_commit', 'read_only'"
        return dict(self._query(f"SHOW VARIABLES WHERE Variable_name IN ({names})", (), timeout_s))

    def _query(self, statement: str, values: Sequence[Any], timeout_s: float) -> Sequence[tuple[Any, ...]]:
        """Run an SQL query, and return its rows."""
        try:
            return self._send(statement, values, timeout_s)[1]
        except OutcomeUnknown as error:
            # A query changes nothing, so report a lost reply as `Unavailable`, which is safe to retry.
            raise Unavailable(*error.args) from None

    def _execute(self, statement: str, values: Sequence[Any], timeout_s: float) -> int:
        """Run an SQL statement, and return how many rows it has changed."""
        return self._send(statement, values, timeout_s)[0]

    def _send(self, statement: str, values: Sequence[Any], timeout_s: float) -> tuple[int, Sequence[tuple[Any, ...]]]:
        until = monotonic() + timeout_s
        pool = self._pool  # use a local variable, because `close()` may replace `self._pool` during this call
        connection = pool.take(timeout_s)
        try:
            for _ in range(2):
                try:
                    return connection.send(statement.format(table=self.table), values, until - monotonic())
                except pymysql.err.MySQLError as error:
                    number = error.args[0] if error.args else 0
                    if number == ER.DUP_ENTRY:
                        return 0, ()
                    if number != ER.NO_SUCH_TABLE:
                        raise self._error(number, error, connection) from error
                    self._create_table(connection, until)
            raise Unavailable(
                f"the table {self.table} at {self.where} is missing again just after it was created: something "
                "keeps dropping it"
            )
        except HoldfastError:
            raise
        except BaseException:  # after an interrupt, the reply may still arrive on this connection
            connection.close()
            raise
        finally:
            pool.give_back(connection)

    def _create_table(self, connection: _Connection, until: float) -> None:
        try:
            connection.send(CREATE.format(table=self.table), (), until - monotonic())
        except pymysql.err.MySQLError as error:
            if error.args[0] not in REFUSED:
                raise self._error(error.args[0], error, connection) from error
            command = " ".join(CREATE.format(table=self.table).split())
            raise Misuse(
                f"holdfast creates its table on first use, and MySQL refused that: {error.args[-1]}; an administrator "
                f"can run: {command}"
            ) from error

    def _error(self, number: int, error: Exception, connection: _Connection | None) -> HoldfastError:
        """Return the exception of holdfast for an error of the MySQL server or of the connection."""
        text = f"MySQL at {self.where}: {error.args[-1] if error.args else type(error).__name__}"
        if number in NOT_EXECUTED:
            return Unavailable(text)
        if number in TOO_MANY:
            return Throttled(text, 0.5)
        if number in REFUSED:
            return Misuse(f"{text}; holdfast needs SELECT, INSERT, UPDATE and DELETE on the table {self.table}")
        if number in READ_ONLY:
            return Unavailable(f"{text}; holdfast needs the primary, not a replica")
        if number == ER.NET_PACKET_TOO_LARGE:
            return Misuse(f"{text}; write less, or raise max_allowed_packet")
        if connection is None:
            return Unavailable(text)
        if number < CR.CR_ERROR_FIRST and number not in (ER.QUERY_INTERRUPTED, ER.SERVER_SHUTDOWN, 0):
            return HoldfastError(text)
        connection.close()
        return OutcomeUnknown(text)

    def _connect(self, timeout_s: float) -> _Connection:
        try:
            return _Connection(self._settings, timeout_s)
        except pymysql.err.MySQLError as error:
            raise self._error(error.args[0] if error.args else 0, error, None) from error
        except RuntimeError as error:  # PyMySQL raises this if the password needs encryption, and it lacks a package
            raise Unsupported(
                f"MySQL at {self.where} wants an encrypted password: use TLS (?ssl_ca=…), or pip install cryptography"
            ) from error

    def advisory_locks(self, timeout_s: float) -> AdvisoryLocks:
        return _NamedLocks(self._connect(timeout_s), self._error)

    def close(self) -> None:
        self._pool.close()
        self._pool = self._new_pool()

    def abandon(self) -> None:
        for connection in self._pool:
            connection.close()
        self._pool = self._new_pool()


class _Connection:
    """A connection to a MySQL server, used by one thread at a time."""

    def __init__(self, settings: dict[str, Any], timeout_s: float) -> None:
        self.closed = False
        self.idle_since = monotonic()
        self._connection: Any = pymysql.connect(
            **settings,
            autocommit=True,
            charset="utf8mb4",
            client_flag=CLIENT.FOUND_ROWS,
            connect_timeout=max(1.0, timeout_s),
            read_timeout=max(1.0, timeout_s),
            write_timeout=max(1.0, timeout_s),
            init_command="SET time_zone = '+00:00'",
        )

    def send(self, statement: str, values: Sequence[Any], timeout_s: float) -> tuple[int, Sequence[tuple[Any, ...]]]:
        """Run an SQL statement. Return the number of rows that it found or changed, and the rows."""
        self._connection._read_timeout = self._connection._write_timeout = max(0.01, timeout_s)
        with self._connection.cursor() as cursor:
            count = cursor.execute(statement, values or None)
            return count, cursor.fetchall()

    def is_fresh(self) -> bool:
        """Ping the MySQL server, and return whether this idle connection still works."""
        try:
            self._connection._read_timeout = 1.0
            self._connection.ping(reconnect=False)
        except (pymysql.err.MySQLError, OSError):
            return False
        return True

    def close(self) -> None:
        """Close the socket without telling the server, because another process may use the same connection."""
        self.closed = True
        self._connection._force_close()


class _NamedLocks(AdvisoryLocks):
    """A connection to a MySQL server for advisory locks (GET_LOCK)."""

    def __init__(self, connection: _Connection, convert: Callable[[int, Exception, _Connection], Exception]) -> None:
        self._connection = connection
        self._convert = convert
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
            raise self._convert(error.args[0] if error.args else 0, error, self._connection) from error

    def close(self) -> None:
        self._connection.close()


def _lock_name(claim_id: str) -> str:
    """Return the name of the MySQL advisory lock that belongs to the queue entry ``claim_id``. The next client in
    the queue waits on that lock.
    """
    return "holdfast:" + (claim_id if len(claim_id) <= 48 else hashlib.blake2b(claim_id.encode()).hexdigest()[:48])


def _settings_of(connection: Any) -> dict[str, Any]:
    """Return the settings with which PyMySQL opens another connection like the given one."""
    if not any(kind.__module__ == "pymysql.connections" for kind in type(connection).__mro__):
        raise Misuse(f"MySqlStore takes a URL or a connection of PyMySQL, not {shown(type(connection).__name__)}")
    database: str | bytes | None = connection.db
    if not database:
        raise Misuse("the given PyMySQL connection names no database: pass database=… to pymysql.connect()")
    # Newer releases of PyMySQL have a context for TLS even if the user asked for none.
    wants_tls = getattr(connection, "_ssl_required", connection.ssl)
    settings = {name: getattr(connection, name) for name in ("host", "port", "user", "password", "unix_socket")}
    settings["database"] = database.decode(connection.encoding) if isinstance(database, bytes) else database
    settings["ssl"] = connection.ctx if wants_tls else None
    return {name: value for name, value in settings.items() if value}


def _parse(url: str, table: str) -> tuple[dict[str, Any], str]:
    """Parse a ``mysql://`` URL into the settings for PyMySQL and the name of the table."""
    _, _, rest = url.partition("://")
    address, _, query = rest.partition("?")
    options = parse_options(query)
    if unknown := sorted(set(options) - set(OPTIONS)):
        raise Misuse(f"a mysql:// URL has no option {shown(unknown[0])}; known: {', '.join(OPTIONS)}")
    table = options.pop("table", table)
    parts = urlsplit(f"//{address}")
    _, _, server = parts.netloc.rpartition("@")
    host, port = _host_and_port(server)
    if "@" in parts.path or not is_host(host) or not is_port(port):
        raise Misuse(
            "the host or port in this mysql:// URL is not valid; in a password write / ? # @ : % as "
            "%2F %3F %23 %40 %3A %25"
        )
    database = unquote(parts.path.strip("/"))
    if not database or "/" in database:
        raise Misuse("a mysql:// URL must end with the name of the database, as in mysql://user:password@host/database")
    settings: dict[str, Any] = {"host": host, "port": int(port), "database": database, **options}
    if "ssl_ca" in options:
        settings |= {"ssl_verify_cert": True, "ssl_verify_identity": True}
    if parts.username:
        settings["user"] = unquote(parts.username)
    if parts.password:
        settings["password"] = unquote(parts.password)
    return settings, table


def _host_and_port(server: str) -> tuple[str, str]:
    if server.startswith("["):  # an IPv6 address
        host, _, rest = server[1:].partition("]")
        return host, rest.removeprefix(":") or "3306"
    host, _, port = server.partition(":")
    return host or "127.0.0.1", port or "3306"
