"""The threads and tasks of one client use a sticky lock one at a time, in the order in which they came."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import pytest

from holdfast import AcquireTimeout, LeaseLost, sync
from holdfast.core.contention import local_waiting
from holdfast.core.locks.kept_lease import KeptLease
from holdfast.model import WANTED
from tests.support.apis import Api
from tests.support.stage import Cancelled
from tests.support.sticky import holders, take, take_from_engine


def test_tasks_of_one_process_take_turns_in_the_order_they_came() -> None:
    async def scenario(hf: Any) -> None:
        lock, order = hf.lock("x", sticky=True), []

        async def turn(number: int) -> None:
            async with lock:
                order.append(number)
                await asyncio.sleep(0)

        await asyncio.gather(*(turn(number) for number in range(20)))
        assert order == list(range(20))
        assert holders(hf) == 1

    Api("aio").run(scenario)


def test_others_come_between_the_tasks_of_one_process() -> None:
    async def scenario(hf: Any) -> None:
        order: list[str] = []

        async def turns(client: Any, name: str) -> None:
            async def turn() -> None:
                async with client.lock("x", sticky=True):
                    order.append(name)
                    await asyncio.sleep(0.001)

            await asyncio.gather(*(turn() for _ in range(5)))

        await asyncio.gather(turns(hf, "a"), turns(hf.other(), "b"))
        assert "".join(order) in ("ab" * 5, "ba" * 5), order

    Api("aio").run(scenario)


def test_a_batch_ends_while_tasks_queue_even_if_only_a_renewal_shows_that_others_wait() -> None:
    async def scenario(hf: Any) -> None:
        # etcd watches a lease for waiters only from its first renewal.
        deliver = hf.session.deliver
        hf.session.deliver = lambda signal: signal.kind == WANTED or deliver(signal)
        lock = hf.lock("x", sticky=True, ttl_s=600, batch_s=1)
        lease = await lock.acquire()
        other = asyncio.ensure_future(take(hf.other().lock("x")))
        for _ in range(2):
            following = asyncio.ensure_future(lock.acquire())
            await hf.clock.advance(2)
            assert not other.done()
            await lease.release()
            lease = await following
        await hf.clock.advance(0)
        assert other.done()
        await lease.release()

    Api("aio").run(scenario)


def test_a_local_waiter_that_gives_up_holds_up_nobody() -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True)
        first = await lock.acquire()
        timed, cancelled, patient = (asyncio.ensure_future(lock.acquire(timeout_s=s)) for s in (1, 30, 40))
        await hf.clock.advance(2)
        with pytest.raises(AcquireTimeout):
            await timed
        cancelled.cancel()
        with pytest.raises(asyncio.CancelledError):
            await cancelled
        await first.release()
        await (await patient).release()
        assert holders(hf) == 1

    Api("aio").run(scenario)


@pytest.mark.parametrize("waiters", [1, 3])
def test_a_waiter_keeps_its_turn_if_the_lease_is_lost_before_it_takes_it(waiters: int) -> None:
    async def scenario(hf: Any) -> None:
        lock, steps = hf.lock("x", sticky=True), []
        first = await lock.acquire()
        (kept,) = hf.session.claim_states.values()

        async def turn(number: int) -> None:
            async with lock:
                steps.append(number)
                for _ in range(20):
                    await asyncio.sleep(0)
                steps.append(number)

        turns = asyncio.gather(*map(turn, range(waiters)))
        await hf.clock.advance(0)
        await first.release()
        take_from_engine(hf, kept)
        hf.session.registry.lose(kept, "a renewal was refused")
        await asyncio.wait_for(turns, 30)
        assert steps == sorted(2 * [*range(waiters)])

    Api("aio").run(scenario)


def test_a_lease_that_is_lost_just_after_a_late_renewal_holds_up_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(hf: Any) -> None:
        lock, mark_held = hf.lock("x", sticky=True, cancel_on_lost=False), hf.session.mark_held
        await take(lock)
        with hf.engine.unavailable(op="renew"):
            await hf.clock.advance(11)

        def lose_and_hold(claim_state: Any) -> None:
            monkeypatch.undo()
            take_from_engine(hf, claim_state)
            hf.session.registry.lose(claim_state, "as another thread may find out at this moment")
            mark_held(claim_state)

        monkeypatch.setattr(hf.session, "mark_held", lose_and_hold)
        with pytest.raises(LeaseLost):
            await take(lock)
        assert await lock.try_acquire() is not None

    Api("aio").run(scenario)


def test_a_signal_handler_keeps_the_lock_that_it_takes_while_a_lost_lease_is_forgotten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(hf: Any) -> None:
        lock, forget, taken = hf.lock("x", sticky=True), KeptLease.forget, []
        await take(lock)
        (kept,) = hf.session.claim_states.values()

        def forget_and_handle(kept_lease: KeptLease) -> None:
            monkeypatch.undo()
            forget(kept_lease)
            taken.append(lock.acquire())

        monkeypatch.setattr(KeptLease, "forget", forget_and_handle)
        take_from_engine(hf, kept)
        hf.session.registry.lose(kept, "a renewal was refused")
        (lease,), theirs = taken, hf.other().lock("x")
        with pytest.raises(AcquireTimeout):
            theirs.acquire(timeout_s=10)
        assert lease.is_held
        lease.release()
        assert theirs.acquire(timeout_s=10).is_held

    Api("sync").run(scenario)


@pytest.mark.filterwarnings("ignore:a lease on:ResourceWarning")
def test_a_wanted_lease_is_released_even_if_scheduling_its_release_was_interrupted() -> None:
    async def scenario(hf: Any) -> None:
        lease = await hf.lock("x", sticky=True, ttl_s=60).acquire()
        lease._claim_state.kept_lease.yield_at = hf.clock.now() + 1
        interrupt = mock.patch.object(KeptLease, "schedule_release", side_effect=KeyboardInterrupt)
        with interrupt, pytest.raises(KeyboardInterrupt):
            await lease.release()
        await hf.clock.advance(2)
        assert holders(hf) == 0

    Api("aio").run(scenario)


def test_the_next_local_waiter_asks_the_engine_if_the_first_gives_up() -> None:
    async def scenario(hf: Any) -> None:
        theirs = await hf.other().lock("x").acquire()
        lock = hf.lock("x", sticky=True)
        timed, cancelled, patient = (asyncio.ensure_future(lock.acquire(timeout_s=s)) for s in (1, 30, 40))
        await hf.clock.advance(2)
        with pytest.raises(AcquireTimeout):
            await timed
        await hf.clock.advance(0)
        cancelled.cancel()
        with pytest.raises(asyncio.CancelledError):
            await cancelled
        await hf.clock.advance(0)
        await theirs.release()
        assert (await patient).state == "HELD"
        assert holders(hf) == 1

    Api("aio").run(scenario)


def test_a_local_waiter_whose_clean_up_is_interrupted_holds_up_nobody() -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True)
        with ThreadPoolExecutor(1) as thread:
            first = thread.submit(lock.acquire).result()
        interrupted = mock.Mock(side_effect=Cancelled)
        with mock.patch.multiple(local_waiting, wait_inside=interrupted, leave=interrupted), pytest.raises(Cancelled):
            lock.acquire()
        first.release()
        with lock as lease:
            assert lease.is_held

    Api("sync").run(scenario)


def test_a_sticky_lease_may_be_released_by_another_thread() -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", sticky=True)
        lease = lock.acquire()
        thread = threading.Thread(target=lease.release)
        thread.start()
        thread.join()
        assert lease.state == "RELEASED"
        with hf.engine.unavailable(), lock as again:
            assert again.is_held

    Api("sync").run(scenario)


def test_a_client_closes_while_a_thread_waits_for_its_turn_in_another_client(sqlite_url: str) -> None:
    def use() -> None:
        with lock:
            pass

    with sync.connect(sqlite_url) as client, sync.connect(sqlite_url) as closing:
        lock = client.lock("x", sticky=True)
        waiter = threading.Thread(target=use)
        with lock:
            waiter.start()
            while not client.session.local_queues:
                waiter.join(0.01)
            lease = closing.lock("y").acquire()
            lease.on_lost(lambda: None)  # this makes `close` look at the leases of all threads
            closing.close()
        waiter.join()
        assert not client.lock("y").holders()
