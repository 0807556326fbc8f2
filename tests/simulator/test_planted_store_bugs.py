"""The simulator finds planted bugs in the protocol of the store. Without them, the same seeds pass."""

from collections.abc import Callable, Collection, Generator, Sequence

import pytest

from holdfast.store.data import record
from holdfast.store.data.floor import NodeFloor
from holdfast.store.data.map import Sets, StoreMap
from holdfast.store.data.record import Record
from holdfast.store.maintenance import diagnosis, filling, purging
from holdfast.store.maintenance.list_repair import ListRepair
from holdfast.store.protocol import caspaxos
from holdfast.store.protocol.operation_run import OperationContext, OperationRun
from holdfast.store.protocol.read_tally import QuorumTally
from holdfast.store.protocol.write_tallies import VoteCount
from holdfast.store.transport.node_health import NodeHealth
from simulator.protocols import plan_of
from simulator.simulation import run

SEEDS = (91, 63, 36, 20, 342, 28, 160, *range(1, 1500))  # the first ones find the mistakes that few seeds show


def no_fences(patch: pytest.MonkeyPatch) -> None:
    def accept(stored: Record, new: Record) -> tuple[str, Record]:
        return (record.NEWER, stored) if new.stamp < stored.stamp else (record.KEPT, new)

    patch.setattr(record, "accept", accept)


def a_minority_is_enough(patch: pytest.MonkeyPatch) -> None:
    begin = VoteCount.begin
    patch.setattr(VoteCount, "begin", lambda self, sets, needed: begin(self, sets, 1))


def who_forgot_all_has_a_vote(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(QuorumTally, "_has_vote", lambda self, name, state: True)


def what_was_refused_was_never_done(patch: pytest.MonkeyPatch) -> None:
    """Though a node has it, whence it may come back."""
    patch.setattr(caspaxos.ConditionalWrite, "refused", lambda self, stamp, votes, generation: None)


def what_differs_is_not_written_back(patch: pytest.MonkeyPatch) -> None:
    class Won:
        won = True

    def write_back(self: OperationRun, records: Sequence[object]) -> Generator[object, object, list[Won]]:
        return [Won() for _ in records]
        yield

    patch.setattr(OperationRun, "write_back", write_back)


def while_it_moves_only_the_new_nodes_count(patch: pytest.MonkeyPatch) -> None:
    sets = StoreMap.sets

    def new_ones(self: StoreMap, partition: int) -> Sets:
        return sets(self, partition)[-1:]

    patch.setattr(StoreMap, "sets", new_ones)


def servers_that_forgot_all_are_new_ones(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(diagnosis, "served_before", lambda markers, history: False)
    patch.setattr(diagnosis, "taken_for_new", lambda map, markers, history: [])


def who_takes_no_writes_missed_none(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(diagnosis, "_missed_writes", lambda replies, markers, ages, history: ())
    patch.setattr(NodeHealth, "refused_write", lambda self, name: None)


def a_purge_waits_for_no_node(patch: pytest.MonkeyPatch) -> None:
    def present_ones(map: StoreMap, present: Collection[str], without: object) -> dict[int, list[str]]:
        return {at: [name for name in map.sets(at)[0] if name in present] for at in range(map.partitions)}

    patch.setattr(purging, "_replicas", present_ones)


def a_node_that_was_left_out_keeps_its_vote(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(NodeFloor, "excludes", lambda self, name, own: False)


def a_fill_keeps_what_the_node_had(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(filling, "is_copy", lambda own, heads: True)


def a_fill_always_begins_anew(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(filling.NodeFill, "_resumable", lambda self, is_latest: None)


def all_writers_draw_the_same_id(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(OperationContext, "new_writer", lambda self: 2**40)


@pytest.mark.parametrize(
    "plant",
    [
        no_fences,
        a_minority_is_enough,
        who_forgot_all_has_a_vote,
        what_was_refused_was_never_done,
        pytest.param(what_differs_is_not_written_back, marks=pytest.mark.slow),
        pytest.param(while_it_moves_only_the_new_nodes_count, marks=pytest.mark.slow),
    ],
    ids=lambda plant: str(plant.__name__),
)
def test_a_mistake_planted_in_the_store_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        plant(patch)
        seed = next((seed for seed in SEEDS if "linearizable" in wrong(seed)), None)
    assert seed is not None
    assert not wrong(seed), "without it, the same seed is fine"


def wrong(seed: int, protocol: str = "store") -> set[str]:
    return {verdict.name for verdict in run(plan_of(protocol, seed)).verdicts if verdict.violations}


@pytest.mark.parametrize(
    ("plant", "protocol", "verdict"),
    [
        (servers_that_forgot_all_are_new_ones, "store-list", "linearizable"),
        (who_takes_no_writes_missed_none, "store-cache", "fresh"),
        (no_fences, "store-counter", "counts"),
    ],
    ids=["forgotten", "refused", "counted"],
)
def test_what_nodes_forgot_or_refused_and_nobody_noticed_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], protocol: str, verdict: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        plant(patch)
        seed = next((seed for seed in SEEDS if verdict in wrong(seed, protocol)), None)
    assert seed is not None
    assert not wrong(seed, protocol), "without it, the same seed is fine"


@pytest.mark.parametrize(
    ("plant", "protocol", "first"),
    [
        (a_purge_waits_for_no_node, "store-days", 1),
        (a_node_that_was_left_out_keeps_its_vote, "store-days", 1),
        (a_fill_keeps_what_the_node_had, "store-days", 1),
        (all_writers_draw_the_same_id, "strict-counter", 4),
    ],
    ids=lambda one: getattr(one, "__name__", None),
)
@pytest.mark.slow
def test_what_lets_an_old_record_win_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], protocol: str, first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        plant(patch)
        seed = next((seed for seed in range(first, 200) if wrong(seed, protocol) & {"linearizable", "counts"}), None)
    assert seed is not None
    assert not wrong(seed, protocol), "without it, the same seed is fine"


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["store", "store-list", "store-cache", "store-counter", "strict-counter"])
def test_a_store_keeps_its_promises_through_the_first_seeds(protocol: str) -> None:
    assert [seed for seed in range(1, 60) if wrong(seed, protocol)] == []


@pytest.mark.slow
def test_a_fill_that_cannot_go_on_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        a_fill_always_begins_anew(patch)
        seed = next((seed for seed in range(1, 20) if "filled" in wrong(seed, "store-fills")), None)
    assert seed is not None
    assert not wrong(seed, "store-fills"), "without it, the same seed is fine"


@pytest.mark.slow
def test_a_repair_that_trusts_a_returning_server_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(ListRepair, "_stays", lambda self, name, key, own, owners: name in owners)
        seed = next((seed for seed in range(1, 40) if "repaired" in wrong(seed, "store-edits")), None)
    assert seed is not None
    assert not wrong(seed, "store-edits"), "without it, the same seed is fine"


def test_a_run_of_a_store_repeats_itself() -> None:
    for seed in (7, 67):
        assert run(plan_of("store", seed)).trace() == run(plan_of("store", seed)).trace()
