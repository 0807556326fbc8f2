"""Check the results of `make bench` against holdfast's performance targets."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from .kubernetes import KILLED, LEAVES, Elections
from .placement_timing import table
from .report import Found, Spread, ratio, spread
from .server_cost.costs import IN_SCRIPTS, LIMIT, RENEWAL, Costs
from .workloads import MANY, Figures

QUEUES = "python-redis-lock"
REDIS_PY, REDIS_ASYNCIO = "redis-py, 0.1 s", "redis.asyncio, 0.1 s"
ADVISORY = "PostgreSQL advisory lock"
BATCHED = "holdfast, sticky, 5 ms"
HANDOVERS = "hand-overs/s"

Values = Sequence[float] | None
"""The measured values of one metric, one per repetition of the benchmark, or None if it was not measured."""


class Target(NamedTuple):
    """A performance target, together with the measured value and whether the target was met."""

    what: str
    aim: str
    reached: Spread | None
    holds: bool

    def cells(self) -> list[object]:
        """Return a row for the benchmark report: this performance target, the measured
        value, and whether it was met.
        """
        if self.reached is None:
            return [self.what, self.aim, "–", "**not measured**"]
        return [self.what, self.aim, self.reached, "holds" if self.holds else "**falls short**"]


def _at_most(what: str, limit: float, unit: str, reached: Spread | None) -> Target:
    return Target(what, f"≤ {limit:g}{unit}", reached, reached is not None and reached.median <= limit)


def _at_least(what: str, limit: float, unit: str, reached: Spread | None) -> Target:
    return Target(what, f"≥ {limit:g}{unit}", reached, reached is not None and reached.median >= limit)


def _ratio(values: Values, base: Values) -> Spread | None:
    return ratio(values, base) if values and base else None


def _spread(values: Values) -> Spread | None:
    return spread(values) if values else None


def section(groups: Mapping[str, Iterable[Target]]) -> str:
    """Return the "Targets" section of the benchmark report, with one table for each group of performance targets.

    Return an empty string if there are no targets.
    """
    rows = {title: [one.cells() for one in group] for title, group in groups.items()}
    head = ["", "aim", "reached", ""]
    parts = [f"### {title}\n\n{table(head, cells, words=4)}" for title, cells in rows.items() if cells]
    return "\n".join(["## Targets\n", *parts]) if parts else ""


def of_locks(found: Found) -> Iterator[Target]:
    """Check one engine's lock benchmark results, ``found``, and yield each performance target with its outcome."""
    if found.engine.name in _OF_ENGINE:
        yield from _OF_ENGINE[found.engine.name](found)


def of_elections(found: Elections) -> Iterator[Target]:
    """Yield the performance targets for leader election on Kubernetes, each with its outcome.

    ``found`` has the measured times until a new leader took over, after the old one was killed or resigned.
    """
    killed = [found.get((name, KILLED)) for name in ("holdfast", "client-go")]
    medians = [[statistics.median(one)] if one else None for one in killed]
    yield _at_most("the next leader after a kill", 1, " × client-go", _ratio(*medians))
    leaves_ms = [1e3 * one for one in found.get(("holdfast", LEAVES), ())]
    yield _at_most("the next leader after one has left", 100, " ms", _spread(leaves_ms))


def of_renewal(costs: Costs) -> Target:
    """Check the performance target for lease renewals on Redis against the measurements in ``costs``.

    holdfast's renewal script may take at most twice as long as a minimal hand-written one.
    """
    by_hand, ours = costs[RENEWAL][IN_SCRIPTS]
    return _at_most("a renewal: time in commands", 2, " × a `PEXPIRE` script", _ratio(ours, by_hand))


def of_server(title: str, costs: Costs) -> Target:
    """Check the performance target for server load: holdfast may cost at most `LIMIT` times as
    much as hand-written code.

    ``costs`` has the measurements for the server named ``title``. The result reports the operation for
    which holdfast compares worst.
    """
    ratios = {
        f"{title}: {operation}, {kind}": ratio(ours, by_hand)
        for operation, kinds in costs.items()
        for kind, (by_hand, ours) in kinds.items()
        if kind != IN_SCRIPTS and statistics.median(by_hand) >= 1
    }
    what = max(ratios, key=lambda what: ratios[what].median)
    return _at_most(what, LIMIT, " × by hand", ratios[what])


def _free_lock(found: Found, limit: float, peer: str, name: str = "holdfast") -> Target:
    reached = _ratio(found.pairs.get(name), found.pairs.get(peer))
    return _at_most(f"a free lock, {name}", limit, f" × {peer}", reached)


def _column(found: Found, inside_s: float, figure: str) -> Figures:
    """Return each lock library's values of the metric ``figure``, such as "p99 ms", from the
    benchmark results ``found``.

    The values come from the runs in which `MANY` processes competed for a lock, holding it for
    ``inside_s`` seconds at a time.
    """
    return {name: row[figure] for name, row in found.contests.get((MANY, inside_s), {}).items() if figure in row}


def _beside(found: Found, inside_s: float, figure: str, peer: str) -> Spread | None:
    column = _column(found, inside_s, figure)
    return _ratio(column.get("holdfast"), column.get(peer))


def _highest(figures: Figures, names: Iterable[str]) -> str:
    """Return the lock library in ``names`` whose measurements in ``figures`` have the highest median.

    If none of them was measured, return a placeholder for the report.
    """
    measured = [name for name in names if name in figures]
    return max(measured, key=lambda name: statistics.median(figures[name]), default="the best other lock")


def _where(inside_s: float) -> str:
    return f"{MANY} processes, {inside_s * 1e3:.0f} ms inside"


def _redis(found: Found) -> Iterator[Target]:
    mine, theirs = (found.server.get(name, {}).get("in commands µs") for name in ("holdfast", REDIS_PY))
    yield _at_most("a free lock: time in commands", 2, f" × {REDIS_PY}", _ratio(mine, theirs))
    yield _free_lock(found, 2, "the same by hand")
    yield _free_lock(found, 0.5, REDIS_PY)
    yield _free_lock(found, 0.5, REDIS_ASYNCIO, "holdfast.aio")
    for name, limit, peer in (("holdfast, sticky", 3, REDIS_PY), ("holdfast.aio, sticky", 15, REDIS_ASYNCIO)):
        kept = found.pairs.get(name)
        yield _at_most(f"a kept lease, {name}", limit, " µs", _spread(kept))
        yield _at_least(f"the same, beside {peer}", 50, " × faster", _ratio(found.pairs.get(peer), kept))
    for inside_s in (0.0, 0.001):
        yield from _redis_contest(found, inside_s)
    turns = _column(found, 0.0, "acquisitions/s")
    rival = _highest(turns, (peer.name for peer in found.peers if not peer.ours))
    yield _at_least(f"{BATCHED}: acquisitions", 10, f" × {rival}", _ratio(turns.get(BATCHED), turns.get(rival)))
    longest = _column(found, 0.0, "max ms").get(BATCHED)
    yield _at_most(f"{BATCHED}: longest wait", MANY * 5 + 200, " ms", _spread(longest and [max(longest)]))


def _redis_contest(found: Found, inside_s: float) -> Iterator[Target]:
    where = _where(inside_s)
    for peer, limit in ((ADVISORY, 1), (QUEUES, 1.3)):
        yield _at_least(f"{where}: hand-overs", limit, f" × {peer}", _beside(found, inside_s, HANDOVERS, peer))
    for figure, limit in (("in commands µs/hand-over", 1), ("CPU µs/hand-over", 0.8), ("p99 ms", 0.4)):
        yield _at_most(f"the same: {figure}", limit, f" × {QUEUES}", _beside(found, inside_s, figure, QUEUES))
    yield _at_least("the same: Jain", 0.99, "", _spread(_column(found, inside_s, "Jain").get("holdfast")))
    # Acquiring and releasing take two commands. The extra 0.05 allows for one more when a lock first becomes contended.
    commands = _column(found, inside_s, "commands/acquisition").get("holdfast")
    yield _at_most("the same: commands/acquisition", 2.05, "", _spread(commands))


def _postgres(found: Found) -> Iterator[Target]:
    for inside_s, limit in ((0.0, 2), (0.001, 1.2)):
        column = _column(found, inside_s, HANDOVERS)
        slower = _ratio(column.get("advisory lock"), column.get("holdfast"))
        yield _at_most(f"{_where(inside_s)}: time of a hand-over", limit, " × advisory lock", slower)


def _mysql(found: Found) -> Iterator[Target]:
    yield _free_lock(found, 2, "GET_LOCK")
    rival = _highest(
        _column(found, 0.0, HANDOVERS), (peer.name for peer in found.peers if peer.rival and not peer.fair)
    )
    what = f"{_where(0.0)}: hand-overs, beside the best lock that polls"
    yield _at_least(what, 2, f" × {rival}", _beside(found, 0.0, HANDOVERS, rival))


_OF_ENGINE: Mapping[str, Callable[[Found], Iterable[Target]]] = {
    "redis": _redis,
    "postgres": _postgres,
    "mysql": _mysql,
    "mysql_disk": lambda found: [_free_lock(found, 2, "GET_LOCK")],
    "kubernetes": lambda found: [_free_lock(found, 1.3, "floor")],
}
