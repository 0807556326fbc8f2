"""``locate(keys, exclude=…)`` gives each key the node that ``get_node`` gives it."""

import random
import subprocess
import sys
from array import array
from unittest.mock import Mock

import pytest

import holdfast
from holdfast import placement
from holdfast.errors import Misuse
from holdfast.lab.servers import eventually
from holdfast.placement import HashRing, Node, Placement
from holdfast.placement.registry import ALGORITHMS
from holdfast.placement.scores import Scores
from holdfast.placement.view import PlacementView
from tests.support.kernels import SOURCE, C, needs_c

KEYS = [*(f"user:{number}" for number in range(40)), b"\xff", "clé", "long" * 50, -7, 2**70]
NAMES = [f"node-{number}" for number in range(6)]


def drawn(algorithm: str, chance: random.Random) -> Placement:
    """Return a placement that may have zones, empty slots, and nodes too light to get a point."""
    kind = ALGORITHMS[algorithm]
    zones = chance.choice([[None], [None], ["x"], ["x", "y", "z"], ["x"] * 20 + ["y", "z", None]])
    weights = chance.choice([[1], [1, 2, 3]]) if kind.weighted else [1]
    if algorithm in ("ketama", "rendezvous", "maglev") and chance.random() < 0.4:
        weights = [1, 1000]
    count = chance.choice([1, 2, 3, 8, 24])
    nodes = {f"node-{number}": Node(chance.choice(weights), chance.choice(zones)) for number in range(count)}
    options = {"table_size": 251} if algorithm == "maglev" else {}
    made = placement.make(algorithm, nodes, **options)
    if kind.removes_any:
        for name in chance.sample(list(nodes), chance.randrange(count) // 2):
            made.remove_node(name)
    return made


def compare(algorithm: str, draws: int) -> None:
    for seed in range(draws):
        chance = random.Random(seed)
        made = drawn(algorithm, chance)
        for count in (1, len(made) // 2, len(made) - 1):
            down = {"unknown", *chance.sample(list(made.nodes), min(count, len(made) - 1))}
            expected = [made.get_node(key, exclude=down) for key in KEYS]
            assert made.locate(KEYS, exclude=down) == expected, (algorithm, seed)
            assert [made.slots[slot] for slot in made.locate_slots(KEYS, exclude=down)] == expected


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_many_keys_fail_over_as_single_keys_do(algorithm: str) -> None:
    compare(algorithm, 30)


def test_many_keys_fail_over_as_single_keys_do_without_the_c_kernel() -> None:
    script = f"""
import importlib.abc, importlib.util, sys

class PythonKernel(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if name == "holdfast.placement._kernel":
            return importlib.util.spec_from_file_location(name, {str(SOURCE)!r})

sys.meta_path.insert(0, PythonKernel())
from tests.placement.test_kernel_exclude import ALGORITHMS, compare, placement
assert placement.kernel() == "python"
for algorithm in ALGORITHMS:
    compare(algorithm, 8)
"""
    subprocess.run([sys.executable, "-c", script], check=True)


@needs_c
@pytest.mark.parametrize("zone", [None, "x"])
@pytest.mark.parametrize("algorithm", ["ring", "rendezvous", "jump", "maglev", "multiprobe", "anchor", "choose"])
def test_no_key_takes_its_detour_in_python(algorithm: str, zone: str | None, monkeypatch: pytest.MonkeyPatch) -> None:
    made = placement.make(algorithm, dict.fromkeys(NAMES, Node(1, zone)))
    monkeypatch.setattr(PlacementView, "_preference", Mock(side_effect=AssertionError))
    assert set(made.locate(range(500), exclude=NAMES[:2])) == set(NAMES[2:])


@needs_c
def test_a_detour_in_c_reads_no_memory_beyond_its_numbers() -> None:
    ring = HashRing(NAMES)
    table = ring._table
    scores = Scores(ring.slots, ring.nodes).native()
    for wrong in ([[], None, None], [[2], None, None], [[0, 1], [0], [1]], [[0, 1], [0, 2], [1]], [[0], [0], []]):
        with pytest.raises(ValueError, match="not the numbers of a finder"):
            C.native("detour", table, scores, *wrong)
    with pytest.raises(ValueError, match="needs a finder in C"):
        C.native("detour", HashRing()._table, scores, [0], None, None)
    # These describe fewer slots than the ring has.
    assert C.native("detour", table, scores, [1, 0], None, None).find(7) == 1
    assert C.native("detour", table, scores, [1, 1], [0, 1], [9, 9]).find(7) >= len(NAMES)


def test_keys_and_excluded_nodes_come_in_any_collection() -> None:
    ring = HashRing(NAMES)
    numbers = range(3000)
    expected = [ring.get_node(number, exclude=NAMES[:2]) for number in numbers]
    assert ring.locate(array("q", numbers), exclude=dict.fromkeys(NAMES[:2])) == expected
    assert ring.locate(iter(numbers), exclude=iter(NAMES[:2])) == expected
    assert ring.locate(numbers, exclude=tuple(NAMES[:2])) == expected
    assert ring.locate(numbers, exclude=()) == ring.locate(numbers, exclude=iter(())) == ring.locate(numbers)
    assert ring.locate([], exclude=NAMES[:2]) == []


def test_a_change_of_nodes_shows_in_the_next_batch() -> None:
    ring = HashRing(NAMES)
    before = ring.copy()
    ring.locate(KEYS, exclude=NAMES[:1])
    ring.remove_node(NAMES[1])
    assert ring.locate(KEYS, exclude=NAMES[:1]) == before.locate(KEYS, exclude=NAMES[:2])


@pytest.mark.parametrize(("nodes", "exclude"), [(NAMES, NAMES), (NAMES, "node-1"), (NAMES, [1]), ([], ["node-1"])])
def test_a_wrong_exclusion_is_refused_as_for_a_single_key(nodes: list[str], exclude: list[str]) -> None:
    ring = HashRing(nodes)
    with pytest.raises(Misuse) as single:
        ring.get_node("key", exclude=exclude)
    with pytest.raises(Misuse) as many:
        ring.locate(["key"], exclude=exclude)
    assert str(many.value) == str(single.value)


@pytest.mark.parametrize("algorithm", ["ring", "ketama", "pymemcache"])
def test_the_ring_of_a_group_takes_exclude(algorithm: str) -> None:
    with holdfast.connect("memory://") as client:
        group = client.group(f"excluding-{algorithm}")
        members = [group.join(name.encode()) for name in NAMES]
        with group.ring(placement.make(algorithm)) as ring:
            eventually(lambda: len(ring) == len(members))
            assert ring.locate(KEYS, exclude=NAMES[:2]) == [ring.get_node(key, exclude=NAMES[:2]) for key in KEYS]
