"""Compare consistent hashing with other libraries and with a minimal C extension, on real keys.

A full run writes bench/results/placement.md and the figures of `holdfast choose ring`. `parts` has the options.
"""

import argparse
import functools
import sys
from array import array
from collections.abc import Callable
from typing import Any

import numpy as np
import xxhash
from tooz import hashring as tooz_ring
from uhashring import HashRing as Uhashring

from holdfast.placement import HashRing, kernel

from ..common import parts
from ..common.timing import ROUNDS, Batch, Times, interleaved, least_ms, one_by_one, traced
from . import algorithms
from . import report as placement_report
from .floor import floor_of
from .keys import ids, lines, node_names, paths
from .peers import POINTS, ours, peers
from .report import HOT_NODES, NODES, Changes

HOT = 1000
"""The number of keys in a hot set, which stays in the processor's caches."""
COLD = 1_000_000


def _hot_keys() -> dict[str, list[str]]:
    return {"paths": paths()[:HOT], "ids": ids(HOT)}


def _lookups(nodes: int, options: argparse.Namespace) -> dict[str, Times]:
    contenders, rounds = {**ours(nodes), **peers(nodes)}, 5 if options.quick else ROUNDS
    return {
        name: interleaved({who: one_by_one(call, keys) for who, call in contenders.items()}, rounds=rounds)
        for name, keys in _hot_keys().items()
    }


def _hot_batches(nodes: int, _: argparse.Namespace) -> dict[str, Times]:
    return {name: interleaved(_batches(nodes, keys)) for name, keys in _hot_keys().items()}


def _cold_batches(options: argparse.Namespace) -> dict[str, Times]:
    found = {}
    for name, keys in {"lines": lines(COLD), "ids": ids(COLD)}.items():
        times = found[name] = interleaved(_batches(1000, keys), rounds=2 if options.quick else 9)
        times["numpy, both"] = [
            one + other for one, other in zip(times["numpy, hashing"], times["numpy, searchsorted"], strict=True)
        ]
    return found


def _batches(nodes: int, keys: list[str]) -> dict[str, Batch]:
    """Return the functions to time in the benchmark of bulk lookups, keyed by a label. Each processes a whole batch of
    keys for a hash ring with ``nodes`` nodes.

    The benchmark compares holdfast, a minimal C extension and numpy. For numpy, two steps are timed separately: hashing
    the keys with xxhash, and searching for their nodes.
    """
    ring = HashRing(node_names(nodes))
    finder: Any = ring._table.finder
    points = np.frombuffer(memoryview(finder.points).tobytes(), np.uint64)
    owners = np.frombuffer(memoryview(finder.owners).tobytes(), np.uint32)
    digest, count = xxhash.xxh64_intdigest, len(keys)

    def hashing() -> np.ndarray[Any, np.dtype[np.uint64]]:
        return np.fromiter((digest(key.encode()) for key in keys), np.uint64, count)

    hashes = hashing()
    assert np.array_equal(owners[np.searchsorted(points, hashes)], np.asarray(ring.locate_slots(keys)))
    numbers = array("Q", range(count))
    floor = floor_of(ring)
    batches: dict[str, Callable[[], object]] = {
        "floor locate": lambda: floor.locate(keys),
        "holdfast locate": lambda: ring.locate(keys),
        "holdfast locate_slots": lambda: ring.locate_slots(keys),
        "holdfast locate_slots, a buffer of integers": lambda: ring.locate_slots(numbers),
        "numpy, hashing": hashing,
        "numpy, searchsorted": lambda: owners[np.searchsorted(points, hashes)],
    }
    return {name: (call, count) for name, call in batches.items()}


def _changes(_: argparse.Namespace) -> dict[str, Changes]:
    makers = {"holdfast": (_holdfast, 25), "uhashring, xxh3": (_uhashring, 3), "tooz": (_tooz, 3)}
    return {who: _changed(make, rounds) for who, (make, rounds) in makers.items()}


type Maker = Callable[[list[str], int], Any]


def _changed(make: Maker, rounds: int) -> Changes:
    names, points = node_names(1000), 512
    build = least_ms(lambda: make(names, points), 3)
    ring, memory = traced(lambda: make(names, points))
    pairs = [
        (least_ms(lambda: ring.add_node("new"), 1), least_ms(lambda: ring.remove_node("new"), 1)) for _ in range(rounds)
    ]
    add, remove = map(min, zip(*pairs, strict=True))
    many = least_ms(lambda: make(node_names(10_000), POINTS), 3)
    return Changes(build, add, remove, memory / (len(names) * points), many)


def _holdfast(names: list[str], points: int) -> Any:
    return HashRing(names, points=points)


def _uhashring(names: list[str], points: int) -> Any:
    digest = xxhash.xxh3_64_intdigest
    return Uhashring(names, vnodes=points, hash_fn=lambda key: digest(key.encode()))


def _tooz(names: list[str], points: int) -> Any:
    return tooz_ring.HashRing(names, partitions=points)


def _speeds(size: int, _: argparse.Namespace) -> list[list[str]]:
    return algorithms.speeds(size)


def _algorithms(size: int, _: argparse.Namespace) -> algorithms.Report:
    return algorithms.measure(size)


BENCH = parts.Bench(
    "placement",
    "python -m bench placement",
    {
        **{f"lookups-{nodes}": functools.partial(_lookups, nodes) for nodes in NODES},
        **{f"hot-{nodes}": functools.partial(_hot_batches, nodes) for nodes in HOT_NODES},
        "cold": _cold_batches,
        "changes": _changes,
        **{f"speeds-{size}": functools.partial(_speeds, size) for size in algorithms.SIZES},
        **{f"algorithms-{size}": functools.partial(_algorithms, size) for size in algorithms.SIZES},
    },
    placement_report.report,
    placement_report.publish,
    lambda: parts.versions("uhashring", "tooz", "pymemcache", "jump-consistent-hash", "numpy", "xxhash"),
    section_of=placement_report.section_of,
)


def main() -> int:
    options = parts.parser(BENCH).parse_args()
    if kernel() != "c":
        raise SystemExit("bench: the kernel in C was not built, so there is nothing to measure")
    return parts.run(BENCH, options)


if __name__ == "__main__":
    sys.exit(main())
