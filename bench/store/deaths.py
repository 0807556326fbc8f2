"""Measure some seconds of load in which a node is killed or paused, and comes back."""

from __future__ import annotations

import contextlib
import statistics
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from holdfast.lab.servers import ServerProcess
from holdfast.numbers import percentile

from .clients import Kind
from .load import LANES, Done, Lane, run

LOAD_S = 24.0
STRIKE, BACK = 1 / 6, 7 / 12
"""The parts of that time after which the node fails, and after which it is back. A killed node comes back empty."""

FAILOVER_S = 2.0
"""Hits are counted from this time after the failure on."""

KILLED, STOPPED = "SIGKILLed", "SIGSTOPped"


class Second(NamedTuple):
    """The calls that began in one second: median and 99th percentile of their times, and how many failed."""

    half_s: float
    p99_s: float
    failed: int
    count: int


class Outage(NamedTuple):
    """The results of a run in which a node failed and came back.

    ``struck_at`` and ``back_at`` are the seconds in which that happened.
    """

    seconds: Sequence[Second]
    struck_at: int
    back_at: int
    success: float
    """The share of operations that raised no error."""
    troubles: Counter[str]
    wrong: Counter[str]
    hits: float
    """The share of keys that were found after the failover."""
    longest_s: float
    """The length of the longest operation."""

    @property
    def struck(self) -> Second:
        """The second in which the node failed."""
        return self.seconds[self.struck_at]


def measure(kind: Kind, how: str, seconds: float = LOAD_S) -> Outage:
    """Use a key-value store while one node fails in the way ``how``, and return the results."""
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
    """Summarise the calls of a run in which a node failed and came back."""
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
