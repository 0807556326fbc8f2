"""`update` changes a value in one atomic step, in caches and in strict stores; and stores that fail fast."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain, product
from random import Random
from typing import Any

import pytest

from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.store.data.record import Record, RecordKey, WriteStamp
from holdfast.store.data.requests import EndTurn, NodeRequest, Operation, ReadRecords, TakeTurn, WriteRecords
from holdfast.store.protocol import update_queue
from holdfast.store.protocol.operation_run import EXTRA_TRIALS_SHARE, EXTRA_TRIALS_WINDOW_S, TRIAL_EVERY_S, TRIAL_S
from holdfast.store.protocol.register import RegisterProtocol, WriteItem
from tests.support.store_nodes import Client, Nodes

K = b"key"
CACHE = {"replicas": 2, "write": 1, "read": 1}


def add(client: Client, value: int) -> int:
    """Add to the number in K."""
    total = 0

    def change(found: Record | None) -> WriteItem:
        nonlocal total
        total = int((found and found.value) or b"0") + value
        return WriteItem(K, b"%d" % total, 0 if found is None else found.expires_ms)

    client.run(client.registers.update(K, change, client.until()))
    return total


def value_of(client: Client) -> bytes | None:
    return client.run(client.registers.get(K, client.until())).value


def copies(nodes: Nodes) -> list[bytes | None]:
    """The values on the nodes of K."""
    partition = nodes.map.partition(K)
    replies = [nodes.shelves[name].do(ReadRecords([(partition, K)])) for name in nodes.map.sets(partition)[0]]
    return [reply.records[0].value for reply in replies]


def once(kind: type[NodeRequest], interrupt: Callable[[], Any]) -> Callable[[str, NodeRequest], None]:
    """Do something else just before a node gets the first request of this kind."""
    waiting = [interrupt]

    def before(_: str, order: NodeRequest) -> None:
        if isinstance(order, kind) and waiting:
            waiting.pop()()

    return before


@pytest.mark.parametrize(
    "options", [CACHE, {}, {"replicas": 1, "write": 1, "read": 1}, {"replicas": 3, "write": 2, "read": 1}]
)
def test_of_two_that_change_a_value_at_once_neither_is_lost(options: dict[str, int]) -> None:
    nodes = Nodes(**options)
    one, other = nodes.client(1), nodes.client(2)
    assert add(one, 1) == 1
    nodes.before = once(WriteRecords, lambda: add(other, 10))
    assert add(one, 100) == 111
    nodes.before = once(WriteRecords, lambda: add(other, 10))
    assert add(one, 100) == 221
    assert value_of(one) == b"221"


@pytest.mark.parametrize("options", [CACHE, {"replicas": 1, "write": 1, "read": 1}])
@pytest.mark.parametrize("seed", range(8))
def test_no_count_is_lost_in_any_order(options: dict[str, int], seed: int) -> None:
    """Other clients change the value between any two requests of one."""
    nodes, random = Nodes(**options), Random(seed)
    clients = [nodes.client(number) for number in range(5)]
    idle, done = list(clients), 0

    def count() -> None:
        nonlocal done
        client = idle.pop(random.randrange(len(idle)))
        with suppress(Unavailable):  # others were always quicker, so nothing was written
            add(client, 1)
            done += 1
        idle.append(client)

    def before(name: str, order: NodeRequest) -> None:
        if idle and random.random() < 0.3:
            count()

    nodes.before = before
    for _ in range(20):
        count()
    nodes.before = lambda name, order: None
    assert done >= 20
    assert value_of(clients[0]) == b"%d" % done


def in_order(order: Sequence[int], *runs: tuple[Client, Operation[Any]]) -> list[Any]:
    """Give each operation one round whenever ``order`` has its index. Then finish them, and return their results."""
    steps = [next(operation) for _, operation in runs]
    results: dict[int, Any] = {}
    for index in chain(order, *([index] * 50 for index in range(len(runs)))):
        client, operation = runs[index]
        try:
            if index not in results:
                steps[index] = operation.send(client.exchange(steps[index]))
        except StopIteration as end:
            results[index] = end.value
    return [results[index] for index in range(len(runs))]


def append(found: Record | None) -> WriteItem:
    return WriteItem(K, ((found and found.value) or b"") + b"+")


@pytest.mark.parametrize("as_cache", [False, True])
@pytest.mark.parametrize("before", ["nothing", "set", "update", "token"])
@pytest.mark.parametrize("behind_ms", [0, 5000])
def test_on_one_node_an_update_and_a_cas_are_atomic_in_all_orders(as_cache: bool, before: str, behind_ms: int) -> None:
    outcomes = set()
    for order in product(range(2), repeat=7):
        nodes = Nodes("a", replicas=1, write=1, read=1)
        one, other = (nodes.client(seed, replace(nodes.map, as_cache=as_cache)) for seed in (1, 2))
        other.registers.wall_ms = lambda nodes=nodes: nodes.wall_ms() - behind_ms
        version = None
        if before != "nothing":
            version = one.run(one.registers.set(WriteItem(K, b""), one.until()))
        if before == "update":
            version = one.run(one.registers.update(K, lambda _: WriteItem(K, b""), one.until())).stamp
        if before == "token":
            one.run(one.registers.get_fenced(K, 7, one.until()))
        cas = other.registers.cas(WriteItem(K, b"swapped"), version, other.until())
        _, (is_swapped, _) = in_order(order, (one, one.registers.update(K, append, one.until())), (other, cas))
        outcomes.add((is_swapped, value_of(one)))
    assert outcomes == {(True, b"swapped+"), (False, b"+")}


@pytest.mark.parametrize("options", [CACHE, {"replicas": 1, "write": 1, "read": 1}])
@pytest.mark.parametrize("ahead_us", range(1, 4))
def test_a_plain_write_whose_counter_is_just_above_an_update_is_not_lost(
    options: dict[str, int], ahead_us: int
) -> None:
    nodes = Nodes(**options)
    one, other = nodes.client(1), nodes.client(2)
    now_ms = nodes.wall_ms()
    other.registers.wall_ms = lambda: now_ms

    def set_value(key: bytes, value: bytes) -> None:
        other.run(other.registers.set(WriteItem(key, value), other.until()))

    set_value(K, b"0")
    add(one, 1)
    for _ in range(ahead_us - 1):
        set_value(b"another", b"")  # within one millisecond, each write takes the next counter
    nodes.before = once(WriteRecords, lambda: set_value(K, b"50"))
    assert add(one, 1) == 51


@pytest.mark.parametrize("behind_ms", [0, 5000])
def test_a_plain_write_in_between_is_not_lost_either(behind_ms: int) -> None:
    """Even if the clock of its client is behind."""
    nodes = Nodes(**CACHE)
    one, other = nodes.client(1), nodes.client(2)
    other.registers.wall_ms = lambda: nodes.wall_ms() - behind_ms
    add(one, 1)
    nodes.before = once(WriteRecords, lambda: other.run(other.registers.set(WriteItem(K, b"50"), other.until())))
    assert add(one, 1) == 51
    other.run(other.registers.set(WriteItem(K, b"70"), other.until()))
    assert copies(nodes) == [b"70", b"70"]
    assert add(one, 1) == 71
    other.run(other.registers.set(WriteItem(K, None), other.until()))
    assert copies(nodes) == [None, None]
    assert add(one, 1) == 1


def test_a_change_of_a_cache_takes_two_rounds_and_reaches_all_copies() -> None:
    nodes = Nodes(**CACHE)
    client = nodes.client()
    add(client, 1)
    nodes.rounds = 0
    add(client, 1)
    assert nodes.rounds == 3, "a read, a write to the first node, and a copy, for whose answer nobody waits"
    assert copies(nodes) == [b"2", b"2"]


def test_an_increment_counts_a_value_that_only_the_second_node_has() -> None:
    nodes = Nodes(**CACHE)
    client = nodes.client()
    first, second = nodes.map.sets(nodes.map.partition(K))[0]
    add(client, 1)
    nodes.down.add(first)
    assert add(client, 1) == 2
    nodes.down.clear()
    nodes.now_s += 10
    client.health.mark_alive(first)
    nodes.now_s += 10
    assert copies(nodes) == [b"1", b"2"]
    assert add(client, 1) == 3
    assert copies(nodes) == [b"3", b"3"]
    nodes.down.add(second)
    assert add(client, 1) == 4


def test_no_replica_stands_in_for_the_primary_once_the_time_is_up() -> None:
    nodes = Nodes(**CACHE)
    client = nodes.client()
    add(client, 1)
    nodes.down.add(nodes.map.sets(nodes.map.partition(K))[0][0])
    nodes.before = once(ReadRecords, lambda: setattr(nodes, "now_s", client.until()))
    with pytest.raises(Unavailable, match="no node could take the update"):
        add(client, 1)
    assert copies(nodes) == [b"1", b"1"]


def test_a_change_is_unknown_only_if_a_node_may_have_it() -> None:
    nodes = Nodes(**CACHE)
    client = nodes.client()
    add(client, 1)
    names = nodes.map.sets(nodes.map.partition(K))[0]
    nodes.before = once(WriteRecords, lambda: nodes.mute.update(names))
    with pytest.raises(OutcomeUnknown, match=f"node {names[0]} did not answer"):
        add(client, 1)
    nodes.mute.clear()
    nodes.down.update(names)
    with pytest.raises(Unavailable, match="no connection"):
        add(nodes.client(3), 1)


@pytest.mark.parametrize("options", [CACHE, {}])
def test_a_change_whose_answer_was_lost_is_done_once(options: dict[str, int]) -> None:
    nodes = Nodes(**options)
    client = nodes.client()
    add(client, 1)
    names = nodes.map.sets(nodes.map.partition(K))[0]
    answers = iter([lambda: nodes.mute.update(names), nodes.mute.clear])

    def before(_: str, order: NodeRequest) -> None:
        if isinstance(order, WriteRecords):
            next(answers, lambda: None)()

    nodes.before = before
    assert add(client, 1) == 2
    assert set(copies(nodes)) == {b"2"}


def test_nothing_is_written_if_the_change_returns_none() -> None:
    for options in (CACHE, {}):
        nodes = Nodes(**options)
        client = nodes.client()
        client.run(client.registers.update(K, lambda found: None, client.until()))
        assert not any(isinstance(order, WriteRecords) for _, order in nodes.asked)


def test_a_fence_of_a_cache_holds_no_later_write_back() -> None:
    """A record may have a fence above the stamps of a client whose clock is behind."""
    nodes = Nodes("a", replicas=1, write=1, read=1)
    client = nodes.client()
    ahead = nodes.wall_ms() * 1000 + 60_000_000
    record = Record(WriteStamp(0, ahead, 1), b"1", fence=WriteStamp(0, ahead + 1, 0))
    nodes.shelves["a"].do(WriteRecords(nodes.map.origin, [((nodes.map.partition(K), K), record)]))
    client.run(client.registers.set(WriteItem(K, b"2"), client.until()))
    assert value_of(client) == b"2"


# -- failing fast


@pytest.mark.parametrize("options", [CACHE, {}])
def test_only_the_first_operation_waits_for_nodes_that_do_not_answer(options: dict[str, int]) -> None:
    nodes = Nodes("abcde", **options)
    client = nodes.client()
    client.registers = RegisterProtocol(
        nodes.map, client.health, wall_ms=nodes.wall_ms, random=lambda: 0.5, fail_fast=True
    )
    add(client, 1)
    keepers = {key: nodes.map.sets(nodes.map.partition(key))[0] for key in (K, *map(str.encode, "0123456789abcdef"))}
    nodes.down.update(keepers[K][:2])
    others = [key for key, names in keepers.items() if len(nodes.down.intersection(names)) < 2]

    def took_s() -> float:
        began = nodes.now_s
        with pytest.raises(Unavailable):
            value_of(client)
        return nodes.now_s - began

    assert took_s() >= 2.0
    assert 0 < took_s() <= 2 * TRIAL_S
    assert [took_s() for _ in range(5)] == [0.0] * 5
    assert others
    for key in others:
        assert client.run(client.registers.get(key, client.until())).value is None, "enough nodes have this key"
    nodes.now_s += TRIAL_EVERY_S
    assert 0 < took_s() <= 2 * TRIAL_S
    assert took_s() == 0.0
    nodes.down.clear()
    nodes.now_s += TRIAL_EVERY_S
    assert value_of(client) == b"1"
    assert value_of(client) == b"1"


@pytest.mark.parametrize("call", [value_of, lambda client: add(client, 1)], ids=["get", "update"])
def test_a_busy_cache_spends_little_time_on_stopped_nodes(call: Callable[[Client], object]) -> None:
    nodes = Nodes("ab", **CACHE)
    client = nodes.client()
    client.registers = RegisterProtocol(
        nodes.map, client.health, wall_ms=nodes.wall_ms, random=lambda: 0.5, fail_fast=True
    )
    nodes.down.update("ab")
    for name in "ab":
        client.health.failed(name, connect_error="connection refused")

    def took_s() -> float:
        nodes.now_s += 0.001
        began = nodes.now_s
        with pytest.raises(Unavailable):
            call(client)
        return nodes.now_s - began

    assert took_s() + took_s() > 1
    assert 0 < sum(took_s() for _ in range(5000)) < 5 * 2 * EXTRA_TRIALS_SHARE
    nodes.down.clear()
    nodes.now_s += EXTRA_TRIALS_WINDOW_S
    call(client)


def test_clients_take_turns_in_the_order_in_which_they_came() -> None:
    nodes, key = Nodes(), RecordKey(0, K)
    node = next(iter(nodes.shelves.values()))

    def ahead(client: int) -> int:
        return node.do(TakeTurn(key, client, 1000, 250))

    assert [ahead(client) for client in (1, 2, 3, 1, 2)] == [0, 1, 2, 0, 1]
    assert node.do(EndTurn(key, 1)), "it was its turn"
    assert [ahead(client) for client in (1, 3, 2)] == [2, 1, 0], "a client that comes again is the last one"
    nodes.now_s += 0.5
    assert [ahead(client) for client in (1, 3)] == [1, 2], "a client that stopped asking has lost its place"
    nodes.now_s += 1.5
    assert ahead(4) == 0, "a turn ends by itself"


def test_clients_of_a_strict_store_take_turns() -> None:
    nodes = Nodes()
    one, other = nodes.client(1), nodes.client(2)
    key = RecordKey(nodes.map.partition(K), K)
    turn = one.run(update_queue.take(one.registers.begin(one.until()), key))
    asked = len(nodes.asked)
    until = nodes.now_s + 0.5
    with pytest.raises(Unavailable, match="nothing was written, since other clients kept changing the key"):
        other.run(update_queue.take(other.registers.begin(until), key))
    assert until - nodes.now_s > 0.05, "it waits for no turn that would come too late to finish a write"
    assert len(nodes.asked) - asked < 60, "it does not ask all the time"
    one.run(update_queue.end(turn))
    assert other.run(update_queue.take(other.registers.begin(other.until()), key)).node == turn.node
    assert add(one, 1) == 1, "a turn whose client has died ends by itself"


@pytest.mark.parametrize("options", [CACHE, {}])
def test_the_check_before_a_scan_fails_fast_if_any_key_cannot_be_read(options: dict[str, int]) -> None:
    nodes = Nodes("abcde", **options)
    client = nodes.client()
    client.registers = RegisterProtocol(
        nodes.map, client.health, wall_ms=nodes.wall_ms, random=lambda: 0.5, fail_fast=True
    )
    nodes.down.add("a")
    client.run(client.registers.check_quorums(client.until()))
    nodes.down.add("b")
    for _ in range(3):
        began = nodes.now_s
        with pytest.raises(Unavailable):
            client.run(client.registers.check_quorums(client.until()))
    assert nodes.now_s == began
