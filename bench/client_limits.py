"""Time the locks on Redis that the client's Python limits, and parts of them: ``python -m bench.client_limits``.

A part shows what would be left if all other work cost nothing. The rows of a table take turns in each round.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import socket
import statistics
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Any
from urllib.parse import urlsplit

import redis
import redis.asyncio

from holdfast import aio, sync
from holdfast._runtime.blocks import entering
from holdfast._util import descriptors
from holdfast.engines.redis.engine import RedisEngine
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Claim, Turnstile
from holdfast.sync.threads import block_exit

from .common import serving
from .overhead import ByHand, Packed
from .placement_timing import table
from .report import brief, ratio

TASKS = 100

_NAMES = map("order:{}".format, itertools.count(1_000_000))

Run = Callable[[int], object]
"""Acquires and releases a lock so many times."""


def compare(title: str, rows: dict[str, tuple[Run, int]], rounds: int) -> str:
    """Time each row with its count of pairs, after a round that warms up. Return the table."""
    wall: dict[str, list[float]] = {name: [] for name in rows}
    cpu: dict[str, list[float]] = {name: [] for name in rows}
    for number, (name, (run, count)) in itertools.product(range(rounds + 1), rows.items()):
        started, cpu_s = time.perf_counter(), time.process_time()
        run(count)
        if number:
            wall[name].append((time.perf_counter() - started) / count * 1e6)
            cpu[name].append((time.process_time() - cpu_s) / count * 1e6)

    def cells(times: dict[str, list[float]], name: str) -> list[str]:
        first = next(iter(times.values()))
        slower = ratio(times[name], first).median
        return [brief(statistics.median(times[name])), brief(slower) if slower >= 1 else f"1 / {brief(1 / slower)}"]

    body = [[name, *cells(wall, name), *cells(cpu, name)] for name in rows]
    return f"### {title}\n\n" + table(["", "µs", "× the first", "CPU µs", "× the first"], body)


def blocks(lock: AbstractContextManager[Any]) -> Run:
    def run(count: int) -> None:
        for _ in range(count):
            with lock:
                pass

    return run


def calls(pair: Callable[[], object]) -> Run:
    def run(count: int) -> None:
        for _ in range(count):
            pair()

    return run


class EmptyBlock:
    """Does nothing, but learns of its block's end even if a time limit skips ``__exit__``, as every lock does."""

    def __enter__(self) -> None:
        entering(self).begin(self, self)

    def _exit(self, entry: object, error: object) -> None: ...

    @block_exit
    def __exit__(self, *error: object) -> None: ...


def kept_lease(url: str, rounds: int) -> str:
    with redis.Redis.from_url(url) as peer, sync.connect(url) as hf:
        rows = {
            "redis-py, a free lock": (blocks(peer.lock("peer", timeout=15)), 50),
            "holdfast": (blocks(hf.lock("kept", sticky=True)), 2000),
            "part: an empty block whose exit is sure": (blocks(EmptyBlock()), 2000),
        }
        return compare("A sticky lock, taken again", rows, rounds)


def free_lock(url: str, rounds: int) -> str:
    parts, packed = urlsplit(url), Packed("")
    address = parts.hostname, parts.port or 6379
    with (
        socket.create_connection(address) as bare,
        socket.create_connection(address, timeout=5) as timed,
        sync.connect(url) as hf,
    ):
        by_hand = ByHand(timed, packed)

        def checked() -> None:
            descriptors.check()
            by_hand.pair()
            descriptors.check()

        def requests() -> None:
            claim = Claim(hf.session.new_id(), 1, 15.0, link.inbox, "by hand")
            link.call(engine.enter(turnstile, claim, False), 5)
            link.call(engine.leave(turnstile, claim.id, False), 5)

        engine, link, turnstile = hf.session.engine, hf.session.runtime.link, Turnstile("lock", "requests", 1)
        rows = {
            "the bare wire": (calls(ByHand(bare, packed).pair), 100),
            "holdfast": (blocks(hf.lock("free")), 100),
            "part: the wire, with timeouts and checks of descriptors": (calls(checked), 100),
            "part: its two requests, without a lease": (calls(requests), 100),
        }
        return compare("A free lock", rows, rounds)


def in_tasks(runner: asyncio.Runner, pair: Callable[[str], Awaitable[None]]) -> Run:
    async def work(count: int) -> None:
        for name in itertools.islice(_NAMES, count):
            await pair(name)

    async def run(count: int) -> None:
        await asyncio.gather(*(work(count // TASKS) for _ in range(TASKS)))

    return lambda count: runner.run(run(count))


def many_tasks(url: str, rounds: int) -> str:
    peer, hf, engine = redis.asyncio.Redis.from_url(url), aio.connect(url), RedisEngine(url)

    async def theirs(name: str) -> None:
        async with peer.lock(name, timeout=15):
            pass

    async def ours(name: str) -> None:
        async with hf.lock(name):
            pass

    async def requests(name: str) -> None:
        link, turnstile = hf.session.runtime.link, Turnstile("lock", name, 1)
        await link.call(engine.enter(turnstile, Claim(name, 1, 15.0, link.inbox, "by hand"), False), 5)
        await link.call(engine.leave(turnstile, name, False), 5)

    with asyncio.Runner() as runner:
        rows = {
            "redis.asyncio": (in_tasks(runner, theirs), 5 * TASKS),
            "holdfast.aio": (in_tasks(runner, ours), 10 * TASKS),
            "part: its two requests, without a lease": (in_tasks(runner, requests), 10 * TASKS),
        }
        try:
            return compare(f"{TASKS} tasks, a new name for each lock", rows, rounds)
        finally:
            runner.run(hf.aclose())
            runner.run(peer.connection_pool.disconnect())


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.client_limits", description="Time locks that Python limits.")
    parser.add_argument("--rounds", type=int, default=25)
    rounds = parser.parse_args().rounds
    with serving(RedisServer) as server:
        for section in (kept_lease, free_lock, many_tasks):
            print(section(server.url, rounds))


if __name__ == "__main__":
    main()
