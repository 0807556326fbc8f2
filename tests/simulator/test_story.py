"""A failure explains itself: the first wrong belief, the few events after it, and a command that replays it."""

import re
import shlex
from collections.abc import Callable

import pytest

from holdfast.core.session import Session
from holdfast.engines.memory import MemoryEngine
from holdfast.lab.servers.server import NotInstalled
from holdfast.model import Turnstile
from simulator.__main__ import main
from simulator.backends.memory import Memory
from simulator.beliefs import observed
from simulator.faults import SERVER, Fault
from simulator.protocols import KINDS, plan_of
from simulator.simulation import Outcome, run
from simulator.story import story
from tests.simulator.test_planted_bugs import never_looks_again
from tests.simulator.test_planted_step_bugs import BUGS
from tests.support.planted_engines import NoOwnerCheck, OffByOne

type Plant = Callable[[pytest.MonkeyPatch], None]

MOST_LINES = 20

counts_from_the_reply = BUGS["a lease counts from the reply to its enter"].plant


class NeverReleases(MemoryEngine):
    """Confirms a release, and keeps the claim."""

    def _leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> bool:
        return True


def engine(planted: type[MemoryEngine]) -> Plant:
    return lambda patch: patch.setattr(Memory, "Engine", planted)


def failure(protocol: str, checker: str) -> Outcome:
    """Return the first tame run that only this checker finds wrong."""
    outcomes = (run(plan) for seed in range(1, 500) if (plan := plan_of(protocol, seed)).tame)
    return next(one for one in outcomes if {verdict.name for verdict in one.verdicts if not verdict.ok} == {checker})


def arguments(told: str) -> list[str]:
    """Return the arguments of the command in the last line of a story."""
    return shlex.split(told.splitlines()[-1].partition(": python -m simulator ")[2])


@pytest.mark.parametrize(
    ("plant", "checker", "belief", "cause"),
    [
        (counts_from_the_reply, "deadlines", "s more, but the engine keeps it for", "sends    enter"),
        (engine(NoOwnerCheck), "admission", "holds, but the engine does not have it", "sends    leave"),
        (engine(NeverReleases), "zombies", "believes that it has released", "sends    leave"),
    ],
    ids=["counts from the reply", "no owner check", "never releases"],
)
def test_a_story_shows_the_wrong_belief_after_the_request_that_caused_it(
    plant: Plant, checker: str, belief: str, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    told = story(failure("lock", checker))
    before, _, after = told.partition("\n!")
    assert told.startswith(f"VIOLATION {checker}")
    assert cause in before
    assert belief in after.splitlines()[0]
    assert len(told.splitlines()) <= MOST_LINES


def test_a_waiter_that_hangs_is_shown_to_have_missed_its_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    never_looks_again(monkeypatch)
    plans = (plan_of("lock", seed).but(rounds=1, tasks=1) for seed in range(1, 500))
    hung = next(one for one in map(run, plans) if any("no answer" in text for text in one.violations))
    assert "waits, but the engine has admitted it" in story(hung)


def test_without_a_wrong_belief_a_story_has_the_last_events_of_the_name(monkeypatch: pytest.MonkeyPatch) -> None:
    engine(OffByOne)(monkeypatch)  # it admits too many, and tells each the truth
    outcomes = (run(plan) for seed in range(1, 500) if (plan := plan_of("semaphore", seed)).keys > 1)
    lines = story(next(one for one in outcomes if not one.ok)).splitlines()
    opening, _, key = lines[2].removesuffix(":").rpartition(" ")
    assert opening == "No wrong belief was found. The last events of"
    assert {word for line in lines for word in line.split() if word.startswith("key=")} == {f"key={key}"}
    assert lines[-2].startswith(">")
    assert len(lines) <= MOST_LINES


@pytest.mark.parametrize(
    ("plant", "checker"),
    [(counts_from_the_reply, "deadlines"), (engine(NoOwnerCheck), "admission")],
    ids=["counts from the reply", "no owner check"],
)
def test_the_printed_command_replays_the_failure_whether_it_was_shrunk_or_not(
    plant: Plant, checker: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        plant(patch)
        outcome = failure("lock", checker)
        whole = story(outcome) + "\n"
        assert main(["--protocol", "lock", "--seeds", str(outcome.plan.seed)]) == 1
        shrunk = capsys.readouterr().out
        assert arguments(shrunk) != arguments(whole)
        for told in (whole, shrunk):
            assert main(arguments(told)) == 1
            assert capsys.readouterr().out == told
        assert main([*arguments(whole), "--events"]) == 1
        assert capsys.readouterr().out.endswith(f"trace {outcome.trace()}\n{whole}")
    assert main(arguments(shrunk)) == 0, "without the bug, the same plan is fine"


def test_a_story_says_which_claim_an_eviction_meant(monkeypatch: pytest.MonkeyPatch) -> None:
    engine(NoOwnerCheck)(monkeypatch)  # it removes the holder in place of the waiter
    eviction = Fault(0.0, "evict waiter", SERVER, 1.0)
    plans = (plan_of("lock", seed).but(tame=True, keys=1, faults=(eviction,)) for seed in range(1, 100))
    stories = (story(outcome) for outcome in map(run, plans) if not outcome.ok)
    assert any(re.search(r"operator fault +evict h\S+ from lock:x", told) for told in stories)


def test_the_beliefs_of_another_run_are_not_shown() -> None:
    with pytest.MonkeyPatch.context() as patch:
        counts_from_the_reply(patch)
        outcome = failure("lock", "deadlines")
    assert "could not be observed again" in story(outcome)


def test_a_crash_is_told_with_its_traceback_and_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Session, "mark_held", lambda *_: 1 / 0)
    told = story(run(plan_of("lock", 3)))
    assert "ZeroDivisionError" in told
    assert arguments(told)[:4] == ["--protocol", "lock", "--seeds", "3"]


@pytest.mark.parametrize("protocol", ["lock", "store", *(one for one in KINDS if one.startswith("lock@"))])
def test_the_observer_changes_no_run_and_finds_no_client_unsafe_without_faults(protocol: str) -> None:
    try:
        KINDS[protocol].backend.require()
    except NotInstalled as missing:
        pytest.skip(str(missing))
    plans = (plan_of(protocol, seed).but(rounds=1, idle_until=0.0) for seed in range(1, 100))
    plan = next(plan for plan in plans if plan.faults and plan.calm_at < 100 and not plan.has("step back"))
    assert observed(run(plan)) is not None
    observer = observed(run(plan.but(faults=())))
    assert observer is not None
    assert [belief for belief in observer.beliefs if belief.is_unsafe] == []


@pytest.mark.parametrize(("seeds", "changes"), [("1", "{"), ("1", "[]"), ("1", '{"host":1}'), ("1-2", "{}")])
def test_changes_that_give_no_single_plan_are_refused(
    seeds: str, changes: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        main(["--protocol", "lock", "--seeds", seeds, "--changes", changes])
    assert "--changes" in capsys.readouterr().err
