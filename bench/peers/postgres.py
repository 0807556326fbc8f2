"""The lock implementations that `python -m bench locks` compares on a single PostgreSQL server.

Here fsync is off, so no lock waits for the disk. That puts all of them on a par with PostgreSQL's advisory locks, which
live only in memory. The module `postgres_disk` benchmarks a server with fsync on.
"""

import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from holdfast.lab.servers.postgres import PostgresServer, forget_template

from ..server_cost.by_hand import OnPostgres
from . import HOLDFAST, CallPair, Engine, Peer, beside_by_hand, served, tooz

KEY = 4242


@contextlib.contextmanager
def executing(url: str) -> Iterator[Callable[..., Any]]:
    """Yield a function that executes SQL statements over one connection."""
    import psycopg

    with psycopg.connect(url, autocommit=True) as connection:
        yield connection.execute


@contextlib.contextmanager
def advisory(url: str) -> Iterator[Any]:
    """Yield a lock that calls PostgreSQL's ``pg_advisory_lock`` and ``pg_advisory_unlock`` through psycopg. It has no
    TTL: it is held until it is released or the connection closes.
    """
    with executing(url) as ask:
        yield CallPair(
            lambda: ask("SELECT pg_advisory_lock(%s)", (KEY,)), lambda: ask("SELECT pg_advisory_unlock(%s)", (KEY,))
        )


@contextlib.contextmanager
def _floor(url: str) -> Iterator[Any]:
    with executing(url) as ask:
        ask("CREATE TABLE IF NOT EXISTS bench (name text PRIMARY KEY, holder int) WITH (fillfactor = 50)")
        ask("INSERT INTO bench VALUES ('x', 0) ON CONFLICT DO NOTHING")
        update = "UPDATE bench SET holder = %s WHERE name = 'x'"
        yield CallPair(lambda: ask(update, (1,)), lambda: ask(update, (0,)))


@contextlib.contextmanager
def _statements(url: str) -> Iterator[Callable[[], Counter[str]]]:
    """Start counting the SQL statements that the server executes. Yield a function that stops
    counting and returns the total.

    The extension pg_stat_statements does the counting. Its tracking is turned on only for that time.
    """
    with executing(url) as ask:

        def count(which: str) -> None:
            ask(f"ALTER SYSTEM SET pg_stat_statements.track = '{which}'")
            ask("SELECT pg_reload_conf()")
            time.sleep(0.1)  # until all sessions have loaded the setting

        ask("CREATE EXTENSION IF NOT EXISTS pg_stat_statements")
        count("top")
        ask("SELECT pg_stat_statements_reset()")

        def end() -> Counter[str]:
            found = ask("SELECT sum(calls) FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat_statements%'")
            count("none")
            return Counter({"": int(found.fetchone()[0])})

        yield end


def _value(url: str, statement: str) -> Any:
    with executing(url) as ask:
        return ask(statement).fetchone()[0]


def _used_bytes(url: str) -> int:
    with executing(url) as ask:
        ask("VACUUM FULL")
        return int(ask("SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables").fetchone()[0])


@contextlib.contextmanager
def _serve() -> Iterator[str]:
    with served(lambda folder: PostgresServer(folder, "shared_preload_libraries=pg_stat_statements")) as url:
        with executing(url) as ask:
            ask("ALTER SYSTEM SET pg_stat_statements.track = 'none'")
            ask("SELECT pg_reload_conf()")
        yield url
    forget_template()


DISK = {
    "on": "a commit waits for the disk (`fsync = on`)",
    "off": "nothing forced to the disk (`fsync = off`)",
}


def _version(url: str) -> str:
    """Return the version of the PostgreSQL server, and whether it syncs to disk."""
    return f"PostgreSQL {_value(url, 'SHOW server_version').split()[0]}, {DISK[_value(url, 'SHOW fsync')]}"


ENGINE = Engine(
    "postgres",
    "PostgreSQL",
    _serve,
    (
        Peer("floor", _floor, use="pair", baseline=True),
        *HOLDFAST,
        Peer("advisory lock", advisory, fair=True),
        Peer("tooz", tooz, fair=True),
    ),
    "floor",
    "two bare `UPDATE`s of one row by psycopg: the least that a lock costs which outlives its connection",
    _version,
    _statements,
    disturbs=True,
    compares_queues=True,
    settle_s=2.5,  # a client of holdfast opens its second connection only once it has been busy for a while
    by_name=beside_by_hand(OnPostgres),
    used_bytes=_used_bytes,
)
