"""Whom an eviction removes, in which order, and how long it waits for a supervised holder."""

import pytest

from holdfast.core import eviction
from holdfast.errors import Misuse
from holdfast.model import Turnstile
from tests.support.scripted import LOCK
from tests.support.stage import named

SHARED = Turnstile("shared", "x", 1)
SUPERVISED = f"other.{eviction.SUPERVISED_FROM:x}"


def evict(stage, name="x", **arguments):
    return eviction.evict(
        stage.session, name, **{"kind": "lock", "token": None, "waiting": False, "timeout_s": 2, **arguments}
    )


@pytest.mark.parametrize(
    ("is_weighted", "with_waiters", "token_of", "evicted"),
    [
        (True, False, None, "c"),
        (False, False, None, "a"),
        (True, True, None, "badc"),
        (True, False, "b", "b"),
        (True, False, "d", "d"),
    ],
)
def test_the_chosen_claims_go_from_the_last_to_the_first_and_each_gets_a_tombstone(
    new_stage, is_weighted, with_waiters, token_of, evicted
):
    stage = new_stage(weighted=is_weighted)
    for turnstile, claim_id in zip((LOCK, LOCK, SHARED, SHARED), "abcd", strict=True):
        stage.rival(turnstile, claim_id)
    tokens = {view.id: view.token for view in stage.queue() + stage.queue(SHARED)}
    found = stage.run(evict(stage, waiting=with_waiters, token=tokens.get(token_of)))
    assert [claimant.token for claimant in found] == [tokens[claim_id] for claim_id in evicted]
    assert [call.args[1:] for call in stage.sent("leave")] == [
        (claim_id, tombstone) for claim_id in evicted for tombstone in (False, True)
    ]


@pytest.mark.parametrize(("timeout_s", "stops_at", "ends_at"), [(2, 1, 1), (2, 9, 2), (None, 9, 9), (0, 9, 0)])
def test_supervised_holders_go_last_and_share_one_timeout(stage, caplog, timeout_s, stops_at, ends_at):
    permits = Turnstile("semaphore", "x", 3)
    stage.rival(SHARED)
    for claim_id in ("plain", f"a{SUPERVISED}", f"b{SUPERVISED}", f"waiting-{SUPERVISED}"):
        stage.rival(permits, claim_id)
    task = stage.start(evict(stage, kind="semaphore", waiting=True, timeout_s=timeout_s))
    assert len(stage.queue(permits)) == len(stage.sent("enter")) == (0 if timeout_s == 0 else 2)
    stage.until(stops_at)
    for view in stage.queue(permits):
        stage.ask(stage.engine.leave(permits, view.id, True))
    assert stage.finish(task).ended_at == pytest.approx(ends_at, abs=0.11)
    assert caplog.text.count("may still run") == (2 if ends_at < stops_at else 0)
    assert stage.queue(SHARED)
    stage.assert_tidy()


def test_a_supervised_claim_that_is_gone_without_its_holders_leave_is_warned_of(stage, caplog):
    stage.rival(LOCK, SUPERVISED)
    task = stage.start(evict(stage))
    stage.until(1)
    stage.remove(SUPERVISED)  # as its expiry or another eviction does
    assert stage.finish(task).ended_at < 2
    assert "may still run" in caplog.text


def test_a_client_learns_which_of_its_leases_an_eviction_waits_for(stage):
    stage.rival(named("y"))
    stage.acquire(named("y"))
    assert stage.run(eviction.asked_to_leave(stage.session)) == stage.sent("look") == []
    held = stage.hold()
    stage.start(eviction.ask_to_leave(stage.session, {held.claim.id: LOCK, "rival": named("y")}, 2))
    assert stage.run(eviction.asked_to_leave(stage.session)) == [held]
    assert held.needs_tombstone


@pytest.mark.parametrize("arguments", [{"name": ""}, {"kind": ""}, {"timeout_s": -1}, {"token": True}])
def test_a_bad_argument_is_refused_before_any_request(stage, arguments):
    assert stage.outcome(evict(stage, **arguments)) == (Misuse, 0)
    assert not stage.calls
