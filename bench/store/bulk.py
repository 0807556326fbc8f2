"""Measure how long it takes to copy the keys of one Redis server into a store, and to scan the keys of the store."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

from holdfast import ShardedStore
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.client.importing import import_redis
from holdfast.store.client.redis_source import RedisSource

BATCH = 10_000
VALUE = b"v" * 100


class Bulk(NamedTuple):
    """How many seconds some work on all ``keys`` took.

    ``import_s`` includes the check, for which all keys are read again. ``plain_scan_s`` is redis-py's scan of the one
    server from which they came. ``imported`` and ``scanned`` are the keys that the check and the scan found.
    """

    keys: int
    imported: int
    scanned: int
    import_s: float
    scan_s: float
    plain_scan_s: float


def measure(store: ShardedStore, keys: Sequence[str]) -> Bulk:
    """Copy these keys from one Redis server into an empty store, and scan them there."""
    import redis

    with (
        tempfile.TemporaryDirectory() as folder,
        RedisServer(Path(folder)) as old,
        redis.Redis(port=old.port) as client,
        closing(RedisSource(old.url)) as source,
    ):
        for start in range(0, len(keys), BATCH):
            client.mset(dict.fromkeys(keys[start : start + BATCH], VALUE))
        import_s, report = _timed(lambda: import_redis(store, source))
        scan_s, scanned = _timed(lambda: sum(1 for _ in store.scan()))
        plain_scan_s, _ = _timed(lambda: sum(1 for _ in client.scan_iter(count=500)))
    return Bulk(len(keys), report.last.same, scanned, import_s, scan_s, plain_scan_s)


def _timed(work: Callable[[], Any]) -> tuple[float, Any]:
    began = time.perf_counter()
    result = work()
    return time.perf_counter() - began, result
