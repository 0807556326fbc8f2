"""A schedule for races on PostgreSQL, whose operations are one request each and take too little time for chance."""

import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor

import psycopg

from holdfast.testing.contract.racing import Action

GATE = 7_052_001
"""The first key of the advisory lock that each commit waits for. The second is the value of the sequence ``turn``."""

_BLOCKED = f"SELECT count(*) FROM pg_locks WHERE NOT granted AND (locktype <> 'advisory' OR classid = {GATE})"

# The trigger fires for each row, but a transaction waits only once.
_GATE = """
CREATE SEQUENCE {schema}.turn;
CREATE FUNCTION {schema}.gate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  IF current_setting('races.passed', true) IS DISTINCT FROM 'yes' THEN
    PERFORM pg_advisory_xact_lock_shared({gate}, last_value::int), set_config('races.passed', 'yes', true)
    FROM {schema}.turn;
  END IF;
  RETURN NULL;
END $$
"""


class HeldCommits:
    """Holds each transaction just before its commit, until every other action has ended or waits for a lock.

    A function that lacks a row lock has then read what the held transaction is about to replace.
    """

    def __init__(self, url: str, schema: str) -> None:
        self._url = url
        self._schema = schema
        self._connection: psycopg.Connection | None = None
        self._turn = 0

    def _connect(self) -> psycopg.Connection:
        connection, schema = psycopg.connect(self._url, autocommit=True), self._schema
        if connection.execute(f"SELECT to_regproc('{schema}.gate')").fetchone() == (None,):
            connection.execute(_GATE.format(schema=schema, gate=GATE))
            for table in ("turnstile", "claim", "cell"):
                connection.execute(
                    f"CREATE CONSTRAINT TRIGGER gate AFTER INSERT OR UPDATE OR DELETE ON {schema}.{table} "
                    f"INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION {schema}.gate()"
                )
        return connection

    def _next_turn(self, connection: psycopg.Connection) -> None:
        """Hold all further commits. The new lock is taken first, so that none can slip through."""
        self._turn += 1
        connection.execute(
            f"SELECT pg_advisory_lock({GATE}, {self._turn}); SELECT setval('{self._schema}.turn', {self._turn})"
        )

    def __call__(self, actions: Sequence[Action]) -> None:
        connection = self._connection = self._connection or self._connect()
        started: list[Future[object]] = []

        def count_blocked() -> int:
            """Wait until no action can go on. Return how many have not ended."""
            while True:
                time.sleep(0.002)
                running = sum(not one.done() for one in started)
                if not running or connection.execute(_BLOCKED).fetchall()[0][0] >= running:
                    return running

        with ThreadPoolExecutor(len(actions)) as threads:
            self._next_turn(connection)
            try:
                for action in actions:
                    started.append(threads.submit(action))
                    count_blocked()
                while count_blocked():
                    self._next_turn(connection)
                    connection.execute(f"SELECT pg_advisory_unlock({GATE}, {self._turn - 1})")
            finally:
                connection.execute("SELECT pg_advisory_unlock_all()")
        for one in started:
            one.result()

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
