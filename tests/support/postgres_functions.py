"""PostgreSQL's functions in a schema whose clock stands still, and sessions that call them without a client."""

import re
import select
from collections.abc import Callable
from typing import Any, NamedTuple

import psycopg
from psycopg.pq import ExecStatus

from holdfast.contract import Request
from holdfast.engines.postgres import schema
from holdfast.engines.postgres.engine import Postgres, PostgresEngine

SCHEMA = "direct"
START_S = 1_800_000_000.0
TICK_S = 0.125
"""The times of the tests are multiples of this, so that floats and microseconds agree exactly."""

_CLOCK = f"to_timestamp(pg_sequence_last_value('{SCHEMA}.clock') / 1e6::float8)"

type Notification = tuple[str, str]
"""A channel and a payload."""


def with_test_clock(sql: str) -> str:
    """Make functions read the time from a sequence, whose changes a running transaction sees too."""
    return re.sub(r"(pg_catalog\.)?clock_timestamp\(\)", _CLOCK, sql)


class Step(NamedTuple):
    """A request, and the check of its parsed reply and of its notifications."""

    request: Request[Any]
    check: Callable[[Any, set[Notification]], None]


class Session:
    """A connection that sends the engine's requests, and can leave a reply unread."""

    def __init__(self, url: str) -> None:
        # Some functions set this search path. With any other, those that they call would be planned again and again.
        options = "-c search_path=pg_catalog,pg_temp -c plan_cache_mode=force_generic_plan"
        self.connection = psycopg.connect(url, autocommit=True, options=options)
        self.wire = self.connection.pgconn
        self.pid = self.wire.backend_pid

    def sql(self, text: str) -> list[list[str]]:
        """Execute statements, in which @ stands for the schema. Return the rows of the last as text."""
        result = _checked(self.wire.exec_(text.replace("@", SCHEMA).encode()))
        columns = range(result.nfields)
        return [[(result.get_value(row, one) or b"").decode() for one in columns] for row in range(result.ntuples)]

    def send(self, request: Request[Any]) -> None:
        statement, values = request.body
        text = statement.text(SCHEMA)
        self.wire.send_query_params(text, values, statement.types, statement.formats, statement.result_format)

    def has_reply(self, timeout_s: float) -> bool:
        self.wire.flush()
        if self.wire.is_busy() and select.select([self.wire.socket], [], [], timeout_s)[0]:
            self.wire.consume_input()
        return not self.wire.is_busy()

    def receive(self, request: Request[Any]) -> Any:
        while not self.has_reply(1.0):
            pass
        result = self.wire.get_result()
        while self.wire.get_result() is not None:
            pass
        result = _checked(result)
        return request.parse(schema.rows_of(result) if request.body[0].rows else result.get_value(0, 0))

    def call(self, request: Request[Any]) -> Any:
        self.send(request)
        return self.receive(request)

    def blocks(self, other: Session) -> bool:
        """Wait until the request that ``other`` has sent is blocked by this session, or answered. Return which."""
        while not other.has_reply(0.001):
            if self.sql(f"SELECT {self.pid} = ANY (pg_blocking_pids({other.pid}))") == [["t"]]:
                return True
        return False

    def notifications(self) -> set[Notification]:
        """Return what this session has sent to the channels that it listens on. Those come before the reply ends."""
        found = iter(self.wire.notifies, None)
        return {(one.relname.decode(), one.extra.decode()) for one in found if one.be_pid == self.pid}


def _checked(result: Any) -> Any:
    if result.status not in (ExecStatus.TUPLES_OK, ExecStatus.COMMAND_OK):
        raise psycopg.errors.error_from_result(result)
    return result


class Database:
    """The schema with its clock, and two sessions. Only ``main`` takes wakeup locks."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.main, self.side = Session(url), Session(url)
        self.engine = PostgresEngine(Postgres(url))
        self.tied_engine = PostgresEngine(Postgres(url, ends_with_connection=True))
        self.now_s = START_S
        self.main.sql("DROP SCHEMA IF EXISTS @ CASCADE; CREATE SCHEMA @; CREATE SEQUENCE @.clock")
        self.main.sql(with_test_clock(schema.script(SCHEMA).decode()))

    def reset(self) -> None:
        """Undo all that a test did, even one that failed in a transaction."""
        for session in sorted((self.main, self.side), key=lambda one: one.wire.transaction_status == 1):
            session.sql("ROLLBACK; SELECT pg_advisory_unlock_all(); RESET ALL; UNLISTEN *")
            session.notifications()
        tables = ("turnstile", "claim", "tombstone", "client", "mark", "cleanup", "cell", "entry")
        self.main.sql("".join(f"DELETE FROM @.{table};" for table in tables) + "SELECT setval('@.turnstile_id_seq', 1)")
        self.advance(START_S - self.now_s)

    def close(self) -> None:
        self.side.connection.close()
        self.main.connection.close()

    def advance(self, seconds: float, session: Session | None = None) -> None:
        self.now_s += seconds
        (session or self.main).sql(f"SELECT setval('@.clock', {round(self.now_s * 1e6)})")

    def listen(self, *channels: str) -> None:
        for session in (self.main, self.side):
            session.sql("".join(f'LISTEN "{channel}";' for channel in channels))

    def run(self, step: Step) -> Any:
        reply = self.main.call(step.request)
        step.check(reply, self.main.notifications())
        return reply

    def race(self, main: Step, side: Step, *, main_first: bool) -> None:
        """Start one step before the other has committed, and check them as if one had followed the other."""
        (first, early), (second, late) = [(self.main, main), (self.side, side)][:: 1 if main_first else -1]
        first.sql("BEGIN")
        done = [(first, early, first.call(early.request))]
        second.send(late.request)
        # A step that did not wait for the other's writes saw the state from before them.
        follows = first.blocks(second) or first.sql("SELECT txid_current_if_assigned()") == [[""]]
        first.sql("COMMIT")
        done.insert(follows, (second, late, second.receive(late.request)))
        for session, step, reply in done:
            step.check(reply, session.notifications())
