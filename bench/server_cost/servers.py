"""Start servers for a benchmark, and provide functions that read their CPU time and how many bytes they wrote."""

import contextlib
import re
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple
from urllib.request import urlopen

from holdfast.lab.servers import ServerProcess
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.zookeeper import ZooKeeperServer

from ..common import serving
from ..common.server_time import cpu_s, processes_of
from ..peers.postgres import executing
from ..peers.redis import command_times
from .by_hand import ByHand, OnEtcd, OnPostgres, OnRedis, OnSqlite, OnZooKeeper


class Measured(NamedTuple):
    """A running server's URL, with functions that read how much CPU time it has used and how much it has written."""

    url: str
    cpu_us: Callable[[], float]
    written: Callable[[], float]
    """Returns how many bytes the server has written to its write-ahead log so far."""
    in_scripts_us: Callable[[], float] | None = None
    """Returns how many microseconds Redis has spent running Lua scripts so far.

    Renewing a lease and writing a value run entirely in scripts, both in holdfast and in the hand-written code.
    """


def cpu_us(server: ServerProcess) -> Callable[[], float]:
    """Return a function that reads the processor time of a server, in microseconds."""
    return lambda: 1e6 * cpu_s(processes_of(server))


@contextlib.contextmanager
def _redis() -> Iterator[Measured]:
    with serving(lambda folder: RedisServer(folder, "--appendonly", "yes", "--appendfsync", "no")) as server:

        def written() -> float:
            found = re.search(rb"aof_current_size:(\d+)", server.command("INFO", "persistence"))
            assert found
            return float(found[1])

        def in_scripts_us() -> float:
            return command_times(server.url).get("evalsha", (0, 0.0))[1]

        yield Measured(server.url, cpu_us(server), written, in_scripts_us)


@contextlib.contextmanager
def _postgres() -> Iterator[Measured]:
    # Turn off autovacuum and full-page writes. Their CPU time and log bytes would distort the measurement.
    with (
        serving(lambda folder: PostgresServer(folder, "autovacuum=off", "full_page_writes=off")) as server,
        executing(server.url) as ask,
    ):

        def written() -> float:
            return float(ask("SELECT pg_current_wal_insert_lsn() - '0/0'").fetchone()[0])

        ask("SELECT 1")
        yield Measured(server.url, cpu_us(server), written)


@contextlib.contextmanager
def _etcd() -> Iterator[Measured]:
    with serving(EtcdServer) as server:

        def written() -> float:
            with urlopen(f"http://{server.address}/metrics") as reply:
                found = re.search(r"^etcd_disk_wal_write_bytes_total (\S+)$", reply.read().decode(), re.MULTILINE)
            return float(found[1]) if found else 0.0

        yield Measured(server.url, cpu_us(server), written)


@contextlib.contextmanager
def _zookeeper() -> Iterator[Measured]:
    # ZooKeeper pads its transaction log with zeros in advance. A small preAllocSize leaves less padding to read.
    with serving(
        lambda folder: ZooKeeperServer(folder, "maxSessionTimeout=120000\n", "-Dzookeeper.preAllocSize=64")
    ) as server:

        def written() -> float:
            logs = (server.folder / "version-2").glob("log.*")
            return float(sum(len(log.read_bytes().rstrip(b"\0")) for log in logs))

        yield Measured(server.new_url(), cpu_us(server), written)


@contextlib.contextmanager
def _sqlite() -> Iterator[Measured]:
    """Yield a temporary SQLite database, with functions that read the CPU time used and the bytes written.

    SQLite runs inside this process. The CPU time therefore includes Python code, for holdfast
    and hand-written locks alike.
    """

    def written() -> float:
        return float(Path("/proc/self/io").read_text().split("wchar: ")[1].split()[0])

    with tempfile.TemporaryDirectory() as folder:
        yield Measured(f"sqlite:///{folder}/locks.db", lambda: time.process_time() * 1e6, written)


class Kind(NamedTuple):
    """A type of server to benchmark: how to start it, and how to create the hand-written
    locks to compare holdfast with.
    """

    title: str
    serve: Callable[[], AbstractContextManager[Measured]]
    by_hand: Callable[[str], ByHand]


KINDS: Mapping[str, Kind] = {
    "redis": Kind("Redis", _redis, OnRedis),
    "postgres": Kind("PostgreSQL", _postgres, OnPostgres),
    "etcd": Kind("etcd", _etcd, OnEtcd),
    "zookeeper": Kind("ZooKeeper", _zookeeper, OnZooKeeper),
    "sqlite": Kind("SQLite", _sqlite, OnSqlite),
}
