"""Measure all placement algorithms with the user's nodes and keys, for `holdfast choose ring --measure`."""

import contextlib
import gc
import math
import random
import statistics
import tracemalloc
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import cycle, islice
from time import thread_time_ns

from ... import placement as placements
from ...errors import Unsupported
from ...placement import HashRing, Node, Placement
from ...placement.balance import Balance, balance, counted
from ...placement.hashing import Key
from .algorithms import CANDIDATES, Algorithm, RingFigures

ENOUGH = 10_000
"""Fewer keys than this are repeated to time a bulk lookup."""
ROUNDS = 5
SCORES = 20_000_000
"""The most scores, one for each key and node, in a run of rendezvous hashing, which could otherwise take minutes."""
CHANGES = 4
"""How many removals of a node are tried, each on a fresh copy."""


def maker(algorithm: Algorithm, nodes: Mapping[str, Node]) -> Callable[[], Placement]:
    """Return a function that builds ``algorithm`` for ``nodes``, as its sample code does."""
    build = getattr(placements, algorithm.maker.removeprefix("placement."))
    return partial(build, nodes, **algorithm.options(len(nodes)))


def measure(nodes: Mapping[str, Node], keys: Sequence[Key] = (), *, places_as: str = "") -> dict[str, RingFigures]:
    """Return the figures of each algorithm that supports the nodes' weights. The default ``keys`` are integers.

    With ``places_as``, such as "twemproxy", only the algorithms that agree with that program are measured.
    """
    found: dict[str, RingFigures] = {}
    for algorithm in CANDIDATES:
        if algorithm.places_as == places_as:
            with contextlib.suppress(Unsupported):
                found[algorithm.key] = _figures(algorithm, nodes, keys)
    return found


def _figures(algorithm: Algorithm, nodes: Mapping[str, Node], given: Sequence[Key]) -> RingFigures:
    build = maker(algorithm, nodes)
    build_ms = min(_ms(build) for _ in range(3))
    gc.collect()
    tracemalloc.start()
    placement = build()
    gc.collect()
    memory, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    most = SCORES // len(nodes) if algorithm.key == "rendezvous" else 10**9
    keys: Sequence[Key] = given or range(max(ENOUGH, 100 * len(nodes)))
    keys = keys[: max(most, 1)]
    some = list(islice(cycle(keys), max(1, min(1000, most))))
    many = list(islice(cycle(keys), max(1, min(max(len(keys), ENOUGH), most))))
    change_ms, moved, strays = _changes(placement, keys)
    return RingFigures(
        one_ns=min(_ms(lambda: _one_by_one(placement, some)) for _ in range(ROUNDS)) * 1e6 / len(some),
        batch_ns=min(_ms(lambda: placement.locate(many)) for _ in range(ROUNDS)) * 1e6 / len(many),
        bytes_per_node=memory / len(nodes),
        build_ms=build_ms,
        change_ms=change_ms,
        excess=_excess(placement, keys, sampled=not given),
        moved=moved,
        strays=strays,
    )


def _one_by_one(placement: Placement, keys: Sequence[Key]) -> None:
    get_node = placement.get_node
    for key in keys:
        get_node(key)


def _excess(placement: Placement, keys: Sequence[Key], *, sampled: bool) -> float:
    """Return the load of the busiest node, divided by what an ideal algorithm would give it."""
    if sampled and isinstance(placement, HashRing):
        # Exact shares are better than an estimate by sampled keys.
        return _busiest(balance(placement))
    # Even an ideal hash is uneven by chance, so compare with a random assignment of as many keys.
    weights = [node.weight for node in placement.nodes.values()]
    even = Counter(random.Random(5).choices(list(placement.nodes), weights, k=len(keys)))
    found = Counter(placement.locate(keys))
    return max(1.0, _busiest(counted(placement, found)) / _busiest(counted(placement, even)))


def _busiest(shares: Balance) -> float:
    return shares.loads[shares.busiest].excess


def _changes(placement: Placement, keys: Sequence[Key]) -> tuple[float, float, float]:
    """Remove nodes, and return the median time in milliseconds, and ``moved`` and ``strays`` of `RingFigures`."""
    if len(placement) < 2:
        return 0.0, 1.0, 0.0
    before = placement.locate(keys)
    spent: list[float] = []
    moved = needed = strays = 0
    names = list(placement.nodes)
    stride = math.ceil(len(names) / CHANGES)
    removed = names[::stride] if placement.removes_any else names[-1:]
    for name in removed:
        changed = placement.copy()
        spent.append(_ms(partial(changed.remove_node, name)))
        pairs = list(zip(before, changed.locate(keys), strict=True))
        moved += sum(old != new for old, new in pairs)
        needed += sum(old == name for old, _ in pairs)
        strays += sum(old not in (new, name) for old, new in pairs)
    moved_per_needed = moved / needed if needed else 1.0
    stray_share = strays / moved if moved else 0.0
    return statistics.median(spent), moved_per_needed, stray_share


def _ms(call: Callable[[], object]) -> float:
    started = thread_time_ns()
    call()
    return (thread_time_ns() - started) / 1e6
