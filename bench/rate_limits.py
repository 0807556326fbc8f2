"""What a full rate limit costs Redis while its permits expire, beside the moving window of ``limits``.

``python -m bench.rate_limits [--calls 10000] [--per-s 60]``

Both limits are filled at an even pace for one period. Then they take turns at twice that pace, so that about half of
the calls are refused, and ask for the time to retry after each refusal.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import redis

import holdfast
from holdfast.lab.servers.redis import RedisServer

from .common import machine, serving
from .common.tables import table

SAMPLES = 1000


def paced(count: int, every_s: float) -> Iterator[None]:
    started = time.monotonic()
    for number in range(count):
        time.sleep(max(0.0, started + number * every_s - time.monotonic()))
        yield


def timed(admin: Any, call: Callable[[], object]) -> tuple[object, int]:
    """Return the result of ``call``, and the microseconds that Redis has spent in scripts meanwhile."""
    admin.config_resetstat()
    result = call()
    return result, sum(stats["usec"] for name, stats in admin.info("commandstats").items() if "eval" in name)


def main() -> None:
    import limits

    parser = argparse.ArgumentParser(prog="bench.rate_limits", description="Measure what a rate limit costs Redis.")
    parser.add_argument("--calls", type=int, default=10_000)
    parser.add_argument("--per-s", type=int, default=60)
    options = parser.parse_args()
    every_s = options.per_s / options.calls
    times_us: dict[tuple[str, str], list[int]] = defaultdict(list)
    with contextlib.ExitStack() as stack:
        url = stack.enter_context(serving(RedisServer)).url
        admin = stack.enter_context(redis.Redis.from_url(url))
        limit = stack.enter_context(holdfast.connect(url)).rate_limit("api", options.calls, options.per_s)
        window = limits.strategies.MovingWindowRateLimiter(limits.storage.RedisStorage(url))
        item = limits.RateLimitItemPerSecond(options.calls, options.per_s)
        subjects: dict[str, tuple[Callable[[], object], Callable[[], object]]] = {
            "holdfast": (limit.take, limit.retry_after_s),
            "limits": (partial(window.hit, item), partial(window.get_window_stats, item)),
        }
        for _ in paced(options.calls, every_s):
            for take, _retry_after in subjects.values():
                take()
        for _ in paced(min(SAMPLES, options.calls), every_s / 2):
            for name, (take, retry_after) in subjects.items():
                is_granted, time_us = timed(admin, take)
                times_us[name, "grant" if is_granted else "refusal"].append(time_us)
                if not is_granted:
                    times_us[name, "time to retry"].append(timed(admin, retry_after)[1])
    rows = []
    for call in ("grant", "refusal", "time to retry"):
        ours, theirs = (statistics.median(times_us[name, call] or [float("nan")]) for name in subjects)
        rows.append(
            [call, str(len(times_us["holdfast", call])), f"{ours:.0f}", f"{theirs:.0f}", f"{ours / theirs:.1f}"]
        )
    print(machine(), table(["median µs in scripts", "samples", "holdfast", "limits", "ratio"], rows), sep="\n\n")


if __name__ == "__main__":
    main()
