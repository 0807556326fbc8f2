"""Quorum reads and writes, compare-and-set and tokens, on nodes in memory."""

from collections.abc import Mapping
from typing import Any

import pytest

from holdfast.errors import Misuse, OutcomeUnknown, StaleToken, Unavailable, Unsupported
from holdfast.store.data import marker as markers
from holdfast.store.data.record import NONE, Record, RecordKey, WriteStamp
from holdfast.store.data.requests import (
    NodeRequest,
    RaiseFence,
    ReadHints,
    ReadRecords,
    Round,
    StoreHints,
    WriteRecords,
)
from holdfast.store.protocol.register import WriteItem
from tests.support.store_nodes import WALL_S, Nodes

K = b"key"
SOON = (WALL_S + 1010) * 1_000_000
"""A counter above those that clients choose in the first seconds of a test."""


def place_in(nodes: Nodes, key: bytes = K) -> RecordKey:
    return RecordKey(nodes.map.partition(key), key)


def stands(nodes: Nodes, name: str, key: bytes = K) -> Record:
    (record,) = nodes.shelves[name].do(ReadRecords([place_in(nodes, key)])).records
    return record


def plant(nodes: Nodes, name: str, record: Record, key: bytes = K) -> None:
    """What a client that is gone has left on one node alone."""
    nodes.shelves[name].do(WriteRecords(nodes.map.origin, [(place_in(nodes, key), record)]))


# -- one key


def test_get_returns_a_value_that_was_set_and_none_after_a_delete() -> None:
    nodes = Nodes()
    client, other = nodes.client(1), nodes.client(2)
    assert client.run(client.registers.get(K, client.until())).value is None
    client.run(client.registers.set(WriteItem(K, b"one"), client.until()))
    assert other.run(other.registers.get(K, other.until())).value == b"one"
    other.run(other.registers.set(WriteItem(K, None), other.until()))
    assert client.run(client.registers.get(K, client.until())).value is None
    client.run(client.registers.set(WriteItem(K, b"two"), client.until()))
    assert other.run(other.registers.get(K, other.until())).value == b"two"


def test_a_quiet_read_asks_as_few_as_it_needs_in_one_round_and_a_write_takes_two() -> None:
    nodes = Nodes("abcde")
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    assert nodes.rounds == 2
    nodes.asked.clear()
    nodes.rounds = 0
    client.run(client.registers.get(K, client.until()))
    assert nodes.rounds == 1
    assert len(nodes.asked) == 2
    assert {name for name, _ in nodes.asked} < set(nodes.map.sets(nodes.map.partition(K))[0])


def test_a_store_that_writes_to_all_nodes_is_read_while_only_one_is_up() -> None:
    nodes = Nodes(write=3, read=1)
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    for up in "abc":
        nodes.down = set("abc") - {up}
        assert client.run(client.registers.get(K, client.until())).value == b"v"


def test_a_write_survives_one_node_that_refuses_and_one_that_is_silent() -> None:
    for trouble in ("down", "deaf", "mute"):
        nodes = Nodes()
        client = nodes.client()
        first = nodes.map.sets(nodes.map.partition(K))[0][0]
        getattr(nodes, trouble).add(first)
        client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
        assert client.run(client.registers.get(K, client.until())).value == b"v", trouble


def test_a_write_without_a_quorum_is_unknown_only_if_a_node_may_have_stored_it() -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"old"), client.until()))

    def mute_two(name: str, order: NodeRequest) -> None:
        if isinstance(order, WriteRecords):
            nodes.mute.update("ab")

    nodes.before = mute_two
    with pytest.raises(OutcomeUnknown, match="node a did not answer in time; node b did not"):
        client.run(client.registers.set(WriteItem(K, b"new"), client.until()))

    nodes.before = lambda name, order: None
    nodes.mute.clear()
    nodes.down.update("ab")
    with pytest.raises(Unavailable, match="no connection to"):
        nodes.client(3).run(client.registers.set(WriteItem(K, b"new"), client.until()))


def test_a_read_that_finds_nodes_that_differ_writes_the_newest_back_before_it_answers() -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"old"), client.until()))
    first, second, third = nodes.map.sets(nodes.map.partition(K))[0]
    newer = Record(WriteStamp(0, SOON + 9, 9), b"new")
    plant(nodes, first, newer)
    assert client.run(client.registers.get(K, client.until())).value == b"new"
    assert sum(stands(nodes, name).value == b"new" for name in (first, second, third)) >= 2
    nodes.down.add(first)
    assert client.run(client.registers.get(K, client.until())).value == b"new", "and never the old one again"


def test_a_node_that_lost_its_memory_has_no_vote_until_it_was_filled() -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    first, second, third = nodes.map.sets(nodes.map.partition(K))[0]
    nodes.forget(first)
    plant(nodes, third, Record(WriteStamp(0, SOON + 2, 1), b"newest"))  # and so on a quorum, of which one forgot
    nodes.down.add(second)
    for state in (None, markers.EMPTY):
        if state:
            nodes.enroll(first, state)
        with pytest.raises(Unavailable, match=f"node {first}"):
            client.run(client.registers.get(K, client.until()))
        with pytest.raises((Unavailable, OutcomeUnknown), match=f"node {first}"):
            client.run(client.registers.set(WriteItem(K, b"w"), client.until()))
    nodes.set_state(first, markers.SERVING)
    assert client.run(client.registers.get(K, client.until())).value == b"newest"


@pytest.mark.parametrize("trouble", ["emptied", "deaf"])
def test_reads_go_past_a_node_that_gives_nothing_though_no_retries_are_left(trouble: str) -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    first = nodes.map.sets(nodes.map.partition(K))[0][0]
    if trouble == "deaf":
        nodes.deaf.add(first)
    else:
        nodes.forget(first)
        nodes.enroll(first, markers.EMPTY)
    while client.health.may_retry():
        pass
    nodes.rounds = 0
    assert client.run(client.registers.get(K, client.until())).value == b"v"
    assert nodes.rounds == 2


def test_a_node_that_is_behind_is_read_only_where_others_are_too_few() -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    first, second, third = nodes.map.sets(nodes.map.partition(K))[0]
    nodes.set_state(first, markers.BEHIND)
    nodes.asked.clear()
    client.run(client.registers.get(K, client.until()))
    assert {name for name, _ in nodes.asked} >= {second, third}
    nodes.down.add(second)
    assert client.run(client.registers.get(K, client.until())).value == b"v"


def test_a_node_of_another_store_is_refused_by_name() -> None:
    nodes = Nodes()
    stranger = nodes.client(map=Nodes("abc", replicas=2).map)
    with pytest.raises(Misuse, match="node a keeps the data of another store"):
        stranger.run(stranger.registers.get(K, stranger.until()))
    with pytest.raises(Misuse, match="node a keeps the data of another store"):
        stranger.run(stranger.registers.set(WriteItem(K, b"v"), stranger.until()))


# -- many keys


def test_many_keys_go_to_each_node_in_one_order() -> None:
    nodes = Nodes("abcde")
    client = nodes.client()
    items = [WriteItem(b"%d" % number, b"v%d" % number) for number in range(100)]
    client.run(client.registers.set_many(items, client.until()))
    assert nodes.rounds == 2
    assert len(nodes.asked) <= 10
    nodes.asked.clear()
    found = client.run(client.registers.get_many([item.key for item in items], client.until()))
    assert [record.value for record in found] == [item.value for item in items]
    assert len(nodes.asked) <= 5


def test_many_keys_survive_a_node_that_is_down() -> None:
    nodes = Nodes("abcde")
    client = nodes.client()
    items = [WriteItem(b"%d" % number, b"v%d" % number) for number in range(100)]
    nodes.down.add("c")
    client.run(client.registers.set_many(items, client.until()))
    nodes.down = {"d"}
    nodes.down.clear()
    found = client.run(client.registers.get_many([item.key for item in items], client.until()))
    assert [record.value for record in found] == [item.value for item in items]


def test_an_error_blames_no_node_that_answered() -> None:
    nodes = Nodes()
    client = nodes.client()
    nodes.deaf.update("bc")
    with pytest.raises(Unavailable, match=r"answered: node b did not answer in time; node c did not answer in time$"):
        client.run(client.registers.get(K, client.until()))


def test_an_error_names_a_silent_node_beside_one_that_is_down() -> None:
    nodes = Nodes()
    client = nodes.client()
    nodes.down.add("a")
    nodes.deaf.add("b")
    with pytest.raises(Unavailable, match=r"answered: no connection to a; node b did not answer in time$"):
        client.run(client.registers.get(K, client.until()))


def test_nodes_that_had_no_time_to_answer_are_not_blamed() -> None:
    nodes = Nodes()
    client = nodes.client()
    nodes.deaf.update("abc")
    with pytest.raises(Unavailable, match=r"no node has failed, but the call ran out of time \(within_s\)$"):
        client.run(client.registers.get_many([K, b"other"], client.until(0)))


# -- fences


def test_under_a_token_an_older_token_is_refused_and_tokenless_writes_go_on() -> None:
    nodes = Nodes()
    client, other = nodes.client(1), nodes.client(2)
    client.run(client.registers.put(WriteItem(K, b"five"), 5, client.until()))
    with pytest.raises(StaleToken, match="token 4 is older than 5") as stale:
        other.run(other.registers.put(WriteItem(K, b"four"), 4, other.until()))
    assert not stale.value.maybe_written
    other.run(other.registers.set(WriteItem(K, b"plain"), other.until()))
    assert client.run(client.registers.get(K, client.until())).value == b"plain"
    client.run(client.registers.put(WriteItem(K, b"five again"), 5, client.until()))
    assert client.run(client.registers.get(K, client.until())).value == b"five again"


def test_a_read_under_a_token_shuts_out_older_tokens() -> None:
    nodes = Nodes()
    client, other = nodes.client(1), nodes.client(2)
    client.run(client.registers.put(WriteItem(K, b"five"), 5, client.until()))
    assert other.run(other.registers.get_fenced(K, 6, other.until())).value == b"five"
    with pytest.raises(StaleToken):
        client.run(client.registers.put(WriteItem(K, b"late"), 5, client.until()))
    assert other.run(other.registers.get(K, other.until())).value == b"five"


def test_a_read_under_a_token_never_gives_a_concurrent_write_the_version_of_the_value_before() -> None:
    nodes = Nodes()
    client, other = nodes.client(1), nodes.client(2)
    old = client.run(client.registers.set(WriteItem(K, b"old"), client.until()))

    def meanwhile(name: str, order: NodeRequest) -> None:
        if isinstance(order, RaiseFence):
            nodes.before = lambda name, order: None
            other.run(other.registers.set(WriteItem(K, b"new"), other.until()))

    nodes.before = meanwhile
    assert client.run(client.registers.get_fenced(K, 5, client.until())).value == b"new"
    assert not other.run(other.registers.cas(WriteItem(K, b"lost update"), old, other.until()))[0]


@pytest.mark.parametrize(("write", "read"), [(2, 3), (2, 2), (3, 1)])
def test_a_holder_reads_its_own_value_in_one_round_from_a_write_quorum(write: int, read: int) -> None:
    nodes = Nodes(write=write, read=read)
    client = nodes.client()
    stamp = client.run(client.registers.put(WriteItem(K, b"v"), 5, client.until()))
    nodes.rounds, nodes.asked = 0, []
    assert client.run(client.registers.get_fenced(K, 5, client.until()))[:2] == (stamp, b"v")
    assert (nodes.rounds, len(nodes.asked)) == (1, max(write, read))


def test_of_two_reads_under_one_token_at_once_only_the_first_writes_the_value_again() -> None:
    nodes = Nodes()
    client, other = nodes.client(1), nodes.client(2)
    client.run(client.registers.put(WriteItem(K, b"five"), 5, client.until()))

    def meanwhile(name: str, order: NodeRequest) -> None:
        if isinstance(order, RaiseFence):
            nodes.before = lambda name, order: None
            other.run(other.registers.get_fenced(K, 6, other.until()))

    nodes.before = meanwhile
    nodes.asked.clear()
    assert client.run(client.registers.get_fenced(K, 6, client.until())).value == b"five"
    assert [nodes.writes_to(name) for name in "abc"] == [1, 1, 1]


def test_a_value_read_under_a_token_stays_although_only_one_node_had_it() -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.put(WriteItem(K, b"old"), 5, client.until()))
    first, _, third = nodes.map.sets(nodes.map.partition(K))[0]
    plant(nodes, first, Record(WriteStamp(5, SOON, 9), b"half"))
    nodes.down = {third}
    assert client.run(client.registers.get_fenced(K, 5, client.until())).value == b"half"
    nodes.down = {first}
    assert client.run(client.registers.get(K, client.until())).value == b"half"


def test_a_put_that_was_sent_before_a_newer_token_read_changes_nothing_after_that() -> None:
    """The paused holder: its heads are read, then it sleeps; meanwhile the next holder reads."""
    nodes = Nodes()
    client, other = nodes.client(1), nodes.client(2)
    client.run(client.registers.put(WriteItem(K, b"five"), 5, client.until()))
    slept = False

    def sleeps(name: str, order: NodeRequest) -> None:
        nonlocal slept
        if isinstance(order, WriteRecords) and not slept:
            slept = True
            assert other.run(other.registers.get_fenced(K, 6, other.until())).value == b"five"

    nodes.before = sleeps
    with pytest.raises(StaleToken):
        client.run(client.registers.put(WriteItem(K, b"late"), 5, client.until()))
    assert other.run(other.registers.get_fenced(K, 6, other.until())).value == b"five"


def test_compare_and_set_writes_over_what_was_expected_only() -> None:
    nodes = Nodes()
    client = nodes.client()
    done, first = client.run(client.registers.cas(WriteItem(K, b"one"), None, client.until()))
    assert (done, first.value) == (True, b"one")
    assert not client.run(client.registers.cas(WriteItem(K, b"x"), None, client.until()))[0]
    assert not client.run(client.registers.cas(WriteItem(K, b"x"), WriteStamp(0, SOON + 99, 99), client.until()))[0]
    version = client.run(client.registers.get(K, client.until())).stamp
    done, second = client.run(client.registers.cas(WriteItem(K, b"two"), version, client.until()))
    assert (done, second.value) == (True, b"two")
    assert not client.run(client.registers.cas(WriteItem(K, b"x"), version, client.until()))[0]
    assert client.run(client.registers.get(K, client.until())).value == b"two"


def test_only_one_of_two_concurrent_compare_and_sets_wins() -> None:
    nodes = Nodes()
    client, other = nodes.client(1), nodes.client(2)
    client.run(client.registers.set(WriteItem(K, b"0"), client.until()))
    version = client.run(client.registers.get(K, client.until())).stamp
    outcomes: list[bool] = []

    def meanwhile(name: str, order: NodeRequest) -> None:
        if isinstance(order, RaiseFence) and not outcomes:
            outcomes.append(False)  # once
            outcomes[0] = other.run(other.registers.cas(WriteItem(K, b"other"), version, other.until()))[0]

    nodes.before = meanwhile
    outcomes.append(client.run(client.registers.cas(WriteItem(K, b"ours"), version, client.until()))[0])
    assert sorted(outcomes) == [False, True]


def test_a_plain_write_that_met_a_fence_is_done_in_the_end() -> None:
    nodes = Nodes()
    client, other = nodes.client(1), nodes.client(2)
    client.run(client.registers.set(WriteItem(K, b"0"), client.until()))
    met = False

    def meanwhile(name: str, order: NodeRequest) -> None:
        nonlocal met
        if isinstance(order, WriteRecords) and not met:
            met = True
            for _ in range(3):
                version = other.run(other.registers.get(K, other.until())).stamp
                assert other.run(other.registers.cas(WriteItem(K, b"cas"), version, other.until()))[0]

    nodes.before = meanwhile
    client.run(client.registers.set(WriteItem(K, b"set"), client.until()))
    assert other.run(other.registers.get(K, other.until())).value == b"set"


def test_a_write_reported_as_refused_does_not_return_from_the_node_that_took_it() -> None:
    """A compare-and-set that failed has killed what it left behind."""
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"old"), client.until()))
    first, second, third = nodes.map.sets(nodes.map.partition(K))[0]
    plant(nodes, third, Record(WriteStamp(0, SOON + 5, 5), b"ghost"))
    for name in (first, second):
        nodes.shelves[name].do(RaiseFence(nodes.map.origin, place_in(nodes), WriteStamp(0, SOON + 9, 9)))
    nodes.down.add(third)
    assert client.run(client.registers.get_fenced(K, 0, client.until())).value == b"old"
    done, _ = client.run(client.registers.cas(WriteItem(K, b"new"), stands(nodes, first).stamp, client.until()))
    assert done
    nodes.down = {first}
    assert client.run(client.registers.get(K, client.until())).value == b"new"


def test_a_read_whose_write_back_a_fence_refuses_settles_what_stands() -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"old"), client.until()))
    first, second, third = nodes.map.sets(nodes.map.partition(K))[0]
    plant(nodes, first, Record(WriteStamp(0, SOON + 5, 5), b"half"))
    for name in (second, third):
        nodes.shelves[name].do(RaiseFence(nodes.map.origin, place_in(nodes), WriteStamp(0, SOON + 9, 9)))
    told = client.run(client.registers.get(K, client.until())).value
    for gone in (first, second, third):
        nodes.down = {gone}
        assert nodes.client(7).run(nodes.client(7).registers.get(K, client.until())).value == told, "and it stays"


def test_a_partial_put_does_not_come_back_after_a_read_under_a_newer_token() -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.put(WriteItem(K, b"five"), 5, client.until()))
    first, _, third = nodes.map.sets(nodes.map.partition(K))[0]
    plant(nodes, third, Record(WriteStamp(5, SOON + 9, 9), b"ghost", fence=WriteStamp(5, SOON + 9, 9)))
    nodes.down = {third}
    assert client.run(client.registers.get_fenced(K, 6, client.until())).value == b"five"
    nodes.down = {first}
    assert client.run(client.registers.get(K, client.until())).value == b"five"
    assert not client.run(client.registers.cas(WriteItem(K, b"new"), None, client.until()))[0]
    assert client.run(client.registers.get(K, client.until())).value == b"five"


def test_a_compare_and_set_that_one_node_took_before_a_fence_came_is_found_and_told_as_done() -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"old"), client.until()))
    version = client.run(client.registers.get(K, client.until())).stamp
    asked: list[str] = []

    def fence(name: str, order: NodeRequest) -> None:
        if isinstance(order, WriteRecords) and order.records:
            asked.append(name)
            if len(asked) > 1:
                nodes.shelves[name].do(RaiseFence(nodes.map.origin, place_in(nodes), WriteStamp(0, SOON + 99, 9)))

    nodes.before = fence
    done, stands = client.run(client.registers.cas(WriteItem(K, b"new"), version, client.until()))
    assert (done, stands.value, len(asked) > 3) == (True, b"new", True)


def overtaken(seed: int) -> str:
    """A write reaches one node; before it reaches the others a compare-and-set is done on them. What its writer is
    told, and what is read then."""
    nodes = Nodes()
    client, other = nodes.client(2 * seed), nodes.client(2 * seed + 1)
    client.run(client.registers.set(WriteItem(K, b"0"), client.until()))
    plant(nodes, "a", Record(WriteStamp(0, SOON, 1), b"0"))  # so that both choose the same counter
    plant(nodes, "b", Record(WriteStamp(0, SOON, 1), b"0"))
    version = client.run(client.registers.get(K, client.until())).stamp
    asked: list[str] = []

    def meanwhile(name: str, order: NodeRequest) -> None:
        if isinstance(order, WriteRecords) and order.records:
            asked.append(name)
            if len(asked) == 2:
                nodes.down = {asked[0]}
                assert other.run(other.registers.cas(WriteItem(K, b"cas"), version, other.until()))[0]
                nodes.down = set()

    nodes.before = meanwhile
    try:
        client.run(client.registers.set(WriteItem(K, b"set"), client.until()))
        told = "done"
    except OutcomeUnknown:
        told = "unknown"
    nodes.before = lambda name, order: None
    return f"{told}, {(client.run(client.registers.get(K, client.until())).value or b'').decode()}"


def test_a_write_that_one_node_took_and_another_wrote_over_stands_or_is_told_as_unknown() -> None:
    """Which of the two stamps is the higher one is chance."""
    assert {overtaken(seed) for seed in range(20)} == {"done, set", "unknown, cas"}


# -- caches


def test_a_cache_asks_one_node_to_read_and_writes_in_one_round() -> None:
    nodes = Nodes("abcde", replicas=2, write=1, read=1)
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    assert nodes.rounds == 1
    nodes.asked.clear()
    assert client.run(client.registers.get(K, client.until())).value == b"v"
    assert len(nodes.asked) == 1
    (name, _) = nodes.asked[0]
    nodes.down.add(name)
    assert client.run(client.registers.get(K, client.until())).value == b"v"


def test_in_a_cache_a_later_write_wins_though_its_clock_is_behind() -> None:
    nodes = Nodes("abcde", replicas=2, write=1, read=1)
    client = nodes.client()
    ahead = WriteStamp(0, (WALL_S + 500_000) * 1_000_000, 1)
    for name in nodes.map.sets(nodes.map.partition(K))[0]:
        plant(nodes, name, Record(ahead, b"ahead"))
    client.run(client.registers.set(WriteItem(K, b"later"), client.until()))
    assert client.run(client.registers.get(K, client.until())).value == b"later"


def test_an_emptied_node_of_a_cache_is_read_only_where_nobody_else_is_there() -> None:
    nodes = Nodes("abc", replicas=2, write=1, read=1)
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    first, second = nodes.map.sets(nodes.map.partition(K))[0]
    nodes.forget(first)
    nodes.enroll(first, markers.EMPTY)
    assert client.run(client.registers.get(K, client.until())).value == b"v"
    nodes.down.add(second)
    assert client.run(client.registers.get(K, client.until())).value is None


def test_a_cache_has_no_fences() -> None:
    nodes = Nodes("abc", replicas=2, write=1, read=1)
    client = nodes.client()
    for talk in (
        client.registers.put(WriteItem(K, b"v"), 1, client.until()),
        client.registers.get_fenced(K, 1, client.until()),
        client.registers.cas(WriteItem(K, b"v"), None, client.until()),
    ):
        with pytest.raises(Unsupported, match="does not work in a cache"):
            client.run(talk)


# -- who is away, and changes of nodes


def test_a_write_for_an_absent_node_goes_to_the_next_node_as_a_hint() -> None:
    nodes = Nodes("abcde")
    client = nodes.client()
    first = nodes.map.sets(nodes.map.partition(K))[0][0]
    spare = nodes.map.spares(nodes.map.partition(K))[0]
    client.health.failed(first)
    assert client.health.is_away(first)
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    assert any(name == spare and isinstance(order, StoreHints) and order.node == first for name, order in nodes.asked)
    ((place, record),) = nodes.shelves[spare].do(ReadHints(first, 0, 10)).records
    assert (place.key, record) == (K, Record(NONE, None))
    assert nodes.writes_to(first) == 0


@pytest.mark.parametrize(("write", "away", "is_needed"), [(1, 2, False), (1, 3, True), (2, 1, False), (2, 2, True)])
def test_nodes_that_failed_recently_get_a_write_at_once_if_its_quorum_needs_them(
    write: int, away: int, is_needed: bool
) -> None:
    nodes = Nodes("abcdefg", replicas=3, write=write, read=1)
    client = nodes.client()
    failed = nodes.map.sets(nodes.map.partition(K))[0][:away]
    for name in failed:
        client.health.failed(name)
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    assert nodes.rounds == 1
    assert [nodes.writes_to(name) for name in failed] == [is_needed] * away


def test_while_a_partition_moves_every_quorum_is_needed_in_both_sets() -> None:
    nodes = Nodes("abcdef")
    before, client = nodes.map, nodes.client()
    client.run(client.registers.set(WriteItem(K, b"old"), client.until()))
    old = before.sets(before.partition(K))[0]
    leaving = old[0]
    after = {name: server for name, server in before.servers.items() if name != leaving}
    nodes.map = before.begun(after)
    sets = nodes.map.sets(nodes.map.partition(K))
    assert len(sets) == 2
    (joined,) = set(sets[1]) - set(sets[0])
    moved = nodes.client(2, nodes.map)
    moved.run(moved.registers.set(WriteItem(K, b"new"), moved.until()))
    for names in sets:
        assert sum(stands(nodes, name).value == b"new" for name in names) >= 2

    def meanwhile(name: str, order: NodeRequest) -> None:
        if isinstance(order, WriteRecords):
            nodes.down.update({joined, old[1]})  # of the old set there are enough

    nodes.before = meanwhile
    with pytest.raises(OutcomeUnknown):
        moved.run(moved.registers.set(WriteItem(K, b"newer"), moved.until()))
    with pytest.raises(Unavailable):
        moved.run(moved.registers.get(K, moved.until()))


def test_a_client_with_an_old_map_takes_the_new_one_and_goes_on() -> None:
    nodes = Nodes("abcdef")
    before, client = nodes.map, nodes.client()
    client.run(client.registers.set(WriteItem(K, b"old"), client.until()))
    nodes.map = before.begun(dict(before.servers)).finished()
    for name in "abcdef":
        nodes.shelves[name].do(WriteRecords(nodes.map.origin, ()))
    assert client.registers.map.epoch == 1
    client.run(client.registers.set(WriteItem(K, b"new"), client.until()))
    assert client.registers.map.epoch == nodes.map.epoch
    assert client.run(client.registers.get(K, client.until())).value == b"new"


def test_nodes_of_an_earlier_epoch_come_up_before_they_are_read() -> None:
    nodes = Nodes("abc")
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    nodes.map = nodes.map.begun(dict(nodes.map.servers)).finished()
    late = nodes.client(2, nodes.map)
    assert late.run(late.registers.get(K, late.until())).value == b"v"
    found = [nodes.boxes[name].get("node", b"node") or b"" for name in "abc"]
    assert sum(markers.unpack(data).epoch == nodes.map.epoch for data in found) >= 2


def test_an_outage_of_all_nodes_is_reported_in_time_and_ends_when_they_return() -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"v"), client.until()))
    nodes.down.update("abc")
    began = nodes.now_s
    with pytest.raises(Unavailable):
        client.run(client.registers.get(K, client.until(1.0)))
    assert nodes.now_s - began < 1.2
    nodes.down.clear()
    nodes.now_s += 5.0
    assert client.run(client.registers.get(K, client.until())).value == b"v"


def test_nobody_is_asked_any_more_when_there_is_no_time_left_to_listen(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = Nodes()
    client = nodes.client()
    nodes.down.update("abc")
    listened: list[float] = []
    exchange = client.exchange

    def noting(round: Round) -> Mapping[str, Any]:
        if round.requests:
            listened.append(round.within_s)
        return exchange(round)

    monkeypatch.setattr(client, "exchange", noting)
    with pytest.raises(Unavailable):
        client.run(client.registers.get(K, client.until(0.5)))
    assert len(listened) > 3
    assert min(listened) > 0


def test_a_value_that_expired_is_none_and_its_stamp_still_counts() -> None:
    nodes = Nodes()
    client = nodes.client()
    client.run(client.registers.set(WriteItem(K, b"v", nodes.wall_ms() + 1000), client.until()))
    nodes.now_s += 2.0
    record = client.run(client.registers.get(K, client.until()))
    assert record.value_at(nodes.wall_ms()) is None
    assert record.stamp != NONE
    done, _ = client.run(client.registers.cas(WriteItem(K, b"late"), record.stamp, client.until()))
    assert not done, "its time is over, so nobody has it to write over"
    done, _ = client.run(client.registers.cas(WriteItem(K, b"w"), None, client.until()))
    assert done


def test_a_compare_and_set_whose_refused_write_wins_after_a_conflict_reports_success() -> None:
    nodes = Nodes()
    client = nodes.client()
    version = client.run(client.registers.set(WriteItem(K, b"old", nodes.wall_ms() + 500), client.until()))
    attempts: list[WriteStamp] = []

    def interfere(name: str, order: NodeRequest) -> None:
        if (
            isinstance(order, WriteRecords)
            and len(attempts) < 2
            and (stamp := order.records[0][1].stamp) not in attempts
        ):
            attempts.append(stamp)
            for other in "bc":  # a rival raises the fence, and writes nothing
                fence = stamp._replace(counter=stamp.counter + 1)
                nodes.shelves[other].do(RaiseFence(nodes.map.origin, place_in(nodes), fence))
        elif isinstance(order, ReadRecords) and len(attempts) == 1:
            # Only "a" has the new value. The second attempt does not reach it, and finds that the old one has expired.
            nodes.deaf.add("a")
            nodes.now_s += 1
        elif isinstance(order, ReadRecords):
            nodes.deaf.clear()

    nodes.before = interfere
    written, _ = client.run(client.registers.cas(WriteItem(K, b"new"), version, client.until(10)))
    assert len(attempts) == 2
    assert client.run(client.registers.get(K, client.until())).value == b"new"
    assert written
