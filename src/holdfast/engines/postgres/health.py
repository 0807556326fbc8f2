"""What `holdfast doctor` reads from a PostgreSQL server. It only runs SELECT, and creates no schema."""

from typing import Any, cast, override

from ..._transport.operations import unwrap
from ..._util.clock import monotonic
from ...errors import Misuse
from ..common.facts import ClockOffset, EngineFacts, NodeFacts, ServerAccess, clock_offset, measure
from .connecting import make
from .connection import ERROR, Call, PostgresConnection
from .engine import PostgresEngine
from .handshake import allows_transactions
from .system import REAL
from .target import Postgres

SETTINGS = (
    "server_version", "fsync", "full_page_writes", "synchronous_commit", "synchronous_standby_names",
    "wal_writer_delay", "transaction_read_only", "transaction_isolation", "max_connections",
    "superuser_reserved_connections", "idle_in_transaction_session_timeout", "idle_session_timeout",
    "statement_timeout", "lock_timeout", "transaction_timeout", "autovacuum",
)  # fmt: skip
"""The server settings that are read. The server reports times in milliseconds."""

STATE = (
    "SELECT pg_catalog.pg_is_in_recovery(),"
    " (SELECT count(*) FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend'),"
    " (SELECT coalesce(max(extract(epoch FROM clock_timestamp() - state_change)), 0)"
    " FROM pg_catalog.pg_stat_activity WHERE state LIKE 'idle in transaction%'),"
    " (SELECT count(*) FROM pg_catalog.pg_stat_replication),"
    " (SELECT count(*) FROM pg_catalog.pg_stat_replication WHERE sync_state IN ('sync', 'quorum')),"
    " (SELECT count(*) FROM pg_catalog.pg_stat_replication WHERE sync_state IS NULL),"
    " (SELECT pg_catalog.string_agg(application_name, E'\\n') FROM pg_catalog.pg_stat_replication),"
    " current_user, pg_catalog.pg_backend_pid()"
)
STATE_NAMES = ("in_recovery", "connections", "idle_in_transaction_s", "standbys", "sync_standbys", "hidden_standbys",
               "standby_applications", "user")  # fmt: skip


class _UncheckedConnection(PostgresConnection):
    """A connection that also accepts a read-only server, and does not create the schema."""

    @override
    def _check_server(self, until: float) -> None:
        return


class _HealthQueries:
    def __init__(self, target: Postgres, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self.connection = _UncheckedConnection(target, REAL, timeout_s, make(target))

    def rows(self, text: str) -> list[list[str]]:
        """Run a query and return its rows. All values are text."""
        *_, result = self.connection.query(text, monotonic() + self._timeout_s)
        return [
            [(result.get_value(row, column) or b"").decode(errors="replace") for column in range(result.nfields)]
            for row in range(result.ntuples)
        ]


def read_facts(engine: PostgresEngine, timeout_s: float, measure_s: float) -> EngineFacts:
    """Read a PostgreSQL server's settings and state, and measure its clock and response times."""
    target = engine.target
    if target.is_asynchronous:
        raise Misuse(
            "holdfast doctor can't use asyncio connections to PostgreSQL: give it a URL, a blocking pool, or "
            "a function that returns psycopg.connect(...)"
        )
    queries = _HealthQueries(target, timeout_s)
    says: dict[str, str] = {}
    unread: dict[str, str] = {}
    clock: ClockOffset | None = None
    trips_s: list[float] = []
    pairs_s: list[float] = []
    access = access_of(queries.connection.pg)
    try:
        names = ", ".join(f"'{name}'" for name in SETTINGS)
        says |= dict(queries.rows(f"SELECT name, setting FROM pg_catalog.pg_settings WHERE name IN ({names})"))
        (state,) = queries.rows(STATE)
        pid = int(state.pop())
        says |= dict(zip(STATE_NAMES, state, strict=True))
        _schema(queries, target.schema, says)
        clock = clock_offset(lambda: float(queries.rows("SELECT extract(epoch FROM clock_timestamp())")[0][0]))
        trips_s = measure(lambda: queries.rows("SELECT 1"), measure_s / 2)
        # This comes late, because a pooler that forbids transactions may close the connection at its BEGIN.
        if target.direct or pid == queries.connection.pg.backend_pid:  # behind a pooler, libpq is told another one
            says["pooler"] = "none"
        else:
            allows = allows_transactions(queries.connection, monotonic() + timeout_s)
            says["pooler"] = "transaction or session" if allows else "statement"
        if says["pooler"] == "statement":
            unread["a lock's calls"] = "the pooler allows no transactions"
        elif says["schema"] == "stands" and not says["lacks"]:
            pairs_s = _time_lock_calls(queries.connection, engine, timeout_s, measure_s / 2)
        else:
            unread["a lock's calls"] = "holdfast's schema does not exist yet, or this role may not use it"
    finally:
        queries.connection.close()
    if says["synchronous_commit"] in target.raised_commit_levels:
        says["turns_commits_on"] = "yes"
    says["listens_elsewhere"] = "yes" if target.listens_elsewhere else "no"
    says["ends_with_connection"] = "yes" if target.ends_with_connection else "no"
    node = NodeFacts(target.where, says, unread, clock, trips_s, pairs_s)
    return EngineFacts("postgres", [node], least_ttl_s=engine.capabilities.min_ttl_s, access=access)


def access_of(pg: Any) -> ServerAccess | None:
    """Describe how a libpq connection is secured. Return None if it uses a Unix socket."""
    host = pg.host.decode()
    if host.startswith(("/", "@")):
        return None
    options = {option.keyword: option.val for option in pg.info}
    return ServerAccess(
        (host,),
        login=pg.used_password or bool(pg.ssl_in_use and options.get(b"sslcert")),
        encrypted=pg.ssl_in_use,
        verified=pg.ssl_in_use and options.get(b"sslmode") == b"verify-full",
    )


def _schema(queries: _HealthQueries, schema: str, says: dict[str, str]) -> None:
    """Put into ``says`` whether the schema exists, and which privileges the role lacks."""
    ((stands, creates),) = queries.rows(
        "SELECT EXISTS (SELECT FROM pg_catalog.pg_class JOIN pg_catalog.pg_namespace ON pg_namespace.oid = relnamespace"
        f" WHERE nspname = '{schema}' AND relname = 'meta'),"
        " pg_catalog.has_database_privilege(pg_catalog.current_database(), 'CREATE')"
    )
    says["schema_name"] = schema
    says["schema"] = "stands" if stands == "t" else "missing"
    says["may_create_schema"] = "yes" if creates == "t" else "no"
    says["lacks"] = ""
    if stands != "t":
        ((there,),) = queries.rows(f"SELECT pg_catalog.to_regnamespace('\"{schema}\"') IS NOT NULL")
        if there == "t":
            ((may,),) = queries.rows(f"SELECT pg_catalog.has_schema_privilege('{schema}', 'CREATE')")
            says["may_create_schema"] = "yes" if may == "t" else "no"
        return
    ((usage,),) = queries.rows(f"SELECT pg_catalog.has_schema_privilege('{schema}', 'USAGE')")
    missing = queries.rows(
        "SELECT relname, privilege FROM pg_catalog.pg_class,"
        " unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS privilege"
        f" WHERE relnamespace = pg_catalog.to_regnamespace('\"{schema}\"') AND relkind = 'r' AND relname <> 'meta'"
        " AND NOT pg_catalog.has_table_privilege(pg_class.oid, privilege)"
    )
    lacks = [f"{privilege} on {table}" for table, privilege in missing]
    says["lacks"] = ", ".join([*(["USAGE on the schema"] if usage != "t" else []), *lacks])


def _time_lock_calls(
    connection: PostgresConnection, engine: PostgresEngine, timeout_s: float, measure_s: float
) -> list[float]:
    """Estimate the time to acquire and release a free lock by two reads, which write nothing."""
    call = cast(Call, engine.read("holdfast doctor", ()).body)
    connection.pg.enter_pipeline_mode()

    def pair() -> None:
        for _ in range(2):
            result: Any = unwrap(connection.exchange([call], timeout_s, False)[0])
            if result.status == ERROR:
                raise connection.error_of(result)

    return measure(pair, measure_s)
