"""A client removes the claim that a late renewal has kept of its leadership, once the leader has had time to stop."""

import pytest

from holdfast.errors import OutcomeUnknown
from tests.support.scripted import START_S
from tests.support.stage import TRUSTED_S, TTL_S

STOP_S = 2.0
DEADLINE_S = TRUSTED_S - STOP_S


def reply_is_lost(execute):
    execute()
    raise OutcomeUnknown("timed out")


def renewed_unawares(stage, **terms):
    """Return a lease whose renewals all reach the engine, and get no reply. A rival waits behind it."""
    held = stage.hold(**terms)
    stage.rival()
    stage.answers["renew"] = [reply_is_lost] * 100
    return held


def holders(stage):
    return [claim.id for claim in stage.queue() if claim.admitted]


@pytest.mark.parametrize("stop_s", [0.0, STOP_S, TTL_S / 2])
def test_the_claim_goes_when_its_confirmed_ttl_is_over(stage, stop_s):
    leader = renewed_unawares(stage, stop_s=stop_s)
    stage.until(TTL_S - 0.001)
    assert stage.told("lost") == [round(TRUSTED_S - stop_s, 6)]
    assert holders(stage) == [leader.claim.id]
    stage.until(TTL_S)
    assert holders(stage) == ["rival"]
    stage.until(10 * TTL_S)
    assert (stage.times("look"), stage.leaves()) == ([TTL_S], [(TTL_S, True)])
    stage.assert_tidy()


def test_a_leader_that_is_told_late_still_has_its_time_to_stop(stage):
    renewed_unawares(stage, stop_s=STOP_S)
    stage.until(DEADLINE_S - 0.001)
    stage.time = START_S + DEADLINE_S + 5  # the process stood still
    stage.until(10 * TTL_S)
    assert stage.told("lost") == [DEADLINE_S + 5]
    assert stage.times("leave") == [TTL_S + 5]


def test_the_claim_goes_also_if_the_leader_has_resigned_in_vain(stage):
    leader = renewed_unawares(stage, stop_s=STOP_S)
    stage.until(8)
    stage.down = True
    stage.release(leader)
    stage.until(11)
    stage.down = False
    stage.until(TTL_S)
    assert holders(stage) == ["rival"]


@pytest.mark.parametrize(("back_at", "leaves"), [(TTL_S + 2.5, [TTL_S + 3]), (10 * TTL_S, [])])
def test_the_removal_is_tried_each_second_for_one_ttl(stage, back_at, leaves):
    renewed_unawares(stage, stop_s=STOP_S)
    stage.until(DEADLINE_S)
    stage.down = True
    stage.until(back_at)
    stage.down = False
    stage.until(20 * TTL_S)
    assert stage.times("leave") == leaves
    assert TTL_S + 2 < max(stage.times("look")) <= 2 * TTL_S


@pytest.mark.parametrize("closes_at", [DEADLINE_S + 0.1, TTL_S + 0.5])
def test_a_closing_client_neither_removes_the_claim_nor_waits(stage, closes_at):
    stage.renewer.recent_releases._doubt_all()  # after a failover, a closing client repeats what is doubted
    renewed_unawares(stage, stop_s=STOP_S)
    stage.until(DEADLINE_S)
    stage.down = True
    stage.until(closes_at)
    assert not stage.registry.unreleased, "the end of the process would release these at once"
    stage.calls.clear()
    assert stage.outcome(stage.session.close()) == (None, round(closes_at, 6))
    stage.until(10 * TTL_S)
    assert not stage.calls


@pytest.mark.parametrize("end", ["lock expires", "leader detaches", "leader resigns"])
def test_no_other_claim_is_looked_for(stage, end):
    held = renewed_unawares(stage, stop_s=None if end == "lock expires" else STOP_S)
    stage.until(5)
    if end == "leader detaches":
        stage.session.detach(held)
    elif end == "leader resigns":
        stage.release(held)
    stage.until(10 * TTL_S)
    assert not stage.sent("look")
