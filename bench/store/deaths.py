"""Measure a key-value store's latency and errors under load, while one node is killed or paused and then restored."""

import contextlib
import statistics
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from holdfast._util.numbers import percentile
from holdfast.lab.servers import ServerProcess

from .clients import Kind
from .load import LANES, Done, Lane, run

LOAD_S = 24.0
STRIKE, BACK = 1 / 6, 7 / 12
"""When the node fails and when it is restored, as fractions of the run's duration. A killed node restarts empty."""

FAILOVER_S = 2.0
"""Seconds allowed for failover after a node is killed or paused. Only later reads count towards the hit rate."""

KILLED, STOPPED = "SIGKILLed", "SIGSTOPped"


class Second(NamedTuple):
    """Statistics for the calls that started in one second of a run: median and p99
    latency, failures and total count.
    """

    half_s: float
    p99_s: float
    failed: int
    count: int


class Outage(NamedTuple):
    """The results of a benchmark run in which a node failed and was later restored.

    ``seconds`` has the statistics for each second of the run. ``struck_at`` is the index in it at which the node
    failed, and ``back_at`` the index at which it was restored.
    """

    seconds: Sequence[Second]
    struck_at: int
    back_at: int
    success: float
    """The share of operations that raised no error."""
    troubles: Counter[str]
    wrong: Counter[str]
    hits: float
    """The hit rate after the failover: the fraction of key lookups that returned a value."""
    longest_s: float
    """The latency of the slowest call to the store during the run, in seconds."""

    @property
    def struck(self) -> Second:
        """The latency and error statistics for the second in which the benchmark killed or paused a node."""
        return self.seconds[self.struck_at]


def measure(kind: Kind, how: str, seconds: float = LOAD_S) -> Outage:
    """Put a key-value store under load, make one node fail for a while, and return latency and error statistics.

    ``kind`` is the library to test. ``how`` is `KILLED` to kill the node, or `STOPPED` to pause it.
    """
    with kind.serve() as servers, contextlib.closing(kind.connect(servers)) as client:
        lanes = [Lane(client, number, keeps=kind.keeps) for number in range(LANES)]
        for lane in lanes:
            lane.fill()
        victim: ServerProcess = servers[0]
        strike, comes_back = (victim.kill, victim.start) if how == KILLED else (victim.pause, victim.resume)
        strike_s, back_s = round(seconds * STRIKE), round(seconds * BACK)
        done = run(lanes, seconds, [(strike_s, strike), (back_s, comes_back)])
    return summary(done, strike_s, back_s)


def summary(done: Sequence[Done], strike_s: int, back_s: int) -> Outage:
    """Compute latency and error statistics from ``done``, the records of all calls to the store during a run.

    A node failed ``strike_s`` seconds into the run, and was restored at ``back_s`` seconds.
    """
    after = [one for one in done if one.at_s >= strike_s + FAILOVER_S]
    hits, misses = sum(one.hits for one in after), sum(one.misses for one in after)
    by_second: list[list[Done]] = [[] for _ in range(int(done[-1].at_s) + 1)]
    for one in done:
        by_second[int(one.at_s)].append(one)
    return Outage(
        [_second(some) for some in by_second],
        strike_s,
        back_s,
        sum(not one.trouble for one in done) / len(done),
        Counter(one.trouble for one in done if one.trouble),
        Counter(one.wrong for one in done if one.wrong),
        hits / max(1, hits + misses),
        max(one.took_s for one in done),
    )


def _second(some: Sequence[Done]) -> Second:
    times = [one.took_s for one in some]
    half_s = statistics.median(times) if times else 0.0
    return Second(half_s, percentile(times, 0.99), sum(bool(one.trouble) for one in some), len(some))
