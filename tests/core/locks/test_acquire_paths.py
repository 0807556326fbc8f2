"""Plain, sticky, reentrant and overloaded locks are acquired in different ways, and keep the same promises."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from holdfast import AcquireTimeout, LeaseLost, Misuse
from holdfast.core.locks.lease import LeaseBase
from holdfast.core.ownership.held_leases import HeldLeases
from holdfast.sync.lock import JobLock, Lock
from tests.core.test_continuity import forget, watched
from tests.support import slow_server
from tests.support.apis import go
from tests.support.stage import Cancelled

LONG_QUEUE = 4


def interrupt_next_call(owner, name):
    """Let the next call of a method be interrupted as it begins."""
    method = getattr(owner, name)
    interrupts = [Cancelled()]

    def interrupted(*args, **kwargs):
        if interrupts:
            raise interrupts.pop()
        return method(*args, **kwargs)

    return mock.patch.object(owner, name, interrupted)


def interrupt_after_admission():
    return interrupt_next_call(HeldLeases, "push")


@contextlib.asynccontextmanager
async def overloaded(server, client):
    """Have another client hold the lock "x" against many callers that give up. Give that client's lease."""

    async def hasty_caller(number):
        await asyncio.sleep(number / 20)
        with contextlib.suppress(AcquireTimeout):
            async with client.lock("x", timeout_s=1):
                pass

    async with server.connect() as other:
        lease = await other.lock("x").acquire()
        hasty_callers = [asyncio.create_task(hasty_caller(number)) for number in range(30)]
        await asyncio.sleep(1.4)
        assert client.session.local_queues["lock:x"].overload.until > client.session.runtime.now()
        yield lease
        await asyncio.gather(*hasty_callers)


@pytest.mark.parametrize("options", [{}, {"sticky": True}], ids=str)
def test_an_acquire_that_is_interrupted_after_its_admission_frees_the_lock(api, options):
    async def scenario(hf):
        # The kept traceback refers to the lease, so no finalizer frees the lock.
        with interrupt_after_admission(), pytest.raises(Cancelled) as _kept:
            await go(hf.lock("x", **options).acquire())
        lease = await go(hf.other().lock("x").acquire(timeout_s=1))
        await go(lease.release())

    api.run(scenario)


def test_an_acquire_in_a_burst_that_is_interrupted_after_its_admission_frees_the_lock():
    async def scenario(server, client):
        async with overloaded(server, client) as lease:
            patient_caller = asyncio.create_task(client.lock("x").acquire())
            await asyncio.sleep(2)  # all others have given up by then
            with interrupt_after_admission(), pytest.raises(Cancelled) as _kept:
                await asyncio.gather(lease.release(), patient_caller)
        async with client.lock("x", timeout_s=5):
            pass

    slow_server.run(scenario, LONG_QUEUE)


def test_a_nested_acquire_that_is_interrupted_twice_does_not_outlast_the_outer_one(api):
    async def scenario(hf):
        lock = hf.lock("x", reentrant=True)
        outer = await go(lock.acquire())
        with interrupt_after_admission(), interrupt_next_call(LeaseBase, "_give_up"), pytest.raises(Cancelled):
            await go(lock.acquire())
        assert outer.is_held
        await go(outer.release())
        assert await go(lock.holders()) == []

    api.run(scenario)


def test_a_caller_in_a_burst_waits_no_longer_than_it_has_asked_to():
    async def scenario(server, client):
        lock = client.lock("x", timeout_s=60)
        async with overloaded(server, client), asyncio.timeout(5):
            assert await lock.try_acquire() is None
            with pytest.raises(AcquireTimeout):
                await lock.acquire(timeout_s=0.5)

    slow_server.run(scenario, LONG_QUEUE)


@pytest.mark.parametrize("options", [{}, {"sticky": True}], ids=str)
def test_the_timeout_of_a_call_replaces_that_of_its_lock(api, options):
    async def scenario(hf):
        await go(hf.other().lock("x").acquire())
        began = hf.clock.now()
        with pytest.raises(AcquireTimeout):
            await go(hf.lock("x", timeout_s=9, **options).acquire(timeout_s=2))
        assert hf.clock.now() - began == pytest.approx(2, abs=0.1)

    api.run(scenario)


def test_a_job_with_a_timeout_is_skipped_at_once_if_its_caller_holds_the_lock(hf):
    @hf.lock("x", on_busy="skip", timeout_s=5)
    def job():
        return "ran"

    began = hf.clock.now()
    with hf.lock("x"):
        assert job() is None
    assert hf.clock.now() == began
    assert job() == "ran"


def test_a_block_that_is_cancelled_by_a_loss_raises_lease_lost_although_it_has_released_by_hand(ahf):
    async def work():
        lock = ahf.lock("x", cancel_on_lost=True)
        async with lock as lease:
            try:
                ahf.lose(lease)
                await asyncio.sleep(5)
            finally:
                with contextlib.suppress(LeaseLost):
                    await lock.release()

    async def main():
        async with ahf:
            with pytest.raises(LeaseLost):
                await work()
            assert not asyncio.current_task().cancelling()

    asyncio.run(main())


@pytest.mark.parametrize("method", ["acquire", "try_acquire"])
def test_a_stranger_cannot_release_a_lock_that_an_ended_task_has_acquired_for_a_running_one(ahf, method):
    lock = ahf.lock("x")

    async def stranger():
        await lock.release()

    async def main():
        async with ahf:
            lease = await asyncio.create_task(getattr(lock, method)())
            with pytest.raises(Misuse, match="does not hold"):
                await asyncio.create_task(stranger())
            assert lease.is_held
            await lock.release()
            assert not lease.is_held

    asyncio.run(main())


def test_a_decorated_call_that_is_interrupted_just_before_its_body_frees_the_lock(hf):
    lock = hf.lock("x")
    acquire = Lock._acquire

    def acquire_and_interrupt(*args):
        acquire(*args)
        raise Cancelled

    with mock.patch.object(Lock, "_acquire", acquire_and_interrupt), pytest.raises(Cancelled) as _kept:
        lock(lambda: "ran")()
    assert lock.holders() == []


def test_a_lock_that_an_ended_thread_has_left_can_be_released(hf):
    lock = hf.lock("x")
    with ThreadPoolExecutor(1) as thread:
        thread.submit(lock.acquire).result()
    lock.release()
    assert lock.holders() == []


def test_a_lock_that_an_ended_task_has_entered_by_hand_can_be_released(ahf):
    async def main():
        async with ahf:
            lock = ahf.lock("x")
            await asyncio.create_task(lock.__aenter__())
            await lock.release()
            assert await lock.holders() == []

    asyncio.run(main())


def test_only_the_try_of_a_job_waits_out_a_recovery_delay(hf):
    watched(hf)
    forget(hf)
    lock = hf.lock("x", on_busy="skip")
    assert lock.try_acquire() is None
    assert JobLock.like(lock).try_acquire() is not None


def test_an_option_of_another_library_is_refused_before_the_lock_is_taken(api):
    async def scenario(hf):
        lock = hf.lock("x")
        with pytest.raises(TypeError, match="no option 'blocking'"):
            await go(lock.acquire(blocking=False))
        assert await go(lock.holders()) == []

    api.run(scenario)
