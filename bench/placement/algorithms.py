"""Benchmark all of holdfast's consistent hashing algorithms with 10 to 100,000 nodes.

It measures lookup time, memory, and the time to add or remove a node. It also measures how evenly keys are spread, and
how many keys move when the nodes change.
"""

import math
import random
import statistics
from array import array
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from time import thread_time
from typing import Any

import numpy as np

from holdfast import placement
from holdfast.placement import Placement
from holdfast.placement.maglev import is_prime

from ..common.tables import brief, table
from ..common.timing import interleaved, least_ms, one_by_one, traced
from .keys import node_names, paths

ALGORITHMS = ("ring", "rendezvous", "choose", "jump", "anchor", "multiprobe", "maglev")
SIZES = (10, 100, 1000, 10_000, 100_000)
CHANGES = 8
BALANCE_KEYS = 10_000_000
MOVING_KEYS = 1_000_000
ENOUGH = 25
"""The minimum sample size for comparing how many keys moved to another node with how many ideally should. If fewer keys
are expected to move, the ratio is too noisy to report.
"""

SPREAD = {"ring": 1 / math.sqrt(160), "multiprobe": 1 / math.sqrt(2 * 21 + 1)}
"""How unevenly each hashing algorithm spreads keys by design: the standard deviation of a node's share of the keys,
divided by the mean share.

For algorithms that are not listed, it is zero.
"""

SPEED_HEAD = ("get_node, hot, ns", "batch, cold, ns")
REST_HEAD = (
    "bytes / node", "build ms", "add ms", "remove ms", "max / mean", "add: moved / ideal", "remove", "weight",
    "between others",
)  # fmt: skip
HEAD = (*SPEED_HEAD, *REST_HEAD)
"""The columns, by which `holdfast choose ring` finds its figures. "between others" are the keys that moved between two
nodes that stayed. Beside "max / mean" stands what a perfectly even random choice would show for as many keys.
"""


@dataclass
class Moved:
    """A count of the keys that moved to another node during a series of changes to a hash ring,
    such as adding several nodes.

    ``keys`` is how many moved, and ``ideal`` is how many had to. ``strays`` counts the keys that moved needlessly,
    between two nodes that were not changed.
    """

    keys: int = 0
    strays: int = 0
    ideal: float = 0.0
    variance: float = 0.0

    @property
    def error(self) -> float:
        """The sampling error of the number of moved keys: the standard deviation to expect from chance alone."""
        return math.sqrt(self.variance)

    @property
    def within(self) -> bool:
        """Whether the number of keys that moved to another node is within three standard deviations of ``ideal``,
        the number that had to move.
        """
        return abs(self.keys - self.ideal) <= 3 * self.error

    def __str__(self) -> str:
        if self.ideal < ENOUGH:
            return "too few"
        return f"{self.keys / self.ideal:.2f} ± {self.error / self.ideal:.2f}"


@dataclass
class Report:
    """The results for one number of nodes: the table's rows, and the counts of moved keys that the aims judge."""

    rows: list[list[str]] = field(default_factory=list)
    strays: dict[str, int] = field(default_factory=dict)
    moved: dict[str, int] = field(default_factory=dict)
    outside: list[str] = field(default_factory=list)
    judged: int = 0


def made(algorithm: str, size: int) -> Callable[[], Placement]:
    """Return a function that builds a key-to-node mapping, such as a hash ring, with ``size`` nodes and the
    hashing algorithm ``algorithm``.
    """
    names, options = node_names(size), {}
    if algorithm == "maglev":
        options = {"table_size": 65537 if size <= 655 else next(filter(is_prime, count(100 * size)))}
    if algorithm == "anchor":
        options = {"capacity": 2 * size}
    return lambda: placement.make(algorithm, names, **options)


def measure(size: int) -> Report:
    report = Report()
    report.rows = [_row(algorithm, size, report) for algorithm in ALGORITHMS]
    return report


def speeds(size: int) -> list[list[str]]:
    """Return a row of lookup times for each algorithm. They take turns, since a shared machine's speed drifts."""
    rings = {algorithm: made(algorithm, size)() for algorithm in ALGORITHMS}
    hot = interleaved({name: one_by_one(ring.get_node, paths()[:1000]) for name, ring in rings.items()}, rounds=101)
    keys = {name: _keys(min(MOVING_KEYS, 50_000_000 // _scores(name, size))) for name in rings}
    batches = {name: (partial(ring.locate_slots, keys[name]), len(keys[name])) for name, ring in rings.items()}
    cold = interleaved(batches, rounds=9)
    return [[_title(ring), brief(hot.least(name)), brief(cold.least(name))] for name, ring in rings.items()]


def tables(title: str, head: Sequence[str], rows: Mapping[int, list[list[str]]]) -> str:
    """Return a section with a table for each number of nodes."""
    parts = [f"### {size:,} nodes\n\n{table(['', *head], some)}" for size, some in rows.items()]
    return "\n".join([f"## {title}\n", *parts])


def _title(ring: Placement) -> str:
    return f"`{type(ring).__name__}`"


def _scores(algorithm: str, size: int) -> int:
    """Return how many scores a lookup computes: one for each node with rendezvous hashing."""
    return size if algorithm == "rendezvous" else 1


def _row(algorithm: str, size: int, report: Report) -> list[str]:
    build = made(algorithm, size)
    built_ms = least_ms(build, 3)
    ring, memory = traced(build)
    scores = _scores(algorithm, size)
    keys = _keys(min(MOVING_KEYS, 500_000_000 // scores))
    balance = _balance(algorithm, ring, min(BALANCE_KEYS, 2_000_000_000 // scores))
    added, add_ms = _changes(ring, keys, "add")
    removed, remove_ms = _changes(ring, keys, "remove")
    weighed, _ = _changes(ring, keys, "weigh") if ring.weighted else (None, 0.0)
    kinds = {"add": added, "remove": removed, "weight": weighed}
    strays = sum(moved.strays for moved in kinds.values() if moved)
    total = sum(moved.keys for moved in kinds.values() if moved)
    report.strays[algorithm] = report.strays.get(algorithm, 0) + strays
    report.moved[algorithm] = report.moved.get(algorithm, 0) + total
    if ring.minimal:
        for kind, moved in kinds.items():
            if moved and moved.ideal >= ENOUGH:
                report.judged += 1
                if not moved.within:
                    report.outside.append(f"{algorithm}, {size:,} nodes, {kind}: {moved}")
    return [
        _title(ring), brief(memory / size), brief(built_ms), brief(add_ms), brief(remove_ms), balance,
        str(added), str(removed), str(weighed) if weighed else "no weights",
        str(strays) if not strays else f"{strays / total:.0%} of what moved",
    ]  # fmt: skip


def _keys(count: int, seed: int = 4) -> array[int]:
    return array("Q", np.random.default_rng(seed).integers(0, 1 << 63, count, dtype=np.uint64).tobytes())


def _changes(base: Placement, keys: array[int], kind: str) -> tuple[Moved, float]:
    """Change several nodes of a copy of the hash ring ``base``, one at a time. ``kind`` is "add", "remove", or "weigh"
    to double a node's weight.

    Return how many of ``keys`` moved to another node over all the changes, and the milliseconds of the fastest change.
    """
    ring, moved, spent = base.copy(), Moved(), []
    before = np.asarray(ring.locate_slots(keys))
    chosen = random.Random(len(ring)).sample(list(ring.nodes), CHANGES)
    for number, name in enumerate(chosen):
        total = sum(node.weight for node in ring.nodes.values())
        if not ring.removes_any:
            name = str(ring.slots[-1])
        if kind == "add":
            name, share, change = f"new-{number}.example.net", 1 / (total + 1), ring.add_node
        elif kind == "remove":
            share, change = 1 / total, ring.remove_node
        else:
            share, change = 2 / (total + 1) - 1 / total, partial(ring.set_weight, weight=2)
        slot = ring.slots.index(name) if kind != "add" else -1
        started = thread_time()
        change(name)
        spent.append((thread_time() - started) * 1e3)
        slot = ring.slots.index(name) if kind == "add" else slot
        after = np.asarray(ring.locate_slots(keys))
        changed = before != after
        moved.keys += int(changed.sum())
        moved.strays += int((changed & ((before if kind == "remove" else after) != slot)).sum())
        ideal = share * len(keys)
        moved.ideal += ideal
        moved.variance += ideal * (1 - share) + (ideal * SPREAD.get(ring.algorithm, 0.0)) ** 2
        before = after
    return moved, min(spent)


def _balance(algorithm: str, ring: Any, count: int) -> str:
    """Return, as text, the busiest node's share of the keys divided by the mean share.

    For the algorithms "ring" and "maglev", the ratio is computed exactly from their tables. For the others, it
    is estimated by looking up ``count`` keys. The text then also shows the ratio that a perfectly fair random
    choice of nodes would give.
    """
    finder, size = ring._table.finder, len(ring)
    if algorithm == "ring":
        points = np.frombuffer(memoryview(finder.points).tobytes(), np.uint64)
        owners = np.frombuffer(memoryview(finder.owners).tobytes(), np.uint32)[: len(points)]
        # For the first point, unsigned subtraction gives the arc that begins at the last point.
        arcs = np.diff(points, prepend=points[-1:]).astype(np.float64)
        return f"{np.bincount(owners, arcs).max() / arcs.sum() * size:.3f}"
    if algorithm == "maglev":
        loads = np.bincount(np.frombuffer(finder._entries, np.uint32))
        return f"{loads.max() / loads.mean():.3f}"
    loads = np.zeros(size, np.int64)
    chunk = min(count, 1_000_000)
    for number in range(count // chunk):
        slots = np.asarray(ring.locate_slots(_keys(chunk, seed=10 + number)))
        loads += np.bincount(slots, minlength=size)
    if loads.mean() < 10:
        return "too few"
    random_even = np.random.default_rng(5).poisson(loads.mean(), (9, size)).max(axis=1) / loads.mean()
    return f"{loads.max() / loads.mean():.3f} (even: {statistics.median(random_even):.3f})"
