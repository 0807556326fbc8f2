"""A job whose list was cut short is incomplete until the same list is published whole, or a user accepts the job."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast._commands.jobs import publisher
from holdfast._commands.jobs.job_input import JobInput
from holdfast.errors import HoldfastError
from tests.support.job_members import Fleet, Later, lines, until

pytestmark = pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(tmp_path)
    yield fleet
    fleet.close()


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast._commands.jobs.job_check.READ_S", 0.01)
    monkeypatch.setattr("holdfast._commands.jobs.member.LOOK_MAX_S", 0.2)
    monkeypatch.setattr(publisher, "PAUSE_S", 0.02)


def open_pipe(fleet: Fleet, items: list[bytes]) -> tuple[Later, JobInput]:
    pipe = JobInput(items, is_complete=False)
    reader = fleet.start(fleet.member(given=pipe, name="reader"))
    until(lambda: {*items} <= {*fleet.ran})
    return reader, pipe


def interrupt(running: Later) -> None:
    running.member.interrupt()
    assert running.result().status == "interrupted"


def cut_pipe(fleet: Fleet, items: list[bytes]) -> None:
    interrupt(open_pipe(fleet, items)[0])


def cut_file(fleet: Fleet, items: list[bytes]) -> None:
    records = fleet.store()
    with records.lock("in"):
        reader = fleet.start(fleet.member(items, name="reader"))
        until(lambda: records.state() is not None)
        interrupt(reader)


@pytest.mark.parametrize("cut", [cut_pipe, cut_file])
def test_only_the_same_list_completes_a_list_that_was_cut_short(fleet: Fleet, cut) -> None:
    cut(fleet, lines(3))
    summary = fleet.member().run()
    assert summary.status == "incomplete"
    assert "the list of process reader, which had read 3 items, was cut short" in summary.why
    for other in ([b"item 0", b"other", b"item 2"], lines(2), lines(4, start=10)):
        assert fleet.member(other).run().status == "incomplete"
    assert fleet.member(lines(5)).run().status == "finished"
    assert fleet.member().run().status == "finished before"


@pytest.mark.parametrize(("cut", "read"), [(cut_pipe, 3), (cut_file, 6)])
def test_the_same_list_may_come_in_another_order(fleet: Fleet, cut, read: int) -> None:
    cut(fleet, lines(read))
    assert fleet.member(lines(6)[::-1]).run().status == "finished"


def test_each_list_that_was_cut_short_has_to_be_completed(fleet: Fleet) -> None:
    cut_pipe(fleet, lines(2))
    cut_pipe(fleet, lines(2, start=10))
    assert "and so was 1 other list" in fleet.member().run().why
    assert fleet.member(lines(3)).run().status == "incomplete"
    assert fleet.member(lines(3, start=10)).run().status == "finished"


@pytest.mark.parametrize(("next_item", "status"), [(b"item 2", "finished"), (b"its own", "incomplete")])
def test_all_running_members_agree_whether_one_of_them_had_the_same_list(
    fleet: Fleet, next_item: bytes, status: str
) -> None:
    reader, pipe = open_pipe(fleet, lines(2))
    lists = {"same": lines(5), "other": [b"other"], "none": []}
    others = [fleet.start(fleet.member(items, name=name)) for name, items in lists.items()]
    until(lambda: all(other.member._publisher.is_done for other in others))
    pipe.add([next_item])
    interrupt(reader)
    assert {other.result().status.removesuffix(" before") for other in others} == {status}


def test_a_pipe_that_the_same_signal_has_closed_was_cut_short(fleet: Fleet) -> None:
    reader, pipe = open_pipe(fleet, lines(2))
    with pipe._changed:  # so that the publisher sees all three at once
        pipe.add([b"ite"])  # half a line
        pipe.finish()
        reader.member.interrupt()
    reader.result()
    assert fleet.member().run().status == "incomplete"
    assert fleet.member(lines(3)).run().status == "finished"
    assert {*fleet.ran} == {*lines(3)}


def test_a_list_that_cannot_be_read_to_its_end_was_cut_short(fleet: Fleet) -> None:
    pipe = JobInput(lines(2), is_complete=False)
    reader = fleet.member(given=pipe)
    reader._show = lambda counters, running: pipe.finish(HoldfastError("cannot be read"))
    with pytest.raises(HoldfastError, match="cannot be read"):
        reader.run()
    assert fleet.member().run().status == "incomplete"


def test_a_failed_item_does_not_cut_a_list_that_has_been_read(fleet: Fleet) -> None:
    failing = ("false", "{}")
    fleet.member(lines(1), failing, retry=0).run()
    records = fleet.store()
    with records.lock("in"):
        reader = fleet.start(fleet.member(lines(9), failing, retry=0))
        until(lambda: not records.existing_state().stop)
        records.stop(records.existing_state().session, "an item failed")
        until(lambda: reader.member._partitions.stopping)
    assert reader.result().status == "stopped"
    summary = fleet.member().run()
    assert (summary.status, summary.done) == ("finished", 9)


@pytest.mark.parametrize(
    ("read", "status"), [([b"a", b"bad"], "finished"), ([b"x", b"bad"], "incomplete"), ([b"bad"], "incomplete")]
)
def test_the_item_that_stopped_a_pipe_can_be_taken_out_of_it(fleet: Fleet, read: list[bytes], status: str) -> None:
    command = fleet.logging('test "$1" != bad')
    assert fleet.member(given=JobInput(read, is_complete=False), argv=command, retry=0).run().status == "failed"
    assert fleet.member([b"a", b"b"], command).run().status == status


def fail_in_pipe(fleet: Fleet, before: list[bytes], after: list[bytes]) -> None:
    """Cut a pipe short by the failure of its item "bad", when all the items ``before`` and ``after`` it are done."""
    gate = fleet.gate()
    pipe = JobInput([*before, b"bad", *after], is_complete=False)
    command = fleet.logging(f'test "$1" != bad || {{ {gate.line}; false; }}')
    reader = fleet.start(fleet.member(given=pipe, argv=command, retry=0))
    until(lambda: {*before, b"bad", *after} <= {*fleet.ran})
    gate.open()
    assert reader.result().status == "failed"


@pytest.mark.parametrize("earlier", [[], lines(3)], ids=["new job", "used job"])
@pytest.mark.parametrize(("before", "after"), [([b"a"], []), ([], [b"c"]), ([b"a"], [b"c"])])
def test_the_repeat_of_a_pipe_need_not_have_the_items_that_are_done(
    fleet: Fleet, earlier: list[bytes], before: list[bytes], after: list[bytes]
) -> None:
    fleet.member(earlier).run()
    fail_in_pipe(fleet, before, after)
    assert fleet.member([b"unrelated"]).run().status == "incomplete"
    assert fleet.member([b"new", b"bad"]).run().status == "finished"
    assert fleet.member([b"newer"]).run().status == "finished"


def test_a_repeat_is_recognized_although_another_process_has_retried_the_failed_item_first(fleet: Fleet) -> None:
    fail_in_pipe(fleet, [b"a"], [b"c"])
    assert fleet.member().run().status == "incomplete"
    assert fleet.member([b"bad", b"new"]).run().status == "finished"


def test_the_failed_item_of_another_list_completes_no_pipe(fleet: Fleet) -> None:
    reader, _ = open_pipe(fleet, lines(2))
    until(lambda: len(fleet.records()) == 2)
    interrupt(reader)
    assert fleet.member([b"x", b"bad"], fleet.logging('test "$1" != bad'), retry=0).run().status == "failed"
    assert fleet.member([b"bad", b"y"]).run().status == "incomplete"


@pytest.mark.parametrize(("repeat", "status"), [([b"c", b"b"], "finished"), ([b"a"], "incomplete")])
def test_the_repeat_of_an_interrupted_pipe_is_recognized_by_its_unfinished_last_item(
    fleet: Fleet, repeat: list[bytes], status: str
) -> None:
    fleet.member(lines(2)).run()
    pipe = JobInput([b"a", b"b"], is_complete=False)
    reader = fleet.start(fleet.member(given=pipe, argv=fleet.logging("exec sleep 600")))
    until(lambda: {b"a", b"b"} <= {*fleet.ran})
    interrupt(reader)
    assert fleet.member(repeat).run().status == status


@pytest.mark.parametrize("shared", lines(2))
def test_a_repeat_must_have_the_first_and_last_item_if_they_were_never_published(fleet: Fleet, shared: bytes) -> None:
    records = fleet.store()
    with records.lock("in"):
        reader = fleet.start(fleet.member(given=JobInput(lines(2), is_complete=False)))
        until(lambda: records.state() is not None)
        interrupt(reader)
    assert fleet.member([shared, b"other"]).run().status == "incomplete"


def test_accepting_holds_for_later_runs_but_not_for_later_lists(fleet: Fleet) -> None:
    cut_pipe(fleet, lines(2))
    assert fleet.member([b"new"], accept_incomplete=True).run().status == "finished"
    assert fleet.member().run().status == "finished before"
    cut_pipe(fleet, [b"later"])
    assert fleet.member().run().status == "incomplete"


def test_accepting_a_list_that_was_cut_before_its_first_item_waits_for_no_items(fleet: Fleet) -> None:
    cut_file(fleet, lines(3))
    assert fleet.member(accept_incomplete=True, wait_s=3600).run().status == "nothing to do"
    assert fleet.member([b"other"]).run().status == "finished"


def test_a_rerun_from_scratch_forgets_the_list_that_was_cut_short(fleet: Fleet) -> None:
    cut_pipe(fleet, lines(2))
    assert fleet.member().run().status == "incomplete"
    assert fleet.member([b"new"], again=True).run().status == "finished"


def test_lists_beyond_those_that_can_be_noted_are_not_excused(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast._commands.jobs.open_lists.MOST_LISTS", 2)
    for items in ([b"other"], lines(1), lines(2)):
        cut_pipe(fleet, items)
    records = fleet.store()
    assert len(records.open_lists(records.existing_state())) == 2
    assert fleet.member(lines(3)).run().status == "incomplete"
