"""What a rate limit costs Redis, beside the moving window of ``limits``.

``python -m bench.rate_limits [--calls 10000] [--per-s 60]``

There are two loads. In both, the libraries take turns, and go first equally often: the first call after a pause finds
the server's caches cold.

- *Without pauses*, each library makes batches of calls that are all granted, while earlier permits expire.
- *At the limit*, both limits are filled at an even pace for one period. Then they are called at twice that pace, so
  that about half of the calls are refused, and ask for the time to retry after each refusal.
"""

import argparse
import contextlib
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

import holdfast
from holdfast.lab.servers.redis import RedisServer

from .common import in_turns, machine, server_time, serving
from .common.tables import table

SAMPLES = 4000
ROUNDS = 200
BATCH = 100
NEVER_REACHED = 1_000_000

type Times = dict[str, list[float]]
"""The server's microseconds for one kind of call, by library."""


class Limit(NamedTuple):
    take: Callable[[], object]
    retry_after: Callable[[], object]


@contextlib.contextmanager
def both_limits(url: str, calls: int, per_s: int) -> Iterator[dict[str, Limit]]:
    import limits

    window = limits.strategies.MovingWindowRateLimiter(limits.storage.RedisStorage(url))
    item = limits.RateLimitItemPerSecond(calls, per_s)
    with holdfast.connect(url) as client:
        limit = client.rate_limit(f"api:{calls}", calls, per_s)
        yield {
            "holdfast": Limit(limit.take, limit.retry_after_s),
            "limits": Limit(partial(window.hit, item), partial(window.get_window_stats, item)),
        }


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


def without_pauses(server: RedisServer, rounds: int) -> Times:
    """Return the server's processor time for a grant, in each round."""
    processes = server_time.processes_of(server)
    times: Times = defaultdict(list)
    with both_limits(server.url, NEVER_REACHED, 1) as subjects:
        for number in range(rounds):
            for name, limit in in_turns(subjects, number):
                before_s = server_time.cpu_s(processes)
                for _ in range(BATCH):
                    limit.take()
                times[name].append((server_time.cpu_s(processes) - before_s) / BATCH * 1e6)
    return times


def at_the_limit(server: RedisServer, calls: int, per_s: int) -> dict[str, Times]:
    """Return the time in scripts of each sample, by the kind of call."""
    import redis

    every_s = per_s / calls
    times: dict[str, Times] = {call: defaultdict(list) for call in ("grant", "refusal", "time to retry")}
    with redis.Redis.from_url(server.url) as admin, both_limits(server.url, calls, per_s) as subjects:
        for _ in paced(calls, every_s):
            for limit in subjects.values():
                limit.take()
        for number, _ in enumerate(paced(min(SAMPLES, calls), every_s / 2)):
            # Grants and refusals alternate too, so the order changes only after each pair of them.
            for name, limit in in_turns(subjects, number // 2):
                is_granted, time_us = timed(admin, limit.take)
                times["grant" if is_granted else "refusal"][name].append(time_us)
                if not is_granted:
                    times["time to retry"][name].append(timed(admin, limit.retry_after)[1])
    return times


def _row(load: str, call: str, counted: str, times: Times) -> list[str]:
    ours, theirs = (statistics.median(times[name] or [float("nan")]) for name in ("holdfast", "limits"))
    return [load, call, counted, str(len(times["holdfast"])), f"{ours:.0f}", f"{theirs:.0f}", f"{ours / theirs:.2f}"]


def measure(calls: int = 10_000, per_s: int = 60, rounds: int = ROUNDS) -> str:
    """Start a server, measure both loads, and return the table."""
    with serving(RedisServer) as server:
        rows = [_row("without pauses", "grant", "processor time", without_pauses(server, rounds))]
        for call, times in at_the_limit(server, calls, per_s).items():
            rows.append(_row(f"at a limit of {calls:,} in {per_s} s", call, "time in scripts", times))
    return table(["load", "call", "Redis's", "samples", "holdfast, µs", "limits, µs", "ratio"], rows, words=3)


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.rate_limits", description="Measure what a rate limit costs Redis.")
    parser.add_argument("--calls", type=int, default=10_000)
    parser.add_argument("--per-s", type=int, default=60)
    options = parser.parse_args()
    print(machine(), measure(options.calls, options.per_s), sep="\n\n")


if __name__ == "__main__":
    main()
