"""The aims of `python -m bench locks`."""

import statistics
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from ..common.aims import Aim
from ..peers import MONITORED, engine
from ..server_cost.costs import IN_SCRIPTS, LIMIT, RENEWAL, Costs
from .kubernetes import KILLED, LEAVES, Elections
from .new_names import TASKS
from .report import Found, Spread, ratio, spread
from .workloads import MANY, Figures

QUEUES = "python-redis-lock"
REDIS_PY = "redis-py, 0.1 s"
BATCHED = "holdfast, sticky, 5 ms"
HANDOVERS, IN_COMMANDS = "hand-overs/s", "in commands µs"

type Values = Sequence[float] | None
"""A figure in each round, or None if it was not measured."""


def _at_most(what: str, limit: float, unit: str, reached: Spread | None) -> Aim:
    return Aim(what, f"≤ {limit:g}{unit}", reached, reached is not None and reached.median <= limit)


def _at_least(what: str, limit: float, unit: str, reached: Spread | None) -> Aim:
    return Aim(what, f"≥ {limit:g}{unit}", reached, reached is not None and reached.median >= limit)


def _ratio(values: Values, base: Values) -> Spread | None:
    return ratio(values, base) if values and base else None


def _spread(values: Values) -> Spread | None:
    return spread(values) if values else None


def of_locks(found: Found) -> Iterator[Aim]:
    title = engine(found.name).title
    aims = _OF_ENGINE[found.name](found) if found.name in _OF_ENGINE else ()
    for aim in (*_new_names(found), *aims):
        yield aim._replace(what=f"{title}: {aim.what}")


def of_elections(found: Elections) -> Iterator[Aim]:
    killed = [found.get((name, KILLED)) for name in ("holdfast", "client-go")]
    medians = [[statistics.median(one)] if one else None for one in killed]
    yield _at_most("Kubernetes: the next leader after a kill", 1, " × client-go", _ratio(*medians))
    leaves_ms = [1e3 * one for one in found.get(("holdfast", LEAVES), ())]
    yield _at_most("Kubernetes: the next leader after one has left", 100, " ms", _spread(leaves_ms))


def of_server(title: str, costs: Costs) -> Iterator[Aim]:
    """Judge the operation that costs the server most beside the same by hand, and on Redis also the renewal."""
    if IN_SCRIPTS in costs[RENEWAL]:
        by_hand, ours = costs[RENEWAL][IN_SCRIPTS]
        yield _at_most(f"{title}: a renewal: time in commands", 2, " × a `PEXPIRE` script", ratio(ours, by_hand))
    ratios = {
        f"{title}: {operation}, {kind}": ratio(ours, by_hand)
        for operation, kinds in costs.items()
        for kind, (by_hand, ours) in kinds.items()
        if kind != IN_SCRIPTS and statistics.median(by_hand) >= 1
    }
    what = max(ratios, key=lambda what: ratios[what].median)
    yield _at_most(what, LIMIT, " × by hand", ratios[what])


def _named(found: Found, tasks: int, lock: str, figure: str) -> Values:
    return found.new_names.get(tasks, {}).get(lock, {}).get(figure)


def _new_names(found: Found) -> Iterator[Aim]:
    peer = engine(found.name).by_name[0]
    if not peer.ours:
        slower = _ratio(_named(found, 1, peer.name, "pairs/s"), _named(found, 1, "holdfast", "pairs/s"))
        yield _at_most("a new name: time", 3, f" × {peer.name}", slower)


def _free_lock(found: Found, limit: float, peer: str) -> Aim:
    return _at_most("a free lock", limit, f" × {peer}", _ratio(found.pairs.get("holdfast"), found.pairs.get(peer)))


def _column(found: Found, inside_s: float, figure: str) -> Figures:
    """Return a figure of each lock, from the contest of `MANY` processes that hold it for ``inside_s``."""
    return {name: row[figure] for name, row in found.contests.get((MANY, inside_s), {}).items() if figure in row}


def _beside(found: Found, inside_s: float, figure: str, peer: str) -> Spread | None:
    column = _column(found, inside_s, figure)
    return _ratio(column.get("holdfast"), column.get(peer))


def _highest(figures: Figures, names: Iterable[str]) -> str:
    """Return the one of ``names`` with the highest median, or a placeholder if none was measured."""
    measured = [name for name in names if name in figures]
    return max(measured, key=lambda name: statistics.median(figures[name]), default="the best other lock")


def _where(inside_s: float) -> str:
    return f"{MANY} processes, {inside_s * 1e3:.0f} ms inside"


def _redis(found: Found) -> Iterator[Aim]:
    def named(tasks: int, lock: str, peer: str, figure: str) -> Spread | None:
        return _ratio(_named(found, tasks, lock, figure), _named(found, tasks, peer, figure))

    for lock, share in (("holdfast", 1), (MONITORED.name, 0.8)):
        yield _at_least(f"new names a second: {lock}", share, " × redis-py", named(1, lock, "redis-py", "pairs/s"))
    yield _at_most("a new name: time in commands", 2, " × redis-py", named(1, "holdfast", "redis-py", IN_COMMANDS))
    yield _at_most("a new name: what stays", 100, " bytes", _spread(_named(found, 1, "holdfast", "bytes that stay")))
    on_loop, what = (TASKS, "holdfast.aio", "redis.asyncio"), f"new names in {TASKS} tasks"
    yield _at_least(f"{what}: pairs a second", 4, " × redis.asyncio", named(*on_loop, "pairs/s"))
    yield _at_most(f"{what}: server's time", 1, " × redis.asyncio", named(*on_loop, "server CPU µs"))
    mine, theirs = (found.server.get(name, {}).get(IN_COMMANDS) for name in ("holdfast", REDIS_PY))
    yield _at_most("a free lock: time in commands", 2, f" × {REDIS_PY}", _ratio(mine, theirs))
    yield _free_lock(found, 1.7, "the same by hand")
    faster = _ratio(found.pairs.get(REDIS_PY), found.pairs.get("holdfast"))
    yield _at_least("a free lock: pairs a second", 2, f" × {REDIS_PY}", faster)
    faster = _ratio(found.pairs.get(REDIS_PY), found.pairs.get("holdfast, sticky"))
    yield _at_least("a sticky lock taken again", 100, f" × as fast as {REDIS_PY}", faster)
    for inside_s in (0.0, 0.001):
        yield from _redis_contest(found, inside_s)
    turns = _column(found, 0.0, "acquisitions/s")
    rival = _highest(turns, (peer.name for peer in engine(found.name).peers if not peer.ours))
    yield _at_least(f"{BATCHED}: acquisitions", 10, f" × {rival}", _ratio(turns.get(BATCHED), turns.get(rival)))
    longest = _column(found, 0.0, "max ms").get(BATCHED)
    yield _at_most(f"{BATCHED}: longest wait", MANY * 5 + 200, " ms", _spread(longest and [max(longest)]))


def _redis_contest(found: Found, inside_s: float) -> Iterator[Aim]:
    where = _where(inside_s)
    yield _at_least(f"{where}: hand-overs", 1.3, f" × {QUEUES}", _beside(found, inside_s, HANDOVERS, QUEUES))
    for figure, limit in (("in commands µs/hand-over", 1), ("CPU µs/hand-over", 0.8), ("p99 ms", 0.4)):
        yield _at_most(f"the same: {figure}", limit, f" × {QUEUES}", _beside(found, inside_s, figure, QUEUES))
    yield _at_least("the same: Jain", 0.99, "", _spread(_column(found, inside_s, "Jain").get("holdfast")))
    # Acquiring and releasing take two commands. The extra 0.05 allows for one more when a lock first becomes contended.
    commands = _column(found, inside_s, "commands/acquisition").get("holdfast")
    yield _at_most("the same: commands/acquisition", 2.05, "", _spread(commands))


def _kubernetes(found: Found) -> Iterator[Aim]:
    yield _free_lock(found, 1.3, "floor")
    among_few = found.contests.get((8, 0.001), {}).get("holdfast", {}).get(HANDOVERS)
    reached = _ratio(_column(found, 0.0, HANDOVERS).get("holdfast"), among_few)
    yield _at_least(f"{_where(0.0)}: hand-overs", 0.8, " × its own among 8", reached)


_OF_ENGINE: Mapping[str, Callable[[Found], Iterable[Aim]]] = {
    "redis": _redis,
    "kubernetes": _kubernetes,
}
