"""On a large ring, a plan costs what the change costs, a lookup reads few nodes, and limits and weak hashes show."""

import random
import tracemalloc
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from holdfast.errors import Misuse
from holdfast.placement import EnvoyRing, HashRing, Ketama, MultiProbe, Node, Placement, presets, ring
from holdfast.placement.moves import Move, _moves, _zones, range_moves
from holdfast.placement.view import PlacementView

ZONES: dict[str, Callable[[int], str | None]] = {
    "a zone of one node": lambda number: "ab"[number % 2] if number else "c",
    "a zone of two nodes": lambda number: "ab"[number % 2] if number > 1 else "c",
    "two nodes without a zone": lambda number: "a" if number > 1 else None,
    "zones of three sizes": lambda number: "a" if number > 50 else "b" if number else "c",
}
RINGS: dict[str, Callable[[dict[str, Node]], Placement]] = {
    "ring": partial(HashRing, points=8),
    "envoy": partial(EnvoyRing, min_size=8000),
    "multiprobe": MultiProbe,
}


def zoned(count: int, zones: str) -> dict[str, Node]:
    return {f"db-{number}": Node(zone=ZONES[zones](number)) for number in range(count)}


def in_rounds(placement: Placement, order: list[str]) -> list[str]:
    """Each zone's first node, then each zone's second, and so on."""
    nodes = placement.nodes
    met: Counter[str] = Counter()
    ranks: dict[str, int] = {}
    for name in order:
        zone = nodes[name].zone or name
        ranks[name] = met[zone]
        met[zone] += 1
    return sorted(order, key=ranks.__getitem__)


# Lookups.


@pytest.mark.parametrize("zones", ZONES)
@pytest.mark.parametrize("algorithm", RINGS)
def test_a_lookup_reads_few_nodes_beside_a_small_zone(
    algorithm: str, zones: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    placement = RINGS[algorithm](zoned(1000, zones))
    read: list[str] = []
    real_order = PlacementView._order

    def counted_order(*arguments: Any) -> Iterator[str]:
        for name in real_order(*arguments):
            read.append(name)
            yield name

    monkeypatch.setattr(PlacementView, "_order", counted_order)
    for key in range(50):
        placement.get_nodes(key, 3)
        placement.get_nodes(key, 3, exclude={"db-0"})
    # Walking on until the small zone comes would read 300 to 500 nodes for each lookup.
    assert 3 <= len(read) / 100 < 30


@pytest.mark.parametrize("zones", ZONES)
@pytest.mark.parametrize("algorithm", RINGS)
def test_small_zones_keep_their_places_in_the_order_of_the_whole_ring(algorithm: str, zones: str) -> None:
    nodes = zoned(70, zones)
    placement = RINGS[algorithm](nodes)
    without_zones = RINGS[algorithm](dict.fromkeys(nodes, Node()))
    excluded = {"db-1", "db-7", "db-60"}
    for key in range(20):
        expected = in_rounds(placement, list(without_zones.iterate_nodes(key)))
        assert list(placement.iterate_nodes(key)) == expected
        rest = in_rounds(placement, [name for name in expected if name not in excluded])
        assert placement.get_nodes(key, 67, exclude=excluded) == rest


def test_a_small_zone_whose_node_has_no_points_gets_its_copy() -> None:
    placement = Ketama({"a": Node(1000, "north"), "b": Node(1000, "north"), "light": Node(1, "south")})
    assert {placement.get_nodes(key, 2)[1] for key in range(20)} == {"light"}


# Plans.


@pytest.mark.parametrize("replicas", [1, 3])
def test_the_plan_for_one_more_node_looks_only_near_its_points(replicas: int, monkeypatch: pytest.MonkeyPatch) -> None:
    old = HashRing(zoned(1000, "a zone of one node"), points=40)
    new = old.copy()
    new.add_node("new", zone="a")
    old.plan(new, replicas=replicas)  # imports, and the tables of small zones, are not measured
    looked_at: list[int] = []
    real_nodes_at = HashRing._nodes_at

    def counted_nodes_at(self: HashRing, table: Any, key_hash: int, n: int) -> tuple[str, ...]:
        looked_at.append(key_hash)
        return real_nodes_at(self, table, key_hash, n)

    monkeypatch.setattr(HashRing, "_nodes_at", counted_nodes_at)
    tracemalloc.start()
    try:
        plan = old.plan(new, replicas=replicas)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert {step.target for step in plan.steps} == {"new"}
    assert 40 <= len(looked_at) < 10 * 40 * replicas
    assert peak_bytes < 1000 * len(old)  # a list of all arcs takes 400 bytes for each of the 40,000 points


def moves_by_all_arcs(old: HashRing, new: HashRing, replicas: int) -> list[tuple[int, int, tuple[Move, ...]]]:
    """The ranges that move, found by comparing every arc of both rings."""
    both = [each.arcs(min(replicas, len(each))) for each in (old, new)]
    ranges: list[tuple[int, int, tuple[Move, ...]]] = []
    first = 0
    for last in sorted({last for arcs in both for last, _ in arcs}):
        old_nodes, new_nodes = (arcs[bisect_left(arcs, (last,))][1] for arcs in both)
        moves = _moves(old_nodes, new_nodes, _zones(old, new))
        if ranges and ranges[-1][2] == moves:
            first = ranges.pop()[0]
        ranges.append((first, last, moves))
        first = last + 1
    return [moving for moving in ranges if moving[2]]


@pytest.mark.parametrize("replicas", [1, 2, 5])
def test_a_plan_misses_no_arc_that_has_changed(replicas: int) -> None:
    for seed in range(30):
        chance = random.Random(seed)
        old = HashRing(zoned(chance.choice([3, 10, 40]), chance.choice(list(ZONES))), points=2)
        new = old.copy()
        for name in chance.sample(["db-0", "db-1", "db-2", "new"], chance.randint(1, 2)):
            if name in new:
                new.remove_node(name)
            if chance.random() < 0.7:
                new.add_node(name, chance.choice([1, 2]), chance.choice(["a", "c", None]))
        assert list(range_moves(old, new, replicas)) == moves_by_all_arcs(old, new, replicas), seed


# Limits and warnings.


def test_ketama_refuses_more_points_than_a_ring_may_have() -> None:
    with pytest.raises(Misuse, match=r"104,858 nodes about 16,777,280 points .* a ring has 16,777,216 at most"):
        Ketama(map(str, range(104_858)))


@pytest.mark.parametrize("points", [100, 160])
def test_ketama_stays_within_the_limit_when_nodes_change(points: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(presets, "MAX_RING_POINTS", 3 * points)
    placement = Ketama(["a", "b", "c"], points=points)
    with pytest.raises(Misuse, match="too large"):
        placement.add_node("d")
    placement.remove_node("a")
    placement.add_node("d")
    assert list(placement.nodes) == ["b", "c", "d"]


@pytest.mark.parametrize(
    ("make", "is_uneven"),
    [
        (partial(HashRing, hash="fnv1a_64"), True),
        (partial(Ketama, hash="fnv1a_64", points=100), True),
        (HashRing, False),
        (partial(HashRing, hash="md5"), False),
        (partial(Ketama, hash="fnv1a_64"), False),
        (partial(MultiProbe, hash="fnv1a_64"), False),
    ],
)
def test_a_hash_that_spreads_badly_is_logged_once(
    make: Callable[[list[str]], Placement], is_uneven: bool, caplog: pytest.LogCaptureFixture
) -> None:
    ring.warn_of_uneven_hash.cache_clear()
    names = [f"cache-{number}" for number in range(10)]
    make(names)
    loads = Counter(make(names).locate(f"user:{number}" for number in range(10_000)))
    assert (max(loads.values()) > 1500) == is_uneven
    assert caplog.text.count("spreads keys unevenly with the hash fnv1a_64") == is_uneven
