"""`Client.locks` acquires all of its locks or none."""

import asyncio
import pickle
from typing import Any

import pytest

import holdfast
from holdfast import AcquireTimeout, LeaseLost, Misuse, Unavailable, testing
from tests.support.apis import Api, go, held
from tests.support.client_control import is_any_held


async def taken(hf: Any) -> str:
    """Return which of the locks a, b and c have a holder or a waiter."""
    return "".join([name for name in "abc" if await go(hf.lock(name).holders()) + await go(hf.lock(name).waiters())])


def test_a_block_holds_each_lock_once(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        async with held(hf.locks(iter("cac"), timeout_s=0)) as leases:
            assert (list(leases), leases["a"].name, await taken(hf)) == (["a", "c"], "a", "ac")
            for again in (hf.lock("c"), hf.locks(["b", "c"])):
                with pytest.raises(Misuse, match="would wait for itself"):
                    async with held(again):
                        pass
            async with held(hf.lock("a", reentrant=True)) as inner:
                assert inner.token == leases["a"].token
            leases.ensure_held()
        assert await taken(hf) == ""
        assert await go(hf.locks([]).try_acquire())
        assert not is_any_held(hf)

    api.run(scenario)


def test_a_lock_that_was_acquired_again_outlasts_the_block(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        again = hf.lock("b", reentrant=True)
        async with held(hf.locks(["a", "b", "c"])):
            lease = await go(again.acquire())
        assert (lease.state, await taken(hf)) == ("HELD", "b")
        await go(again.release())
        assert (await taken(hf), is_any_held(hf)) == ("", False)

    api.run(scenario)


def test_acquired_leases_end_with_their_own_block(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        async with held(await go(hf.locks(["a", "b"]).try_acquire())) as leases:
            assert (list(leases), await taken(hf)) == (["a", "b"], "ab")
            with pytest.raises(Misuse, match="would wait for itself"):
                await go(hf.lock("b").acquire(1))
        assert (await taken(hf), is_any_held(hf)) == ("", False)

    api.run(scenario)


@pytest.mark.parametrize("busy", "abc")
def test_nothing_is_held_after_a_timeout(api: Api, busy: str) -> None:
    async def scenario(hf: Any) -> None:
        await go(hf.other().lock(busy).acquire())
        locks, began = hf.locks(["c", "b", "a"], timeout_s=7), hf.clock.now()
        assert (await go(locks.try_acquire()), await taken(hf)) == (None, busy)
        with pytest.raises(AcquireTimeout, match=f"lock:{busy}"):
            await go(locks.acquire())
        assert (hf.clock.now() - began, await taken(hf)) == (pytest.approx(7, abs=0.1), busy)

    api.run(scenario)


def test_the_leases_are_renewed_until_max_hold_s_is_over(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        leases = await go(hf.locks(["a", "b"], ttl_s=10, max_hold_s=60).acquire())
        await go(hf.clock.advance(59))
        leases.ensure_held()
        await go(hf.clock.advance(2))
        assert await taken(hf) == ""

    api.run(scenario)


@pytest.mark.parametrize("limit", [{"renew": False}, {"max_hold_s": 10}], ids=str)
def test_short_leases_outlast_the_wait_for_the_last_lock(api: Api, limit: dict[str, Any]) -> None:
    async def scenario(hf: Any) -> None:
        await go(hf.other().lock("b", max_hold_s=60).acquire())
        leases = await go(hf.locks(["a", "b"], ttl_s=10, **limit).acquire(100))
        assert leases["a"].token < leases["b"].token
        await go(hf.clock.advance(3))
        await go(leases.extend(20))
        await go(hf.clock.advance(19))
        leases.ensure_held()
        await go(hf.clock.advance(2))
        assert await taken(hf) == ""

    api.run(scenario)


def test_the_loss_of_one_lock_is_raised_after_all_are_released(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        leases = await go(hf.locks(["a", "b", "c"]).acquire())
        claim = leases["b"]._claim_state
        hf.engine.blocking_link().call(hf.engine.leave(claim.turnstile, claim.claim.id, False), 1.0)
        with pytest.raises(LeaseLost, match="lock:b"):
            await go(leases.release())
        assert await taken(hf) == ""

    api.run(scenario)


def test_nothing_stays_held_after_lost_replies(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        with hf.engine.unavailable(op="enter", done=True), pytest.raises(Unavailable):
            await go(hf.locks(["a", "b"]).acquire())
        await go(hf.clock.advance(1))
        assert await taken(hf) == ""

    api.run(scenario)


async def _lose_two(hf: Any) -> None:
    async with hf.locks(["a", "b", "c"]) as leases:
        hf.lose(leases["a"])
        hf.lose(leases["b"])
        await asyncio.Event().wait()


def test_a_task_is_cancelled_once_if_it_loses_locks_and_leaves_none_if_others_cancel_it() -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            with pytest.raises(LeaseLost):
                await _lose_two(hf)
            assert await taken(hf) == ""
            await hf.other().lock("b").acquire()
            waiter = asyncio.create_task(hf.locks(["a", "b", "c"]).acquire())
            await hf.clock.advance(1)
            assert await taken(hf) == "ab"
            waiter.cancel()
            await asyncio.wait([waiter])
            await hf.clock.advance(1)
            assert (await taken(hf), await hf.lock("b").waiters()) == ("b", [])

    asyncio.run(main())


def test_free_locks_take_one_batch_each_way(monkeypatch: pytest.MonkeyPatch) -> None:
    with holdfast.connect("memory://") as hf:
        runtime, batches = hf.session.runtime, list[int]()
        call_many = runtime.call_many
        with monkeypatch.context() as patch:
            patch.setattr(type(runtime), "call", None)
            patch.setattr(type(runtime), "call_many", lambda _, all, s: batches.append(len(all)) or call_many(all, s))
            with hf.locks([f"batch:{number}" for number in range(5)], ttl_s=600):
                pass
        assert batches == [5, 5]


def test_bad_arguments_are_refused_at_once(sqlite_url: str) -> None:
    with holdfast.connect(sqlite_url) as hf:
        bad: list[Any] = ["ab", None, ["a", 1], [""], [["a"]]]
        for names in bad:
            with pytest.raises(Misuse):
                hf.locks(names)
        with pytest.raises(Misuse, match="sticky"):
            hf.locks(["a"], sticky=True)
        with pytest.raises(Misuse, match="ttl_s"):
            hf.locks([], ttl_s=-1)
        assert repr(pickle.loads(pickle.dumps(hf.locks(["b", "a"])))) == "<LockSet ['a', 'b']>"


def test_no_lock_stays_held_if_its_hook_is_interrupted_at_every_release() -> None:
    def interrupted(event: Any) -> None:
        if event.kind == "released":
            raise SystemExit

    with holdfast.connect("memory://interrupted-set", hooks=[interrupted]) as hf:
        leases = hf.locks(["a", "b", "c"]).acquire()
        with pytest.raises(SystemExit):
            leases.release()
        assert [leases[name].state for name in "abc"] == ["RELEASED"] * 3
