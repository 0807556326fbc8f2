"""Time `status`, the console and a free lock beside many finished keys: ``python -m bench.once.finished_keys redis``.

One real record of `once` is copied in bulk. The commands run in this process, so Python's start is not counted.
"""

import argparse
import contextlib
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import holdfast
from holdfast._commands.cli.status_output import ROWS
from holdfast._commands.console.collector import StatusCollector
from holdfast._commands.status.overview import gather
from holdfast._runtime.threads import drive
from holdfast.lab.servers.redis import RedisServer
from holdfast.sync import Client

from ..common.tables import table
from ..locks.report import brief

ORIGINAL = "order:original"
COPIED_AT_ONCE = 10_000
ROUNDS = 3

_COPY_IN_REDIS = """
for _, key in ipairs(KEYS) do
  local value, ttl = redis.call('DUMP', key), redis.call('PTTL', key)
  for number = ARGV[1], ARGV[2] - 1 do
    redis.call('RESTORE', (key:gsub('original', number)), ttl, value)
  end
end
"""
_NUMBERS = "WITH RECURSIVE numbers (n) AS (SELECT ?1 UNION ALL SELECT n + 1 FROM numbers WHERE n + 1 < ?2)"
_COPY_IN_SQLITE = (
    """INSERT INTO turnstile SELECT replace(address, 'original', n), capacity, announces, load, frontier, wanted
    FROM numbers, turnstile WHERE address = ?3""",
    """INSERT INTO claim
    SELECT replace(turnstile, 'original', n), token, id, weight, since, ends, inbox, owner, payload
    FROM numbers, claim WHERE turnstile = ?3""",
)

type Copy = Callable[[int, int], None]
"""Copies the record of `ORIGINAL` to the keys with a range of numbers."""


@contextlib.contextmanager
def on_redis(folder: Path) -> Iterator[tuple[str, Copy]]:
    import redis

    with RedisServer(folder) as server, redis.Redis.from_url(server.url) as client:
        keys: list[bytes] = []

        def copy(first: int, end: int) -> None:
            if not keys:
                keys.extend(client.scan_iter(f"*once:done:{ORIGINAL}*"))
            client.eval(_COPY_IN_REDIS, len(keys), *keys, first, end)

        yield f"{server.url}?recovery_s=0", copy


@contextlib.contextmanager
def on_sqlite(folder: Path) -> Iterator[tuple[str, Copy]]:
    path = folder / "holdfast.db"

    def copy(first: int, end: int) -> None:
        with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
            for statement in _COPY_IN_SQLITE:
                db.execute(f"{_NUMBERS} {statement}", (first, end, f"0::once:done:{ORIGINAL}"))

    yield f"sqlite://{path}", copy


ENGINES = {"redis": on_redis, "sqlite": on_sqlite}


def median_s(work: Callable[[], object], rounds: int) -> float:
    took_s = []
    for _ in range(rounds):
        began = time.perf_counter()
        work()
        took_s.append(time.perf_counter() - began)
    return statistics.median(took_s)


def console_delay_s(hf: Client) -> float:
    """Return the longest time until the console showed a lock that was taken just after it had listed the names."""
    shown: set[str] = set()

    def publish(kind: str, data: Any) -> None:
        if kind == "locks":
            shown.update(lock["name"] for lock in data["locks"])

    def show(name: str) -> None:
        with hf.lock(name):
            while name not in shown:
                drive(collector.wait())
                drive(collector.round())

    collector = StatusCollector(hf.session, publish)
    drive(collector.round())
    return max(median_s(lambda: show(f"new {len(shown)}"), 1) for _ in range(ROUNDS))


def take_free_lock(hf: Client) -> None:
    with hf.lock("free"):
        pass


def run_short_program(url: str) -> None:
    with holdfast.connect(url) as hf:
        take_free_lock(hf)


def cpu_s(url: str) -> float:
    """Return the processor time of this process and the server. Other load distorts it less than the wall time."""
    if not url.startswith("redis"):
        return time.process_time()
    import redis

    with redis.Redis.from_url(url.partition("?")[0]) as client:
        used: Any = client.info("cpu")
    return time.process_time() + float(used["used_cpu_sys"] + used["used_cpu_user"])


def measure(hf: Client, url: str) -> dict[str, float]:
    before_s = cpu_s(url)
    status_s = median_s(lambda: drive(gather(hf.session, most=ROWS)), ROUNDS)
    return {
        "status, ms": 1e3 * status_s,
        "its CPU, ms": 1e3 * (cpu_s(url) - before_s) / ROUNDS,
        "a new lock on the console, s": console_delay_s(hf),
        "a free lock, µs": 1e6 * median_s(lambda: take_free_lock(hf), 2000),
        "connect, lock and close, ms": 1e3 * median_s(lambda: run_short_program(url), 9),
    }


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.once.finished_keys", description="Time commands beside finished keys.")
    parser.add_argument("engine", choices=ENGINES)
    parser.add_argument("--keys", type=int, default=100_000, help="measure beside none, these, and ten times as many")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as folder,
        ENGINES[options.engine](Path(folder)) as (url, copy),
        holdfast.connect(url) as hf,
    ):
        found = {0: measure(hf, url)}
        hf.once(ORIGINAL).call(lambda: 7)
        for keys in (options.keys, 10 * options.keys):
            for first in range(max(found), keys, COPIED_AT_ONCE):
                copy(first, min(keys, first + COPIED_AT_ONCE))
            if hf.once(f"order:{keys - 1}").call(int) != 7:
                raise RuntimeError("a copy of the record does not count as a finished key")
            found[keys] = measure(hf, url)
    rows = [[f"{keys:,}", *map(brief, figures.values())] for keys, figures in found.items()]
    print(table(["finished keys", *found[0]], rows))


if __name__ == "__main__":
    main()
