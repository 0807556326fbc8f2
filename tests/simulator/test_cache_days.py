"""On ordinary days, a cache serves what a bare ring serves. Planted bugs show that a day can be red."""

import pytest

from holdfast.store.client import scan
from holdfast.store.data.marker import EMPTY
from holdfast.store.protocol import cache_updates, operation_run
from holdfast.store.protocol.cache_rules import CacheRead, CacheWrite
from simulator.days import __main__ as command
from simulator.days.cache import draw, failures, run
from simulator.days.cache_drawing import QUIET, STOP, Step
from simulator.days.real_servers import real_servers

SHARE = 10


def faults(lines: list[str]) -> list[str]:
    """Leave out what ``fail_fast`` has refused just after a hang. To ask those nodes, each call would have to wait."""
    return [line for line in lines if not line.startswith("refused")]


@pytest.mark.parametrize("first", range(1, 101, SHARE))
def test_only_fail_fast_after_a_hang_makes_a_day_red(first: int) -> None:
    outcomes = {seed: run(draw(seed)) for seed in range(first, first + SHARE)}
    red = {seed: outcome.failures for seed, outcome in outcomes.items() if faults(outcome.failures)}
    assert not red, f"replay: python -m simulator.days --only cache --seeds {min(red)}"
    assert sum(outcome.promised_reads for outcome in outcomes.values()) > 20 * SHARE


@pytest.mark.parametrize("seed", [40, 107, 167, 196, 302, 503, 505, 585, 706, 771, 773, 973, 1576, 1799, 1835, 1956])
def test_days_that_have_shown_a_fault_show_none(seed: int) -> None:
    assert not faults(failures(draw(seed)))


def test_a_seed_repeats_its_day() -> None:
    assert run(draw(48)) == run(draw(48))


def test_calls_that_only_a_third_server_could_serve_are_reported() -> None:
    day = draw(2)._replace(servers="abc", steps=(Step(QUIET, "", 0), Step(STOP, "ab", 0), Step(QUIET, "", 0)))
    outcome = run(day)
    assert outcome.third_tries
    assert not outcome.failures


def test_the_command_prints_its_counts(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["--only", "cache", "--seeds", "1-2"]) == 0
    assert "cache: 0 of 2 days are red" in capsys.readouterr().out


def _trust_any_node(read: CacheRead, name, marker, records) -> None:
    read._add(name, read._sent[name], records)


def _give_up_as_if_hung(context, give_up=operation_run.OperationContext.give_up, **_) -> None:
    give_up(context, was_kept_waiting=True)


BUGS = {
    "an empty node has no vote": ("failed", CacheWrite, "_has_vote", lambda _, name, node_state: node_state != EMPTY),
    "fail_fast asks no stopped node": ("failed", operation_run.OperationContext, "give_up", _give_up_as_if_hung),
    "a scan waits for a hung node": ("slow", scan, "SCAN_WAIT_S", 3.0),
    "a read trusts any node": ("wrong", CacheRead, "_count_records", _trust_any_node),
    "an update keeps an old stamp": ("wrong", cache_updates, "is_too_old_to_update", lambda *_: False),
}


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_makes_a_day_red(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    kind, owner, name, replacement = BUGS[bug]
    monkeypatch.setattr(owner, name, replacement)
    assert any(line.startswith(kind) for seed in range(1, 101) for line in failures(draw(seed)))


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, 17, 22, 35])
def test_no_call_fails_on_real_servers(seed: int) -> None:
    # A busy machine can make any call slow, so only the command judges the times on real servers.
    assert not [line for line in faults(run(draw(seed), real_servers).failures) if not line.startswith("slow")]
