"""The checks that a new connection makes before its first call. They also create or upgrade holdfast's schema."""

from typing import Any, NamedTuple, Protocol

from psycopg import pq

from ..._insides.interruptions import raise_interruption
from ..._transport import names
from ...contract import LAYOUT
from ...errors import HoldfastError, Misuse, Unavailable, other_layout
from . import errors, history
from .schema import LOCK_KEY, Statement, extension, is_current, is_usable, may_attend, script
from .target import Postgres

_COMMIT_LEVEL = "pg_catalog.current_setting('synchronous_commit')"


class OpeningConnection(Protocol):
    """A connection that is not in pipeline mode yet, and so runs plain queries."""

    target: Postgres
    pg: Any
    closed: bool

    def query(self, text: str, until: float) -> list[Any]: ...


class HandshakeFacts(NamedTuple):
    """What a handshake has learned about the server, and about the route to it."""

    life: bytes
    """The server's life, as in `ServerHistory`."""
    is_pooled: bool
    """Whether the connection goes through a pooler, whose sessions other programs use too."""
    needs_search_path: bool
    """Whether each call must set ``search_path`` in an explicit transaction, so that ``pg_catalog`` comes first."""
    durable_transaction: Statement | None
    """The statement, if any, that must precede each call to make its commit durable."""
    may_attend: bool
    """Whether this role may call the schema's function ``attend``."""


class _FirstReply(NamedTuple):
    """The answer to the first query, which works without holdfast's schema."""

    backend_pid: int
    is_standby: bool
    is_read_only: bool
    has_schema: bool
    is_catalog_late: bool  # whether another schema precedes pg_catalog in the search path
    is_schema_current: bool
    may_attend: bool
    commit_level: str


class PostgresHandshake:
    """The first queries on a connection to the host and port in ``place``. All must be answered by ``until``."""

    def __init__(self, connection: OpeningConnection, place: tuple[str, str], until: float) -> None:
        self._connection = connection
        self._target = connection.target
        self._place = place
        self._until = until
        self._role: str = connection.pg.user.decode()
        self._database: str = connection.pg.db.decode()

    def run(self, known_life: bytes) -> HandshakeFacts:
        """Refuse a server that cannot keep locks, such as a standby. Create or upgrade the schema as needed.

        ``known_life`` is the server's life as the client knew it before it began to connect.
        """
        target = self._target
        host, _ = self._place
        address = self._connection.pg.hostaddr.decode()
        target.history.continuity.is_reached = True
        # If this server hangs or is refused, the next attempt begins with another host.
        avoided = target.avoided
        target.avoided = self._place
        try:
            facts = self._check_server(known_life)
        except Unavailable:
            names.pass_over(host, address)  # the host's name may have another address, which is then tried first
            raise
        target.avoided = avoided
        return facts

    def _check_server(self, known_life: bytes) -> HandshakeFacts:
        target = self._target
        reply = self._ask_first()
        # A pooler announces a process id of its own. So does a proxy that only routes cancel requests, hence `direct`.
        is_pooled = reply.backend_pid != self._connection.pg.backend_pid and not target.direct
        if reply.is_standby:
            raise errors.read_only(target.where, "it is a standby")
        if reply.is_read_only:
            raise errors.read_only(target.where, "default_transaction_read_only is on")
        if is_pooled and not allows_transactions(self._connection, self._until):
            raise errors.statement_pooling(target.where)
        if not reply.has_schema:
            self._check_identity(None)
            self._create_schema()
        raised_levels = target.raised_commit_levels
        durable_transaction = _durable_transaction(raised_levels) if is_pooled and raised_levels else None
        state = self._read_state(durable_transaction, reply.commit_level)
        life = self._record_life(state, known_life)
        attends = reply.may_attend or not reply.has_schema  # the role that creates the schema has all rights in it
        if reply.has_schema and not reply.is_schema_current:
            attends = self._upgrade_schema()
        return HandshakeFacts(
            life=life,
            is_pooled=is_pooled,
            needs_search_path=is_pooled and reply.is_catalog_late,
            durable_transaction=durable_transaction,
            may_attend=attends,
        )

    def _ask_first(self) -> _FirstReply:
        schema = self._target.schema
        pid, in_recovery, read_only, has_schema, catalog_is_late, current, attends, commit_level = self._row(
            "SELECT pg_catalog.pg_backend_pid(), pg_catalog.pg_is_in_recovery(),"
            " pg_catalog.current_setting('transaction_read_only'),"
            f" pg_catalog.to_regclass('\"{schema}\".meta') IS NOT NULL,"
            " pg_catalog.strpos(pg_catalog.current_setting('search_path'), 'pg_catalog') > 1,"
            f" {is_current(schema)}, {may_attend(schema)}, {_COMMIT_LEVEL}"
        )
        return _FirstReply(
            backend_pid=int(pid),
            is_standby=in_recovery == b"t",
            is_read_only=read_only == b"on",
            has_schema=has_schema == b"t",
            is_catalog_late=catalog_is_late == b"t",
            is_schema_current=current == b"t",
            may_attend=attends == b"t",
            commit_level=commit_level.decode(),
        )

    def _check_identity(self, schema_id: bytes | None) -> None:
        """Check that the host's name does not lead to several unrelated servers. None stands for a missing schema."""
        host, port = self._place
        names.check_server(host, {(port, self._database, self._target.schema): schema_id})

    def _read_state(self, durable_transaction: Statement | None, commit_level: str) -> list[bytes]:
        """Make commits durable, and return the result of `history.STATE`. Refuse a schema with another layout."""
        target = self._target
        query = target.history.state_query(target.schema)
        if durable_transaction is not None:
            query = f"{durable_transaction.sql}; {query}"
        elif raised_levels := target.raised_commit_levels:
            # The session is this client's own. Even a strong level is set, so that no configuration reload lowers it.
            level = "on" if commit_level in raised_levels else commit_level
            query = f"SET synchronous_commit TO '{level}'; {query}"  # unlike `set_config`, this needs no privilege
        state = self._row(query)
        if (layout := state[0].decode() or "unknown") != str(LAYOUT):
            raise other_layout(f'the PostgreSQL schema "{target.schema}"', layout, LAYOUT)
        self._check_identity(history.schema_in(state))
        return state

    def _record_life(self, state: list[bytes], known_life: bytes) -> bytes:
        """Compare the server with those that the client has used before, and return its life."""
        target = self._target
        lineage = [self._value_if_allowed(text) for text in target.history.lineage_queries(state)]
        if target.history.life not in (known_life, history.life_in(state)):
            # Another connection has found a newer server meanwhile. This older state would look like a restored backup.
            raise Unavailable(f"PostgreSQL at {target.where} has changed while a connection was being opened")
        return target.history.meet(self._place, state, lineage)

    def _create_schema(self) -> None:
        """Create holdfast's tables and functions, unless another client has just done so."""
        schema = self._target.schema
        self._query("BEGIN ISOLATION LEVEL READ COMMITTED")
        try:
            self._query(f"SELECT pg_catalog.pg_advisory_xact_lock({LOCK_KEY})")
            meta_table, namespace = self._row(
                f"SELECT pg_catalog.to_regclass('\"{schema}\".meta'), pg_catalog.to_regnamespace('\"{schema}\"')"
            )
            if not meta_table:
                if not namespace:
                    self._query(f'CREATE SCHEMA "{schema}"')
                self._query(script(schema).decode())
            self._query("COMMIT")
        except Misuse as error:
            raise errors.may_not_create(schema, self._role, self._database, str(error)) from None

    def _upgrade_schema(self) -> bool:
        """Add what an older release's schema lacks, if this role may. Return whether the role may call ``attend``."""
        schema = self._target.schema
        self._query(extension(schema))
        # An older schema that is still usable is accepted, or a rolling upgrade would wait for the schema's owner.
        usable, attends = self._row(f"SELECT {is_usable(schema)}, {may_attend(schema)}")
        if usable != b"t":
            raise errors.outdated_schema(schema)
        return attends == b"t"

    def _value_if_allowed(self, text: str) -> bytes:
        """Return a query's value, or b"" if the server forbids its functions, as some managed services do."""
        connection = self._connection
        try:
            return self._row(text)[0]
        except HoldfastError as error:
            raise_interruption(error)
            # The connection is idle only after an error from the server.
            is_refused = not connection.closed and connection.pg.transaction_status == pq.TransactionStatus.IDLE
            # A timeout must not hide a promotion. The next connection asks again.
            if not is_refused or isinstance(error, errors.Cancelled):
                raise
            return b""

    def _row(self, text: str) -> list[bytes]:
        """Return the first row of the last statement in ``text``, with b"" for NULL."""
        *_, result = self._query(text)
        return [result.get_value(0, column) or b"" for column in range(result.nfields)]

    def _query(self, text: str) -> list[Any]:
        return self._connection.query(text, self._until)


def allows_transactions(connection: OpeningConnection, until: float) -> bool:
    """Return False behind a pooler in statement mode, which may also close the connection."""
    try:
        connection.query("BEGIN", until)
        connection.query("ROLLBACK", until)
    except HoldfastError as error:
        if "statement pooling" not in str(error):
            raise
        return False
    return True


def _durable_transaction(raised_levels: tuple[str, ...]) -> Statement:
    """Return a statement that turns ``synchronous_commit`` on for its transaction, if it is in ``raised_levels``.

    Each call through a pooler needs this statement, because another program may have changed the session's setting. The
    statement precedes the call, so that the reply reports the right level, and a release can still turn it off.
    """
    levels = ", ".join(f"'{level}'" for level in raised_levels)
    sql = f"SELECT pg_catalog.set_config('synchronous_commit', 'on', true) WHERE {_COMMIT_LEVEL} IN ({levels})"
    return Statement("durable_transaction", (), sql=sql)
