"""Keeps documents in one table of MySQL or MariaDB, a row for each.

Each call is a single statement in its own transaction. An UPDATE changes a row only if the row still has the expected
version. If several clients INSERT the same key, only one succeeds.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, override

import pymysql  # type: ignore[import-untyped]
from pymysql.constants import ER  # type: ignore[import-untyped]

from ....._transport.credentials import Credentials
from ....._transport.gate import connection_gate
from ....._transport.opener import Opener
from ....._transport.shrinking_pool import ShrinkingPool
from ....._util.clock import monotonic
from ....._util.secret_url import hide_variables
from .....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, shown
from ....common.facts import ServerAccess
from ...store import AdvisoryLocks, Document, DocumentStore
from ..server_store import ServerStore, version_of
from .connection import READ_ONLY, REFUSED, MySqlConnection, number_of, refuses_login
from .named_locks import BatchedNamedLocks, NamedLocks, takes_batches
from .settings import PasswordFunction, parse_url, settings_of
from .statements import READ, REPLACE
from .switchover import Primaries

CREATE = """
CREATE TABLE IF NOT EXISTS {table} (
  name VARCHAR(160) CHARACTER SET ascii COLLATE ascii_bin NOT NULL PRIMARY KEY,
  version CHAR(16) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  document MEDIUMTEXT CHARACTER SET ascii COLLATE ascii_bin NOT NULL
) ENGINE=InnoDB
"""

MAX_CONNECTIONS = 8
SPARE_S = 2.0
"""How long a connection may be idle beside another idle one. The server allows only 151 by default."""
LAST_S = 30.0
"""The same for the last one. A holder should keep it between renewals, since a full server refuses new ones."""

_TABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}")


class MySqlStore(ServerStore):
    """A backend in one table of a MySQL or MariaDB database.

    ``target`` is a URL like ``mysql://user:password@host:3306/database?table=holdfast``, or a PyMySQL
    connection. If you pass a connection, holdfast only copies its settings. It opens its own connections, which
    take no part in your transactions.

    ``password`` is a function that returns the password for each new connection, such as a token that expires. It may
    be called in any thread, but not on an event loop. If it raises an exception, the attempt is retried as in an
    outage.
    """

    name = "mysql"
    _most_calls_at_once = MAX_CONNECTIONS
    is_reentrant = True
    # A document must fit into the server's max_allowed_packet, which is at least 16 MiB by default.
    most_bytes = 8 << 20

    def __init__(
        self, target: Any, table: str = "holdfast", *, password: Callable[[], str | bytes] | None = None
    ) -> None:
        self._settings, self.table = (
            parse_url(target, table) if isinstance(target, str) else (settings_of(target), table)
        )
        self._password = None if password is None else PasswordFunction(password)
        self._credentials = (
            Credentials(target, lambda url: parse_url(url, table)[0]) if isinstance(target, str) else None
        )
        if not _TABLE.fullmatch(self.table):
            raise Misuse(f"table= must be a plain name (at most 64 letters, digits and _), not {shown(self.table)}")
        socket = self._settings.get("unix_socket")
        context = self._settings.get("ssl")
        has_tls = "ssl_ca" in self._settings or context is not None
        is_checked = has_tls and (context is None or context.check_hostname)
        host = self._settings["host"]
        port = self._settings["port"]
        self._where = str(socket or (f"[{host}]:{port}" if ":" in host else f"{host}:{port}"))
        self._identity = f"mysql:{socket or f'{host}:{port}'}/{self._settings['database']}/{self.table}"
        if socket is None:
            has_login = password is not None or "password" in self._settings or "ssl_cert" in self._settings
            self.access = ServerAccess((host,), has_login, has_tls, is_checked)
        self._start_pool()
        self._is_cluster = False
        self._primaries = Primaries(self.continuity, self.table)

    def _start_pool(self) -> None:
        server = f"MySQL at {self.where}"
        self._gate = connection_gate(server)
        self._opener = Opener[MySqlConnection](server)
        self._pool = ShrinkingPool(MAX_CONNECTIONS, self._connect, server, spare_s=SPARE_S, last_s=LAST_S)

    @override
    def read(self, key: str, timeout_s: float) -> Document | None:
        rows = self._query(READ, (key,), timeout_s)
        return Document(*rows[0]) if rows else None

    @override
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        new = version_of(text)
        if version is None:
            statement = "INSERT INTO {table} (name, version, document) VALUES (%s, %s, %s)"
            return new if self._execute(statement, (key, new, text), timeout_s) else None
        return new if self._execute(REPLACE, (new, text, key, version), timeout_s) else None

    @override
    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        return self._execute("DELETE FROM {table} WHERE name = %s AND version = %s", (key, version), timeout_s) == 1

    @override
    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        statement = "SELECT name FROM {table} WHERE name > %s AND name >= %s AND name < %s ORDER BY name LIMIT 1000"
        return [name for (name,) in self._query(statement, (after, prefix, prefix + "~"), timeout_s)]

    @override
    def time(self, timeout_s: float) -> float | None:
        now = self.rough_time(timeout_s)
        return None if self._is_cluster else now  # each node of a cluster has its own clock

    @override
    def rough_time(self, timeout_s: float) -> float | None:
        return float(self._query("SELECT UNIX_TIMESTAMP(NOW(6))", (), timeout_s)[0][0])

    @override
    def settings(self, timeout_s: float) -> Mapping[str, str]:
        names = ("version", "innodb_flush_log_at_trx_commit", *READ_ONLY)
        found = dict(self._query(f"SHOW VARIABLES WHERE Variable_name IN {names}", (), timeout_s))
        others = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name != %s"
        return found | {"other_tables": str(self._query(others, (self.table,), timeout_s)[0][0])}

    def _query(self, statement: str, values: Sequence[str], timeout_s: float) -> Sequence[tuple[Any, ...]]:
        try:
            return self._send(statement, values, timeout_s)[1]
        except OutcomeUnknown as error:  # a query changes nothing
            raise Unavailable(*error.args) from None

    def _execute(self, statement: str, values: Sequence[str], timeout_s: float) -> int:
        """Run an SQL statement, and return how many rows it has changed."""
        return self._send(statement, values, timeout_s)[0]

    def _send(self, statement: str, values: Sequence[str], timeout_s: float) -> tuple[int, Sequence[tuple[Any, ...]]]:
        until = monotonic() + timeout_s

        def send(connection: MySqlConnection) -> tuple[int, Sequence[tuple[Any, ...]]]:
            is_write = not statement.startswith(("SELECT", "SHOW"))
            # A stale read would look like a loss of data.
            if connection.is_read_only and (is_write or self._primaries.may_lag(connection)):
                connection.close()
                raise Unavailable(f"MySQL at {self.where} is read-only; holdfast needs the primary, not a replica")
            for _ in range(2):
                try:
                    return connection.send(statement.format(table=f"`{self.table}`"), values, until - monotonic())
                except pymysql.err.MySQLError as error:
                    number = number_of(error)
                    if number == ER.DUP_ENTRY:
                        return 0, ()
                    if number != ER.NO_SUCH_TABLE:
                        raise connection.failure(error) from error
                    self._create_table(connection, until)
            raise Unavailable(
                f"the table {self.table} at {self.where} is missing again just after it was created: something "
                "keeps dropping it"
            )

        def send_if_fresh(connection: MySqlConnection) -> tuple[int, Sequence[tuple[Any, ...]]] | None:
            if connection.leads_to_primary((until - monotonic()) / 2):
                return send(connection)
            connection.close()
            return None

        # After a closed connection, the pool drops its idle ones too, and opens a new one.
        result = self._pool.lend(send_if_fresh, timeout_s)
        return result or self._pool.lend(send, until - monotonic())

    def _create_table(self, connection: MySqlConnection, until: float) -> None:
        command = " ".join(CREATE.format(table=f"`{self.table}`").split())
        try:
            connection.send(command, (), until - monotonic())
        except pymysql.err.MySQLError as error:
            if number_of(error) not in REFUSED:
                raise connection.failure(error) from error
            raise Misuse(
                f"holdfast creates its table on first use, and MySQL refused that: {error.args[-1]}; an administrator "
                f"can run: {command}"
            ) from error

    @hide_variables
    def _log_in(self, timeout_s: float, *, batches: bool = False) -> MySqlConnection:
        """Open a connection with the latest credentials."""
        open_with = partial(self._open_with, timeout_s=timeout_s, batches=batches)
        credentials = self._credentials
        settings = self._settings if credentials is None else credentials.current
        if self._password is not None:
            return open_with(settings | {"password": self._password()})
        try:
            return open_with(settings)
        except HoldfastError as error:
            if credentials is None or not refuses_login(error) or not credentials.refresh(settings):
                raise
        return open_with(credentials.current)

    def _open_with(self, settings: dict[str, Any], timeout_s: float, batches: bool) -> MySqlConnection:
        try:
            connection = MySqlConnection(settings, self.where, self.table, timeout_s, batches=batches)
        except HoldfastError as error:
            of_driver = error.__cause__ or error
            self._gate.failed(of_driver.__context__)  # PyMySQL raises its error while it handles the socket's
            raise
        self._gate.answered()
        return connection

    def _connect(self, timeout_s: float, *, batches: bool = False) -> MySqlConnection:
        timeout_s = self._gate.wait(timeout_s)
        # A first lock may be taken during an import. In another thread, the application's function would wait for ever
        # if it imported the same module.
        stays_in_thread = self._password is not None and not self.continuity.is_reached
        # A connection for batches must not reach the pool, and no caller waits for one.
        if batches or stays_in_thread:
            connection = self._log_in(timeout_s, batches=batches)
        else:
            connection = self._opener.open(self._log_in, timeout_s)
        self._is_cluster |= connection.is_cluster
        self.continuity.is_reached = True
        connection.on_demoted = self._primaries.keep_demoted
        if not connection.is_read_only and not connection.is_cluster:
            try:
                self._primaries.saw(connection, timeout_s)
            except pymysql.err.MySQLError as error:
                connection.close()
                raise Unavailable(f"MySQL at {self.where} did not say which writes it has: {error}") from error
        return connection

    @override
    def advisory_locks(self, timeout_s: float) -> AdvisoryLocks:
        if self._is_cluster:  # it has no single primary, by which to tell that a connection is still the right one
            return NamedLocks(self._connect(timeout_s))
        connection = self._connect(timeout_s, batches=True)
        if not takes_batches(connection, timeout_s):
            connection.close()
            return NamedLocks(self._connect(timeout_s))

        def stands_in_for(backend: DocumentStore) -> bool:
            # A wrapper or a subclass may change keys or texts, so its `read` and `write` must be called.
            is_this_store = backend is self and type(self) is MySqlStore
            return is_this_store and self._primaries.is_current(connection)

        return BatchedNamedLocks(connection, self.table, stands_in_for)

    @override
    def close(self) -> None:
        self._pool.close()
        self._primaries.close()
        self._opener.dismiss()
        self._start_pool()

    @override
    def abandon(self) -> None:
        for connection in self._pool:
            connection.abandon()
        self._primaries.abandon()
        self._start_pool()
