"""A single connection to PostgreSQL, which sends queries in a pipeline and runs each in its own transaction.

A new connection first checks the server and prepares its statements.

Queries go directly to libpq, which handles the protocol, TLS and authentication. psycopg's layer on top of
libpq is bypassed for speed. Acquiring and releasing a lock takes only two round trips, and that layer would
add noticeably to their time.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Sequence
from typing import Any, NamedTuple

import psycopg
from psycopg import pq

from ... import descriptors
from ...contract import LAYOUT
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported, other_layout
from . import errors
from .connecting import libpq_connection
from .schema import LOCK_KEY, OLDEST_SERVER, PREPARED, TURNS, Statement, extension, has_turns, is_current, script
from .system import System
from .target import Postgres

ERROR, ABORTED, SYNC = pq.ExecStatus.FATAL_ERROR, pq.ExecStatus.PIPELINE_ABORTED, pq.ExecStatus.PIPELINE_SYNC

SQLSTATE = pq.DiagnosticField.SQLSTATE

READ_COMMITTED = b"BEGIN ISOLATION LEVEL READ COMMITTED"
CATALOG_FIRST = b"SET LOCAL search_path TO pg_catalog"
"""The SQL that makes PostgreSQL look up names in pg_catalog, for the current transaction only.

It uses SET LOCAL because a connection pooler may share the session with other programs. holdfast must
not change their settings.
"""

Call = tuple[Statement, Sequence[bytes | None]]

_LATE = object()


class TurnLock(NamedTuple):
    """A PostgreSQL advisory lock that serves to wake the next client in a queue.

    Each queued client holds one, and the client behind it blocks on it. Releasing it wakes just that client.
    """

    claim: bytes
    queue: bytes
    token: bytes


class PostgresConnection:
    """A connection to a PostgreSQL server that runs each call in a separate transaction."""

    # `pooled` is true if the connection goes through a pooler such as PgBouncer. Such a connection must not change
    # settings or prepare statements, because other programs use the same server sessions.

    def __init__(self, target: Postgres, system: System, timeout_s: float, made: Any = None) -> None:
        """Connect to the PostgreSQL server ``target``, or take over ``made``, a psycopg
        connection that is already open.
        """
        self.where = target.where
        self.target = target
        self._system = system
        self.closed = self._is_leaked = False
        self.idle_since = 0.0
        self.pooled = False
        self._always_begins = False
        self.has_turns = True
        """Whether the database has holdfast's SQL functions that let a waiting client block until the client ahead of
        it leaves. They use PostgreSQL advisory locks; see turns.sql.
        """
        self.turn: TurnLock | None = None
        """The PostgreSQL advisory lock that this connection holds while its client is in a lock's queue, or None. The
        next client in the queue blocks on that advisory lock, and wakes when it is released.
        """
        self.must_release_turn = False
        """Whether this connection should release its PostgreSQL advisory lock, ``self.turn``, at the next opportunity.

        Releasing the advisory lock wakes the next waiting client.
        """
        self._late: list[Any] = []
        self.waiters: deque[Any] = deque()
        """One item for each query that still awaits its reply, oldest first. Each item is the ``waiter`` argument of
        `send`, by which the caller recognises its reply.
        """
        self._statements: dict[str, bytes] = {}
        self._results: list[Any] = []
        # Keep a reference to psycopg's connection, because psycopg warns if an open connection is garbage-collected.
        self._made = made
        until = system.monotonic() + timeout_s
        if not psycopg.capabilities.has_pipeline():
            raise Unsupported("holdfast needs libpq 14 or newer: pip install 'psycopg[binary]'")
        self.pg: Any = libpq_connection(made) if made is not None else system.connect(target, timeout_s)
        try:
            self.pg.nonblocking = 1
            self._role, self._database = self.pg.user.decode(), self.pg.db.decode()
            if self.pg.server_version // 10000 < OLDEST_SERVER:
                raise Unsupported(
                    f"holdfast needs PostgreSQL {OLDEST_SERVER} or newer; {self.where} is {self.pg.server_version}"
                )
            self._check_server(until)
            self.fileno: int = self.pg.socket
        except BaseException:
            self.close()
            raise
        descriptors.watch(self, PostgresConnection._let_go)

    def error_of(self, result: Any) -> HoldfastError:
        """Convert the libpq ``result`` of a failed statement to an exception, and return it. Mark this connection as
        closed if the error made it unusable.
        """
        state = (result.error_field(SQLSTATE) or b"").decode()
        text = (result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY) or b"").decode(errors="replace")
        if state in errors.CONNECTION_ENDED or state in errors.SCHEMA_MISSING:
            self.closed = True
        return errors.server_error(state, text, self.where, errors.grants(self.target.schema, self._role))

    # The following methods check and prepare a new connection before its first use.

    def _check_server(self, until: float) -> None:
        """Raise an exception if this server cannot store locks, such as a read-only standby.

        Otherwise, create or upgrade holdfast's schema as needed.
        """
        schema = self.target.schema
        facts = (
            "SELECT pg_catalog.pg_backend_pid(), pg_catalog.pg_is_in_recovery(),"
            " pg_catalog.current_setting('transaction_read_only'),"
            f" pg_catalog.to_regclass('\"{schema}\".meta') IS NOT NULL,"
            " pg_catalog.strpos(pg_catalog.current_setting('search_path'), 'pg_catalog') > 1,"
            f" {is_current(schema)}"
        )
        (found,) = self.query(facts, until)
        pid, recovers, read_only, exists, catalog_is_late, current = (found.get_value(0, n) for n in range(6))
        self.pooled = int(pid) != self.pg.backend_pid
        self._always_begins = self.pooled and catalog_is_late == b"t"
        if recovers == b"t":
            raise errors.read_only(self.where, "it is a standby")
        if read_only == b"on":
            raise errors.read_only(self.where, "default_transaction_read_only is on")
        if self.pooled:
            try:
                self.query("BEGIN", until)
                self.query("ROLLBACK", until)
            except HoldfastError as error:
                if "statement pooling" in str(error):
                    raise errors.statement_pooling(self.where) from None
                raise
        if exists != b"t":
            self._create_schema(until)
        (version,) = self.query(f'SELECT max(version) FROM "{schema}".meta', until)
        if (layout := (version.get_value(0, 0) or b"unknown").decode()) != str(LAYOUT):
            raise other_layout(f'the PostgreSQL schema "{schema}"', layout, LAYOUT)
        if exists == b"t" and current != b"t":
            self.query(extension(schema), until)
            (found,) = self.query(f"SELECT {has_turns(schema)}", until)
            self.has_turns = found.get_value(0, 0) == b"t"

    def prepare(self, until: float) -> None:
        """Set up a new connection: PREPARE the frequently used statements (unless behind a
        pooler), and enter pipeline mode.
        """
        self.has_turns &= not self.pooled
        if not self.pooled:
            settings = "SET search_path TO pg_catalog; SET default_transaction_isolation TO 'read committed'"
            prepared = PREPARED + TURNS if self.has_turns else PREPARED
            texts = [f"PREPARE holdfast_{one.name} AS {one.text(self.target.schema).decode()}" for one in prepared]
            self.query("; ".join([settings, *texts]), until)
            self._statements = {one.name: f"holdfast_{one.name}".encode() for one in prepared}
        self.pg.enter_pipeline_mode()

    def _create_schema(self, until: float) -> None:
        """Create holdfast's tables and functions, unless another client has just done so."""
        schema = self.target.schema
        self.query("BEGIN ISOLATION LEVEL READ COMMITTED", until)
        try:
            self.query(f"SELECT pg_catalog.pg_advisory_xact_lock({LOCK_KEY})", until)
            (found,) = self.query(
                f"SELECT pg_catalog.to_regclass('\"{schema}\".meta'), pg_catalog.to_regnamespace('\"{schema}\"')", until
            )
            if found.get_value(0, 0) is None:
                if found.get_value(0, 1) is None:
                    self.query(f'CREATE SCHEMA "{schema}"', until)
                self.query(script(schema).decode(), until)
            self.query("COMMIT", until)
        except Misuse as error:
            raise errors.may_not_create(schema, self._role, self._database, str(error)) from None

    def query(self, text: str, until: float) -> list[Any]:
        """Run SQL and return the results."""
        pg = self.pg
        try:
            pg.send_query(text.encode())
            results: list[Any] = []
            while True:
                while pg.flush():
                    self._wait_until_ready(pg.socket, until, writes=True)
                while pg.is_busy():
                    self._wait_until_ready(pg.socket, until)
                    pg.consume_input()
                result = pg.get_result()
                if result is None:
                    return results
                if result.status == ERROR:
                    error = self.error_of(result)
                    while (result := pg.get_result()) is not None and pg.status == pq.ConnStatus.OK:
                        pass
                    raise error
                results.append(result)
        except TimeoutError:
            raise Unavailable(f"PostgreSQL at {self.where} did not answer in time") from None
        except psycopg.Error as error:
            raise errors.not_connected(str(error), self.where, 0.0) from None

    def _wait_until_ready(self, socket: int, until: float, writes: bool = False) -> None:
        if not self._system.ready_sockets(until, socket, writes=writes):
            raise TimeoutError

    # The following methods send pipelined SQL statements and receive their results.

    def send(self, call: Call, waiter: Any, begins: bool) -> None:
        """Send one SQL statement with its parameters (``call``) to PostgreSQL in pipeline mode,
        without waiting for its result.

        ``waiter`` is any tag that the caller chooses. `receive` later returns it together with the result.

        With ``begins``, the statement runs in an explicit READ COMMITTED transaction.
        """
        statement = call[0]
        values = [*call[1]]  # psycopg 3.2 accepts a list, but no tuple.
        try:
            begins = begins or self._always_begins
            if begins:
                self.pg.send_query_params(READ_COMMITTED, None)
                self.pg.send_query_params(CATALOG_FIRST, None)
            prepared = self._statements.get(statement.name)
            if prepared is not None:
                self.pg.send_query_prepared(prepared, values, statement.formats, statement.result_format)
            else:
                text = statement.text(self.target.schema)
                self.pg.send_query_params(text, values, statement.types, statement.formats, statement.result_format)
            if begins:
                self.pg.send_query_params(b"COMMIT", None)
            self.waiters.append(waiter)
            self.pg.pipeline_sync()
        except psycopg.Error as error:
            self.closed = True
            raise self.unknown_outcome(error) from None

    def receive(self) -> list[tuple[Any, Any]]:
        """Return the query results that have arrived from PostgreSQL, as ``(waiter, result)`` pairs. ``waiter`` is the
        object that was passed to `send` with the query.
        """
        # If the connection turns out to be lost, this method raises `OutcomeUnknown`.
        done: list[tuple[Any, Any]] = []
        pg = self.pg
        try:
            pg.consume_input()
        except psycopg.Error as error:
            self.closed = True
            if not self._results:
                raise self.unknown_outcome(error) from None
        was_none = False
        while self.waiters and not pg.is_busy():
            result = pg.get_result()
            if result is None:
                # libpq returns None after the last result of each query. Two Nones in a row mean that no
                # more results have arrived.
                if was_none:
                    break
                was_none = True
                continue
            was_none = False
            if result.status != SYNC:
                self._results.append(result)
                continue
            done.append((self.waiters.popleft(), self._result_of_call()))
        if pg.status != pq.ConnStatus.OK:
            self.closed = True
        return done

    def _result_of_call(self) -> Any:
        results, self._results = self._results, []
        for result in results:
            if result.status == ERROR:
                if len(results) > 1:
                    # The statement failed. If it was sent together with a BEGIN, there are several results, and the
                    # open transaction must be rolled back.
                    self._roll_back()
                return result
        return results[max(0, len(results) - 2)] if results else self.unknown_outcome("it sent no result")

    def _roll_back(self) -> None:
        self.pg.send_query_params(b"ROLLBACK", None)
        self.waiters.append(None)
        self.pg.pipeline_sync()

    def unknown_outcome(self, reason: object) -> OutcomeUnknown:
        """Return the exception for a call that PostgreSQL did not answer. Such a call may or
        may not have been executed.
        """
        return OutcomeUnknown(
            f"the outcome of a call to PostgreSQL at {self.where} is unknown: {' '.join(str(reason).split())}"
        )

    def flush(self) -> bool:
        """Send buffered data as far as the socket accepts it. Return whether all of it has been sent."""
        try:
            return not self.pg.flush()
        except psycopg.Error as error:
            self.closed = True
            raise self.unknown_outcome(error) from None

    def exchange(
        self, calls: Sequence[Call], timeout_s: float, begins: bool = False, last: Call | None = None
    ) -> list[Any]:
        """Send the SQL statements ``calls`` to PostgreSQL in one pipeline, and return a list of their results.

        If a result does not arrive in time, the list has an `OutcomeUnknown` error in its place.

        With ``begins``, each statement is wrapped in BEGIN and COMMIT.

        ``last`` is an extra statement to send at the end without waiting. `late_result` returns its result.
        """
        replies: list[Any] = [None] * len(calls)
        missing = len(calls)
        until = self._system.monotonic() + timeout_s
        try:
            for number, call in enumerate(calls):
                self.send(call, number, begins)
            if last is not None:
                self.send(last, _LATE, begins)
            flushed = self.flush()
            while missing:
                self._wait_until_ready(self.fileno, until, writes=not flushed)
                for waiter, result in self.receive():
                    if waiter is _LATE:
                        self._late.append(result)
                    elif waiter is not None:
                        replies[waiter] = result
                        missing -= 1
                if self.closed and missing:
                    raise self.unknown_outcome("the server closed the connection")
                flushed = flushed or self.flush()
        except (OutcomeUnknown, TimeoutError) as error:
            self.close()
            unknown = error
            if not isinstance(unknown, OutcomeUnknown):
                unknown = self.unknown_outcome(f"no reply within {timeout_s:.1f} s")
            return [unknown if reply is None else reply for reply in replies]
        return replies

    def late_result(self) -> Any:
        if not self._late:
            try:
                self._late += [result for _, result in self.receive()]
            except OutcomeUnknown as error:
                return error
        if self._late:
            return self._late.pop()
        return self.unknown_outcome("the server closed the connection") if self.closed else None

    def finish(self, timeout_s: float) -> None:
        until = self._system.monotonic() + timeout_s
        while self.late_result() is None:
            if not self._system.ready_sockets(until, self.fileno):
                self.close()

    def is_fresh(self) -> bool:
        """Return whether an idle connection can still be used."""
        # If there is data to read on an idle connection, the server has closed it.
        return not self._system.ready_sockets(0.0, self.fileno)

    def close(self) -> None:
        self.closed = True
        descriptors.check()
        if getattr(self, "pg", None) is not None and not self._is_leaked:
            self.pg.finish()

    def _let_go(self) -> None:
        self.closed = self._is_leaked = True
        descriptors.leak((self.pg, self._made))


_abandoned: list[PostgresConnection] = []
"""The PostgreSQL connections that this process inherited in a fork. They are kept here so that they are never
garbage-collected, which would end the parent's sessions.
"""


def abandon(connection: PostgresConnection) -> None:
    """Drop a connection that a forked child process inherited. The parent process can still use it."""
    null = os.open(os.devnull, os.O_RDWR)
    os.dup2(null, connection.fileno, inheritable=False)
    os.close(null)
    connection.closed = True
    _abandoned.append(connection)
