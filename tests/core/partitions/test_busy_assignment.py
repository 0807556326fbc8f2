"""A member goes on minding its partitions while another process holds the assignment's lock. In virtual time."""

import asyncio
from dataclasses import replace
from itertools import pairwise
from statistics import median
from typing import Any

import pytest

from holdfast.core.partitions.assigner import reassign
from holdfast.core.partitions.intervals import RANK_S
from holdfast.model import Claim, Turnstile
from tests.support.apis import Api, go
from tests.support.ledger import Ledger

LOCK = Turnstile("assign", "p", 1, announces=True)
BUSY_S = 40.0


@pytest.fixture(params=["sync", "aio"])
def api(request: pytest.FixtureRequest) -> Api:
    return Api(request.param)


def hold_the_lock(hf: Any) -> None:
    """Leave a claim on the lock, as a member does that dies while it assigns."""
    hf.engine.blocking_link().call(hf.engine.enter(LOCK, Claim("dead", 1, BUSY_S, "nobody"), False), 1.0)


async def with_a_decline_that_ends(hf: Any, share: Any) -> None:
    await go(share.owned[0].decline(for_s=3))
    hold_the_lock(hf)


async def with_a_released_lease(hf: Any, share: Any) -> None:
    hold_the_lock(hf)
    await go(share.owned[0].release())


async def with_a_new_load(hf: Any, share: Any) -> None:
    hold_the_lock(hf)
    share.owned[0].report_load(7)


async def with_a_weight_to_restore(hf: Any, share: Any) -> None:
    await go(share.change_weight(3))
    await go(hf.clock.advance(1))
    hold_the_lock(hf)
    share._share.session.registry.lose(share._share._membership._claim_state, "the test took it")


WRITES = [
    (with_a_decline_that_ends, lambda assignment, share: 0 in share.owned),
    (with_a_released_lease, lambda assignment, share: assignment.preferences[0].declined == (0,)),
    (with_a_new_load, lambda assignment, share: assignment.loads[0] == 7),
    (with_a_weight_to_restore, lambda assignment, share: assignment.preferences[0].weight == 3),
]


@pytest.mark.parametrize(("begin", "is_written"), WRITES, ids=[begin.__name__ for begin, _ in WRITES])
def test_a_member_with_something_to_write_reports_a_lost_partition_at_once(
    api: Api, begin: Any, is_written: Any
) -> None:
    async def scenario(hf: Any) -> None:
        ledger = Ledger()
        share = await go(hf.partitions("p", 4).join(**ledger.callbacks("one")))
        await go(hf.clock.advance(5))
        lease = share.owned[1]
        await begin(hf, share)
        await go(hf.clock.advance(10))
        hf.lose(lease)
        await go(hf.clock.advance(1))
        assert ("-", "one", 1) in ledger.events
        await go(hf.clock.advance(BUSY_S))
        assert is_written(await go(hf.partitions("p", 4).assignment()), share)

    api.run(scenario)


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_released_partition_is_not_taken_again(api: Api, is_busy: bool) -> None:
    async def scenario(hf: Any) -> None:
        ledger = Ledger()
        share = await go(hf.partitions("p", 4).join(**ledger.callbacks("one")))
        await go(hf.clock.advance(5))
        ledger.events.clear()
        if is_busy:
            hold_the_lock(hf)
        await go(share.owned[0].release())
        await go(hf.clock.advance(BUSY_S + 10))
        assert ledger.events == [("-", "one", 0)]

    api.run(scenario)


def test_a_released_partition_is_declined_although_the_first_write_fails(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        share = await go(hf.partitions("p", 4).join())
        await go(hf.clock.advance(5))
        with hf.engine.unavailable(op="open"):
            await go(share.owned[0].release())
            await go(hf.clock.advance(15))
        await go(hf.clock.advance(15))
        assert 0 not in share.owned

    api.run(scenario)


def test_a_decline_that_waits_for_the_lock_is_not_shortened_by_the_release_before_it() -> None:
    async def scenario(hf: Any) -> None:
        share = await hf.partitions("p", 4).join()
        await hf.clock.advance(5)
        lease = share.owned[0]
        hold_the_lock(hf)
        await lease.release()
        await hf.clock.advance(1)
        declining = asyncio.ensure_future(lease.decline())
        await hf.clock.advance(BUSY_S + 300)
        await declining
        assert 0 not in share.owned

    Api("aio").run(scenario)


def test_a_load_that_found_the_lock_taken_is_stored_soon_after_it_is_free(api: Api) -> None:
    """Members that report in step would otherwise lose to the same one each time."""

    async def scenario(hf: Any) -> None:
        share = await go(hf.partitions("p", 4).join())
        await go(hf.clock.advance(5))
        hold_the_lock(hf)
        await go(hf.clock.advance(2.5))  # so that no regular report is due when the lock becomes free
        share.owned[0].report_load(7)
        await go(hf.clock.advance(BUSY_S - 2.5 + 1))
        assert (await go(hf.partitions("p", 4).assignment())).load_of(0) == 7

    api.run(scenario)


def test_a_decline_that_the_assignment_has_lost_counts_until_it_can_be_restored() -> None:
    async def scenario(hf: Any) -> None:
        share = await hf.partitions("p", 4).join()
        await hf.clock.advance(5)
        await share.owned[0].decline()
        await hf.clock.advance(5)

        def drop_preferences(known: Any) -> Any:
            hold_the_lock(hf)  # next in its queue
            return replace(known, preferences=())

        after = await reassign(hf.session, Turnstile("partitions", "p", 4, announces=True), 15, drop_preferences, "")
        await hf.clock.advance(10)
        assert 0 in after.of(share.member_id)
        assert 0 not in share.owned

    Api("aio").run(scenario)


@pytest.mark.parametrize("reply_s", [0.0, 0.4])
def test_slow_replies_do_not_put_off_the_next_try_to_assign(monkeypatch: pytest.MonkeyPatch, reply_s: float) -> None:
    """The partitions of a member that has left have no owner until a try succeeds."""

    async def scenario(hf: Any) -> None:
        stays, leaves = await hf.partitions("p", 4).join(), await hf.other().partitions("p", 4).join()
        await hf.clock.advance(5)
        hold_the_lock(hf)
        session, tried_at = hf.session, list[float]()
        call_many, enter = session.call_many, hf.engine.enter

        async def slowly(*arguments: Any) -> Any:
            await session.runtime.sleep(reply_s)
            return await call_many(*arguments)

        def noting(turnstile: Turnstile, *arguments: Any, **options: Any) -> Any:
            if turnstile == LOCK:
                tried_at.append(hf.clock.now())
            return enter(turnstile, *arguments, **options)

        await leaves.leave()
        await hf.clock.advance(1)
        monkeypatch.setattr(session, "call_many", slowly)
        monkeypatch.setattr(hf.engine, "enter", noting)
        await hf.clock.advance(BUSY_S + 5)
        assert median(later - earlier for earlier, later in pairwise(tried_at)) == pytest.approx(2 * RANK_S, abs=0.05)
        assert len(stays.owned) == 4

    Api("aio").run(scenario)
