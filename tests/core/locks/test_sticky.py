"""Sticky leases are kept after a release, used again without a request, and released when others want the lock."""

# ruff: noqa: PT012 (a block that a lock guards is more than one statement)

import asyncio
import dataclasses
import inspect
import threading
from typing import Any

import pytest

from holdfast import AcquireTimeout, LeaseLost, Misuse, StaleToken, Unavailable
from holdfast.core.locks import sticky
from holdfast.hooks import Event
from tests.support.apis import Api, go, held
from tests.support.sticky import holders, take

# -- keeping


def test_acquiring_a_kept_lock_again_needs_no_engine(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True)
        await take(lock)
        await go(hf.clock.advance(0))  # the first renewal, which asks whether anybody waits, must not meet the outage
        with hf.engine.unavailable():
            for _ in range(3):
                async with held(lock) as lease:
                    assert lease.state == "HELD"
                    assert lease.is_held
                    assert lease.remaining_s > 0
                    lease.ensure_held()
            await go((await go(lock.acquire())).release())
            assert await go(lock.try_acquire()) is not None
            await go(lock.release())
            with pytest.raises(Unavailable):
                await go(hf.other().lock("y", sticky=True).acquire(timeout_s=1))

    api.run(scenario)


def test_a_kept_lease_is_renewed(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True, ttl_s=6)
        await take(lock)
        await go(hf.clock.advance(60))
        with hf.engine.unavailable():
            await take(lock)

    api.run(scenario)


def test_each_acquisition_has_its_own_lease_object(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True)
        async with held(lock) as first:
            pass
        assert first.state == "RELEASED"
        assert not first.is_held
        assert first.remaining_s == 0
        with pytest.raises(LeaseLost, match="released"):
            first.ensure_held()
        async with held(lock) as second:
            await go(first.release())
            assert second.state == "HELD"
            assert await go(lock.try_acquire()) is None, "one at a time, within the process too"
        told: list[int] = []
        first.on_lost(lambda: told.append(1))
        hf.lose(await go(lock.acquire()))
        await asyncio.sleep(0.01)
        assert not told, "a taking that is over loses nothing"

    api.run(scenario)


def test_what_a_sticky_lease_does_not_support_raises_misuse(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        async with held(hf.lock("x", sticky=True)) as lease:
            with pytest.raises(Misuse, match="sticky=False"):
                await go(lease.detach())
            assert "token=" in repr(lease), "for people"
        with pytest.raises(Misuse, match="sticky is for lock"):
            hf.semaphore("x", 2, sticky=True)
        with pytest.raises(Misuse, match="sticky is for lock"):
            hf.rwlock("x", sticky=True)
        for wrong in (-1, "5", float("inf")):
            with pytest.raises(Misuse, match="batch_s"):
                hf.lock("x", sticky=True, batch_s=wrong)
        with pytest.raises(Misuse, match="sticky=True"):
            hf.lock("x", batch_s=1)

    api.run(scenario)


def test_acquiring_a_sticky_lock_inside_its_own_block_raises_misuse(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        async with held(hf.lock("x", sticky=True)):
            for options in ({"sticky": True}, {}):
                with pytest.raises(Misuse, match="wait for itself"):
                    async with held(hf.lock("x", **options)):
                        pass
        again = hf.lock("y", sticky=True, reentrant=True)
        async with held(again) as outer, held(again) as inner:
            assert inner._held_claim_state() is outer._held_claim_state()
        with hf.engine.unavailable():
            async with held(again) as outer:
                async with held(again):
                    pass
                assert outer.is_held

    api.run(scenario)


# -- fencing tokens


def test_uses_that_read_their_tokens_get_rising_ones_and_ask_for_more_when_none_is_left(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock, tokens, claims = hf.lock("x", sticky=True), [], set()
        for number in range(2500):
            await go(hf.clock.advance(0.001))
            async with held(hf.other().lock("x") if number == 2000 else lock) as lease:
                tokens.append(lease.token)
                assert lease.token == tokens[-1]
                claims.add(lease._claim_state.claim.id)
            assert lease.token == tokens[-1]
        assert tokens == sorted(set(tokens))
        assert 4 <= len(claims) <= 7

    api.run(scenario)


def test_a_use_that_does_not_read_its_token_takes_none(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True)
        await take(lock)
        await go(hf.clock.advance(0))
        with hf.engine.unavailable():
            for _ in range(1500):
                async with held(lock) as lease:
                    pass
        with pytest.raises(Misuse, match="while you hold the lock"):
            _ = lease.token
        assert "token" not in dir(lease)

    api.run(scenario)


def test_without_free_spare_tokens_a_sticky_lease_has_no_token(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        hf.engine.capabilities = dataclasses.replace(hf.engine.capabilities, spare_tokens="written")
        async with held(hf.lock("x", sticky=True)) as lease:
            with pytest.raises(Misuse, match="sticky=False"):
                _ = lease.token

    api.run(scenario)


# -- handing over


def test_an_unused_lease_is_handed_over_at_once(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await take(hf.lock("x", sticky=True))
        theirs = await go(hf.other().lock("x").acquire(timeout_s=1))
        assert theirs.state == "HELD"
        await go(theirs.release())
        await take(hf.lock("x", sticky=True))

    api.run(scenario)


def test_a_lease_in_use_is_handed_over_at_the_end_of_that_use(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock, other = hf.lock("x", sticky=True), hf.other()
        await take(lock)
        async with held(lock) as lease:
            assert await go(other.lock("x").try_acquire()) is None
            assert lease.wanted
            await go(hf.clock.advance(20))
            assert lease.state == "HELD"
        assert await go(other.lock("x").try_acquire()) is not None, "by the time that the block is left"

    api.run(scenario)


def test_a_refused_try_of_another_client_makes_the_kept_lease_go(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await take(hf.lock("x", sticky=True))
        other = hf.other().lock("x")
        assert await go(other.try_acquire()) is None
        await go(hf.clock.advance(0))
        assert await go(other.try_acquire()) is not None

    api.run(scenario)


def test_a_renewal_shows_that_the_lock_is_wanted_if_the_signal_was_lost(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        hf.session.deliver = lambda signal: None
        lock = hf.lock("x", sticky=True)
        await take(lock)
        other = hf.other()
        async with held(lock) as lease:
            assert await go(other.lock("x").try_acquire()) is None
            assert not lease.wanted, "no signal arrives"
            await go(hf.clock.advance(6))
            assert lease.wanted
        assert holders(hf) == 0

    api.run(scenario)


def test_a_wanted_lease_is_reused_for_batch_s_and_no_longer(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock, other = hf.lock("x", sticky=True, batch_s=2), hf.other().lock("x")
        await take(lock)
        assert await go(other.try_acquire()) is None, "wanted from here on"
        await go(hf.clock.advance(1.9))
        with hf.engine.unavailable():
            await take(lock)
        assert await go(other.try_acquire()) is None
        async with held(lock):
            await go(hf.clock.advance(1))
        assert await go(other.try_acquire()) is not None, "the end of the use that outlasted the batch"

    api.run(scenario)


def test_a_lease_that_is_due_to_others_is_not_reused_even_if_its_release_is_late(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    def busy_elsewhere(kept: sticky.KeptLease, claim_state: Any) -> bool:
        claim_state.agenda.release_at = float("inf")
        return False

    monkeypatch.setattr(sticky.KeptLease, "may_release", busy_elsewhere)

    async def scenario(hf: Any) -> None:
        lock, other = hf.lock("x", sticky=True, batch_s=2), hf.other().lock("x")
        async with held(lock) as first:
            before = repr(first).split()[2]
        assert await go(other.try_acquire()) is None
        await go(hf.clock.advance(3))
        assert holders(hf) == 1
        async with held(lock) as second:
            assert repr(second).split()[2] != before, "it was given back, and asked for behind all others"

    api.run(scenario)


def test_a_batch_that_nobody_uses_ends_by_itself(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await take(hf.lock("x", sticky=True, batch_s=2))
        other = hf.other().lock("x")
        assert await go(other.try_acquire()) is None
        await go(hf.clock.advance(1.9))
        assert holders(hf) == 1
        await go(hf.clock.advance(0.2))
        assert holders(hf) == 0

    api.run(scenario)


def test_a_batch_begins_at_the_acquisition_if_others_wait_already(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        theirs = await go(hf.other().lock("x").acquire())
        lock = hf.lock("x", sticky=True, batch_s=2)
        await go(hf.clock.advance(5))
        await go(theirs.release())
        await take(lock)
        assert await go(hf.other().lock("x").try_acquire()) is None
        await go(hf.clock.advance(1.9))
        with hf.engine.unavailable():
            await take(lock)
        await go(hf.clock.advance(0.2))
        assert holders(hf) == 0

    api.run(scenario)


def test_after_a_hand_over_the_next_acquisition_asks_the_engine(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        mine, theirs = hf.lock("x", sticky=True), hf.other().lock("x", sticky=True)
        for _ in range(3):
            async with held(mine) as lease:
                assert lease.state == "HELD"
            async with held(theirs) as lease:
                assert lease.state == "HELD"

    api.run(scenario)


def test_closing_the_client_releases_its_kept_leases(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        other = hf.other()
        await take(other.lock("x", sticky=True))
        assert holders(hf) == 1
        await go(other.close() if api.name == "sync" else other.aclose())
        assert holders(hf) == 0

    api.run(scenario)


def test_the_oldest_lease_is_released_if_too_many_are_kept(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sticky, "MOST_KEPT", 3)

    async def scenario(hf: Any) -> None:
        for name in "abcde":
            await take(hf.lock(name, sticky=True))
            await go(hf.clock.advance(0))
        assert [holders(hf, name) for name in "abcde"] == [0, 0, 1, 1, 1]

    api.run(scenario)


# -- losing


def test_a_lost_lease_ends_its_use_and_the_next_use_gets_a_new_lease(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True, **({"cancel_on_lost": False} if api.name == "aio" else {}))
        await take(lock)
        told = threading.Event()
        lease = None
        with pytest.raises(LeaseLost):
            async with held(lock) as lease:
                lease.on_lost(told.set)
                hf.lose(lease)
                assert lease.state == "LOST"
                await go(hf.clock.advance(0))
                assert await go(lease.wait_lost(1)) is True
        await asyncio.sleep(0.01)
        assert told.wait(60)
        assert lease is not None
        assert lease.state == "LOST"
        async with held(lock) as lease:
            assert lease.state == "HELD"

    api.run(scenario)


def test_asking_for_missed_signals_does_not_prolong_a_lease_without_renewals(api: Api) -> None:
    """Behind a pooler of PostgreSQL, a client asks five times a second."""

    async def scenario(hf: Any) -> None:
        lease = await go(hf.lock("x", sticky=True, ttl_s=6, renew=False).acquire())
        for _ in range(7):
            hf.session.resync()
            await go(hf.clock.advance(1))
        assert lease.state == "LOST"
        assert await go(hf.other().lock("x").try_acquire()) is not None

    api.run(scenario)


def test_a_kept_lease_expires_if_it_cannot_be_renewed(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True)
        await take(lock)
        before = repr(await go(lock.acquire()))
        await go(lock.release())
        with hf.engine.unavailable(op="renew"):
            await go(hf.clock.advance(16))
        async with held(hf.other().lock("x")):
            with pytest.raises(AcquireTimeout):
                await go(lock.acquire(timeout_s=0.5))
        async with held(lock) as lease:
            assert repr(lease) != before, "another token"

    api.run(scenario)


def test_a_lease_near_its_end_is_renewed_before_it_is_reused(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True, renew=False, ttl_s=9)
        await take(lock)
        await go(hf.clock.advance(7))
        async with held(lock) as lease:
            assert lease.remaining_s > 8
        assert holders(hf) == 1

    api.run(scenario)


@pytest.mark.parametrize("idle_s", [0.2, 1, 3, 6])
def test_each_use_without_renewals_gets_nearly_its_whole_ttl(api: Api, idle_s: float) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True, renew=False, ttl_s=10)
        await take(lock)
        await go(hf.clock.advance(idle_s))
        async with held(lock) as lease:
            await go(hf.clock.advance(9.2))
            assert lease.state == "HELD"
        await go(hf.clock.advance(1))
        assert not await go(hf.lock("x").holders())

    api.run(scenario)


def test_a_use_without_renewals_that_has_waited_for_its_turn_gets_nearly_its_whole_ttl() -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True, renew=False, ttl_s=10)
        async with lock:
            waiting = asyncio.create_task(lock.acquire())
            await hf.clock.advance(3)
        async with await waiting as lease:
            await hf.clock.advance(9.2)
            assert lease.state == "HELD"

    Api("aio").run(scenario)


def test_a_use_without_renewals_begins_while_the_engine_is_down(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True, renew=False, ttl_s=10)
        await take(lock)
        await go(hf.clock.advance(3))
        with hf.engine.unavailable():
            await take(lock)

    api.run(scenario)


@pytest.mark.parametrize("idle_s", [0.6, 7])
def test_uses_without_renewals_do_not_prolong_a_batch(api: Api, idle_s: float) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True, renew=False, ttl_s=10, batch_s=3 * idle_s + 0.2)
        other = hf.other().lock("x")
        await take(lock)
        assert await go(other.try_acquire()) is None, "wanted from here on"
        for _ in range(3):
            await go(hf.clock.advance(idle_s))
            await take(lock)
        await go(hf.clock.advance(0.3))
        assert await go(other.try_acquire()) is not None

    api.run(scenario)


def test_giving_up_during_the_renewal_of_a_kept_lease_leaves_no_claim() -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True, ttl_s=9)
        await take(lock)
        with hf.engine.unavailable(op="renew"):
            await hf.clock.advance(7)
            taking = asyncio.ensure_future(lock.acquire())
            await hf.clock.advance(0)
            taking.cancel()
            with pytest.raises(asyncio.CancelledError):
                await taking
        assert holders(hf) == 0
        async with hf.other().lock("x", timeout_s=0):
            pass

    Api("aio").run(scenario)


def test_on_lost_of_one_use_is_not_called_for_the_next(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock, told = hf.lock("x", sticky=True), threading.Event()
        async with held(lock) as first:
            first.on_lost(told.set)
        second = await go(lock.acquire())
        heard = threading.Event()
        second.on_lost(heard.set)
        hf.lose(second)
        await go(hf.clock.advance(0))
        await asyncio.sleep(0.01)
        assert heard.wait(60)
        assert not told.is_set()

    api.run(scenario)


def test_max_hold_counts_from_each_acquisition(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True, max_hold_s=4, **({"cancel_on_lost": False} if api.name == "aio" else {}))
        for _ in range(4):
            async with held(lock) as lease:
                await go(hf.clock.advance(3))
                assert lease.is_held
        await go(hf.clock.advance(30))
        with hf.engine.unavailable():
            lease = await go(lock.acquire())
        await go(hf.clock.advance(5))
        assert lease.state == "LOST"

    api.run(scenario)


def test_wait_lost_returns_when_its_use_ends() -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True)
        lease = await lock.acquire()
        waiting = asyncio.ensure_future(lease.wait_lost())
        await asyncio.sleep(0)
        await lease.release()
        assert await waiting is False

    Api("aio").run(scenario)


# -- cells


def test_each_use_opens_its_cell_anew_and_fences_out_the_previous_use(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock, cell = hf.lock("x", sticky=True), hf.cell("c")
        async with held(lock) as first:
            early = await go(cell.open(first))
            await go(early.put(b"one"))
        with pytest.raises(LeaseLost, match="was already released"):
            await go(cell.open(first))
        async with held(lock) as second:
            late = await go(cell.open(second))
            assert late.value == b"one"
            with pytest.raises(StaleToken):
                await go(early.put(b"too late"))
            await go(late.put(b"two"))
        async with held(hf.other().lock("x")) as theirs:
            other = hf  # the cell is shared; the lease is not
            assert theirs.is_held
            with pytest.raises(Misuse, match="another client"):
                await go(other.cell("c").open(theirs))
        assert (await go(cell.read())).value == b"two"

    api.run(scenario)


# -- observed, and plain


def test_hooks_see_each_use_as_a_lease_of_its_own(api: Api) -> None:
    events: list[Event] = []

    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True)
        for _ in range(2):
            await take(lock)
        async with held(lock):
            assert await go(hf.other().lock("x").try_acquire()) is None

    api.run(scenario, hooks=[events.append])
    ours = [event for event in events if event.kind not in ("renewed", "refused")]
    assert [event.kind for event in ours] == ["held", "released", "held", "released", "held", "wanted", "handed_over"]
    assert [event.life for event in ours] == sorted(event.life for event in ours)
    assert len({event.life for event in ours}) == 3
    assert len({event.token for event in ours}) == 1


def test_reusing_a_kept_lease_needs_no_coroutine() -> None:
    assert not inspect.iscoroutinefunction(sticky.StickyLeases.reuse)
    assert not inspect.iscoroutinefunction(sticky.KeptLease.end_use)


@pytest.mark.parametrize("is_wanted", [False, True])
def test_passing_the_lease_to_a_waiting_task_needs_no_engine(is_wanted: bool) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True, ttl_s=9, batch_s=7)
        lease = await lock.acquire()
        if is_wanted:
            assert await hf.other().lock("x").try_acquire() is None
        waiter = asyncio.ensure_future(take(lock))
        await hf.clock.advance(0)
        with hf.engine.unavailable():
            await lease.release()
            await hf.clock.advance(0)
            assert waiter.done()
        await waiter

    Api("aio").run(scenario)
