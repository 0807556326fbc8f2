"""A job does not count an item as done for another command, or for the file of that name in another folder."""

import os
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from holdfast._commands.jobs.dry_run import planned_commands
from holdfast._commands.jobs.origin import FOLDERS_BYTES, dump_folders, load_folders
from holdfast._commands.jobs.records import FOLDERS, NOTES
from holdfast._commands.jobs.report import JobSummary
from holdfast._commands.jobs.state import JobState
from holdfast.errors import Misuse
from tests.support.job_members import JOB, Fleet, lines, until

pytestmark = pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")

OTHER = ("true", "{}")


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(tmp_path)
    yield fleet
    fleet.close()


def run(fleet: Fleet, items: Sequence[bytes], argv: Sequence[str] = (), **settings: Any) -> JobSummary:
    return fleet.member(items, argv, **{"accepts_changes": False, **settings}).run()


@pytest.mark.parametrize("count", [0, 3, 4], ids=["no input", "the same items", "more items"])
def test_another_command_is_refused_and_changes_nothing(fleet: Fleet, count: int) -> None:
    run(fleet, lines(3))
    before = fleet.store().state()
    with pytest.raises(Misuse, match=r"3 items of job .* were done by another command\..*--again.*--continue"):
        run(fleet, lines(count), OTHER)
    assert fleet.store().state() == before
    assert run(fleet, lines(3)).status == "finished before"


@pytest.mark.parametrize("count", [3, 4])
def test_input_from_another_folder_is_refused(fleet: Fleet, monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    first = os.getcwd()
    run(fleet, lines(3))
    monkeypatch.chdir(fleet.folder)
    with pytest.raises(Misuse) as refused:
        run(fleet, lines(count))
    assert f"for input from the folder {first!r}, not {os.getcwd()!r}" in str(refused.value)
    assert run(fleet, []).status == "finished before"  # a helper may be anywhere
    assert fleet.ran == lines(3)


def test_a_running_job_refuses_another_folder_before_an_item_is_done(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate = fleet.gate()
    waiting = fleet.logging(gate.line)
    first = fleet.start(fleet.member(lines(3), waiting, accepts_changes=False))
    until(lambda: bool(fleet.ran))
    monkeypatch.chdir(fleet.folder)
    with ThreadPoolExecutor() as threads:
        second = threads.submit(run, fleet, lines(3), waiting)
        try:
            until(second.done)
        finally:
            gate.open()
    with pytest.raises(Misuse, match=r"is running for input from the folder .*--continue"):
        second.result()
    assert first.result().done == 3


@pytest.mark.parametrize("count", [0, 3], ids=["helper", "with items"])
def test_a_running_job_refuses_another_command_before_an_item_is_done(fleet: Fleet, count: int) -> None:
    gate = fleet.gate()
    first = fleet.start(fleet.member(lines(3), fleet.logging(gate.line), accepts_changes=False))
    until(lambda: bool(fleet.ran))
    with ThreadPoolExecutor() as threads:
        second = threads.submit(run, fleet, lines(count), OTHER)
        try:
            dry = fleet.member(lines(count), OTHER, accepts_changes=False)
            with pytest.raises(Misuse, match="is running with another command"):
                list(planned_commands(dry._records, dry._command, dry._settings, dry._given))
            until(second.done)
        finally:
            gate.open()
    with pytest.raises(Misuse, match=r"is running with another command.*another job name.*--continue"):
        second.result()
    assert first.result().done == 3


def test_each_machine_has_its_own_folder(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    run(fleet, lines(1))
    monkeypatch.chdir(fleet.folder)
    with monkeypatch.context() as elsewhere:
        elsewhere.setattr("socket.gethostname", lambda: "another machine")
        assert run(fleet, lines(2)).done == 1
    with pytest.raises(Misuse, match="for input from the folder"):
        run(fleet, lines(3))


@pytest.mark.parametrize("count", [3, 4])
def test_continue_accepts_the_change_for_later_runs(fleet: Fleet, monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    run(fleet, lines(3))
    monkeypatch.chdir(fleet.folder)
    assert run(fleet, lines(count), OTHER, accepts_changes=True).done == count - 3
    assert run(fleet, lines(count + 1), OTHER).done == 1
    with pytest.raises(Misuse, match="by another command"):
        run(fleet, lines(3))


def test_again_restarts_the_job_with_the_new_command_and_folder(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    run(fleet, lines(3))
    monkeypatch.chdir(fleet.folder)
    assert run(fleet, lines(3), OTHER, again=True).done == 3
    assert run(fleet, lines(3), OTHER).status == "finished before"


def test_again_accepts_no_change_if_it_does_not_restart_the_job(fleet: Fleet) -> None:
    picky = fleet.logging('test "$1" != bad')
    run(fleet, [b"good"], picky)
    run(fleet, [b"good", b"bad"], picky, retry=0)
    with pytest.raises(Misuse, match="first --delete the job"):
        run(fleet, [b"good", b"bad"], OTHER, again=True)


def test_a_job_without_a_finished_item_takes_a_corrected_command(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    run(fleet, lines(2), ("false", "{}"), retry=0)
    monkeypatch.chdir(fleet.folder)
    assert run(fleet, lines(2)).done == 2
    assert run(fleet, lines(3)).done == 1


def test_a_helper_may_wait_for_a_restart_with_its_command(fleet: Fleet) -> None:
    run(fleet, lines(1), OTHER)
    helper = fleet.start(fleet.member(wait_s=1e6, wait_finished=True, accepts_changes=False))
    until(lambda: len(fleet.said) == 1)
    run(fleet, lines(2), again=True)
    assert helper.result().items == 2


def test_a_dry_run_is_refused_as_the_run_would_be(fleet: Fleet) -> None:
    run(fleet, lines(3))
    member = fleet.member(lines(3), OTHER, accepts_changes=False)
    with pytest.raises(Misuse, match="by another command"):
        list(planned_commands(member._records, member._command, member._settings, member._given))


def test_a_job_that_has_recorded_no_origin_takes_any(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    run(fleet, lines(3))
    for entry in (NOTES, FOLDERS):
        del fleet.engine.cells[f"each2:job:{JOB}"].entries[entry]
    monkeypatch.chdir(fleet.folder)
    assert run(fleet, lines(4), OTHER).done == 1


def test_the_oldest_machines_are_forgotten_so_that_the_folders_fit_into_a_value() -> None:
    state = JobState(1)
    data = dump_folders({f"container-{number}": "/folder" * 500 for number in range(30)}, state)
    assert len(data) <= FOLDERS_BYTES
    assert list(load_folders(data, state))[-1] == "container-29"
    assert load_folders(data, JobState(1, generation=2)) == {}
