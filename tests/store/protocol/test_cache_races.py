"""While all nodes of a cache are well, a plain write that races with an update takes effect exactly once."""

import itertools
from collections.abc import Callable
from typing import Any

import pytest

from holdfast.store.client.node_time import NodeTime
from holdfast.store.data.requests import Round
from holdfast.store.protocol.register import WriteItem
from tests.support.store_nodes import WALL_S, Client, Nodes

KEY = b"key"


@pytest.fixture
def nodes() -> Nodes:
    return Nodes("ab", replicas=2, write=1, read=1)


def replicas(nodes: Nodes) -> tuple[str, ...]:
    return tuple(nodes.map.sets(nodes.map.partition(KEY))[0])


def get(client: Client) -> bytes | None:
    return client.run(client.registers.get(KEY, client.until())).value


def write(client: Client, value: bytes | None) -> None:
    client.run(client.registers.set(WriteItem(KEY, value), client.until()))


def add(client: Client) -> bool:
    update = client.registers.update(KEY, lambda found: None if found else WriteItem(KEY, b"added"), client.until())
    return client.run(update) is not None


def split_next_round(client: Client, first: str, between: Callable[[], object], heard_first: str) -> None:
    """Let the client's next round reach the node ``first``, and the other node only after ``between``."""

    def exchange(round: Round) -> dict[str, Any]:
        del client.exchange
        (second,) = round.requests.keys() - {first}
        replies = {first: client.nodes.do(first, round.requests[first])}
        between()
        replies[second] = client.nodes.do(second, round.requests[second])
        answers = {heard_first: replies[heard_first]}
        return answers if round.enough(answers) else answers | replies

    client.exchange = exchange


@pytest.mark.parametrize("reached_first", [0, 1])
@pytest.mark.parametrize("heard_first", [0, 1])
def test_a_deletion_that_an_add_has_built_on_is_not_repeated(nodes, reached_first, heard_first):
    holder, successor = nodes.client(1), nodes.client(2)
    assert add(holder)
    added = []
    names = replicas(nodes)
    split_next_round(holder, names[reached_first], lambda: added.append(add(successor)), names[heard_first])
    write(holder, None)
    assert added == [True]
    assert not add(nodes.client(3))


@pytest.mark.parametrize("heard_first", [0, 1])
def test_a_deletion_that_the_primary_has_stored_is_not_repeated_though_its_clock_is_behind(nodes, heard_first):
    holder, successor = nodes.client(1), nodes.client(2)
    holder.registers.wall_ms = lambda: nodes.wall_ms() - 400

    def hold_twice() -> None:
        assert add(successor)
        write(successor, None)
        assert add(successor)

    assert add(holder)
    names = replicas(nodes)
    split_next_round(holder, names[0], hold_twice, names[heard_first])
    write(holder, None)
    assert not add(nodes.client(3))


def test_a_write_from_a_slow_clock_is_read_back_though_only_the_primary_refused_it(nodes):
    slow, other = nodes.client(1), nodes.client(2)
    slow.registers.wall_ms = lambda: nodes.wall_ms() - 400
    nodes.deaf = {replicas(nodes)[1]}
    write(other, b"earlier")
    nodes.deaf = set()
    write(slow, b"later")
    assert get(slow) == b"later"


def test_a_refused_write_is_repeated_while_the_other_node_hangs(nodes):
    slow, other = nodes.client(1), nodes.client(2)
    slow.registers.wall_ms = lambda: nodes.wall_ms() - 400
    write(other, b"earlier")
    nodes.deaf = {replicas(nodes)[1]}
    began = nodes.now_s
    write(slow, b"later")
    assert get(slow) == b"later"
    assert nodes.now_s - began < 0.11


def test_an_update_does_not_overtake_a_write_in_the_millisecond_of_its_value(nodes):
    writer, other = nodes.client(1), nodes.client(2)
    writer.registers.wall_us = NodeTime(lambda: WALL_S + nodes.now_s, lambda: nodes.now_s).now_us
    nodes.now_s = 1000.0001
    write(writer, b"first")
    nodes.now_s = 1000.0005

    def touch() -> None:
        # The update has read both nodes before the write reached the second one.
        nodes.deaf = {second}
        other.run(other.registers.update(KEY, lambda found: WriteItem(KEY, found.value), other.until()))
        nodes.deaf = set()

    _, second = replicas(nodes)
    split_next_round(writer, second, touch, heard_first=second)
    write(writer, b"second")
    assert get(writer) == b"second"


def test_a_write_from_a_slow_clock_is_repeated_if_only_a_lagging_primary_stored_it(nodes):
    slow, other = nodes.client(1), nodes.client(2)
    slow.registers.wall_ms = lambda: nodes.wall_ms() - 400
    primary, _ = replicas(nodes)
    nodes.deaf = {primary}
    write(other, b"earlier")
    nodes.deaf = set()
    slow.health.set_aside(primary)
    write(slow, b"later")
    assert get(slow) == b"later"


@pytest.mark.parametrize("lagging", [0, 1])
def test_a_deletion_from_a_slow_clock_is_repeated_though_a_node_lacks_the_earlier_write(nodes, lagging):
    slow = nodes.client(1)
    other = nodes.client(2)
    slow.registers.wall_ms = lambda: nodes.wall_ms() - 10
    names = replicas(nodes)
    refusing = names[1 - lagging]
    nodes.deaf = {names[lagging]}
    write(other, b"earlier")
    nodes.deaf = set()

    def exchange(round: Round) -> dict[str, Any]:
        del slow.exchange
        replies = {name: nodes.do(name, requests) for name, requests in round.requests.items()}
        assert round.enough({refusing: replies[refusing]}), "the other node's reply could change nothing"
        return {refusing: replies[refusing]}

    slow.exchange = exchange
    write(slow, None)
    nodes.deaf = {names[lagging]}
    assert get(other) is None


def test_an_update_whose_copy_is_overtaken_does_not_wait_for_a_third_node():
    nodes = Nodes("abc", replicas=3, write=2, read=1)
    updater = nodes.client(1)
    write(updater, None)
    primary, second, _ = replicas(nodes)
    usual_exchange = updater.exchange
    was_enough = []

    def exchange(round: Round) -> dict[str, Any]:
        if primary in round.requests:
            return usual_exchange(round)
        nodes.now_s += 0.01
        write(nodes.client(2), b"later")
        nodes.now_s += 0.01
        answers = {second: nodes.do(second, round.requests[second])}
        was_enough.append(round.enough(answers))
        return answers

    updater.exchange = exchange
    assert add(updater)
    assert was_enough == [True]


def remove(client: Client) -> bool:
    return client.run(client.registers.remove(KEY, client.until()))


def before_round(client: Client, number: int, action: Callable[[], object]) -> None:
    """Call ``action`` before the client's round with this number, counted from 0."""
    usual_exchange = client.exchange
    numbers = itertools.count()

    def exchange(round: Round) -> Any:
        if next(numbers) == number:
            action()
        return usual_exchange(round)

    client.exchange = exchange


@pytest.mark.parametrize("number", [0, 1, 2])
def test_only_one_of_two_removals_finds_the_value(nodes, number):
    first, second = nodes.client(1), nodes.client(2)
    write(first, b"token")
    results = []
    before_round(first, number, lambda: results.append(remove(second)))
    results.append(remove(first))
    assert sorted(results) == [False, True]
    assert get(first) is None


@pytest.mark.parametrize("had_value", [False, True])
def test_a_removal_spares_a_value_that_was_added_after_it(nodes, had_value):
    holder, successor = nodes.client(1), nodes.client(2)
    if had_value:
        assert add(holder)
    nodes.now_s += 1
    before_round(holder, 2, lambda: add(successor))
    assert remove(holder) == had_value
    assert get(successor) == b"added"


@pytest.mark.parametrize("earlier", [None, b"earlier"])
@pytest.mark.parametrize("away", [0, 1])
def test_a_removal_outranks_a_value_on_a_node_that_is_down(nodes, away, earlier):
    writer, remover = nodes.client(1), nodes.client(2)
    if earlier:
        write(writer, earlier)
    names = replicas(nodes)
    nodes.now_s += 1
    nodes.deaf = {names[1 - away]}
    write(writer, b"unseen")
    nodes.now_s += 1
    nodes.deaf = set()
    nodes.down = {names[away]}
    assert remove(remover) == bool(earlier)
    nodes.down = set()
    assert add(nodes.client(3)), "an update reads both nodes, and the tombstone is the newer record"
