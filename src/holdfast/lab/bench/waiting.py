"""Measure the waiting strategies: one lock, one holder, and a growing number of processes that wait."""

import functools
import itertools
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ...core.locks.waiting import Adaptive, Backoff, Poll, Queue, Spin, Strategy
from .contender import HoldfastContender
from .team import ContenderCrew, Team

STRATEGIES: dict[str, Strategy] = {
    "Spin": Spin(),
    "Poll": Poll(),
    "Backoff": Backoff(),
    "Adaptive": Adaptive(),
    "Queue": Queue(),
}
WARM_S = 0.2
IDLE_S = 1.0


@dataclass(frozen=True, slots=True)
class WaitingRow:
    """The measured costs of one strategy for waiting for a lock."""

    # During the measurement, one process held the lock while `waiters` other processes waited for it.

    strategy: str
    waiters: int
    handovers_per_s: float
    acquisitions_per_s: float
    wait_p50_s: float
    wait_p99_s: float
    wait_max_s: float
    jain: float
    calls_per_handover: float
    cpu_per_handover_s: float
    waiting_cpu_share: float
    """The total CPU load of the waiting processes, where 1.0 is one full core. It is measured while one process
    holds the lock the whole time.
    """
    waiting_calls_per_s: float


def measure(
    url: str,
    strategies: Sequence[str],
    waiters: Sequence[int],
    seconds: float,
    inside_s: float,
    rounds: int = 1,
    done: Callable[[WaitingRow], object] = lambda row: None,
) -> list[WaitingRow]:
    """Benchmark several ``strategies`` for waiting for a lock.

    ``waiters`` lists the numbers of waiting processes to try. Return one row of results for each combination of a
    strategy and a number.

    One run lasts ``seconds``, and each process holds the lock for ``inside_s`` seconds at a time. ``done`` is called
    with the result of each run. Each combination is run ``rounds`` times, and the run with the median throughput is
    returned.
    """
    namespace = f"holdfast-lab-{os.getpid()}"
    names = map("waiting-{}".format, itertools.count())
    rows: list[WaitingRow] = []
    with Team(max(waiters) + 1) as team:
        for number in waiters:
            taken: dict[str, list[WaitingRow]] = {strategy: [] for strategy in strategies}
            # The waiting strategies take turns, so that other load on the machine affects them all alike.
            for strategy in rounds * list(strategies):
                make = functools.partial(HoldfastContender, url, namespace, next(names), STRATEGIES[strategy])
                with team.contenders(number + 1, make) as crew:
                    taken[strategy].append(row(crew, strategy, number, seconds, inside_s))
                done(taken[strategy][-1])
            rows += [median(some) for some in taken.values()]
    return rows


def median(rounds: Sequence[WaitingRow]) -> WaitingRow:
    """Sort the benchmark runs ``rounds`` by lock handovers per second, and return the middle run."""
    return sorted(rounds, key=lambda row: row.handovers_per_s)[len(rounds) // 2]


def row(crew: ContenderCrew, strategy: str, waiters: int, seconds: float, inside_s: float) -> WaitingRow:
    """Benchmark a lock on which ``waiters`` processes wait using ``strategy``, and return the measurements.

    ``crew`` controls the processes. They compete for ``seconds``, and each holds the lock for
    ``inside_s`` seconds at a time.
    """
    crew.contest(WARM_S, inside_s)
    contest = crew.contest(seconds, inside_s)
    idle = crew.idle(min(IDLE_S, seconds))
    return WaitingRow(
        strategy=strategy,
        waiters=waiters,
        handovers_per_s=contest.handovers_per_s,
        acquisitions_per_s=contest.acquisitions_per_s,
        wait_p50_s=contest.wait_s(0.5),
        wait_p99_s=contest.wait_s(0.99),
        wait_max_s=contest.wait_s(1.0),
        jain=contest.jain,
        calls_per_handover=contest.calls_per_handover,
        cpu_per_handover_s=contest.cpu_per_handover_s,
        waiting_cpu_share=idle.cpu_share,
        waiting_calls_per_s=idle.calls_per_s,
    )
