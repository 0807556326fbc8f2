"""A store with one copy of each key writes in a single round, and still loses and repeats no write."""

import pytest

from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.store.data.requests import NodeRequest, WriteRecords
from holdfast.store.protocol.register import WriteItem
from tests.support.store_nodes import Nodes

K = b"key"


@pytest.fixture
def nodes() -> Nodes:
    return Nodes("a", replicas=1, write=1, read=1)


def test_a_write_takes_one_round_and_replaces_what_was_written_before(nodes: Nodes) -> None:
    one, other = nodes.client(1), nodes.client(2)
    other.registers.wall_ms = lambda: nodes.wall_ms() - 60_000
    one.run(one.registers.set(WriteItem(K, b"1"), one.until()))
    nodes.rounds = 0
    one.run(one.registers.set(WriteItem(K, b"2"), one.until()))
    assert nodes.rounds == 1
    other.run(other.registers.set(WriteItem(K, b"3"), other.until()))
    assert one.run(one.registers.get(K, one.until())).value == b"3", "though the clock of its writer is behind"
    one.run(one.registers.get_fenced(K, 7, one.until()))
    other.run(other.registers.set(WriteItem(K, b"4"), other.until()))
    assert one.run(one.registers.get(K, one.until())).value == b"4"


def test_a_write_whose_answer_was_lost_does_not_come_back_over_a_later_one(nodes: Nodes) -> None:
    one, other = nodes.client(1), nodes.client(2)
    writes = 0

    def before(_: str, order: NodeRequest) -> None:
        """The first answer is lost, and another client writes before the request is repeated."""
        nonlocal writes
        if isinstance(order, WriteRecords) and order.records:
            writes += 1
            nodes.mute = {"a"} if writes == 1 else set()
            if writes == 2:
                other.run(other.registers.set(WriteItem(K, b"later"), other.until()))

    nodes.before = before
    with pytest.raises(OutcomeUnknown):
        one.run(one.registers.set(WriteItem(K, b"first"), one.until()))
    assert one.run(one.registers.get(K, one.until())).value == b"later"


@pytest.mark.parametrize(("keys", "error"), [([K], Unavailable), ([K, b"new"], OutcomeUnknown)], ids=["none", "some"])
def test_a_write_whose_node_dies_after_a_refusal_tells_whether_any_key_was_written(
    nodes: Nodes, keys: list[bytes], error: type[Exception]
) -> None:
    one, other = nodes.client(1), nodes.client(2)
    other.registers.wall_ms = lambda: nodes.wall_ms() - 60_000
    one.run(one.registers.set(WriteItem(K, b"1"), one.until()))
    one.run(one.registers.get_fenced(K, 7, one.until()))
    nodes.before = lambda name, order: nodes.down.add(name)  # it still answers this request
    with pytest.raises(error, match="no connection to a"):
        other.run(other.registers.set_many([WriteItem(key, b"2") for key in keys], other.until()))
    nodes.before, nodes.down = lambda name, order: None, set()
    found = one.run(one.registers.get_many(keys, one.until()))
    assert [record.value for record in found] == [b"1", b"2"][: len(keys)]


def test_a_write_succeeds_while_its_key_moves_though_the_clock_of_its_writer_is_behind() -> None:
    nodes = Nodes("ab", replicas=1, write=1, read=1)
    one = nodes.client(1)
    one.run(one.registers.set(WriteItem(K, b"1"), one.until()))
    ((owner,),) = nodes.map.sets(nodes.map.partition(K))
    nodes.map = nodes.map.begun({name: server for name, server in nodes.map.servers.items() if name != owner})
    other = nodes.client(2)
    other.registers.wall_ms = lambda: nodes.wall_ms() - 60_000
    other.run(other.registers.set(WriteItem(K, b"2"), other.until()))
    assert one.run(one.registers.get(K, one.until())).value == b"2"
