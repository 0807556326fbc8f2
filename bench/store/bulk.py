"""Measure how long it takes to copy the keys of one Redis server into a store, and to scan the keys of the store."""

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
    """How many seconds it took to import ``keys`` keys from a Redis server into holdfast's store, and to scan them.

    ``import_s`` includes reading all keys again to verify them, and ``imported`` is the number that matched.
    ``scanned`` is the number of keys that the scan found. For comparison, ``plain_scan_s`` is how long redis-py took
    to scan the original server.
    """

    keys: int
    imported: int
    scanned: int
    import_s: float
    scan_s: float
    plain_scan_s: float


def measure(store: ShardedStore, keys: Sequence[str]) -> Bulk:
    """Measure how long it takes to import ``keys`` into the empty ``store``, and then to scan the store.

    The keys are imported from a temporary Redis server, which this function starts and fills.
    """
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
