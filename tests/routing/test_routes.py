"""The evidence on which nodes are avoided, how they get their keys, and zones."""

from collections import Counter
from itertools import pairwise
from random import Random

import pytest

from holdfast import Maglev, Node
from tests.routing.fleet import FIVE, Fleet

KEYS = range(1000)


# -- evidence


@pytest.mark.parametrize("failures", [1, 3, 7])
def test_a_run_of_failures_condemns_a_node_and_a_success_ends_the_run(fleet: Fleet, failures: int) -> None:
    fleet.open(failures=failures, min_calls=100)
    key = fleet.key_of("a")
    for run in failures - 1, failures - 1, failures:
        assert (fleet.call(key), fleet.router.avoided()) == ("a", {})
        fleet.hang("a")
        for _ in range(run):
            fleet.call(key)
        fleet.hang()
    assert list(fleet.router.avoided()) == ["a"]


def test_a_request_that_breaks_every_node_counts_against_one(fleet: Fleet) -> None:
    fleet.hang(*FIVE)
    for expected in [], [], *[["a"]] * 20:
        assert fleet.answer(fleet.key_of("a")) is None
        assert list(fleet.router.avoided()) == expected


def test_one_key_finds_the_last_healthy_node_and_stays_there(fleet: Fleet) -> None:
    *others, last = fleet.ring.get_nodes(1, 5)
    for options in {}, {"repeatable": False}:
        fleet.open(**options)
        fleet.hang(*others)
        assert [fleet.answer(1) for _ in range(20)][-5:] == fleet.sent[-5:] == [last] * 5


@pytest.mark.parametrize("options", [{}, {"zone": "x", "repeatable": False}], ids=str)
def test_after_an_outage_of_all_nodes_one_key_finds_any_that_returns(fleet: Fleet, options: dict[str, object]) -> None:
    for back in ZONED:
        fleet.open(ZONED, **options)
        fleet.hang(*ZONED)
        for key in range(300):
            fleet.answer(key)
        del fleet.errors[back]
        fleet.now += 5
        assert [fleet.answer(1) for _ in range(30)][-1] == back


def test_a_cold_node_is_better_than_one_that_is_down_but_may_not_be_avoided(fleet: Fleet) -> None:
    fleet.open(max_avoided=0, repeatable=False)
    fleet.refuse(*"abcd")
    for key in KEYS:
        fleet.answer(key)
    fleet.ring.add_node("f")
    assert all(fleet.answer(key) for key in KEYS if fleet.ring.get_node(key) == "f")


def test_a_poisonous_request_among_good_ones_condemns_no_node(fleet: Fleet) -> None:
    for key in range(5000):
        fleet.hang(*FIVE if key % 100 == 0 else ())
        fleet.answer(key if key % 100 else 0)
    assert "avoided" not in fleet.kinds()


@pytest.mark.parametrize(
    ("options", "condemned_at"),
    [({}, 22), ({"min_calls": 50}, 52), ({"failure_rate": 0.3}, 22), ({"failure_rate": 0.4}, None)],
    ids=str,
)
def test_a_rate_of_failures_condemns_a_node_after_enough_calls(
    fleet: Fleet, options: dict[str, float], condemned_at: int | None
) -> None:
    fleet.open(**options)
    for number in range(100):
        fleet.hang(*"a" * (number % 3 == 0))
        fleet.call(fleet.key_of("a"))
    assert fleet.sent.count("a") == (condemned_at or 100)


@pytest.mark.parametrize("rate", [0.1, 0.3, 0.6])
@pytest.mark.parametrize("seed", range(3))
def test_if_all_nodes_fail_at_the_same_rate_only_a_dead_node_is_avoided(fleet: Fleet, rate: float, seed: int) -> None:
    random, condemned = Random(seed), []
    for dead in "", "", "a":
        fleet.events.clear()
        for key in KEYS:
            fleet.now += 0.01
            fleet.hang(*(node for node in FIVE if random.random() < rate or node == dead))
            fleet.answer(key, repeatable=False)
        condemned.append([event.node for event in fleet.events if event.kind == "avoided"])
    assert condemned[1:] == [[], ["a"]]


@pytest.mark.parametrize("size", [2, 3, 5, 10])
def test_no_call_fails_while_all_nodes_but_one_refuse(fleet: Fleet, size: int) -> None:
    last, *others = nodes = [f"n{number}" for number in range(size)]
    fleet.open(nodes)
    fleet.refuse(*others)
    for key in KEYS:
        fleet.now += 0.01
        assert fleet.call(key) == last
    assert list(fleet.router.avoided()) == others


def test_a_retry_skips_the_nodes_that_have_just_failed(fleet: Fleet) -> None:
    fleet.open(failures=100, failure_rate=1)
    fleet.hang(*"abcd")
    assert [fleet.answer(key) for key in range(30)][3:] == ["e"] * 27


@pytest.mark.parametrize(
    ("options", "of_call", "rest_s"),
    [
        ({}, {}, 1),
        ({}, {"repeatable": False}, 5),
        ({}, {"timeout_s": 1.9}, 5),
        ({}, {"timeout_s": 2.1}, 1),
        ({"retry_on": KeyError}, {}, 5),
        ({"unsent_on": TimeoutError}, {"repeatable": False}, 1),
    ],
    ids=str,
)
@pytest.mark.parametrize("fleet", ["sync"], indirect=True)
def test_a_call_that_cannot_be_retried_waits_longer_before_it_tests_an_avoided_node(
    fleet: Fleet, options: dict[str, object], of_call: dict[str, object], rest_s: float
) -> None:
    fleet.open(failures=1, **options)
    key = fleet.key_of("a")
    fleet.hang("a")
    fleet.answer(key, lambda _: setattr(fleet, "now", 1.0))
    fleet.hang()
    fleet.now += rest_s - 0.01
    assert fleet.call(key, **of_call) != "a"
    fleet.now += 0.02
    assert fleet.call(key, **of_call) == "a"


@pytest.mark.parametrize(("well_s", "rest_s"), [(9, 0.2), (11, 0.1)])
def test_a_flapping_node_rests_longer_each_time(fleet: Fleet, well_s: float, rest_s: float) -> None:
    key = fleet.key_of("a")
    fleet.put_down("a")
    fleet.refuse()
    fleet.now += 1
    assert fleet.call(key) == "a"
    fleet.now += well_s
    fleet.put_down("a")
    fleet.refuse()
    fleet.now += rest_s - 0.01
    assert fleet.call(key) != "a"
    fleet.now += 0.02
    assert fleet.call(key) == "a"


# -- warming


def keys_over_time(fleet: Fleet, node: str, step_s: float) -> list[set[int]]:
    """Return the keys that a node answers now, and after each of four steps. No key may go to a third node."""
    found = []
    for _ in range(5):
        found.append({key for key in KEYS if fleet.call(key) == node})
        fleet.now += step_s
    assert all(before <= after for before, after in pairwise(found)), "each key moves once"
    own = {key for key in KEYS if fleet.ring.get_node(key) == node}
    assert [len(some) / len(own) for some in found] == pytest.approx([0, 0.25, 0.5, 0.75, 1], abs=0.1)
    assert found[-1] == own
    return found


def test_a_node_that_returns_gets_its_keys_gradually(fleet: Fleet) -> None:
    fleet.put_down("a")
    fleet.refuse()
    fleet.now += 1
    assert fleet.call(fleet.key_of("a")) == "a"
    keys_over_time(fleet, "a", 0.25)


def test_a_node_that_joins_gets_its_keys_gradually_from_where_they_were(fleet: Fleet) -> None:
    fleet.open(warm_s=60)
    before = fleet.ring.locate(KEYS)
    fleet.ring.add_node("f")
    assert [fleet.call(key) for key in KEYS] == before
    keys_over_time(fleet, "f", 15)
    fleet.ring.remove_node("a")
    fleet.call(1)
    assert all(route.before is None for route in fleet.router._routes._health.nodes.values())


def test_a_key_stays_on_its_old_node_while_a_new_node_warms_up_even_with_maglev(fleet: Fleet) -> None:
    fleet.open(kind=Maglev)
    before = fleet.ring.locate(KEYS)
    fleet.ring.add_node("f")
    moved = [key for key in KEYS if fleet.ring.get_node(key) == "f"]
    assert any(fleet.ring.get_nodes(key, 2)[1] != before[key] for key in moved)
    assert all(fleet.call(key) == before[key] for key in moved)
    fleet.ring.add_node("g")
    assert all(fleet.call(key) == before[key] for key in moved if fleet.ring.get_node(key) == "f")


def test_a_cold_node_is_better_than_none(fleet: Fleet) -> None:
    fleet.open(["a", "b"])
    fleet.put_down("a")
    fleet.ring.add_node("c")
    fleet.ring.remove_node("b")
    assert {fleet.call(key) for key in KEYS} == {"c"}
    assert "a" not in fleet.sent


def test_the_first_nodes_of_a_ring_do_not_warm(fleet: Fleet) -> None:
    fleet.open([])
    for node in FIVE:
        fleet.ring.add_node(node)
    assert [fleet.call(key) for key in KEYS] == fleet.ring.locate(KEYS)


def test_after_an_outage_of_all_nodes_each_has_its_keys_at_once(fleet: Fleet) -> None:
    fleet.refuse(*FIVE)
    for key in KEYS:
        fleet.answer(key)
    fleet.refuse()
    assert [fleet.call(key) for key in KEYS] == fleet.ring.locate(KEYS)


# -- zones

ZONED = {f"{zone}{number}": Node(zone=zone) for zone in "xyz" for number in range(4)}


def zones(fleet: Fleet) -> Counter[str]:
    return Counter(fleet.call(key)[0] for key in KEYS)


def test_calls_stay_in_their_zone_and_are_spread_over_it(fleet: Fleet) -> None:
    fleet.open(ZONED, zone="x")
    counts = Counter(map(fleet.call, KEYS))
    assert sorted(counts) == ["x0", "x1", "x2", "x3"]
    assert min(counts.values()) > 200


def test_a_zone_carries_one_failed_node_itself_and_spills_over_when_half_has_failed(fleet: Fleet) -> None:
    fleet.open(ZONED, zone="x")
    before = [fleet.call(key) for key in KEYS]
    fleet.put_down("x0")
    assert zones(fleet) == {"x": 1000}
    fleet.put_down("x0", "x1")
    for key, node in zip(KEYS, before, strict=True):
        assert fleet.call(key) == node if node in ("x2", "x3") else fleet.call(key)[0] != "x"


@pytest.mark.parametrize("trouble", ["refuse", "hang"])
def test_no_call_fails_with_its_zone_and_all_return_to_it(fleet: Fleet, trouble: str) -> None:
    fleet.open(ZONED, zone="x")
    getattr(fleet, trouble)("x0", "x1", "x2", "x3")
    assert zones(fleet).keys() == {"y", "z"}
    fleet.refuse()
    for _ in range(2):
        fleet.now += 1
        counts = zones(fleet)
    assert counts == {"x": 1000}


def test_a_zone_without_nodes_is_no_preference(fleet: Fleet) -> None:
    fleet.open(ZONED, zone="elsewhere")
    assert [fleet.call(key) for key in KEYS] == fleet.ring.locate(KEYS)


def test_a_hot_key_spills_over_within_its_zone(fleet: Fleet) -> None:
    fleet.open(ZONED, zone="x", max_load=1.25)
    fleet.call(1, deeper := lambda _: len(fleet.sent) < 40 and fleet.call(1, deeper))
    assert sorted(Counter(fleet.sent).values()) == [2, 12, 13, 13]
    assert {node[0] for node in fleet.sent} == {"x"}
