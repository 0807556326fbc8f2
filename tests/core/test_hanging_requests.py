"""A holder is told to stop while all requests hang. They hang until it was told, so no test has to measure a time."""

import asyncio
import threading

import pytest
import trio

from holdfast import LeaseLost, aio
from holdfast.core.partitions import callbacks
from tests.support.apis import Api, go
from tests.support.hanging import HangingEngine
from tests.support.ledger import listed, until

TTL_S = 1.0


@pytest.fixture(params=["sync", "aio"])
def api(request):
    return Api(request.param)


def run(api, scenario):
    async def main():
        engine = HangingEngine()
        hf = api.module.Client(engine)
        try:
            await scenario(hf, engine)
        finally:
            engine.answers.set()
            await go(hf.close() if api.name == "sync" else hf.aclose())

    api.run_main(main())


async def hang_member(engine, share, count):
    """Let the loop of a member with ``count`` partitions hang in a request. Return the member's leases."""
    await until(lambda: len(share.owned) == count)
    leases = listed(share)
    engine.answers.clear()

    def has_asked():
        share._share._assigner.invalidate()
        share._share._wake()
        return set(engine.hung) - {"renew"}

    await until(has_asked)
    return leases


def test_every_kind_of_lease_ends_and_calls_on_lost(api):
    async def scenario(hf, engine):
        leadership = await go(hf.election("e", TTL_S).campaign())
        leases = [
            leadership,
            await go(hf.lock("plain", ttl_s=TTL_S).acquire()),
            await go(hf.lock("sticky", ttl_s=TTL_S, sticky=True).acquire()),
            await go(hf.semaphore("s", 2, ttl_s=TTL_S).acquire()),
            await go(hf.group("g").join(ttl_s=TTL_S)),
        ]
        told = []
        for lease in leases:
            lease.on_lost(lambda lease=lease: told.append(lease.state))
        engine.answers.clear()
        assert await go(leadership.wait_lost(30))
        assert not leadership.is_leader
        await until(lambda: told == ["LOST"] * len(leases))
        with pytest.raises(LeaseLost):
            await go(leadership.resign())

    run(api, scenario)


def test_on_revoked_is_called_for_all_lost_partitions_at_once(api, monkeypatch):
    monkeypatch.setattr(callbacks, "MAX_RUNNING", 1)
    monkeypatch.setattr(callbacks, "SLOW_S", 600.0)

    async def scenario(hf, engine):
        seen = {}

        def on_revoked(partition):
            seen[partition] = list(share.owned) == [partition], share.owned[partition].state
            return hf.ping()

        share = await go(hf.partitions("p", 3, TTL_S).join(on_revoked=on_revoked))
        await hang_member(engine, share, 3)
        await until(lambda: len(seen) == 3)
        assert set(seen.values()) == {(True, "LOST")}
        assert share.owned == {}
        engine.answers.set()
        await until(lambda: len(share.owned) == 3)

    run(api, scenario)


def test_the_events_report_a_lost_partition(api):
    async def scenario(hf, engine):
        share = await go(hf.partitions("p", 1, TTL_S).join())
        events = share.events(timeout_s=30)
        read = next if api.name == "sync" else anext
        assert (await go(read(events))).kind == "ASSIGNED"
        await hang_member(engine, share, 1)
        event = await go(read(events))
        assert (event.kind, event.lease.state) == ("REVOKED", "LOST")
        assert share.owned.get(0) is event.lease
        assert await asyncio.to_thread(lambda: share.owned) == {}

    run(api, scenario)


def test_a_lost_partition_is_not_owned_and_counts_as_a_change(api):
    async def scenario(hf, engine):
        share = await go(hf.partitions("p", 1, TTL_S).join())
        assert await go(share.wait_change(30))
        await hang_member(engine, share, 1)
        assert await go(share.wait_change(30))
        assert share.owned == {}

    run(api, scenario)


def test_a_member_that_leaves_stops_its_work_at_once(api):
    async def scenario(hf, engine):
        revoked = threading.Event()
        share = await go(hf.partitions("p", 1, 600).join(on_revoked=lambda _: revoked.set()))
        await hang_member(engine, share, 1)
        leaving = asyncio.create_task(asyncio.to_thread(share.leave) if api.name == "sync" else share.leave())
        await until(revoked.is_set)
        engine.answers.set()
        await leaving

    run(api, scenario)


@pytest.mark.parametrize("where", ["asyncio", "trio", "a child task of trio"])
def test_a_block_is_cancelled_in_the_middle_of_a_request(where):
    engine = HangingEngine()

    async def work(hf):
        async with hf.lock("x", ttl_s=TTL_S):
            engine.answers.clear()
            if where == "a child task of trio":
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(hf.cell("c").read)
            else:
                await hf.cell("c").read()

    async def main():
        rescue = threading.Timer(30, engine.answers.set)
        async with aio.Client(engine) as hf:
            rescue.start()
            try:
                with pytest.raises(LeaseLost):
                    await work(hf)
                assert not engine.answers.is_set()
            finally:
                rescue.cancel()
                engine.answers.set()

    if where == "asyncio":
        asyncio.run(main())
    else:
        trio.run(main)


async def miss_the_cancellation():
    """Return once the block is cancelled, as a task does that was ready to run at that moment."""
    while trio.current_effective_deadline() > trio.current_time():
        with trio.CancelScope(shield=True):
            await trio.sleep(0.01)


def test_a_trio_block_begins_no_request_after_its_loss_but_cleans_up():
    engine = HangingEngine()
    steps = []

    async def work(hf):
        async with hf.lock("x", ttl_s=TTL_S):
            engine.answers.clear()
            await miss_the_cancellation()
            engine.answers.set()
            try:
                await hf.ping()
                steps.append("worked on")
            finally:
                await hf.ping()
                steps.append("cleaned up")

    async def main():
        async with aio.Client(engine) as hf:
            with pytest.raises(LeaseLost):
                await work(hf)

    trio.run(main)
    assert steps == ["cleaned up"]


def test_a_lock_inside_a_lost_trio_block_is_released():
    engine = HangingEngine()

    async def work(hf):
        async with hf.lock("x", ttl_s=TTL_S), hf.lock("inner", ttl_s=600):
            engine.answers.clear()
            await miss_the_cancellation()
            engine.answers.set()

    async def main():
        async with aio.Client(engine) as hf, aio.Client(engine) as other:
            with pytest.raises(LeaseLost):
                await work(hf)
            assert await other.lock("inner").acquire(timeout_s=10)

    trio.run(main)


def test_a_trio_member_leaves_though_on_revoked_outlasts_the_ttl():
    async def on_revoked(_):
        await trio.sleep(1.3 * TTL_S)

    async def main():
        async with aio.Client(HangingEngine()) as hf:
            share = await hf.partitions("p", 1, TTL_S).join(on_revoked=on_revoked)
            assert await share.wait_change(30)
            with trio.fail_after(15):
                await share.leave()
            assert share.owned == {}

    trio.run(main)
