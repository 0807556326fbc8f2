"""Measures the hit rate of a full cache with and without repairs: ``python -m bench.store.hit_rate [POLICY …]``.

The caches of a policy run side by side, and get the same reads. A miss is followed by a write. CONFIG is forbidden.
"""

import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from random import Random

import holdfast
from holdfast.lab.servers.redis import RedisServer

POLICIES = [f"{keys}-{order}" for keys in ("allkeys", "volatile") for order in ("lru", "lfu", "random")]
VALUE = b"x" * 3500
HOT_KEYS = 800
COLD_KEYS = 100_000
BATCH = 20
BATCHES = 100
WARM_UP_TURNS = 5
TURNS = 6


def start_cache(stack: ExitStack, policy: str) -> holdfast.ShardedStore:
    options = "--maxmemory", "8mb", "--maxmemory-policy", policy, "--rename-command", "CONFIG", "HIDDEN"
    folders = [Path(stack.enter_context(tempfile.TemporaryDirectory())) for _ in range(3)]
    urls = [stack.enter_context(RedisServer(folder, *options)).url for folder in folders]
    return stack.enter_context(holdfast.ShardedStore.cache(urls, within_s=20))


def use(cache: holdfast.ShardedStore, turn: int) -> float:
    """Do the reads of one turn, four fifths of them on hot keys, and return the hit rate."""
    random = Random(turn)
    hits = 0
    for _ in range(BATCHES):
        keys = [str(random.randrange(HOT_KEYS if random.random() < 0.8 else COLD_KEYS)) for _ in range(BATCH)]
        found = cache.get_many(keys)
        hits += sum(key in found for key in keys)
        cache.set_many({key: VALUE for key in keys if key not in found}, ttl_s=86400)
    return hits / (BATCH * BATCHES)


def measure(policy: str) -> str:
    with ExitStack() as stack:
        plain = start_cache(stack, policy)
        repaired = start_cache(stack, policy)
        admin = holdfast.StoreAdmin(None, repaired.map().name, map=repaired.map())
        rates: list[tuple[float, float]] = []
        failures = 0
        for turn in range(WARM_UP_TURNS + TURNS):
            time.sleep(1)  # Redis counts idle time in seconds
            try:
                if turn >= WARM_UP_TURNS:
                    admin.repair()
            except holdfast.Unavailable:
                failures += 1
            rates.append((use(plain, turn), use(repaired, turn)))
    without, with_repairs = (sum(column) / TURNS for column in zip(*rates[WARM_UP_TURNS:], strict=True))
    return f"{policy}: {without:.1%} without repairs, {with_repairs:.1%} with them; {failures} repairs failed"


if __name__ == "__main__":
    for chosen in sys.argv[1:] or POLICIES:
        print(measure(chosen), flush=True)
