"""Runs of a job as people repeat and correct them: nothing is deleted, left out or run again in silence."""

import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast._commands.jobs.dry_run import planned_commands
from holdfast._commands.jobs.job_input import JobInput
from holdfast.errors import Misuse
from tests.support.job_members import JOB, Fleet, lines, until

pytestmark = pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")

FOREVER_S = 1e6


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(tmp_path)
    yield fleet
    fleet.close()


# -- once more


def test_again_without_items_keeps_the_records_and_says_so(fleet: Fleet) -> None:
    fleet.member(lines(3)).run()
    summary = fleet.member(again=True).run()
    assert (summary.status, summary.generation) == ("finished before", 1)
    assert "--again needs input items" in summary.why
    assert len(fleet.records()) == 3


def test_again_says_that_it_only_continues_an_unfinished_job(fleet: Fleet) -> None:
    fleet.member(lines(2)).run()
    fleet.member(lines(3), ("false", "{}"), retry=0).run()
    fleet.said.clear()
    assert fleet.member(lines(3), again=True).run().done == 1
    assert fleet.member(lines(3), again=True).run().done == 3
    (warning,) = fleet.said
    assert "--again restarts only a finished job" in warning


# -- the output of a batch


def test_a_batch_with_another_number_of_lines_is_an_error_and_runs_nothing_twice(fleet: Fleet) -> None:
    command = fleet.logging("echo ok")
    first = fleet.member(lines(6), command, batch=3, partitions=1, collect=True, workers=1).run()
    assert (first.status, first.done, first.without_output) == ("failed", 3, 3)
    assert "the command printed 1 line for 3 items, beginning with 'ok'" in first.why
    assert {record["out"] for record in fleet.records()} == {None}
    assert all("the command printed 1 line" in record["note"] for record in fleet.records())
    second = fleet.member(lines(6), command, batch=3, partitions=1, collect=True, keep_going=True).run()
    assert (second.status, second.done, second.without_output) == ("finished", 3, 3)
    assert fleet.ran == lines(6)


def test_an_output_that_was_cut_is_marked(fleet: Fleet) -> None:
    command = ("sh", "-c", 'printf "%0$1d" 7', "sh", "{}")
    summary = fleet.member([b"10", b"5000"], command, collect=True).run()
    assert summary.cut == 1
    assert {record["item"]: (record["cut"], len(record["out"])) for record in fleet.records()} == {
        "10": (False, 10),
        "5000": (True, 4096),
    }


# -- a corrected list


def test_an_item_that_stopped_the_job_is_left_out_once_the_input_has_it_no_more(fleet: Fleet) -> None:
    bad = fleet.logging('test "$1" != bad')
    assert fleet.member([b"a", b"bad"], bad, retry=0, workers=1).run().status == "failed"
    corrected = fleet.member([b"a", b"b"], bad, retry=0).run()
    assert (corrected.status, corrected.failed, corrected.dead) == ("finished", 0, 1)
    assert any("'bad' is left out" in line for line in fleet.said)
    assert Counter(fleet.ran)[b"bad"] == 1
    for given in ([b"a"], []):  # later runs, also without items, agree
        later = fleet.member(given, bad).run()
        assert (later.status, later.failed, later.failures) == ("finished before", 0, [])
    back = fleet.member([b"bad"]).run()
    assert (back.status, back.done, back.dead) == ("finished", 1, 0)


def test_an_item_that_failed_is_tried_again_if_the_input_still_has_it(fleet: Fleet) -> None:
    fleet.member(lines(3), ("false", "{}"), retry=0, workers=1).run()
    for_others = fleet.start(fleet.member((), name="helper"))
    assert for_others.result().done == 3


def test_a_dead_letter_that_the_input_has_no_more_does_not_count(fleet: Fleet) -> None:
    bad = fleet.logging('case "$1" in item*[34]) exit 1;; esac')
    assert fleet.member(lines(5), bad, retry=0, keep_going=True).run().failed == 2
    again = fleet.member(lines(4), bad).run()
    assert (again.status, again.failed, again.dead) == ("finished before", 1, 2)
    more = fleet.member([*lines(3), b"new"], bad).run()
    assert (more.status, more.done, more.failed, more.dead) == ("finished", 1, 0, 2)


def test_all_dead_letters_are_tried_again_if_a_user_says_so(fleet: Fleet) -> None:
    fleet.member(lines(3), ("false", "{}"), retry=0, keep_going=True).run()
    again = fleet.member([b"new"], retry_dead=True).run()
    assert (again.done, again.dead) == (4, 0)


def test_an_item_that_is_back_brings_no_other_back(fleet: Fleet) -> None:
    fails = fleet.logging('test "$1" = fine')
    fleet.member([b"dead"], fails, retry=0, keep_going=True).run()
    fleet.member([b"dead", b"bad"], fails, retry=0).run()
    fleet.member([b"fine"], fails, retry=0).run()
    before = Counter(fleet.ran)
    back = fleet.member([b"fine", b"bad"]).run()
    assert (back.done, back.failed, back.dead) == (1, 0, 1)
    assert Counter(fleet.ran) - before == Counter([b"bad"])


def fail_in_turn(fleet: Fleet, first: bytes, second: bytes) -> None:
    """Run two items at once, of which the second fails only after the first has stopped the job."""
    gate, records = fleet.gate(), fleet.store("reader")
    both = 'while [ "$(wc -l < "$0")" -lt 2 ]; do sleep 0.01; done'
    fails = fleet.logging(f'{both}; [ "$1" = {first.decode()} ] || {{ {gate.line}; }}; false')
    running = fleet.start(fleet.member([first, second], fails, retry=0, workers=2, partitions=1))
    until(lambda: (state := records.state()) is not None and bool(state.stop))
    gate.open()
    assert running.result().failed == 2
    fleet.log.unlink()


def test_an_item_that_failed_while_the_job_was_stopping_can_be_taken_out_of_the_input(fleet: Fleet) -> None:
    fail_in_turn(fleet, b"first", b"second")
    assert fleet.member([b"new"], partitions=1).run().failed == 0
    assert fleet.ran == [b"new"]


def test_while_a_member_still_reads_its_input_items_that_failed_wait(fleet: Fleet) -> None:
    fail_in_turn(fleet, b"bad", b"kept")
    given = JobInput([b"new"], is_complete=False)
    running = fleet.start(fleet.member(given=given, partitions=1))
    until(lambda: b"new" in fleet.ran)
    assert b"bad" not in fleet.ran
    given.add([b"kept"])
    given.finish()
    assert running.result().failed == 0
    assert b"kept" in fleet.ran


def test_an_item_that_another_member_still_has_in_its_input_is_run(fleet: Fleet) -> None:
    fleet.member([b"x"], ("false", "{}"), retry=0).run()
    given = JobInput([b"a"], is_complete=False)
    first = fleet.start(fleet.member(given=given, name="first"))
    until(lambda: b"a" in fleet.ran)
    second = fleet.start(fleet.member([b"x", b"b"], name="second"))
    until(lambda: b"b" in fleet.ran)
    given.finish()
    assert (first.result().failed, second.result().failed) == (0, 0)
    assert fleet.ran == [b"a", b"b", b"x"]


# -- who comes first


def test_a_member_without_items_waits_for_one_that_brings_some(fleet: Fleet) -> None:
    helper = fleet.start(fleet.member(name="helper", wait_s=FOREVER_S))
    until(lambda: len(fleet.said) == 1)
    gate = fleet.gate(3)
    main = fleet.start(fleet.member(lines(20), fleet.logging(gate.line), workers=1, name="main"))
    until(lambda: len(fleet.ran) > 3)
    gate.open()
    assert (helper.result().status, main.result().status) == ("finished", "finished")
    assert helper.result().done > 0
    assert fleet.said[0].startswith(f"job {JOB!r} has nothing to run: waiting for another process to add items")


def test_the_wait_ends_with_an_interrupt_or_after_its_time(fleet: Fleet) -> None:
    helper = fleet.start(fleet.member(wait_s=FOREVER_S))
    until(lambda: len(fleet.said) == 1)
    helper.member.interrupt()
    assert helper.result().status == "interrupted"
    assert fleet.member(wait_s=0.01).run().status == "nothing to do"


def test_a_member_may_also_wait_for_new_items_of_a_finished_job(fleet: Fleet) -> None:
    fleet.member(lines(3)).run()
    assert fleet.member(wait_s=FOREVER_S).run().status == "finished before"
    helper = fleet.start(fleet.member(wait_s=FOREVER_S, wait_finished=True))
    until(lambda: len(fleet.said) == 1)
    fleet.member(lines(4)).run()
    assert helper.result().items == 4


# -- looking ahead, and tidying up


def planned(fleet: Fleet, given: JobInput, *, batch: int = 1, **settings: object) -> list[list[bytes]]:
    member = fleet.member(given=given, argv=("echo", "{}"), batch=batch, **settings)
    return list(planned_commands(member._records, member._command, member._settings, given))


def test_a_dry_run_shows_what_is_left_to_run_and_changes_nothing(fleet: Fleet) -> None:
    assert planned(fleet, JobInput(lines(3))) == [[b"echo", one] for one in lines(3)]
    assert fleet.engine.cells == {}
    fleet.member(lines(4), ("sh", "-c", 'test "$1" != "item 3"', "sh", "{}"), retry=0, keep_going=True).run()
    assert planned(fleet, JobInput(lines(4))) == []
    left = planned(fleet, JobInput(lines(5)), retry_dead=True)
    assert sorted(left) == [[b"echo", b"item 3"], [b"echo", b"item 4"]]
    batches = planned(fleet, JobInput(lines(9)), batch=4, again=True, partitions=1)
    assert [len(one) - 1 for one in batches] == [4, 4, 1]


def test_a_deleted_job_leaves_nothing_and_one_at_work_is_not_deleted(fleet: Fleet) -> None:
    gate = fleet.gate()
    running = fleet.start(fleet.member(lines(3), fleet.logging(gate.line)))
    until(lambda: len(fleet.ran) > 0)
    with pytest.raises(Misuse, match="is running in 1 process"):
        fleet.store().delete_unused()
    gate.open()
    running.result()
    assert fleet.store().delete_unused() == 3
    assert fleet.engine.cells == {}
    with pytest.raises(Misuse, match="there is no job"):
        fleet.store().delete_unused()
