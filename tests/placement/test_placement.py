"""What all placement algorithms have in common, and the errors for what some do not support."""

import copy
import json
import math
import os
import pickle
import subprocess
import sys
import sysconfig
import threading
import traceback
import uuid
from collections import Counter
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import holdfast
from holdfast import placement
from holdfast.errors import Misuse, Unsupported
from holdfast.placement import ALGORITHMS, Node, Placement, from_dict, make
from holdfast.placement.plan import Plan
from tests.support.seeds import scaled

GOLDEN = json.loads((Path(__file__).parent / "placement_golden.json").read_bytes())
FLEET = [f"cache-{number}.example:11211" for number in range(12)]
SMALL: dict[str, dict[str, Any]] = {
    "ring": {"points": 12},
    "maglev": {"table_size": 251},
    "anchor": {"capacity": 16},
    "uhashring": {"points": 12},
}
"""Quick to build, so that hypothesis builds many."""
EVEN: dict[str, dict[str, Any]] = {"ring": {"points": 2000}, "anchor": {"capacity": 64}}
UNEVEN = {"ring": 0.12, "multiprobe": 0.25, "ketama": 0.4, "envoy-ring": 0.4, "nginx": 0.25, "uhashring": 0.25}
"""How far shares may be from the ideal, sampling aside: points on a circle are where they are."""


def those(wanted: Callable[[type[Placement]], bool]) -> pytest.MarkDecorator:
    """Run a test for some algorithms. The presets that hash in Python are slow."""
    cases = [
        pytest.param(name, marks=[pytest.mark.slow] if kind.__module__.endswith(".foreign") else [])
        for name, kind in ALGORITHMS.items()
        if wanted(kind)
    ]
    return pytest.mark.parametrize("algorithm", cases)


every = those(lambda kind: True)
weighted = those(lambda kind: kind.weighted)
unweighted = those(lambda kind: not kind.weighted)
minimal = those(lambda kind: kind.minimal)
labelled = those(lambda kind: not kind.minimal)
unordered = those(lambda kind: not kind.ordered)

names = st.sampled_from(["s1", "s1:1", "s1:11", "s11", "1", "10.0.0.1:80", "two words", "é", "\x00", "-0"])
zones = st.sampled_from([None, None, "eu", "us"])
weights = st.sampled_from([1, 2, 3, 7])
fleets = st.dictionaries(names, st.builds(Node, weights, zones), min_size=1, max_size=7)


def small(algorithm: str, nodes: Any = (), **options: Any) -> Placement:
    return make(algorithm, nodes, **{**SMALL.get(algorithm, {}), **options})


def plain(algorithm: str, fleet: dict[str, Node]) -> dict[str, Node]:
    """The fleet without weights where the algorithm has none."""
    return fleet if ALGORITHMS[algorithm].weighted else {name: Node(1.0, node.zone) for name, node in fleet.items()}


@cache
def real_keys() -> list[str | bytes | int]:
    """Paths of this Python's library and of installed packages, and numeric ids."""
    paths: set[bytes] = set()
    for folder, folders, files in os.walk(sysconfig.get_path("stdlib")):
        folders[:] = [name for name in folders if name not in ("site-packages", "dist-packages")]
        paths.update(os.fsencode(os.path.join(folder, name)) for name in files)
    for listing in sorted(Path("/var/lib/dpkg/info").glob("*.list"))[:200]:
        paths.update(listing.read_bytes().split(b"\n"))
    assert len(paths) > 500
    return [*sorted(paths)[:: max(1, len(paths) // 4000)], *range(1_000_000, 1_004_000)]


FEW: list[str | int] = [*range(40), *(f"/usr/lib/python3/module_{number}.py" for number in range(40))]


def moves(before: Placement, after: Placement, keys: Any) -> Counter[tuple[str, str]]:
    pairs = zip(before.locate(keys), after.locate(keys), strict=True)
    return Counter(pair for pair in pairs if pair[0] != pair[1])


def close(share: float, ideal: float, count: int, slack: float = 0.0) -> bool:
    return abs(share - ideal) <= 5 * math.sqrt(ideal * (1 - ideal) / count) + slack * ideal


# One interface.


@every
@given(fleet=fleets)
@settings(max_examples=scaled(25))
def test_lookups_agree_with_each_other(algorithm: str, fleet: dict[str, Node]) -> None:
    placed = small(algorithm, plain(algorithm, fleet))
    assert list(placed.nodes) == sorted(fleet)
    assert len(placed) == len(fleet)
    assert all(name in placed for name in fleet)
    assert "nobody" not in placed
    slots = placed.locate_slots(FEW)
    for key, name, slot in zip(FEW, placed.locate(FEW), slots, strict=True):
        order = list(placed.iterate_nodes(key))
        assert sorted(order) == sorted(fleet)
        assert placed.get_node(key) == order[0] == name == placed.slots[slot]
        for n in (1, len(fleet) // 2 + 1, len(fleet)):
            assert placed.get_nodes(key, n) == order[:n]
    assert placed.get_node("7") == placed.get_node(b"7") == placed.get_node(7)


@every
def test_each_algorithm_can_be_created_by_name_and_by_its_class(algorithm: str) -> None:
    kind = ALGORITHMS[algorithm]
    assert kind.algorithm == algorithm
    assert getattr(placement, kind.__name__) is kind
    assert type(make(algorithm, FLEET)) is kind
    assert make(algorithm, FLEET).fingerprint() == kind(FLEET).fingerprint()
    if not kind.__module__.endswith((".presets", ".foreign")):
        assert getattr(holdfast, kind.__name__) is kind


@every
def test_a_uuid_is_the_same_key_as_its_text(algorithm: str) -> None:
    keys = [uuid.UUID(int=number << 70) for number in range(20)]
    old, new = small(algorithm, ["a", "b"]), small(algorithm, ["a", "b", "c"])
    assert new.locate(keys) == new.locate(map(str, keys)) == [new.get_nodes(key, 2)[0] for key in keys]
    plan = Plan.from_dict(json.loads(json.dumps(old.plan(new, keys=keys).to_dict())))
    assert [plan.covers(key) for key in keys] == [old.get_node(key) != new.get_node(key) for key in keys]


def test_allow_fewer_returns_the_nodes_that_are_left() -> None:
    ring = make("ring", ["a", "b", "c"])
    order = ring.get_nodes("key", 3)
    for down in range(4):
        assert ring.get_nodes("key", 2, exclude=order[:down], allow_fewer=True) == order[down : down + 2]
    assert make("ring").get_nodes("key", 3, allow_fewer=True) == []
    with pytest.raises(Misuse, match="allow_fewer=True"):
        ring.get_nodes("key", 3, exclude=["a"])
    with pytest.raises(Misuse, match="n must be"):
        ring.get_nodes("key", 0, allow_fewer=True)


# Movement.


@minimal
def test_a_new_node_takes_its_share_and_nothing_else_moves(algorithm: str) -> None:
    keys = real_keys()
    before = make(algorithm, FLEET, **EVEN.get(algorithm, {}))
    after = before.copy()
    after.add_node("new")
    moved = moves(before, after, keys)
    assert {target for _, target in moved} == {"new"}
    assert close(moved.total() / len(keys), 1 / 13, len(keys), UNEVEN.get(algorithm, 0))
    after.remove_node("new")
    assert not moves(before, after, keys)


@minimal
def test_a_removed_node_gives_its_keys_to_all_others_and_nothing_else_moves(algorithm: str) -> None:
    keys = real_keys()
    before = make(algorithm, FLEET, **EVEN.get(algorithm, {}))
    after = before.copy()
    gone = FLEET[5] if before.removes_any else FLEET[-1]
    after.remove_node(gone)
    moved = moves(before, after, keys)
    assert {source for source, _ in moved} == {gone}
    assert moved.total() == Counter(before.locate(keys))[gone]
    assert close(moved.total() / len(keys), 1 / 12, len(keys), UNEVEN.get(algorithm, 0))
    for name in after.nodes:
        slack = 0.5 if algorithm in ("ring", "multiprobe", "nginx", "uhashring") else 0
        assert close(moved[gone, name] / moved.total(), 1 / 11, moved.total(), slack)


@pytest.mark.parametrize("algorithm", ["ring", "rendezvous"])
@pytest.mark.parametrize(("old", "new"), [(1.0, 3.0), (1.0, 0.25), (0.7, 0.8), (2.0, 1e-9)])
def test_a_weight_change_moves_the_difference_to_or_from_that_node(algorithm: str, old: float, new: float) -> None:
    keys = real_keys()
    before = make(algorithm, {**dict.fromkeys(FLEET, 1.0), "x": old}, **EVEN.get(algorithm, {}))
    after = before.copy()
    after.set_weight("x", new)
    moved = moves(before, after, keys)
    assert {target if new > old else source for source, target in moved} == {"x"}
    ideal = abs(new / (12 + new) - old / (12 + old))
    assert close(moved.total() / len(keys), ideal, len(keys), UNEVEN.get(algorithm, 0))
    assert after.nodes["x"].weight == new


@labelled
def test_what_is_labelled_not_minimal_does_move_keys_between_nodes_that_stay(algorithm: str) -> None:
    if not ALGORITHMS[algorithm].weighted:
        assert any("new" not in pair for pair in moves(make(algorithm, FLEET), make(algorithm, [*FLEET, "new"]), FEW))
        return
    before = make(algorithm, dict.fromkeys(FLEET, 2.0))
    after = before.copy()
    after.set_weight(FLEET[5], 5.0)
    moved = moves(before, after, real_keys())
    assert any(FLEET[5] not in pair for pair in moved)
    assert moved.total() < len(real_keys()) / 2, "still far less than hash(key) % n would move"


@minimal
@given(fleet=fleets, data=st.data())
@settings(max_examples=scaled(40))
def test_no_change_moves_a_copy_between_nodes_that_stay(algorithm: str, fleet: dict[str, Node], data: Any) -> None:
    placed = small(algorithm, plain(algorithm, fleet))
    for _ in range(4):
        before = placed.copy()
        changed = change(placed, data)
        if not len(placed):
            break
        zoned = any(node.zone for node in (*before.nodes.values(), *placed.nodes.values()))
        for key in FEW[::4]:
            for n in range(1, min(4, len(before), len(placed)) + 1):
                old, new = set(before.get_nodes(key, n)), set(placed.get_nodes(key, n))
                came, went = new - old, old - new
                if algorithm == "anchor" and zoned and before.get_node(key) != placed.get_node(key):
                    assert len(came) <= 2  # as its documentation says
                    continue
                assert len(came) <= 1
                assert not came or changed in came | went
                if changed not in before:
                    assert came <= {changed}
                elif changed not in placed:
                    assert went <= {changed}


def change(placed: Placement, data: Any) -> str:
    """Change one node of the placement in some way; gives its name."""
    present = [name for name in placed.slots if name is not None]
    what = data.draw(st.sampled_from(["add", "remove", "weight"]), label="change")
    if what == "add" or not present:
        name: str = data.draw(names.filter(lambda name: name not in placed))
        weight = data.draw(weights) if placed.weighted else 1
        placed.add_node(name, weight, data.draw(zones))
        return name
    name = data.draw(st.sampled_from(present)) if placed.removes_any else present[-1]
    if what == "remove" or not placed.weighted:
        placed.remove_node(name)
    else:
        placed.set_weight(name, data.draw(weights))
    return name


# Zones, and nodes that are down.


@every
def test_copies_spread_over_zones_and_share_them_evenly_where_there_are_too_few(algorithm: str) -> None:
    placed = small(algorithm, {f"{zone}-{number}": Node(1, zone) for zone in ("eu", "us", "ap") for number in range(3)})
    placed.add_node("ap-extra", zone="ap")
    for key in FEW:
        taken = [placed.nodes[name].zone for name in placed.get_nodes(key, 10)]
        assert len(set(taken[:3])) == 3
        assert set(Counter(taken[:6]).values()) == {2}
        assert taken[9] == "ap"
    down = [name for name in placed.nodes if name.startswith("us")]
    assert {placed.nodes[name].zone for name in placed.get_nodes("a", 2, exclude=down)} == {"eu", "ap"}


@every
@given(fleet=fleets, data=st.data())
@settings(max_examples=scaled(25))
def test_excluding_nodes_moves_only_what_they_kept(algorithm: str, fleet: dict[str, Node], data: Any) -> None:
    placed = small(algorithm, {**plain(algorithm, fleet), "stays": Node()})
    down = data.draw(st.sets(st.sampled_from(sorted(fleet))))
    for key in FEW[::4]:
        order = [name for name in placed.iterate_nodes(key) if name not in down]
        assert placed.get_node(key, exclude=[*down, "stranger"]) == order[0]
        for n in range(1, len(order) + 1):
            copies = placed.get_nodes(key, n, exclude=down)
            assert len(set(copies)) == n
            assert not down & set(copies)
            assert set(placed.get_nodes(key, n)) - down <= set(copies)
            if not any(node.zone for node in fleet.values()):
                assert copies == order[:n]


# Identity.


@unordered
@given(fleet=fleets, data=st.data())
@settings(max_examples=scaled(30))
def test_the_order_in_which_nodes_came_does_not_matter(algorithm: str, fleet: dict[str, Node], data: Any) -> None:
    fleet = plain(algorithm, fleet)
    at_once, by_steps = small(algorithm, fleet), small(algorithm)
    for name in data.draw(st.permutations(sorted(fleet))):
        by_steps.add_node(name, *fleet[name])
        if data.draw(st.booleans()):
            by_steps.remove_node(name)
            by_steps.add_node(name, *fleet[name])
    assert by_steps.fingerprint() == at_once.fingerprint()
    assert [list(by_steps.iterate_nodes(key)) for key in FEW] == [list(at_once.iterate_nodes(key)) for key in FEW]


@every
@given(fleet=fleets, data=st.data())
@settings(max_examples=scaled(30))
def test_data_and_pickles_carry_the_whole_state_also_after_removals(
    algorithm: str, fleet: dict[str, Node], data: Any
) -> None:
    placed = small(algorithm, plain(algorithm, fleet))
    for _ in range(data.draw(st.integers(0, 4))):
        change(placed, data)
    told = json.loads(json.dumps(placed.to_dict()))
    for twin in (from_dict(told), pickle.loads(pickle.dumps(placed)), copy.deepcopy(placed), copy.copy(placed)):
        assert type(twin) is type(placed)
        assert twin.to_dict() == placed.to_dict() == told
        assert twin.fingerprint() == placed.fingerprint()
        if len(placed):
            assert [list(twin.iterate_nodes(key)) for key in FEW] == [list(placed.iterate_nodes(key)) for key in FEW]
        size = len(placed)
        twin.add_node("another")
        assert len(placed) == size
    if len(placed):
        after = from_dict(told), pickle.loads(pickle.dumps(placed))
        for twin in (placed, *after):  # what is not seen in lookups yet, such as whose slot is next, is carried too
            twin.add_node("another")
        assert len({twin.fingerprint() for twin in (placed, *after)}) == 1
        assert after[0].locate(FEW) == placed.locate(FEW)


@every
@given(one=fleets, two=fleets, data=st.data())
@settings(max_examples=scaled(40))
def test_equal_fingerprints_place_alike(algorithm: str, one: dict[str, Node], two: dict[str, Node], data: Any) -> None:
    a = small(algorithm, plain(algorithm, one))
    b = small(algorithm, plain(algorithm, data.draw(st.sampled_from([one, two]))))
    for _ in range(data.draw(st.integers(0, 3))):
        change(a, data)
        change(b, data)
    if len(a) and len(b):
        alike = all(list(a.iterate_nodes(key)) == list(b.iterate_nodes(key)) for key in FEW)
        assert alike or a.fingerprint() != b.fingerprint()
        if a.to_dict() == b.to_dict():
            assert a.fingerprint() == b.fingerprint()


@pytest.mark.parametrize(
    ("algorithm", "one", "two"),
    [
        ("rendezvous", {"a": 3, "b": 3}, ["a", "b"]),
        ("rendezvous", {"a": 1, "b": 2, "c": 0.5}, {"a": 4, "b": 8, "c": 2}),
        ("rendezvous", {"a": 1e-9, "b": 2e-9}, {"b": 2e-9, "a": 1e-9}),
        ("maglev", {"a": 1, "b": 2}, {"b": 6, "a": 3}),
        ("ketama", {"a": 1, "b": 2}, {"b": 6, "a": 3}),
        ("envoy-ring", {"a": 1, "b": 2}, {"a": 3, "b": 6}),
    ],
)
def test_equivalent_weights_have_the_same_fingerprint(algorithm: str, one: Any, two: Any) -> None:
    assert make(algorithm, one).fingerprint() == make(algorithm, two).fingerprint()
    assert make(algorithm, one).locate(FEW) == make(algorithm, two).locate(FEW)
    assert make(algorithm, {"a": 1, "b": 5}).fingerprint() != make(algorithm, two).fingerprint()


@every
def test_what_places_differently_has_another_fingerprint(algorithm: str) -> None:
    kinds = [
        make(algorithm, ["a", "b", "c"]),
        make(algorithm, ["a", "b", "d"]),
        make(algorithm, ["a", "b"]),
        make(algorithm, ["ab"]),
        make(algorithm),
        make(algorithm, {"a": Node(1, "x"), "b": Node(1, "x"), "c": Node()}),
        *[make(other, ["a", "b", "c"]) for other in ALGORITHMS if other != algorithm],
    ]
    if ALGORITHMS[algorithm].weighted:
        kinds.append(make(algorithm, {"a": 1, "b": 2, "c": 1}))
    if ALGORITHMS[algorithm].ordered:
        kinds.append(make(algorithm, ["b", "a", "c"]))
    assert len({kind.fingerprint() for kind in kinds}) == len(kinds)


def test_answers_do_not_depend_on_the_hash_seed_of_the_process() -> None:
    program = """
import json
from holdfast.placement import ALGORITHMS, make
for algorithm in ALGORITHMS:
    nodes = sorted({name for name in "abcdefgh"}) if ALGORITHMS[algorithm].ordered else {name for name in "abcdefgh"}
    placed = make(algorithm, nodes)
    placed.remove_node("h")
    placed.add_node("z", 1.0, "eu"); placed.add_node("y", 1.0, "eu")
    print(json.dumps(placed.to_dict()), placed.fingerprint())
    print([placed.get_nodes(key, 4, exclude={"a", "b"}) for key in range(50)])
"""
    said = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={"PYTHONHASHSEED": seed, "PYTHONPATH": str(Path(placement.__file__).parents[2])},
            capture_output=True,
            text=True,
            check=True,
            timeout=60,
        ).stdout
        for seed in ("0", "1", "4242")
    }
    assert len(said) == 1


def test_the_golden_vectors_never_change() -> None:
    assert {golden["placement"]["algorithm"] for golden in GOLDEN["placements"]} == set(ALGORITHMS)
    for golden in GOLDEN["placements"]:
        placed = from_dict(golden["placement"])
        assert placed.to_dict() == golden["placement"]
        assert placed.fingerprint() == golden["fingerprint"]
        for key, expected in golden["keys"]:
            assert placed.get_nodes(key, len(expected)) == expected, (golden["placement"]["algorithm"], key)


# Readers.


@every
def test_readers_see_one_state_or_the_next_and_never_fail(algorithm: str) -> None:
    placed = small(algorithm, FLEET[:5])
    keys = FEW
    states = [placed.locate(keys)]
    for name in ("x", "y"):
        placed.add_node(name)
        states.append(placed.locate(keys))
    for name in ("y", "x"):
        placed.remove_node(name)
    assert placed.locate(keys) == states[0] != states[1] != states[2]
    failures: list[BaseException] = []
    done = threading.Event()

    def read() -> None:
        try:
            while not done.is_set():
                assert placed.locate(keys) in states
                assert {*FLEET[:5]} <= set(placed.iterate_nodes(1)) <= {*FLEET[:5], "x", "y"}
        except BaseException as failure:
            failures.append(failure)

    readers = [threading.Thread(target=read) for _ in range(2)]
    usual = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        for reader in readers:
            reader.start()
        for _ in range(15):
            placed.add_node("x")
            placed.add_node("y")
            placed.remove_node("y")
            placed.remove_node("x")
    finally:
        done.set()
        for reader in readers:
            reader.join()
        sys.setswitchinterval(usual)
    assert not failures


# Balance.


@every
def test_real_keys_fall_evenly(algorithm: str) -> None:
    keys = real_keys()
    loads = Counter(make(algorithm, FLEET, **EVEN.get(algorithm, {})).locate(keys))
    for name in FLEET:
        assert close(loads[name] / len(keys), 1 / 12, len(keys), UNEVEN.get(algorithm, 0)), (name, loads)


@weighted
def test_a_node_of_weight_three_gets_three_times_as_much(algorithm: str) -> None:
    keys = real_keys()
    nodes = {name: 1.0 + 2 * (number % 2) for number, name in enumerate(FLEET)}
    loads = Counter(make(algorithm, nodes, **EVEN.get(algorithm, {})).locate(keys))
    for name, weight in nodes.items():
        assert close(loads[name] / len(keys), weight / 24, len(keys), UNEVEN.get(algorithm, 0)), (name, loads)


# What is refused, and what is said.


@every
def test_an_empty_placement_says_so(algorithm: str) -> None:
    placed = small(algorithm, ["a"])
    placed.remove_node("a")
    for empty in (small(algorithm), placed, from_dict(placed.to_dict())):
        for ask in (empty.get_node, empty.iterate_nodes, lambda key, empty=empty: empty.get_nodes(key, 1)):
            with pytest.raises(Misuse, match="no nodes"):
                ask("key")
        for ask_many in (empty.locate, empty.locate_slots):
            with pytest.raises(Misuse, match="no nodes"):
                ask_many(["key"])
    assert placed.fingerprint() == small(algorithm).fingerprint()
    placed.add_node("b")
    assert placed.get_node("key") == "b"


@unweighted
def test_weights_are_refused_where_there_are_none(algorithm: str) -> None:
    placed = small(algorithm, ["a", "b"])
    for refused in (
        lambda: small(algorithm, {"a": 2}),
        lambda: placed.add_node("c", 2),
        lambda: placed.set_weight("a", 0.5),
    ):
        with pytest.raises(Unsupported, match="Rendezvous"):
            refused()
    placed.set_weight("a", 1)
    assert placed.nodes == {"a": Node(), "b": Node()}


@every
@pytest.mark.parametrize("weight", [0, -1, math.nan, math.inf, 10**400, "2", None, True])
def test_a_weight_that_makes_no_sense_is_refused_and_nothing_changes(algorithm: str, weight: Any) -> None:
    placed = small(algorithm, ["a", "b"])
    before = placed.fingerprint()
    for refused in (
        lambda: small(algorithm, {"a": weight}),
        lambda: placed.add_node("c", weight),
        lambda: placed.set_weight("a", weight),
    ):
        with pytest.raises(Misuse, match="weight"):
            refused()
    assert placed.fingerprint() == before


@pytest.mark.parametrize("algorithm", ["rendezvous", "maglev"])
def test_weights_far_apart_work(algorithm: str) -> None:
    for light, heavy in ((1e-9, 1e9), (1e-320, 1e308), (5e-324, 1.0)):
        placed = make(algorithm, {"light": light, "heavy": heavy})
        assert Counter(placed.locate(range(2000)))["heavy"] >= 1999
        assert placed.get_nodes("key", 2) == ["heavy", "light"]
        assert from_dict(json.loads(json.dumps(placed.to_dict()))).fingerprint() == placed.fingerprint()


@every
def test_a_report_with_local_variables_can_show_a_placement_that_was_refused(algorithm: str) -> None:
    with pytest.raises(Misuse) as caught:
        small(algorithm, "a,b")
    report = traceback.TracebackException.from_exception(caught.value, capture_locals=True)
    assert f"self = <{ALGORITHMS[algorithm].__name__}, not initialized>" in "".join(report.format())


@every
def test_bad_names_keys_and_numbers_are_refused(algorithm: str) -> None:
    placed = small(algorithm, ["a", "b", "c"])
    before = placed.fingerprint()
    bad_names: list[Any] = ["", 1, None, b"d", "x" * 513, "\udc80", "a"]
    strangers: list[Any] = ["d", None, ["a"]]
    bad_keys: list[Any] = [None, 1.0, True, ("a",), "\udc80", bytearray(b"a")]
    bad_numbers: list[Any] = [0, -1, 4, 1.0, "1", None, True]
    mistakes: list[Any] = [
        *[partial(placed.add_node, name) for name in bad_names],
        *[partial(placed.remove_node, name) for name in strangers],
        *[partial(placed.get_node, key) for key in bad_keys],
        *[partial(placed.get_nodes, "key", n) for n in bad_numbers],
        lambda: placed.set_weight("d", 1),
        lambda: placed.get_nodes("key", 3, exclude=["a"]),
        lambda: placed.get_node("key", exclude=["a", "b", "c"]),
        lambda: placed.get_node("key", exclude="a"),
        lambda: placed.locate("key"),
        lambda: small(algorithm, ["a", "b", "a"]),
        lambda: small(algorithm, "a,b"),
        lambda: make(algorithm, ["a"], hash="crc32"),
        lambda: make(algorithm, ["a"], no_such_option=1),
    ]
    for mistake in mistakes:
        with pytest.raises(Misuse):
            mistake()
    assert placed.fingerprint() == before
    for odd in ("a:1", "a-1", "a_1", "a,b", "a b", "a\x00", "a\n", "é", "a" * 512):
        if odd not in placed:
            placed.add_node(odd)
            assert odd in placed.locate(range(3000))


@every
def test_data_of_a_newer_release_or_with_a_mistake_is_refused(algorithm: str) -> None:
    data = small(algorithm, ["a", "b"]).to_dict()
    mistakes: list[dict[str, Any]] = [
        {"version": 2},
        {"version": True},
        {"algorithm": "mod"},
        {"algorithm": "maglev" if algorithm != "maglev" else "jump"},
        {"hash": "crc32"},
        {"nodes": ["a"]},
        {"nodes": {"a": {"weight": 1, "zne": "eu"}}},
        {"unknown": 1},
        *[{option: "many"} for option in ALGORITHMS[algorithm].options],
        *([{"slots": ["a"]}, {"slots": ["a", "a"]}, {"slots": "ab"}] if ALGORITHMS[algorithm].ordered else []),
        *([{"removed": [0]}, {"removed": "0"}, {"removed": [True]}] if algorithm == "anchor" else []),
        *([{"slots": ["a", None, "b"]}] if algorithm in ("jump", "anchor") else []),
    ]
    for mistake in mistakes:
        with pytest.raises(Misuse):
            from_dict(data | mistake)
    for newer in ({"seed": 7}, {"algorithm": "of next year"}, {"nodes": []}):
        with pytest.raises(Misuse, match="data has version 2, but this release reads up to 1"):
            from_dict({**data, **newer, "version": 2})
    for field in data:
        with pytest.raises(Misuse, match=field):
            from_dict({key: value for key, value in data.items() if key != field})
    not_data: Any = [data]
    with pytest.raises(Misuse, match="mapping"):
        from_dict(not_data)


def test_the_error_for_an_unknown_algorithm_lists_the_known_ones() -> None:
    for unknown in ("modulo", "", None, ["ring"]):
        with pytest.raises(Misuse, match="ring, rendezvous, jump, maglev, multiprobe, anchor, choose"):
            make(unknown, ["a"])  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("algorithm", "option", "values"),
    [
        ("ring", "points", [0, 1.5, True, 1 << 21]),
        ("maglev", "table_size", [0, 1, 65536, 65537.0, -7, "7", 1 << 31]),
        ("multiprobe", "probes", [0, 1001, 21.0, None]),
        ("anchor", "capacity", [0, 1 << 25, True]),
        ("ketama", "points", [0, 120, None]),
        ("ketama", "hash", ["xxh64", "sha1"]),
        ("ketama", "hash_tag", ["{", "{}}", "«»", None]),
        ("ketama", "named", ["yes", 1]),
        ("nginx", "hash", ["md5"]),
        ("envoy-ring", "min_size", [0, 1 << 24, "1"]),
        ("envoy-ring", "max_size", [1, 1.5]),
        ("envoy-ring", "hash", ["md5"]),
    ],
)
def test_an_option_that_makes_no_sense_is_refused(algorithm: str, option: str, values: list[Any]) -> None:
    for value in values:
        with pytest.raises(Misuse, match=option):
            make(algorithm, ["a", "b"], **{option: value})
