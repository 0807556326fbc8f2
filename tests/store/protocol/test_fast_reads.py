"""Reads of a cache from one node each: one round while all is well, and correct values if it is not."""

from collections.abc import Callable
from typing import Any

import pytest

from holdfast.errors import Misuse, Unavailable
from holdfast.store.client.operations import StoreOperations
from holdfast.store.data import marker as markers
from holdfast.store.data.map import StoreMap
from holdfast.store.data.requests import Delay, ReadRecords, ReadValues, Round
from tests.support.store_nodes import Nodes

VALUES = {f"key {number}": b"value %d" % number for number in range(60)}


class Cache:
    """Four nodes with two copies of each value, and a client that reads one."""

    def __init__(self, *, spread: bool = False) -> None:
        self.nodes = Nodes("abcd", replicas=2, write=1, read=1)
        self.client = self.nodes.client()
        self.operations = StoreOperations(self.client.registers, self.client.health, spread=spread)
        self.client.run(self.operations.set_many(self.client.until(), VALUES, None))
        self.nodes.asked.clear()
        self.nodes.rounds = 0

    def get_many(self) -> dict[str | bytes, bytes]:
        return self.client.run(self.operations.get_many(self.client.until(), [*VALUES, "absent"]))

    def get(self, key: str) -> bytes | None:
        return self.client.run(self.operations.get(self.client.until(), key, None))

    def asked(self, kind: type) -> int:
        return sum(isinstance(order, kind) for _, order in self.nodes.asked)


@pytest.fixture
def cache() -> Cache:
    return Cache()


@pytest.mark.parametrize("spread", [False, True])
def test_while_all_is_well_a_read_is_one_round_to_one_node_for_each_key(spread: bool) -> None:
    cache = Cache(spread=spread)
    assert cache.get_many() == VALUES
    assert (cache.nodes.rounds, cache.asked(ReadRecords)) == (1, 0)
    assert cache.asked(ReadValues) <= 4
    assert cache.get("key 1") == b"value 1"
    assert cache.get("absent") is None
    assert (cache.nodes.rounds, cache.asked(ReadRecords)) == (3, 0)


def _down(cache: Cache) -> None:
    cache.nodes.down.add("a")


def _silent(cache: Cache) -> None:
    cache.nodes.deaf.add("a")


def _forgot(cache: Cache) -> None:
    cache.nodes.forget("a")


def _is_filled(cache: Cache) -> None:
    cache.nodes.forget("a")
    cache.nodes.enroll("a", markers.EMPTY)


def _behind(cache: Cache) -> None:
    cache.nodes.set_state("a", markers.BEHIND)


def _restarted(cache: Cache) -> None:
    cache.nodes.shelves["a"].run_id = "run2"


@pytest.mark.parametrize("wrong", [_down, _silent, _forgot, _is_filled, _behind, _restarted])
def test_where_a_node_gives_nothing_that_counts_the_other_copy_is_read(
    cache: Cache, wrong: Callable[[Cache], None]
) -> None:
    assert cache.get_many() == VALUES, "so that markers are known"
    wrong(cache)
    assert cache.get_many() == VALUES
    for key, value in VALUES.items():
        assert cache.get(key) == value


@pytest.mark.parametrize("many", [False, True])
def test_a_read_does_not_trust_a_node_that_has_just_returned(cache: Cache, many: bool) -> None:
    """It missed what was written meanwhile."""
    key = next(key for key in VALUES if cache.nodes.map.sets(cache.nodes.map.partition(key))[0][0] == "a")
    _down(cache)
    cache.client.run(cache.operations.set(cache.client.until(), key, b"new", None))
    cache.nodes.down.clear()
    cache.nodes.now_s += 5.0  # so that it is tried again
    assert (cache.get_many()[key] if many else cache.get(key)) == b"new"


def test_an_expired_value_is_none_and_a_deleted_one_as_well(cache: Cache) -> None:
    cache.client.run(cache.operations.delete(cache.client.until(), "key 2"))
    assert cache.get("key 2") is None
    assert "key 2" not in cache.get_many()


def test_after_a_change_of_nodes_the_old_answers_count_no_more(cache: Cache) -> None:
    assert cache.get_many() == VALUES
    moving = cache.nodes.map.begun({**cache.nodes.map.nodes})
    cache.nodes.map = moving
    for name in "abcd":
        cache.nodes.set_state(name, markers.SERVING)  # which brings it up to the new epoch
    assert cache.get_many() == VALUES
    assert cache.client.registers.map.epoch == moving.epoch
    cache.nodes.asked.clear()
    assert cache.get("key 1") == b"value 1"
    assert cache.asked(ReadValues) == 0, "while keys may move every quorum is needed twice"


def test_another_stores_nodes_are_refused(cache: Cache) -> None:
    urls = {name: f"redis://{name}" for name in "abcd"}
    stranger = cache.nodes.client(map=StoreMap.static(urls, name="x", replicas=2, write=1, read=1))
    operations = StoreOperations(stranger.registers, stranger.health, spread=False)
    with pytest.raises(Misuse, match="another store"):
        stranger.run(operations.get(stranger.until(), "key 1", None))


def test_with_both_copies_away_it_says_so_in_time(cache: Cache) -> None:
    cache.nodes.down |= set("abcd")
    until = cache.client.until()
    with pytest.raises(Unavailable):
        cache.get("key 1")
    assert cache.nodes.now_s <= until + 0.2


def _first_round(operation: Any) -> Any:
    round = next(operation)
    assert isinstance(round, Round)
    return round


@pytest.mark.parametrize("many", [False, True])
def test_nothing_is_read_again_at_the_deadline(cache: Cache, many: bool) -> None:
    until = cache.client.until()
    read = cache.operations.get_many(until, ["key 1"]) if many else cache.operations.get(until, "key 1", None)
    (asked,) = _first_round(read).requests
    cache.nodes.now_s = until
    with pytest.raises(Unavailable, match=f"too few nodes answered: node {asked} did not answer in time$"):
        read.send({})


@pytest.mark.parametrize("method", ["get", "entry"])
def test_a_slow_spare_is_hedged_to_only_after_a_failure(cache: Cache, method: str) -> None:
    for name in "abcd":
        cache.client.health.mark_slow(name)
    round = _first_round(getattr(cache.operations, method)(cache.client.until(), "key 1", None))
    assert not round.hedge({})
    assert round.hedge(dict.fromkeys(round.requests, Unavailable("refused")))


def test_a_slow_node_beside_a_dead_one_is_asked_again_only_within_the_budget(cache: Cache) -> None:
    round = _first_round(cache.operations.get(cache.client.until(), "key 1", None))
    errors = dict.fromkeys(round.hedge({}), Unavailable("refused"))
    delay = Delay(errors, frozenset(round.requests), 0.5, True)
    assert round.overtime(delay) is None
    while cache.client.health.may_retry():
        pass
    assert round.overtime(delay) == {}


def test_one_quick_spare_does_not_make_slow_nodes_read_many_keys_again(cache: Cache) -> None:
    round = _first_round(cache.operations.get_many(cache.client.until(), VALUES))
    delay = Delay({}, frozenset("a"), 0.5, False)
    assert round.overtime(delay) is None
    cache.client.health.mark_slow("b")
    assert round.overtime(delay) == {}


def test_a_read_waits_for_its_first_reply_while_fail_fast_has_given_up_another_node(cache: Cache) -> None:
    cache.client.health.failed("a")
    cache.client.registers.given_up = frozenset("a")
    for key in VALUES:
        round = _first_round(cache.operations.get(cache.client.until(), key, None))
        assert round.until > cache.nodes.now_s + round.within_s
