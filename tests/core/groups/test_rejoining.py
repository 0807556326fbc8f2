"""A member is in its group exactly from its join to its leave, whenever a loss or a drain comes."""

import pytest

from holdfast import HoldfastError, LeaseLost, Misuse, model
from holdfast.core.groups import group, rejoining
from holdfast.core.groups.rejoining import Rejoiners
from holdfast.model import UNBOUNDED, Signal, Turnstile
from tests.support.stage import TTL_S, Cancelled, fails, since_start

GROUP = Turnstile("group", "g", UNBOUNDED, announces=True)


def join(stage, ttl_s=TTL_S):
    member = rejoining.MemberLeaseBase(stage.session, group.new_member(stage.session, GROUP, b"node", ttl_s))
    stage.run(rejoining.join(member))
    return member


def lose(stage, index=0):
    claim_id = stage.queue(GROUP)[index].id
    stage.remove(claim_id, GROUP)
    stage.session.deliver(Signal(model.GONE, claim_id))


def assert_out(stage):
    stage.until(since_start(stage.time) + 3)
    assert not stage.queue(GROUP)
    assert not stage.session.parts[Rejoiners].by_key
    stage.assert_tidy()


def test_each_loss_is_mended_and_reported_once(stage, caplog):
    member = join(stage)
    stage.answers["enter"] = [fails(HoldfastError("refused"))] * 2
    for at in (2, 4):
        lose(stage)
        stage.until(at)
        assert member.token == stage.queue(GROUP)[0].token
        assert stage.outcome(rejoining.wait_lost(member, 1)) == (True, at)
        assert stage.outcome(rejoining.wait_lost(member, 1)) == (False, at + 1)
    assert stage.times("enter") == [0, 0, 0.75, 1.5, 3]
    assert caplog.text.count("will keep trying") == 1
    waiting = stage.start(rejoining.wait_lost(member, None))
    lose(stage)
    assert stage.finish(waiting).outcome == (True, 5)


@pytest.mark.parametrize("is_refused", [True, False])
def test_a_leave_during_the_next_join_is_final(stage, caplog, is_refused):
    member = join(stage)
    stage.latency_s = 0.5
    stage.answers["enter"] = [fails(HoldfastError("refused"))] * is_refused
    lose(stage)
    stage.until(0.25)
    assert stage.outcome(rejoining.leave(member))[0] is LeaseLost
    assert_out(stage)
    assert "will keep trying" not in caplog.text


@pytest.mark.parametrize("fate", ["held", "rejoined", "expired unnoticed"])
def test_a_programs_own_join_replaces_only_a_membership_that_was_lost(stage, fate):
    members = [join(stage)]
    if fate == "rejoined":
        lose(stage)
        stage.until(1)
    elif fate == "expired unnoticed":
        stage.time += TTL_S
    members.append(join(stage))
    stage.until(14)
    assert len(stage.queue(GROUP)) == (2 if fate == "held" else 1)
    for member in members:
        stage.outcome(rejoining.leave(member))
    assert_out(stage)


@pytest.mark.parametrize(("ttl_s", "wait_s", "takes_s"), [(12, None, 4), (60, None, 5), (12, 1, 1), (12, 0, 0)])
def test_a_drain_has_one_notice_and_waits_for_the_rings(stage, ttl_s, wait_s, takes_s):
    member = join(stage, ttl_s)
    assert stage.outcome(rejoining.drain(member, -1)) == (Misuse, 0)
    for count in (1, 2):
        assert stage.outcome(rejoining.drain(member, wait_s)) == (None, count * takes_s)
    claim, notice = stage.queue(GROUP)
    assert (notice.weight, notice.payload) == (1, claim.id.encode())
    stage.run(rejoining.leave(member))
    assert stage.outcome(rejoining.drain(member, 1)) == (None, 2 * takes_s)
    assert_out(stage)


def test_a_member_whose_notice_is_lost_does_not_return_to_the_rings(stage):
    member = join(stage)
    stage.run(rejoining.drain(member, 0))
    lose(stage, 1)
    assert_out(stage)


@pytest.mark.parametrize("leave_s", [0, 1])
def test_a_leave_during_a_drain_takes_the_notice_along(stage, leave_s):
    member = join(stage)
    stage.latency_s = 0.5
    stage.start(rejoining.drain(member, 0))
    stage.latency_s = leave_s
    stage.start(rejoining.leave(member))
    assert_out(stage)


def test_an_interrupted_join_leaves_no_member(stage):
    stage.answers["enter"] = [lambda enter: fails(Cancelled())(enter())]
    assert stage.outcome(group.join(stage.session, stage.claim(GROUP, weight=0)))[0] is Cancelled
    assert_out(stage)


def test_a_closed_client_keeps_no_membership(stage):
    member = join(stage)
    stage.run(stage.session.close())
    assert not member.is_held
    assert not stage.session.parts[Rejoiners].by_key


def test_a_membership_whose_claim_is_released_does_not_rejoin(stage):
    member = join(stage)
    stage.release(stage.session.claim_states[stage.queue(GROUP)[0].id])
    assert_out(stage)
    assert not member.is_held
