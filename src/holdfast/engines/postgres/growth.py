"""When a client may open another connection for its calls. Both links follow these rules."""

from ...errors import Unavailable
from .connection import ERROR, PostgresConnection
from .schema import Statement
from .system import System
from .target import Postgres

REVIEW_S = 0.05
"""How often a client looks at its load, while calls queue or it has spare connections."""

SPARE_S = 2.0
"""How long a further connection stays open after the load has stopped needing it."""

OPEN_S = 5.0
"""How long opening a further connection may take. No call waits for that."""

REFUSED_S = 5.0
"""How long a client does not try again after a refusal, at least. Each attempt costs the server a process."""

SECOND_SHARE = 0.8
"""A client keeps a second connection only if at most this share of the server's connections is in use."""

FURTHER_SHARE = 0.5
"""The same for a third connection, and for all after it. The rest is left to those who have none yet."""

USED_SHARE = Statement(
    "used_share",
    (),
    sql="""SELECT greatest(
  (SELECT sum(pg_stat_get_db_numbackends(oid)) FROM pg_database)::float8
    / (current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int),
  (SELECT pg_stat_get_db_numbackends(oid)::float8 / datconnlimit FROM pg_database
    WHERE datname = current_database() AND datconnlimit > 0),
  (SELECT (SELECT count(*) FROM pg_catalog.pg_stat_get_activity(NULL) WHERE usesysid = r.oid)::float8 / rolconnlimit
    FROM pg_roles r WHERE rolname = session_user AND rolconnlimit > 0)
)""",
)
"""The share of connections in use, by the tightest limit: the server's, the database's or the role's.

It avoids the views pg_stat_database and pg_stat_activity, which are costly for a new session to load and to plan.
"""


class Growth:
    """The limits on one link's connections for calls."""

    def __init__(self, target: Postgres, system: System) -> None:
        self._system = system
        self._leaves_room = not target.has_chosen_max_connections
        self._most = target.max_connections if target.listens_with_calls else target.max_connections - 1
        self._refused_until = system.monotonic()

    def allowed(self, open_count: int, closing_count: int = 0) -> int:
        """Return how many connections may be opened now. Their number at most doubles in one step."""
        if self._system.monotonic() < self._refused_until:
            return 0
        return max(0, min(open_count, self._most - open_count - closing_count))

    def note_refusal(self) -> None:
        self._refused_until = self._system.monotonic() + REFUSED_S * (1 + self._system.random())

    def check_room(self, connection: PostgresConnection, open_count: int) -> None:
        """Close the new ``connection`` and raise, if the server cannot spare it beside ``open_count`` others."""
        if not self._leaves_room:
            return
        if connection.pooled:
            # A pooler's limits cannot be read, and in session mode it makes other clients wait instead of refusing.
            connection.close()
            raise Unavailable(f"PostgreSQL at {connection.where} is behind a pooler: set max_connections= for more")
        (reply,) = connection.exchange([(USED_SHARE, ())], OPEN_S)
        if isinstance(reply, Exception):
            connection.close()
            raise reply
        if reply.status == ERROR:
            return  # a role that may not read the statistics is limited by the server's refusal alone
        share = float(reply.get_value(0, 0))
        if share > (SECOND_SHARE if open_count == 1 else FURTHER_SHARE):
            connection.close()
            raise Unavailable(f"{share:.0%} of the connections of PostgreSQL at {connection.where} are in use")
