"""What a client sends, and when, about claims and releases that its engine may have lost."""

from itertools import pairwise
from unittest.mock import Mock

import pytest

from holdfast.contract import LongLeasesLost
from holdfast.core import recovery
from tests.support.scripted import LOCK, done, says, unavailable
from tests.support.stage import TTL_S, fails, named


@pytest.mark.parametrize(
    ("capabilities", "terms", "looks"),
    [
        ({}, {"ttl_s": 60}, [5.5, 10.5]),
        ({}, {"ttl_s": 15}, []),
        ({}, {"ttl_s": 60, "heeds_delay": False}, []),
        ({}, {"ttl_s": 60, "weight": 0}, []),
        ({"ttl_s": 60}, {"ttl_s": 60}, []),
    ],
)
def test_only_a_lease_that_outlasts_a_pause_is_looked_at_every_five_seconds(new_stage, capabilities, terms, looks):
    stage = new_stage(**capabilities)
    stage.run(stage.session.listen())
    stage.latency_s = 0.5
    stage.hold(**terms)
    stage.until(12)
    assert stage.times("look") == looks


def test_the_oldest_and_the_newest_lease_are_looked_at_and_a_failed_look_is_repeated_soon(stage):
    stage.hold()
    for name in range(3):
        stage.until(name)
        stage.hold(named(name), ttl_s=60)
    stage.answers["look"] = [unavailable]
    stage.until(12)
    assert [stage.times("look", named(name)) for name in range(3)] == [[5, 6, 11], [], [5, 6, 11]]


@pytest.mark.parametrize("renews", [True, False])
def test_one_missing_lease_has_all_checked_and_none_prolonged_against_its_option(stage, renews):
    held = [stage.hold(named(name), ttl_s=60, renews=renews) for name in range(3)]
    for lost in held[1:]:
        stage.remove(lost.claim.id, lost.turnstile)
    stage.until(9)
    assert stage.told("lost") == [5, 5]
    assert stage.times("renew") == ([5] if renews else [])
    assert stage.times("look", named(0)) == ([5] if renews else [5, 5])
    assert list(stage.renewer.losses.long_leases) == held[:1]


@pytest.mark.parametrize(
    ("proof", "lost_at"), [("none", []), ("loss", [2]), ("all lost", [5]), ("loss and outage", [3])]
)
def test_a_lease_that_a_quorum_does_not_show_is_lost_only_with_a_proof(new_stage, proof, lost_at):
    stage = new_stage(shows_all_claims=False, weighted=False)
    stage.remove(stage.hold(ttl_s=60, renews=False).claim.id)
    stage.until(2)
    if proof.startswith("loss"):
        stage.continuity.suspect()
    stage.answers["look"] = {
        "all lost": [fails(LongLeasesLost("lost"))] * 2,
        "loss and outage": [done, unavailable],
    }.get(proof, [])
    stage.until(12)
    assert stage.told("lost") == lost_at


def test_a_pause_is_followed_ever_more_slowly_until_its_end_and_long_leases_are_checked_once(stage):
    stage.hold(ttl_s=600)
    stage.until(1)
    stage.continuity.lost("restart")
    stage.until(30)
    asked_at = stage.times("look", recovery.ENDED)
    assert asked_at[0] == 1
    for earlier, later in pairwise(asked_at):
        assert later - earlier == pytest.approx(min(1, max(0.1, (earlier - 1) / 2)), abs=1e-5)
    assert asked_at[-2] < 16 <= asked_at[-1]
    assert stage.told("renewed") == [1]
    assert stage.times("look", LOCK) == [1, 6, 11, 16, 21, 26]


def test_a_board_is_asked_before_each_look_but_not_by_a_caller_that_it_can_tell_nothing(stage):
    stage.continuity.board = Mock(share=stage.engine.ping)
    stage.continuity.suspect()
    stage.hold(ttl_s=60)
    assert stage.ops() == ["enter"]
    stage.until(6)
    assert stage.times("ping") == [0, 0, 5]


@pytest.mark.parametrize("latency_s", [0, 0.25])
def test_a_free_lock_is_granted_when_the_pause_ends_and_each_loss_is_logged_once(new_stage, caplog, latency_s):
    stage = new_stage(weighted=False)
    stage.latency_s = latency_s
    for count, began in enumerate((0, 20), 1):
        stage.until(began)
        stage.continuity.lost("restart")
        held = stage.hold(ttl_s=20)
        assert stage.told("held")[-1] == pytest.approx(began + 15.001 + latency_s)
        assert caplog.text.count("is held back") == count
        stage.release(held)
    assert "until 00:16:55 UTC" in caplog.messages[0]


def test_a_waiter_gets_its_lock_within_a_second_after_an_operator_has_ended_the_pause(stage):
    stage.hold(named("y"))
    stage.continuity.lost("restart")
    waiter = stage.acquire(ttl_s=60)
    stage.until(6)
    assert len([call for call in stage.sent("renew") if waiter.claim_state.claim in call.args]) <= 2
    stage.run(recovery.end_delay(stage.session))
    assert 6 <= stage.finish(waiter).ended_at <= 7


def lose_release(stage, turnstile=LOCK, ttl_s=TTL_S):
    held = stage.hold(turnstile, ttl_s=ttl_s)
    stage.answers["leave"] = [says(True)]
    stage.release(held)
    stage.calls.clear()


@pytest.mark.parametrize("failing", ["look", "leave"])
def test_a_lost_release_is_repeated_with_doubling_pauses_that_begin_anew_after_a_success(stage, failing):
    for began in (0, 20):
        stage.until(began)
        lose_release(stage)
        stage.until(began + 1)
        stage.answers[failing] = [unavailable] * 3
        stage.continuity.primary_changed()
        stage.until(began + 19)
        assert [at - began for at in stage.times(failing)] == [1, 2, 4, 8]
        assert stage.leaves()[-1] == (began + 8, True)
        assert {call.timeout_s for call in stage.calls} == {recovery.CALL_S}


def test_a_release_is_looked_after_until_its_claim_has_expired(stage):
    lose_release(stage, ttl_s=65)
    stage.down = True
    stage.until(200)
    assert stage.times("look") == [5, 6, 8, 12, 20, 35, 50]


@pytest.mark.parametrize(("ttl_s", "looks"), [(15, []), (60, [13])])
def test_a_client_that_falls_idle_looks_once_after_its_last_long_lease(stage, ttl_s, looks):
    held = [stage.hold(named(name), ttl_s=ttl_s, heeds_delay=False) for name in range(2)]
    for at in (6, 8):
        stage.until(at)
        stage.release(held.pop())
    stage.until(40)
    assert (stage.times("look"), stage.times("leave")) == (looks, [6, 8])


def test_an_answer_that_crosses_a_change_of_the_primary_is_doubted(stage):
    held = stage.hold()
    stage.latency_s = 1
    stage.start(stage.session.release(held))
    for at in (0.5, 1.5):
        stage.until(at)
        stage.continuity.primary_changed()
    stage.until(4)
    stage.release(stage.hold())
    stage.until(9)
    assert stage.times("look") == [1, 2]


def test_a_closing_client_spends_at_most_a_second_on_its_doubted_releases(stage):
    lose_release(stage)
    stage.continuity.primary_changed()
    stage.run(stage.session.close())
    assert [(call.op, call.timeout_s) for call in stage.calls] == [("look", 0.5), ("leave", 0.5)]


def test_only_the_first_caller_that_guards_work_shares_a_loss_before_it_goes_on(stage):
    stage.continuity.suspect()
    for name, (heeds_delay, has_looked) in enumerate([(False, False), (True, True), (True, False)]):
        stage.calls.clear()
        stage.hold(named(name), heeds_delay=heeds_delay)
        assert bool(stage.sent("look")) is has_looked
