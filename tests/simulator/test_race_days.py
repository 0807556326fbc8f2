"""While all servers are well, racing calls get results that one Redis could give. Planted bugs make days red."""

import pytest

pytest.importorskip("django")

from holdfast.lab.history import Event
from holdfast.store.protocol import cache_updates
from holdfast.store.protocol.write_tallies import VoteCount
from simulator.days import __main__ as command
from simulator.days.one_redis import judge
from simulator.days.races import draw, run

SHARE = 10


@pytest.mark.parametrize("first", range(1, 61, SHARE))
def test_racing_calls_get_the_results_of_one_redis(first: int) -> None:
    outcomes = {seed: run(draw(seed)) for seed in range(first, first + SHARE)}
    red = {seed: outcome.failures for seed, outcome in outcomes.items() if outcome.failures}
    assert not red, f"replay: python -m simulator.days --only races --seeds {min(red)}"
    # A call that raises an error proves nothing.
    calls = sum(outcome.calls for outcome in outcomes.values())
    assert sum(outcome.errors for outcome in outcomes.values()) < calls / 10


@pytest.mark.parametrize("seed", [18, 192, 256, 331, 367, 447, 528, 781, 819])
def test_days_that_have_shown_a_fault_show_none(seed: int) -> None:
    assert not run(draw(seed)).failures


def test_a_seed_repeats_its_day() -> None:
    assert run(draw(7)) == run(draw(7))


def test_the_command_prints_its_counts(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["--only", "races", "--seeds", "1-2"]) == 0
    assert "races: 0 of 2 days are red" in capsys.readouterr().out


def _ignore_refusal(*arguments, write_to=cache_updates._write_to):
    yield from write_to(*arguments)
    return True


BUGS = {
    "a stored write is sent again": (VoteCount, "stored_by", property(lambda _: {}, lambda *_: None)),
    "an update ignores that it has lost a race": (cache_updates, "_write_to", _ignore_refusal),
}


@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_makes_a_day_red(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*BUGS[bug], raising=False)  # `stored_by` is an attribute of instances only
    assert any(run(draw(seed)).failures for seed in range(1, 61))


def call(who: str, verb: str, during: tuple[int, int], result: object, value: int = 0, late_s: int = 0) -> list[Event]:
    """Return the events of a call. Its last request arrives ``late_s`` after it has returned."""
    began, ended = during
    start = {"what": "call", "at": began, "time_s": began, "key": "k", "op": verb, "value": value or None}
    end = {"what": "done", "at": ended, "time_s": ended, "value": result, "arrives_s": ended + late_s}
    return [{"who": who, "id": began} | event for event in (start, end)]


ADDED = call("p", "add", (0, 1), True, value=7)

WRONG = {
    "two adds win": call("q", "add", (2, 3), True, value=8),
    "a count is given twice": call("p", "incr", (2, 5), 8) + call("q", "incr", (3, 4), 8),
    "a touch misses the key": call("q", "touch", (2, 3), False),
    "two deletes in turn find the key": call("p", "delete", (2, 3), True) + call("q", "delete", (4, 5), True),
    "two deletes at once find the key": call("p", "delete", (2, 5), True) + call("q", "delete", (3, 4), True),
    "two deletes at once miss the key": call("p", "delete", (2, 5), False) + call("q", "delete", (3, 4), False),
    "raced deletes leave the key": (
        call("p", "delete", (2, 5), True) + call("q", "delete", (3, 4), False) + call("q", "touch", (6, 7), True)
    ),
    "a writer misses its own write": call("p", "set", (2, 3), None, value=8, late_s=9) + call("p", "get", (4, 5), 7),
    "a read misses a write that has arrived": call("q", "set", (2, 3), None, value=8) + call("p", "get", (4, 5), 7),
}


@pytest.mark.parametrize("case", WRONG)
def test_the_checker_reports_a_wrong_result(case: str) -> None:
    assert judge(ADDED + WRONG[case]).failures


def test_a_delete_that_replaces_an_unseen_set_is_counted() -> None:
    raced = call("p", "set", (2, 5), None, value=8) + call("q", "delete", (3, 4), False)
    outcome = judge(raced + call("q", "touch", (6, 7), False))
    assert not outcome.failures
    assert outcome.inexact_deletes == 1


def test_a_read_that_misses_a_write_on_its_way_is_counted() -> None:
    outcome = judge(ADDED + call("q", "set", (2, 3), None, value=8, late_s=9) + call("p", "get", (4, 5), 7))
    assert not outcome.failures
    assert outcome.early_reads == 1
