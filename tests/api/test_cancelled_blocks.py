"""A cancelled block keeps its lease until the threads that it awaited have ended."""

import asyncio
import contextlib
import gc
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis.asyncio
from asgiref.sync import async_to_sync, sync_to_async

import holdfast
from holdfast import aio
from holdfast._insides import executor_calls
from holdfast.store.client.fill_lock import async_fill_lock
from tests.support.ledger import until

pytestmark = pytest.mark.live

LONG = {"ttl_s": 600}


class Step:
    """Blocking work, which goes on until the test ends it."""

    def __init__(self):
        self.has_begun = threading.Event()
        self.may_end = threading.Event()

    def run(self):
        self.has_begun.set()
        self.may_end.wait(60)


@pytest.fixture
def step():
    made = Step()
    yield made
    made.may_end.set()


@pytest.fixture
def run(redis_url, step):
    """Run an async function with a client. A failure must not leave `asyncio.run` waiting for the step."""

    async def with_client(function):
        async with aio.connect(redis_url) as hf:
            try:
                await function(hf)
            finally:
                step.may_end.set()

    return lambda function: asyncio.run(with_client(function))


@pytest.fixture
def view(redis_url, observer):
    return observer(redis_url)


async def cancel_amid(step, work):
    """Run ``work`` as a task, and cancel it during ``step``. The cancellation has to end the task before the step."""
    task = asyncio.create_task(work)
    await until(lambda: step.has_begun.is_set() or task.done())
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def assert_kept_until_end(step, is_held):
    await asyncio.sleep(0.05)  # time for a wrong release in the background
    assert is_held()
    step.may_end.set()
    await until(lambda: not is_held())


async def in_task_group(function):
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.to_thread(function))


WAYS = {
    "to_thread": asyncio.to_thread,
    "run_in_executor": lambda function: asyncio.get_running_loop().run_in_executor(None, function),
    "sync_to_async": lambda function: sync_to_async(function)(),
    "gather": lambda function: asyncio.gather(asyncio.to_thread(function), asyncio.sleep(0)),
    "a child task": lambda function: asyncio.create_task(asyncio.to_thread(function)),
    "a task group": in_task_group,
}


@pytest.mark.parametrize("way", WAYS)
def test_a_cancelled_block_keeps_its_lock_however_it_awaits_its_thread(run, view, step, way):
    async def main(hf):
        async def hold():
            async with hf.lock("x", **LONG):
                await WAYS[way](step.run)

        await cancel_amid(step, hold())
        await assert_kept_until_end(step, lambda: view.holders("x"))

    run(main)


@contextlib.asynccontextmanager
async def block_of(acquiring):
    async with await acquiring as lease:
        yield lease


@contextlib.asynccontextmanager
async def released_by_hand(acquiring):
    lease = await acquiring
    try:
        yield lease
    finally:
        await lease.release()


@contextlib.asynccontextmanager
async def twice(lock):
    async with lock, lock as lease:
        yield lease


async def attached(hf):
    return await hf.attach(await (await hf.lock("x", **LONG).acquire()).detach())


KINDS = {
    "a lock": (("x", "lock"), lambda hf: hf.lock("x", **LONG)),
    "a sticky lock": (("x", "lock"), lambda hf: hf.lock("x", sticky=True, **LONG)),
    "a reentrant lock": (("x", "lock"), lambda hf: twice(hf.lock("x", reentrant=True, **LONG))),
    "a semaphore": (("x", "semaphore"), lambda hf: hf.semaphore("x", 2, **LONG)),
    "a read lock": (("x", "rwlock"), lambda hf: hf.rwlock("x", **LONG).read()),
    "a write lock": (("x", "rwlock"), lambda hf: hf.rwlock("x", **LONG).write()),
    "a set of locks": (("x", "lock"), lambda hf: hf.locks(["x", "y"], **LONG)),
    "the leases of a set": (("y", "lock"), lambda hf: block_of(hf.locks(["x", "y"], **LONG).acquire())),
    "a lease": (("x", "lock"), lambda hf: block_of(hf.lock("x", **LONG).acquire())),
    "a release by hand": (("x", "lock"), lambda hf: released_by_hand(hf.lock("x", **LONG).acquire())),
    "an attached lease": (("x", "lock"), lambda hf: block_of(attached(hf))),
    "a leadership": (("x", "election"), lambda hf: block_of(hf.election("x", **LONG).campaign())),
    "a resignation by hand": (("x", "election"), lambda hf: released_by_hand(hf.election("x", **LONG).campaign())),
    "a membership": (("x", "group"), lambda hf: block_of(hf.group("x").join(**LONG))),
    "the old lock of a pair": (("x", "lock"), lambda hf: aio.Both(hf.lock("x", **LONG), hf.lock("y", **LONG))),
    "the new lock of a pair": (("y", "lock"), lambda hf: aio.Both(hf.lock("x", **LONG), hf.lock("y", **LONG))),
}


@pytest.mark.parametrize("kind", KINDS)
def test_each_kind_of_lease_is_kept_but_reads_as_released(run, redis_url, view, step, kind):
    where, new_block = KINDS[kind]

    async def main(hf):
        leases = []

        async def hold():
            async with new_block(hf) as held:
                leases.extend(held.values() if isinstance(held, aio.Leases) else [held])
                await asyncio.to_thread(step.run)

        await cancel_amid(step, hold())
        assert {lease.state for lease in leases} == {"RELEASED"}  # so a thread that loops while it is held stops
        for lease in leases:
            await lease.release()  # a second release frees nothing
            assert not await lease.wait_lost(0)
        if kind == "a sticky lock":  # its client keeps it until it is wanted
            assert await hf.lock("x", sticky=True, **LONG).try_acquire() is None
            step.may_end.set()
            await hf.lock("x", sticky=True, **LONG).acquire(30)
        else:
            await assert_kept_until_end(step, lambda: view.holders(*where))

    run(main)


def test_a_worker_id_is_not_given_out_again_while_its_thread_works(run, step):
    async def main(hf):
        async def hold():
            async with await hf.worker_id("w", count=1, ttl_s=600):
                await asyncio.to_thread(step.run)

        await cancel_amid(step, hold())
        with pytest.raises(holdfast.AcquireTimeout):
            await hf.worker_id("w", count=1, timeout_s=0)

    run(main)


def test_the_lock_of_another_library_is_kept_too(run, redis_url, step):
    async def main(hf):
        async with redis.asyncio.from_url(redis_url) as client:

            async def hold():
                async with aio.Both(client.lock("old"), hf.lock("x", **LONG)):
                    await asyncio.to_thread(step.run)

            await cancel_amid(step, hold())
            assert not await client.lock("old").acquire(blocking=False)
            step.may_end.set()
            assert await client.lock("old").acquire(blocking_timeout=30)

    run(main)


def test_the_successor_of_a_kept_leadership_sees_a_resignation(run, step):
    async def main(hf):
        async def lead():
            async with await hf.election("e", **LONG).campaign():
                await asyncio.to_thread(step.run)

        await cancel_amid(step, lead())
        step.may_end.set()
        assert (await hf.election("e").campaign(timeout_s=30)).predecessor.resigned

    run(main)


def test_a_duplicate_of_once_runs_only_after_the_thread_of_the_cancelled_run(run, step):
    async def main(hf):
        async def work():
            has_first_ended = step.may_end.is_set()
            await asyncio.to_thread(step.run)
            return has_first_ended

        await cancel_amid(step, hf.once("order", **LONG).call(work))
        duplicate = asyncio.create_task(hf.once("order", **LONG).call(work))
        await asyncio.sleep(0.1)
        step.may_end.set()
        assert await duplicate

    run(main)


def test_a_recorded_run_of_once_keeps_no_duplicate_waiting_for_a_thread_that_it_gave_up(run, view, step):
    async def main(hf):
        async def work():
            await cancel_amid(step, asyncio.to_thread(step.run))

        await hf.once("order", **LONG).call(work)
        assert not view.holders("order")

    run(main)


def test_a_cancelled_fill_does_not_keep_its_lock(run, step):
    async def main(hf):
        async def fill():
            async with async_fill_lock(hf, "store", "key", 600):
                await asyncio.to_thread(step.run)

        await cancel_amid(step, fill())
        assert not hf.session.claim_states

    run(main)


async def time_out_amid(step, work):
    """Await ``work`` under a timeout that strikes during ``step``."""

    async def strike(limit):
        await until(step.has_begun.is_set)
        limit.reschedule(0)

    async with asyncio.timeout(None) as limit:
        striking = asyncio.create_task(strike(limit))
        try:
            await work
        finally:
            striking.cancel()


@pytest.mark.parametrize("options", [{}, {"reentrant": True}, {"sticky": True}], ids=str)
def test_a_retry_by_the_same_task_waits_like_any_other_caller(run, step, options):
    async def main(hf):
        lock = hf.lock("x", **LONG, **options)

        @lock
        async def attempt():
            has_first_ended = step.may_end.is_set()
            await asyncio.to_thread(step.run)
            return has_first_ended

        with pytest.raises(TimeoutError):
            await time_out_amid(step, attempt())
        with pytest.raises(holdfast.AcquireTimeout):
            await lock.acquire(0.05)
        asyncio.get_running_loop().call_later(0.05, step.may_end.set)
        assert await attempt()

    run(main)


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_timeout_inside_the_block_keeps_the_lock_too(run, view, step, is_caught):
    async def main(hf):
        with contextlib.suppress(TimeoutError):
            async with hf.lock("x", **LONG):
                with contextlib.suppress(*[TimeoutError] * is_caught):
                    await time_out_amid(step, asyncio.to_thread(step.run))
        await assert_kept_until_end(step, lambda: view.holders("x"))

    run(main)


def test_an_explicit_release_frees_the_lock_after_the_blocks_own_timeout(run, view, step):
    async def main(hf):
        async with hf.lock("x", **LONG) as lease:
            with pytest.raises(TimeoutError):
                await time_out_amid(step, asyncio.to_thread(step.run))
            await lease.release()
        assert not view.holders("x")

    run(main)


def test_an_outer_acquisition_can_reenter_and_then_leaves_the_lock_to_the_thread(run, view, step):
    async def main(hf):
        lock = hf.lock("x", reentrant=True, **LONG)
        outer = await lock.acquire()
        with pytest.raises(TimeoutError):
            await time_out_amid(step, lock(asyncio.to_thread)(step.run))
        await (await lock.acquire(0)).release()
        await outer.release()
        await assert_kept_until_end(step, lambda: view.holders("x"))

    run(main)


@pytest.mark.parametrize("then", ["ends", "is cancelled"])
def test_a_leaders_own_timeout_keeps_no_leadership(run, view, step, then):
    async def main(hf):
        async def lead():
            async with await hf.election("e", **LONG).campaign():
                with pytest.raises(TimeoutError):
                    await time_out_amid(step, asyncio.to_thread(step.run))
                if then == "is cancelled":
                    asyncio.get_running_loop().call_later(0.05, asyncio.current_task().cancel)
                    await asyncio.Event().wait()

        await asyncio.wait([asyncio.create_task(lead())])
        assert not view.holders("e", "election")

    run(main)


@pytest.mark.parametrize("form", ["job", "block"])
def test_a_leader_keeps_its_lease_for_a_thread_that_its_failed_task_group_has_cancelled(run, view, step, form):
    async def main(hf):
        async def fail():
            await until(step.has_begun.is_set)
            raise KeyError

        async def work(_=None):
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.to_thread(step.run))
                group.create_task(fail())

        async def lead():
            election = hf.election("e", **LONG)
            if form == "job":
                await election.run(work)
            async with await election.campaign():
                await work()

        task = asyncio.create_task(lead())
        await until(step.has_begun.is_set)
        await asyncio.wait([task], timeout=0.2)  # a job ends only with its thread
        await assert_kept_until_end(step, lambda: view.holders("e", "election"))
        with pytest.raises(ExceptionGroup):
            await task

    run(main)


@pytest.mark.parametrize("method", ["acquire", "try_acquire"])
def test_a_lease_that_another_task_has_acquired_for_the_holder_is_kept(run, view, step, method):
    async def main(hf):
        async def hold():
            lease = await asyncio.shield(getattr(hf.lock("x", **LONG), method)())
            try:
                await asyncio.to_thread(step.run)
            finally:
                await lease.release()

        await cancel_amid(step, hold())
        await assert_kept_until_end(step, lambda: view.holders("x"))

    run(main)


def test_watches_do_not_pile_up_in_a_task_whose_threads_take_locks_on_its_loop(run):
    async def main(hf):
        async def inner():
            async with hf.lock("inner"):
                pass

        for _ in range(3):
            async with hf.lock("outer"):
                await sync_to_async(async_to_sync(inner))()
        assert not executor_calls.watch().ancestors

    run(main)


def test_a_task_that_cancels_itself_keeps_its_lock(run, view, step):
    """`asyncio.run` cancels its task from a signal handler, which may run in the middle of that task's step."""

    async def main(hf):
        async def hold():
            async with hf.lock("x", **LONG):
                asyncio.current_task().cancel()
                call = asyncio.get_running_loop().run_in_executor(None, step.run)
                step.has_begun.wait(60)
                await call

        await asyncio.wait([asyncio.create_task(hold())])
        await assert_kept_until_end(step, lambda: view.holders("x"))

    run(main)


@pytest.mark.parametrize("whose", ["an earlier block's", "an earlier task's", "nobody's"])
def test_a_thread_that_the_block_has_not_awaited_keeps_nothing(run, view, step, whose):
    async def main(hf):
        may_begin = asyncio.Event()

        async def abandon():
            await may_begin.wait()
            with pytest.raises(TimeoutError):
                await time_out_amid(step, asyncio.to_thread(step.run))

        async with hf.lock("earlier", **LONG):
            earlier_task = asyncio.create_task(abandon()) if whose == "an earlier task's" else None
            if whose == "an earlier block's":
                may_begin.set()
                await abandon()
        async with hf.lock("x", **LONG):
            may_begin.set()
            if earlier_task is not None:
                await earlier_task
            elif whose == "nobody's":
                asyncio.get_running_loop().run_in_executor(None, step.run)
        assert not view.holders("x")

    run(main)


def test_a_call_that_has_not_begun_keeps_nothing(run, view, step):
    async def main(hf):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(step.run)

            async def hold():
                async with hf.lock("x", **LONG):
                    await sync_to_async(pytest.fail, thread_sensitive=False, executor=pool)("it has run")

            try:
                task = asyncio.create_task(hold())
                await until(lambda: view.holders("x"))
                await asyncio.sleep(0.05)
                task.cancel()
                await until(lambda: not view.holders("x"))
            finally:
                step.may_end.set()

    run(main)


def test_a_kept_lease_is_renewed_and_a_long_thread_is_reported(run, view, step, caplog, monkeypatch):
    monkeypatch.setattr("holdfast.aio.left_running.WARN_AFTER_S", 0.01)
    monkeypatch.setattr("holdfast.core.renewal.registry.RENEW_SHARE", 1 / 6000)

    async def main(hf):
        async def hold():
            async with hf.lock("x", **LONG):
                await asyncio.to_thread(step.run)

        await cancel_amid(step, hold())
        [claim_state] = hf.session.claim_states.values()
        deadline = claim_state.validity.deadline
        await until(lambda: claim_state.validity.deadline > deadline)
        await until(lambda: "lock:x is still held for a thread" in caplog.text)
        await assert_kept_until_end(step, lambda: view.holders("x"))

    run(main)


def test_a_lost_lease_raises_at_once_although_its_thread_works(run, step):
    async def main(hf):
        async def hold():
            async with hf.lock("x", **LONG) as lease:
                claims.append(lease._claim_state)
                await asyncio.to_thread(step.run)

        claims = []
        task = asyncio.create_task(hold())
        await until(step.has_begun.is_set)
        hf.session.registry.revoke(claims[0], "the test has taken it")
        with pytest.raises(holdfast.LeaseLost):
            await task

    run(main)


@pytest.mark.parametrize("is_released", [True, False])
def test_a_cancelled_task_that_closes_its_client_leaves_the_lease_to_expire(redis_url, view, step, is_released):
    async def hold():
        async with aio.connect(redis_url) as hf:
            lease = await hf.lock("x", **LONG).acquire()
            async with lease if is_released else contextlib.nullcontext():
                await asyncio.to_thread(step.run)

    async def main():
        await cancel_amid(step, hold())
        is_held = view.holders("x")
        step.may_end.set()
        assert is_held

    asyncio.run(main())


def test_the_end_of_the_loop_does_not_release_the_lock_of_a_running_thread(sqlite_url, observer, step, caplog):
    view = observer(sqlite_url)
    hf = aio.connect(sqlite_url)  # a loop that ends without aclose() would leave the sockets of a server open
    holders = []

    async def hold():
        try:
            async with hf.lock("x", **LONG):
                await asyncio.to_thread(step.run)
        finally:
            holders.extend(view.holders("x"))
            step.may_end.set()

    async def main():
        task = asyncio.create_task(hold())
        await until(lambda: step.has_begun.is_set() or task.done())

    asyncio.run(main())
    asyncio.run(hf.aclose())
    gc.collect()
    assert holders
    assert not view.holders("x")
    assert "destroyed" not in caplog.text


def test_calls_in_an_executor_behave_as_before_and_are_not_kept(run):
    class Result:
        pass

    async def main(hf):
        loop = asyncio.get_running_loop()
        async with hf.lock("x"):
            assert await loop.run_in_executor(executor=None, func=int) == 0
            with pytest.raises(ZeroDivisionError):
                await asyncio.to_thread(divmod, 1, 0)
            result = weakref.ref(await asyncio.to_thread(Result))
            await until(lambda: result() is None)

    run(main)
