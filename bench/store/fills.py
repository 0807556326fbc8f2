"""Measure the fill of a store's node, at a size and at ten times that size: ``python -m bench.store.fills``."""

import argparse
import contextlib
import logging
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis

from holdfast import ShardedStore
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.data.marker import EMPTY, unpack

NAME = "fills"
VALUE = b"v" * 1000
WITHIN_S = 900.0

WIPED = "lost all data"
INTERRUPTED = "lost all data; a program ends after each quarter"
RESTARTED = "restarted, and lacks 1 %"


def measure(case: str, keys: int) -> str:
    """Return a row with the programs, the time and the bytes that it takes until the node votes again."""
    with contextlib.ExitStack() as stack:
        folders = {name: Path(stack.enter_context(tempfile.TemporaryDirectory())) for name in "abc"}
        servers = {
            name: stack.enter_context(RedisServer(folder, "--appendonly", "yes" if name == "c" else "no"))
            for name, folder in folders.items()
        }
        urls = {name: server.url for name, server in servers.items()}
        node = stack.enter_context(redis.Redis.from_url(urls["c"]))
        with ShardedStore(urls, name=NAME, within_s=60) as store:
            store.set_many({f"key:{number}": VALUE for number in range(keys)})
            _wait(lambda: _number(node.dbsize()) >= keys)
        if case == RESTARTED:
            with contextlib.suppress(redis.ConnectionError):
                node.shutdown()
            with ShardedStore(urls, name=NAME, within_s=60, keep=False) as store:
                store.set_many({f"key:{number}": VALUE.upper() for number in range(0, keys, 100)})
            servers["c"].restart()
        else:
            node.flushall()
        received = _received(node)
        began = time.monotonic()
        programs = 0
        while not _votes(node):
            programs += 1
            ends_at = programs * keys // 4 if case == INTERRUPTED and programs < 4 else 2 * keys
            with ShardedStore(urls, name=NAME) as store:
                store.get("key:1")
                _wait(lambda ends_at=ends_at: _votes(node) or _number(node.dbsize()) >= ends_at)  # type: ignore[misc]
        took_s = time.monotonic() - began
        share = (_received(node) - received) / (keys * len(VALUE))
        if _number(node.dbsize()) < keys:
            raise RuntimeError("the node votes without all its keys")
    return f"| {case} | {keys:,} | {programs} | {took_s:.1f} | {share:.2f} |"


def _votes(node: redis.Redis) -> bool:
    data: Any = node.get(f"holdfast:store:{NAME}:node")
    server: Any = node.info("server")
    return data is not None and unpack(data).state != EMPTY and unpack(data).run_id == server["run_id"]


def _received(node: redis.Redis) -> int:
    stats: Any = node.info("stats")
    return int(stats["total_net_input_bytes"])


def _number(reply: Any) -> int:
    return int(reply)


def _wait(is_done: Callable[[], bool]) -> None:
    until = time.monotonic() + WITHIN_S
    while not is_done():
        if time.monotonic() > until:
            raise TimeoutError(f"the node was not filled within {WITHIN_S:.0f} s")
        time.sleep(0.05)


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.store.fills", description=__doc__)
    parser.add_argument("--keys", type=int, default=10_000, help="of 1 KB each, at the smaller size (%(default)s)")
    keys = parser.parse_args().keys
    logging.getLogger("holdfast").setLevel(logging.ERROR)
    print("| the node | keys | programs | seconds until it votes | bytes that it receives, per byte of values |")
    print("| --- | --- | --- | --- | --- |")
    for case in (WIPED, INTERRUPTED, RESTARTED):
        for size in (keys, 10 * keys):
            print(measure(case, size), flush=True)


if __name__ == "__main__":
    main()
