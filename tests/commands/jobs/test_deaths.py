"""Members of a job that die, are late, or lose their connection: recorded results are kept. On the memory engine."""

import copy
import json
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from holdfast._commands.jobs.command import JobCommand
from holdfast._commands.jobs.items import item
from holdfast._commands.jobs.job_input import JobInput
from holdfast._commands.jobs.member import JobMember
from holdfast._commands.jobs.publishing import publish
from holdfast._commands.jobs.records import JobRecords
from holdfast._commands.jobs.report import JobSettings
from holdfast._commands.jobs.results import completions
from holdfast._commands.jobs.state import PartitionCounters
from holdfast._runtime.threads import drive
from holdfast.contract import Request
from holdfast.core.partitions.membership import partition_turnstile
from holdfast.engines.memory import MemoryEngine, MemoryLink
from holdfast.errors import HoldfastError, OutcomeUnknown, StaleToken
from holdfast.model import Change, State
from holdfast.sync import Client, Lease, OpenCell
from tests.support.client_control import renew_now
from tests.support.job_members import JOB, Fleet, Later, lines, until

pytestmark = pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(tmp_path)
    yield fleet
    fleet.close()


class Usurper:
    """Another owner of a job's only partition: in line behind ``owner``, whose leases then end behind its back."""

    def __init__(self, fleet: Fleet, owner: str) -> None:
        self._fleet, self._owner = fleet, owner
        self._store = fleet.store("usurper")
        self._session = self._store.client.session
        self._claim_state = self._session.new_claim_state(partition_turnstile(f"each:{JOB}", 0), 1, 15.0)

    def take(self) -> OpenCell:
        """Take the partition, and open its cell."""
        drive(self._session.enter(self._claim_state, nowait=False))
        engine = self._fleet.engine
        with engine.lock:
            turnstile = self._claim_state.turnstile
            for claim_id, entry in engine.queues[turnstile.address].claims.items():
                if entry.claim.owner == self._owner:
                    engine._leave(turnstile, claim_id, False)
        assert drive(self._session.renew_one(self._claim_state)).state is State.ADMITTED
        self._session.mark_held(self._claim_state)
        self.lease = Lease(self._session, self._claim_state)
        return self._store.outcome_cell(self._store.existing_state(), 0).open(self.lease)

    def record(self, cell: OpenCell, line: bytes) -> None:
        record = {"member": "usurper", "token": cell.token, "attempts": 1}
        cell.put(
            PartitionCounters(1, finished_blocks=1, begun_blocks=1).dump(),
            [Change(item(line, 1).id, json.dumps(record).encode(), True)],
        )


def test_a_result_that_comes_after_another_took_over_is_refused(fleet: Fleet) -> None:
    gate, begun = fleet.folder / "gate", fleet.folder / "begun"
    gate.touch()
    waits = f"touch {begun}; while [ -e {gate} ]; do sleep 0.01; done"
    paused = fleet.start(fleet.member([b"x"], fleet.logging(waits), name="paused", partitions=1, ttl_s=600.0))
    until(begun.exists)
    usurper = Usurper(fleet, "paused")
    usurper.record(usurper.take(), b"x")
    gate.unlink()  # the renewer does not look for minutes: the result comes first
    until(lambda: paused.member._summary.refused == 1)
    usurper.lease.release()
    until(lambda: renew_now(paused.member._records.client) and paused.summary is not None)
    summary = paused.result()
    assert (summary.status, summary.refused, summary.done, summary.done_by_others) == ("finished", 1, 0, 1)
    assert [record["member"] for record in fleet.records()] == ["usurper"]


def test_a_member_that_learns_of_its_loss_ends_what_it_runs_and_goes_on(fleet: Fleet) -> None:
    begun, ended = fleet.folder / "begun", fleet.folder / "ended"
    first = f"test -e {ended} || {{ trap 'touch {ended}; exit 0' TERM; touch {begun}; while :; do sleep 0.01; done; }}"
    member = fleet.start(fleet.member([b"x"], fleet.logging(first), name="cut off", partitions=1))
    until(begun.exists)
    usurper = Usurper(fleet, "cut off")
    usurper.take()
    until(lambda: renew_now(member.member._records.client) and ended.exists())
    usurper.lease.release()
    summary = member.result()
    assert (summary.status, summary.done, summary.refused) == ("finished", 1, 0)
    assert fleet.ran == [b"x", b"x"]
    assert len(fleet.records()) == 1


@pytest.mark.parametrize("died", [False, True])
def test_items_whose_owner_died_are_counted_as_taken_over(fleet: Fleet, died: bool) -> None:
    begun = fleet.start(fleet.member(lines(30), fleet.logging(fleet.gate(4).line), partitions=1, workers=1))
    until(lambda: len(fleet.ran) == 4)
    begun.member.interrupt()
    left = 30 - begun.result().done
    if died:  # as it stands where an owner had no time to hand over
        usurper = Usurper(fleet, "nobody")
        cell = usurper.take()
        cell.put(PartitionCounters.load(cell.value)._replace(owner="dead one").dump())
        usurper.lease.release()
    summary = fleet.member(name="heir", partitions=1).run()
    assert (summary.done, summary.taken_over) == (left, left if died else 0)


def test_a_job_that_the_engine_has_lost_is_an_error(fleet: Fleet) -> None:
    gate = fleet.gate(5)
    member = fleet.member(lines(30), fleet.logging(gate.line), workers=1)

    def lose() -> None:
        until(lambda: len(fleet.ran) == 5)
        fleet.engine.cells.clear()
        gate.open()

    losing = threading.Thread(target=lose)
    losing.start()
    with pytest.raises(HoldfastError, match="has lost job"):
        member.run()
    losing.join()


def test_items_that_the_engine_has_lost_are_an_error_and_run_the_next_time(fleet: Fleet) -> None:
    gate = fleet.gate(1)
    member = fleet.member(lines(30), fleet.logging(gate.line), workers=1, partitions=8)

    def lose() -> None:
        until(lambda: len(fleet.ran) == 1 and member._most_items == 30)
        with fleet.engine.lock:
            for name in [name for name in fleet.engine.cells if name.startswith("each2:in:")]:
                del fleet.engine.cells[name]
        gate.open()

    losing = threading.Thread(target=lose)
    losing.start()
    with pytest.raises(HoldfastError, match="has lost 30 items of job"):
        member.run()
    losing.join()
    assert fleet.member(lines(30), fleet.logging(), partitions=8).run().status == "finished"
    assert len(fleet.records()) == 30


def test_completions_that_the_engine_forgot_are_made_again(fleet: Fleet) -> None:
    """As after a server came back with an older copy of its data, leases included."""
    first, second = fleet.gate(5), fleet.gate(9)
    command = fleet.logging(f"{first.line}\n{second.line}")
    member = fleet.start(fleet.member(lines(12), command, workers=1, partitions=1))
    until(lambda: len(fleet.ran) == 5)
    with fleet.engine.lock:
        older = copy.deepcopy(fleet.engine.cells)
    first.open()
    until(lambda: len(fleet.records()) == 8)
    with fleet.engine.lock:
        fleet.engine.cells = older
    second.open()
    assert member.result().status == "finished"
    assert len(fleet.records()) == 12
    assert len(fleet.ran) > 12


def test_a_publisher_that_was_overtaken_publishes_nothing_twice(fleet: Fleet) -> None:
    paused, quick = fleet.store("paused"), fleet.store("quick")
    state, share = paused.enter(1, lambda state: paused.members(state).join())
    calls = 0

    def going() -> bool:
        """At its second call it holds the lock and has the cell open: let its lease end, and the other do the work."""
        nonlocal calls
        calls += 1
        if calls == 2:
            with fleet.engine.lock:
                del fleet.engine.queues[f"lock:each:in:{JOB}"]
            publish(quick, state, JobInput(lines(30)), lambda: True, lambda partition: None)
        return True

    with share, pytest.raises(StaleToken):
        publish(paused, state, JobInput(lines(30)), going, lambda partition: None)
    publish(paused, state, JobInput(lines(30)), lambda: True, lambda partition: None)
    (published,) = paused.count(state).published
    assert (published.fingerprint.items, published.blocks) == (30, 1)


class LossyEngine(MemoryEngine):
    """Does what it is asked to, and loses the answers to puts while ``losing`` is above 0."""

    losing = 0

    def blocking_link(self) -> MemoryLink:
        return LossyLink(self)


class LossyLink(MemoryLink):
    engine: LossyEngine

    def call(self, request: Request[Any], timeout_s: float) -> Any:
        reply = super().call(request, timeout_s)
        if request.op == "put" and self.engine.losing > 0:
            self.engine.losing -= 1
            raise OutcomeUnknown("the reply was lost")
        return reply


def test_a_completion_whose_reply_was_lost_for_long_is_recorded_once(tmp_path: Path) -> None:
    engine = LossyEngine()
    with Client(engine, owner="me", patience_s=0.02) as client:
        gate = tmp_path / "gate"
        command = JobCommand(("sh", "-c", f"while [ ! -e {gate} ]; do sleep 0.01; done", "{}"))
        later = Later(JobMember(JobRecords(client, JOB), command, JobSettings(1, 1), JobInput([b"x"]), tell=print))
        later.thread.start()
        until(lambda: len(later.member._partitions.commands) == 1)
        engine.losing = 8
        gate.touch()
        summary = later.result()
        assert (summary.done, summary.refused, engine.losing) == (1, 0, 0)
        assert len(list(completions(JobRecords(client, JOB)))) == 1


def test_a_callback_that_gets_no_thread_at_first_does_not_stall_the_job(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    start, refusals = threading.Thread.start, [RuntimeError("can't start new thread")]

    def refusing(thread: threading.Thread) -> None:
        if thread.name == "holdfast-partition" and refusals:
            raise refusals.pop()
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refusing)
    assert fleet.start(fleet.member(lines(3), partitions=1)).result().done == 3
