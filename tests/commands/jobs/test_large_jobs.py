"""Large jobs, with many partitions and many members, in threads on the memory engine."""

import copy
import os
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from holdfast._commands.jobs.items import JobItem
from holdfast._commands.jobs.partition import OwnedPartition
from holdfast._commands.jobs.state import JobState
from holdfast.contract import Request
from holdfast.engines.memory import MemoryEngine
from holdfast.errors import Misuse
from holdfast.model import CellReply, CellSnapshot, Change, Fence
from tests.support.job_members import Fleet, lines, until

pytestmark = pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(tmp_path)
    yield fleet
    fleet.close()


# -- however many there are


class Watched(MemoryEngine):
    """Notes how much is asked of cells at once."""

    def __init__(self) -> None:
        super().__init__()
        self.entries = self.bytes = 0
        self.reads: list[tuple[str, tuple[str, ...]]] = []

    def read(self, cell: str, keys: Sequence[str] | None, with_value: bool = True) -> Request[CellSnapshot]:
        if cell.startswith("savestats:"):  # it has an entry for each worker, and none for an item
            return super().read(cell, keys, with_value)
        assert keys is not None, "a whole cell was read"
        self.reads.append((cell, tuple(keys)))
        self.entries = max(self.entries, len(keys))
        return super().read(cell, keys, with_value)

    def put(
        self, cell: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> Request[CellReply]:
        self.entries = max(self.entries, len(changes))
        self.bytes = max(self.bytes, len(value or b"") + sum(len(one.value or b"") for one in changes))
        return super().put(cell, fence, version, op_id, value, changes)


def test_no_request_grows_with_the_job(fleet: Fleet) -> None:
    fleet.engine = engine = Watched()
    long = [b"x" * 700 + b" %d\n" % number for number in range(2500)]
    printing = ("sh", "-c", 'for one; do printf "%04000d\\n" 7; done', "sh", "{}")
    summary = fleet.member(long, printing, batch=100, collect=True, partitions=1).run()
    assert (summary.status, summary.done) == ("finished", 2500)
    assert len(fleet.records()) == 2500
    assert engine.entries <= 1001
    assert engine.bytes < 300_000


def test_a_member_holds_a_few_blocks_of_what_is_left_and_no_more(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast._commands.jobs.items.grouped.__defaults__", (10,))
    most = 0

    def watched(part: OwnedPartition, fresh: Sequence[JobItem]) -> None:
        nonlocal most
        add(part, fresh)
        most = max(most, sum(len(one.fresh) for one in member._partitions.owned.values()))

    add = OwnedPartition.add
    monkeypatch.setattr(OwnedPartition, "add", watched)
    member = fleet.member(lines(1000), ("true", "{}"), batch=5, workers=2, partitions=16)
    assert member.run().done == 1000
    assert 10 <= most <= 2 * (10 + 5)  # for each worker: a block, and less than a batch from the one before


def test_an_heir_begins_where_the_last_owner_was_and_asks_nothing_of_what_nobody_began(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast._commands.jobs.items.grouped.__defaults__", (10,))
    fleet.engine = engine = Watched()
    first = fleet.start(fleet.member(lines(100), fleet.logging(fleet.gate(46).line), workers=1, partitions=1))
    until(lambda: len(fleet.ran) == 46)
    first.member.interrupt()
    done = first.result().done
    engine.reads.clear()
    assert fleet.member(partitions=1).run().done == 100 - done
    blocks = [int(key) for cell, keys in engine.reads if cell.startswith("each2:in:") for key in keys if key != "0"]
    assert blocks == list(range(done // 10 + 1, 11))
    asked = [keys for cell, keys in engine.reads if cell.startswith("each2:done:") and keys]
    assert sum(map(len, asked)) <= 2 * 11  # of the block it was in, and perhaps the one that was read ahead


@pytest.mark.slow
def test_partitions_that_are_over_are_not_asked_for_again_until_the_end(fleet: Fleet) -> None:
    fleet.engine = engine = Watched()
    gate = fleet.folder / "gate"
    gate.touch()
    waits = fleet.logging(f'while [ -e {gate} ] && [ "$1" = "item 0" ]; do sleep 0.01; done')
    running = fleet.start(fleet.member(lines(200), waits, workers=4, partitions=64))
    until(lambda: running.member._summary.done == 199)
    looks = lambda: sum(cell.startswith("each2:done:") and not keys for cell, keys in engine.reads)  # noqa: E731
    state_reads = lambda: sum(cell.startswith("each2:job:") for cell, _ in engine.reads)  # noqa: E731
    until(lambda: running.member._known is not None and len(running.member._known.unfinished) == 1)
    engine.reads.clear()
    until(lambda: state_reads() >= 4)
    assert looks() <= state_reads()  # one partition at each look
    gate.unlink()
    assert running.result().done == 200


def test_items_of_a_finished_partition_run_again_if_the_engine_forgot_them(fleet: Fleet) -> None:
    gate = fleet.folder / "gate"
    gate.touch()
    waits = fleet.logging(f'while [ -e {gate} ] && [ "$1" = "item 0" ]; do sleep 0.01; done')
    running = fleet.start(fleet.member(lines(60), waits, workers=2, partitions=8))
    # The older state has all of the input, so that only completions are forgotten.
    until(lambda: running.member._summary.done > 10 and running.member._publisher.is_done)
    with fleet.engine.lock:
        older = copy.deepcopy(fleet.engine.cells)
    until(lambda: running.member._known is not None and len(running.member._known.unfinished) == 1)
    with fleet.engine.lock:
        fleet.engine.cells = older
    gate.unlink()
    assert running.result().status == "finished"
    assert len(fleet.records()) == 60


def test_more_partitions_than_items(fleet: Fleet) -> None:
    fleet.engine = engine = Watched()
    summary = fleet.member(lines(30), ("true", "{}"), partitions=2000).run()
    assert (summary.status, summary.done) == ("finished", 30)
    assert sum(name.startswith("each2:done:") for name in fleet.engine.cells) <= 30  # what has no items is left alone
    assert len({cell for cell, keys in engine.reads if cell.startswith("each2:in:") and keys}) <= 30  # and never loaded


# -- who may join


def test_members_that_disagree_on_the_partitions_are_refused(fleet: Fleet) -> None:
    gate = fleet.gate()
    running = fleet.start(fleet.member(lines(3), fleet.logging(gate.line), partitions=8))
    until(lambda: len(fleet.ran) > 0)
    with pytest.raises(Misuse, match=r"has 8 partitions.*not 9"):
        fleet.member(lines(3), partitions=9).run()
    gate.open()
    assert running.result().status == "finished"
    with pytest.raises(Misuse, match="has 8 partitions"):
        fleet.member(lines(4), partitions=9).run()
    assert fleet.member(lines(4), partitions=None).run().done == 1


def test_again_may_change_the_partitions_of_a_finished_job(fleet: Fleet) -> None:
    fleet.member(lines(5), partitions=8).run()
    assert fleet.member(lines(5), partitions=3, again=True).run().done == 5
    assert fleet.store().existing_state().partitions == 3


def test_a_generation_left_half_dropped_is_dropped_by_the_next_member(fleet: Fleet) -> None:
    fleet.member(lines(5)).run()
    store = fleet.store()
    with store.lock("job") as lease:
        cell = store._job_cell().open(lease)
        state = JobState.load(cell.value or b"")
        cell.put(JobState(8, state.generation + 1, state.session, old=(1, 8)).dump())
    fleet.member(lines(2)).run()
    assert {name.split(":")[2] for name in fleet.engine.cells if name.startswith(("each2:in:", "each2:done:"))} == {"2"}
