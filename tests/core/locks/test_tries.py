"""Each way to acquire or join, under each kind of fault. Nobody else wants the lock, so no call may find it busy."""

import pytest

from holdfast.core import barrier, election, rate_limit, worker_ids
from holdfast.core.groups import group
from holdfast.core.locks import lease as leases
from holdfast.core.locks import several
from holdfast.core.locks.nesting import _ReadAgain
from holdfast.core.locks.options import QUEUE
from holdfast.core.locks.waiting import Adaptive, Poll
from holdfast.core.partitions.membership import MemberInfo, Membership
from holdfast.errors import Unavailable
from tests.support.recipes import MEMBERS, late
from tests.support.scripted import unavailable
from tests.support.stage import since_start

TTL_S = 1.0
LATE_S = 1.5
PATIENCE_S = 5.0
TIMEOUT_S = 30.0


def acquire(strategy, timeout_s, *, is_job=False):
    async def way(stage):
        await leases.acquire(stage.session, stage.claim(ttl_s=TTL_S), strategy, timeout_s, is_job=is_job)

    return way


async def try_acquire(stage):
    assert await leases.try_acquire(stage.session, stage.claim(ttl_s=TTL_S))


def gather(timeout_s, *, is_try=False):
    async def way(stage):
        _, specs = several.specs(stage.engine.capabilities, ["a"], {"ttl_s": TTL_S})
        gathering = several.Gathering(stage.session, specs, leases.LeaseBase)
        try:
            await gathering.run(timeout_s, in_block=False, is_try=is_try)
        finally:
            gathering.give_up()

    return way


async def campaign(stage):
    rules = election.rules(stage.engine.capabilities, "e", TTL_S, None)
    claim_state = election.candidate(stage.session, rules, b"")
    assert await election.campaign(stage.session, claim_state, election.Candidacy(b""), TIMEOUT_S)


async def take_worker_id(stage):
    await worker_ids.acquire(stage.session, leases.LeaseBase, "w", 1, TTL_S, TIMEOUT_S)


async def take_permit(stage):
    assert await rate_limit.take(stage.session, rate_limit.rules(stage.engine.capabilities, "r", 1, TTL_S))


async def join_group(stage):
    turnstile = group.group_turnstile(stage.engine.capabilities, "g")
    await group.join(stage.session, group.new_member(stage.session, turnstile, b"", TTL_S))


async def join_partitions(stage):
    await Membership(stage.session, MEMBERS, TTL_S, MemberInfo("a", 1, "", 0.0, b""), stage.mailbox()).join()


def wait_at_barrier(timeout_s):
    async def way(stage):
        rules = barrier.rules(stage.engine.capabilities, "b", 1, TTL_S)
        await barrier.Arrival(stage.session, rules, None).wait(timeout_s)

    return way


WAYS = {
    "a wait in the queue": (acquire(QUEUE, TIMEOUT_S), TIMEOUT_S),
    "a polling wait": (acquire(Poll(), TIMEOUT_S), TIMEOUT_S),
    "an adaptive wait": (acquire(Adaptive(), TIMEOUT_S), TIMEOUT_S),
    "a nested read": (acquire(_ReadAgain(QUEUE, may_wait=lambda: False), TIMEOUT_S), TIMEOUT_S),
    "a timeout of 0": (acquire(QUEUE, 0), 0),
    "a job": (acquire(QUEUE, 0, is_job=True), PATIENCE_S),
    "a try": (try_acquire, PATIENCE_S),
    "a set of locks": (gather(TIMEOUT_S), TIMEOUT_S),
    "a try for a set of locks": (gather(0, is_try=True), PATIENCE_S),
    "a campaign": (campaign, TIMEOUT_S),
    "a worker id": (take_worker_id, TIMEOUT_S),
    "a rate limit": (take_permit, PATIENCE_S),
    "a group": (join_group, PATIENCE_S),
    "a partition set": (join_partitions, PATIENCE_S),
    "a barrier": (wait_at_barrier(TIMEOUT_S), TIMEOUT_S),
    "a barrier without a timeout": (wait_at_barrier(None), PATIENCE_S),
}
"""Each way, and for how long it goes on while replies are late."""

each_way = pytest.mark.parametrize(("way", "limit_s"), WAYS.values(), ids=WAYS)


@each_way
def test_one_late_reply_causes_no_error(stage, way, limit_s):
    stage.answers["enter"] = [late(stage, 100)]
    stage.run(way(stage))


@each_way
def test_late_replies_that_end_within_the_limit_cause_no_error(stage, way, limit_s):
    stage.answers["enter"] = [late(stage, LATE_S)] * max(1, int(limit_s / LATE_S) - 1)
    stage.run(way(stage))


@each_way
def test_replies_that_stay_late_end_the_call_at_its_limit_and_name_the_lease(stage, way, limit_s):
    stage.answers["enter"] = [late(stage, LATE_S)] * 999
    with pytest.raises(Unavailable, match="longer than the lease of 1 s"):
        stage.run(way(stage))
    # A worker id's last try, and a job's second, begin before the limit and have the whole patience.
    assert limit_s <= since_start(stage.time) <= limit_s + PATIENCE_S + 2 * LATE_S


@each_way
def test_a_slow_connection_is_not_blamed_for_a_short_lease(stage, way, limit_s):
    """Unlike a pause, a slow connection also lets the last requests run out of time."""
    stage.latency_s = LATE_S
    with pytest.raises(Unavailable, match="longer than the lease of 1 s"):
        stage.run(way(stage))


@each_way
def test_an_outage_after_one_pause_is_not_blamed_on_the_lease(stage, way, limit_s):
    stage.answers["enter"] = [late(stage, LATE_S), *[unavailable] * 999]
    with pytest.raises(Unavailable, match=r"^the enter request to memory failed"):
        stage.run(way(stage))


@each_way
def test_an_outage_alone_does_not_blame_the_lease(stage, way, limit_s):
    stage.down = True
    with pytest.raises(Unavailable) as raised:
        stage.run(way(stage))
    assert "lease" not in str(raised.value)
