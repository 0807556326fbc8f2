"""Measure how a server's work grows with the number of clients that wait for one lock.

Two operations are measured: one more client joins the queue, and the lock passes to the next waiter. The costs come
from statistics that the server reports.

``python -m bench.hand_overs.herd [ENGINE …]`` prints a table for each named engine, or for all of them.
"""

import asyncio
import contextlib
import functools
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping

from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from tests.support.herd import (
    WITH_STATEMENTS,
    Costs,
    Read,
    etcd_says,
    herd,
    postgres_says,
    redis_says,
    sqlite_says,
    zookeeper_says,
)

from ..common import machine, serving

SAMPLE = 200
"""How many operations of each kind are measured at each queue length: a client joins the lock's queue, or the lock
passes to the next waiter.
"""

type Placed = contextlib.AbstractContextManager[tuple[str, Read]]


@contextlib.contextmanager
def _redis() -> Iterator[tuple[str, Read]]:
    with serving(RedisServer) as server:
        yield server.url, functools.partial(redis_says, server)


@contextlib.contextmanager
def _sqlite() -> Iterator[tuple[str, Read]]:
    with tempfile.TemporaryDirectory() as folder, sqlite_says() as read:
        yield f"sqlite:///{folder}/herd.db", read


@contextlib.contextmanager
def _postgres() -> Iterator[tuple[str, Read]]:
    with serving(lambda folder: PostgresServer(folder, WITH_STATEMENTS)) as server:
        yield server.url, functools.partial(postgres_says, server)


@contextlib.contextmanager
def _zookeeper() -> Iterator[tuple[str, Read]]:
    with serving(ZooKeeperServer) as server:
        yield f"{server.new_url()}?session_timeout_s=60", functools.partial(zookeeper_says, server)


@contextlib.contextmanager
def _etcd() -> Iterator[tuple[str, Read]]:
    with serving(EtcdServer) as server:
        yield server.url, functools.partial(etcd_says, server)


FAR = (10, 100, 1_000, 10_000)
NEAR = (10, 100, 1_000, 3_000)
"""The numbers of waiting clients to test on engines where each new waiter reads the lock's whole queue. There, 10,000
waiters would take minutes.
"""

ENGINES: Mapping[str, tuple[Callable[[], Placed], tuple[int, ...], float | None]] = {
    "redis": (_redis, FAR, 120.0),
    "sqlite": (_sqlite, FAR, 120.0),
    "postgres": (_postgres, FAR, 120.0),
    "zookeeper": (_zookeeper, NEAR, None),
    "etcd": (_etcd, NEAR, 120.0),
}


def table(name: str, rows: Mapping[int, tuple[Costs, Costs]]) -> str:
    """Return a Markdown table of the server's costs on the engine ``name``, with a row for each number of
    clients waiting for a lock.

    A row shows the cost of passing the lock to the next waiter, and of adding one more waiter. Each cost is also shown
    as a multiple of the cost with the fewest waiters.
    """
    least = rows[min(rows)]
    columns = list(least[1])
    head = [f"{what}: {column}" for what in ("hand-over", "arrival") for column in columns]
    lines = [f"### {name}", "", "| n | " + " | ".join(head) + " |", "| ---: |" + " ---: |" * len(head)]
    for n, (arrival, hand_over) in rows.items():
        cells = [
            f"{costs[column]:.1f} (× {costs[column] / (base[column] or 1):.1f})"
            for costs, base in ((hand_over, least[1]), (arrival, least[0]))
            for column in columns
        ]
        lines.append(f"| {n} | " + " | ".join(cells) + " |")
    return "\n".join(lines) + "\n"


def main(*names: str) -> str:
    """Benchmark long lock queues on the engines ``names``, or on all engines if none is given. Return a Markdown
    table of server costs for each.
    """
    parts = []
    for name in names or ENGINES:
        placed, sizes, ttl_s = ENGINES[name]
        rows = {}
        for n in sizes:
            with placed() as (url, read):
                rows[n] = asyncio.run(herd(url, n, SAMPLE, read, ttl_s))
        parts.append(table(name, rows))
    return "\n".join(parts)


if __name__ == "__main__":
    print(machine() + "\n\n" + main(*sys.argv[1:]))
