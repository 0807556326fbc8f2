"""The lock implementations that `python -m bench locks` compares on a single MySQL or MariaDB server.

Here commits do not wait for the disk, just as MySQL's in-memory GET_LOCK never does. The module `mysql_disk` benchmarks
a server whose commits do wait.
"""

import contextlib
import functools
import os
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlsplit

from holdfast.lab.servers.mysql import MySqlServer

from . import HOLDFAST, CallPair, Engine, Peer, difference, java, served, tooz

SET_UP = (
    "SET GLOBAL max_connections = 500",
    "CREATE TABLE bench (name VARCHAR(64) PRIMARY KEY, holder INT, ends DATETIME(3))",
    "INSERT INTO bench VALUES ('x', NULL, NULL)",
    "CREATE TABLE shedlock (name CHAR(64) PRIMARY KEY, lock_until DATETIME(3), locked_at DATETIME(3), locked_by TEXT)",
)
TAKE = (
    "UPDATE bench SET holder = %s, ends = NOW(3) + INTERVAL 15 SECOND"
    " WHERE name = 'x' AND (holder IS NULL OR ends < NOW(3))"
)
GIVE_BACK = "UPDATE bench SET holder = NULL WHERE name = 'x' AND holder = %s"


@contextlib.contextmanager
def cursor_at(url: str) -> Iterator[Any]:
    """Yield a cursor of PyMySQL that commits each statement."""
    import pymysql

    where = urlsplit(url)
    address = {"host": where.hostname, "port": where.port, "user": where.username, "database": where.path[1:]}
    with pymysql.connect(**address, autocommit=True) as connection, connection.cursor() as cursor:
        yield cursor


@contextlib.contextmanager
def _named_lock(url: str) -> Iterator[Any]:
    with cursor_at(url) as cursor:
        yield CallPair(
            lambda: cursor.execute("SELECT GET_LOCK('bench', 3600)"),
            lambda: cursor.execute("SELECT RELEASE_LOCK('bench')"),
        )


@contextlib.contextmanager
def _polled_row(poll_s: float, url: str) -> Iterator[Any]:
    """Yield a lock that is one row with an owner. A waiter tries again every ``poll_s`` seconds."""
    owner = (os.getpid(),)
    with cursor_at(url) as cursor:

        def acquire() -> None:
            while not cursor.execute(TAKE, owner):
                time.sleep(poll_s)

        yield CallPair(acquire, lambda: cursor.execute(GIVE_BACK, owner))


def _last_value(url: str, statement: str) -> Any:
    with cursor_at(url) as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[-1]


def serve(*, waits_for_disk: bool) -> Callable[[], contextlib.AbstractContextManager[str]]:
    """Return a function that starts a MySQL server for the benchmark. Use it as ``with function() as url:``.

    The server has the tables that the compared lock libraries need. ``waits_for_disk`` says whether each
    commit is flushed to disk.
    """

    @contextlib.contextmanager
    def started() -> Iterator[str]:
        with served(MySqlServer) as url:
            with cursor_at(url) as cursor:
                for statement in (*SET_UP, f"SET GLOBAL innodb_flush_log_at_trx_commit = {int(waits_for_disk)}"):
                    cursor.execute(statement)
            yield url

    return started


def _version(url: str) -> str:
    version = _last_value(url, "SELECT VERSION()")
    flush = _last_value(url, "SELECT @@innodb_flush_log_at_trx_commit")
    disk = "a commit waits for the disk" if flush == 1 else "no commit waits for the disk"
    name = "MariaDB" if "MariaDB" in version else "MySQL"
    return f"{name} {version.partition('-')[0]}, {disk} (`innodb_flush_log_at_trx_commit = {flush}`)"


ENGINE = Engine(
    "mysql",
    "MySQL",
    serve(waits_for_disk=False),
    (
        Peer("floor", functools.partial(_polled_row, 0.001), use="pair", baseline=True),
        *HOLDFAST,
        Peer("GET_LOCK", _named_lock, fair=True),
        Peer("a row, 1 ms", functools.partial(_polled_row, 0.001), use="contended"),
        Peer("tooz", tooz),
        Peer(f"ShedLock, 10 ms, {java.JVMS} JVMs", java.command("ShedLock"), "java"),
    ),
    "floor",
    "two bare `UPDATE`s of one row by PyMySQL; *a row* is the same as a lock that is polled for",
    _version,
    lambda url: difference(lambda: int(_last_value(url, "SHOW GLOBAL STATUS LIKE 'Questions'"))),
)
