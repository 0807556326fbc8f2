"""Measure what must stay bounded in a store, at a size and at ten times that size: ``python -m bench.store.sizes``.

These are the memory of the hints for a dead node, and the time and the client's memory of `set_many` and `get_many`.
"""

import argparse
import contextlib
import logging
import tempfile
import time
import tracemalloc
from collections.abc import Callable, Generator
from pathlib import Path

import redis

from holdfast import ShardedStore
from holdfast.lab.servers.redis import RedisServer

KINDS: dict[str, Callable[..., ShardedStore]] = {"strict": ShardedStore, "cache": ShardedStore.cache}

HINTED = ((100_000, 100), (400, 5000))
"""The bytes of each value and the number of writes, at the smaller size."""

CALLS = ((100, 5000), (1_000_000, 20))
"""The bytes of each value and the number of keys, at the smaller size."""


@contextlib.contextmanager
def _store(kind: str, nodes: int) -> Generator[tuple[ShardedStore, list[RedisServer]]]:
    with contextlib.ExitStack() as stack:
        folders = [Path(stack.enter_context(tempfile.TemporaryDirectory())) for _ in range(nodes)]
        servers = [stack.enter_context(RedisServer(folder)) for folder in folders]
        store = stack.enter_context(KINDS[kind](_urls(servers), name="sizes"))
        store.set("first", b"")
        yield store, servers


def _urls(servers: list[RedisServer]) -> dict[str, str]:
    return {f"n{number}": server.url for number, server in enumerate(servers)}


def hints(kind: str, value_bytes: int, writes: int) -> str:
    """Return a row with the hints of the node that has the most, after ``writes`` while one node of four is dead."""
    with _store(kind, 4) as (store, (dead, *others)):
        dead.kill()
        store.set_many({f"noticed:{number}": b"" for number in range(20)})
        value = bytes(value_bytes)
        store.set_many({f"key:{number}": value for number in range(writes)})
        count, size = max(map(_hints_on, others))
    return f"| {kind} | {writes:,} of {value_bytes:,} B | {count:,} | {size / 1e6:.2f} |"


def _hints_on(server: RedisServer) -> tuple[int, int]:
    key = "holdfast:store:sizes:hints:n0"
    with redis.Redis.from_url(server.url) as client:
        return client.execute_command("HLEN", key), client.execute_command("MEMORY USAGE", key, "SAMPLES", 0) or 0


def calls(kind: str, value_bytes: int, keys: int) -> str:
    """Return a row with the time and the memory of one `set_many` and one `get_many`."""
    value = bytes(value_bytes)
    values = {f"key:{number}": value for number in range(keys)}
    with _store(kind, 3) as (store, servers):
        began = time.perf_counter()
        store.set_many(values)
        written_at = time.perf_counter()
        found = store.get_many(values)
        read_s = time.perf_counter() - written_at
        assert found == values
        del found
        # Tracing slows a call several times, so the memory is measured apart, with a longer timeout.
        with KINDS[kind](_urls(servers), name="sizes", within_s=30.0) as traced:
            traced.get("first")
            write_mb = _peak_mb(lambda: traced.set_many(values))
            read_mb = _peak_mb(lambda: traced.get_many(values))
    figures = f"{written_at - began:.2f} | {write_mb:.0f} | {read_s:.2f} | {read_mb:.0f}"
    return f"| {kind} | {keys:,} of {value_bytes:,} B | {figures} |"


def _peak_mb(call: Callable[[], object]) -> float:
    """Return the peak memory of a call, beside its arguments and its result."""
    tracemalloc.start()
    result = call()
    with_result, peak = tracemalloc.get_traced_memory()
    del result
    without_result, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return (peak - (with_result - without_result)) / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", choices=("hints", "calls"), help="measure only this part")
    part = parser.parse_args().part
    logging.disable(logging.WARNING)  # about the dead node
    if part != "calls":
        _table("| store | writes | hints on one node | their MB |", hints, HINTED)
    if part != "hints":
        _table("| store | values | set_many: s | peak MB | get_many: s | peak MB beside the result |", calls, CALLS)


def _table(head: str, row: Callable[[str, int, int], str], sizes: tuple[tuple[int, int], ...]) -> None:
    print(f"\n{head}\n{'| --- ' * (head.count('|') - 1)}|")
    for kind in KINDS:
        for value_bytes, count in sizes:
            for factor in (1, 10):
                print(row(kind, value_bytes, count * factor), flush=True)


if __name__ == "__main__":
    main()
