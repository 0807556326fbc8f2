"""Measure `Router.call_many` beside a hand-written MGET with failover, on five Redis servers.

``python -m bench.routing.batches`` takes about half a minute.
"""

import argparse
import contextlib
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis

from holdfast import HashRing, Router
from holdfast.lab.servers.redis import RedisServer

from ..common import machine
from ..common.tables import table

NODES = [f"node-{number}" for number in range(5)]
CALLS_PER_ROUND = {1: 200, 10: 50, 100: 30, 10_000: 1}
"""For each number of keys, enough calls for a round of some milliseconds."""

type Pairs = list[tuple[list[str], Any]]


class Cache:
    """Two ways to read many keys through the same connections."""

    def __init__(self, clients: dict[str, redis.Redis]) -> None:
        self.clients = clients
        self.ring = HashRing(list(clients))
        self.router = Router(self.ring, repeatable=True)

    def mget(self, node: str, keys: list[str]) -> Any:
        return self.clients[node].mget(keys)

    def by_router(self, keys: list[str]) -> Pairs:
        return self.router.call_many(keys, self.mget)

    def by_hand(self, keys: list[str]) -> Pairs:
        """Fail over with `locate`. This keeps no record of the nodes' health, and has no deadline or retry budget."""
        failed: set[str] = set()
        replies: Pairs = []
        while keys:
            down = failed.union(self.router.avoided())
            if len(down) == len(self.ring):
                down = failed
            batches = defaultdict(list)
            for key, node in zip(keys, self.ring.locate(keys, exclude=down), strict=True):
                batches[node].append(key)
            keys = []
            for node, batch in batches.items():
                try:
                    replies.append((batch, self.mget(node, batch)))
                except redis.ConnectionError, redis.TimeoutError:
                    failed.add(node)
                    if len(failed) == len(self.ring):
                        raise
                    keys += batch
        return replies


def values_of(pairs: Pairs) -> dict[str, bytes | None]:
    return {key: value for keys, values in pairs for key, value in zip(keys, values, strict=True)}


def processor_us(read: Callable[[list[str]], Pairs], keys: list[str]) -> float:
    calls = CALLS_PER_ROUND[len(keys)]
    began = time.process_time()
    for _ in range(calls):
        values_of(read(keys))
    return (time.process_time() - began) / calls * 1e6


def compare(cache: Cache, count: int, rounds: int) -> list[object]:
    """Return the medians of both ways, and the median of their ratios in paired rounds."""
    keys = [f"user:{number}" for number in range(count)]
    cache.router.call_many(keys, lambda node, group: cache.clients[node].mset({key: key for key in group}))
    times: dict[Callable[[list[str]], Pairs], list[float]] = {cache.by_hand: [], cache.by_router: []}
    for read in times:
        assert values_of(read(keys)) == {key: key.encode() for key in keys}
    for number in range(rounds):
        for read in reversed(times) if number % 2 else times:
            times[read].append(processor_us(read, keys))
    by_hand, by_router = times.values()
    ratio = statistics.median(ours / theirs for ours, theirs in zip(by_router, by_hand, strict=True))
    return [f"{count:,}", round(statistics.median(by_hand)), round(statistics.median(by_router)), f"{ratio:.2f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=31)
    rounds = parser.parse_args().rounds
    print(machine(), end="\n\n")
    with contextlib.ExitStack() as stack:
        folders = {node: Path(stack.enter_context(tempfile.TemporaryDirectory())) for node in NODES}
        servers = {node: stack.enter_context(RedisServer(folder)) for node, folder in folders.items()}
        clients = {
            node: stack.enter_context(redis.Redis.from_url(server.url, socket_timeout=10, socket_connect_timeout=10))
            for node, server in servers.items()
        }
        cache = Cache(clients)
        rows = [["all well", *compare(cache, count, rounds)] for count in CALLS_PER_ROUND]
        servers[NODES[0]].kill()
        while not cache.router.avoided():
            cache.by_router([f"user:{number}" for number in range(100)])
        rows += [["one dead", *compare(cache, count, rounds)] for count in (100, 10_000)]
    print(table(["servers", "keys", "by hand, µs", "call_many, µs", "ratio"], rows))


if __name__ == "__main__":
    main()
