"""``max_waiters`` bounds the callers of one client that wait for a lock, and refuses nobody else."""

import asyncio
import contextlib
import dataclasses
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest
import trio

import holdfast
from holdfast import AcquireTimeout, Misuse, Poll, TooManyWaiters, aio, testing
from holdfast.core.waiters import ListedCall, Waiters
from holdfast.model import UNBOUNDED, Turnstile
from tests.support.interruption_points import SignalAt
from tests.support.waiting import eventually

KINDS = {
    "lock": lambda hf, **options: hf.lock("x", **options),
    "polled": lambda hf, **options: hf.lock("x", strategy=Poll(0.01), **options),
    "sticky": lambda hf, **options: hf.lock("x", sticky=True, **options),
    "semaphore": lambda hf, **options: hf.semaphore("x", 6, weight=2, **options),
    "reader": lambda hf, **options: hf.rwlock("x", **options).read(),
    "writer": lambda hf, **options: hf.rwlock("x", **options).write(),
}


def filler(hf, kind):
    """Return a lock whose holder leaves no room for a lock of this kind."""
    if kind == "semaphore":
        return hf.semaphore("x", 6, weight=6)
    return hf.rwlock("x").write() if kind in ("reader", "writer") else hf.lock("x")


def blocked(hf) -> int:
    return sum(len(line.blocked) for line in [*hf.session.waiters.lines.values()])


async def until(condition) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.002)


async def use(lock) -> str:
    try:
        async with lock:
            return "served"
    except TooManyWaiters:
        return "refused"


def use_in_thread(lock) -> str:
    try:
        with lock:
            return "served"
    except TooManyWaiters:
        return "refused"


@pytest.fixture
def run(redis_url):
    """Run a scenario with two async clients."""

    async def main(scenario, options) -> None:
        async with aio.connect(redis_url, **options) as hf, aio.connect(redis_url) as other, asyncio.timeout(60):
            await scenario(hf, other)
            assert not hf.session.waiters.lines

    return lambda scenario, **options: asyncio.run(main(scenario, options))


@pytest.mark.parametrize("bound_of_waiters", [2, None])
@pytest.mark.parametrize("kind", KINDS)
def test_a_further_caller_is_refused_without_a_request(run, kind, bound_of_waiters):
    async def scenario(hf, other):
        lock = KINDS[kind](hf, max_waiters=2)
        async with filler(other, kind):
            waiting = [asyncio.create_task(use(KINDS[kind](hf, max_waiters=bound_of_waiters))) for _ in range(2)]
            await until(lambda: blocked(hf) == 2)
            with pytest.raises(TooManyWaiters, match=r"max_waiters \(2\)"):
                lock.__aenter__().send(None)  # a request would suspend the coroutine
            assert await lock.try_acquire() is None
            assert await use(KINDS[kind](hf, max_waiters=2, on_busy="raise")) == "refused"
            assert await use(hf.lock("another name", max_waiters=2)) == "served"
        assert await asyncio.gather(*waiting) == ["served"] * 2
        assert await use(lock) == "served"

    run(scenario)


@pytest.mark.parametrize("kind", KINDS)
def test_of_a_burst_for_a_taken_lock_only_the_bound_is_left_waiting(run, kind):
    events = []

    async def scenario(hf, other):
        async with filler(other, kind):
            calls = [asyncio.create_task(use(KINDS[kind](hf, max_waiters=3))) for _ in range(300)]
            await until(lambda: sum(call.done() for call in calls) >= 297)
        assert await asyncio.gather(*calls) == ["served"] * 3 + ["refused"] * 297

    run(scenario, hooks=[events.append])
    assert [event.kind for event in events if event.kind in ("refused", "gave_up")] == ["refused"] * 297


@pytest.mark.parametrize(("kind", "room"), [("lock", 1), ("sticky", 1), ("semaphore", 3), ("reader", 300)])
def test_a_burst_for_a_free_lock_fills_its_room_and_then_the_bound(run, kind, room):
    async def scenario(hf, other):
        outcomes = await asyncio.gather(*(use(KINDS[kind](hf, max_waiters=2)) for _ in range(300)))
        assert outcomes.count("served") == min(300, room + 2)

    run(scenario)


def test_the_work_of_refusing_a_burst_of_readers_grows_only_with_its_size(monkeypatch):
    looks = itertools.count()
    is_stopped = ListedCall.is_stopped.fget

    def count_look(call):
        next(looks)
        return is_stopped(call)

    monkeypatch.setattr(ListedCall, "is_stopped", property(count_look))
    waiters = Waiters(thread_or_task=object, now=lambda: 0.0)
    turnstile = Turnstile("rwlock", "x", UNBOUNDED)
    readers = [ListedCall(waiters, turnstile, 1, max_waiters=3).join() for _ in range(300)]
    for reader in readers:  # all have asked the engine before its first answer says that a writer has the lock
        reader.note_sleep(Mock(), is_blocked=True)
    assert [reader.is_excess for reader in readers] == [False] * 3 + [True] * 297
    assert next(looks) < 20 * 300


def test_a_waiter_that_wakes_while_it_is_refused_does_not_fail_the_refusing_thread():
    class Waking(ListedCall):
        """A call whose own thread wakes just after another thread has read its mailbox."""

        @property
        def mailbox(self):
            mailbox = self.sleeps_on
            if self.is_excess:
                self.sleeps_on = None
            return mailbox

        @mailbox.setter
        def mailbox(self, mailbox):
            self.sleeps_on = mailbox

    waiters = Waiters(thread_or_task=object, now=lambda: 0.0)
    turnstile = Turnstile("lock", "x", 1)
    older = ListedCall(waiters, turnstile, 1, max_waiters=1).join()
    newer = Waking(waiters, turnstile, 1, max_waiters=1).join()
    newer.note_sleep(Mock(), is_blocked=True)
    older.note_sleep(Mock(), is_blocked=True)
    assert newer.is_excess
    assert not older.is_excess


def test_threads_that_come_together_all_get_a_semaphore_with_room(redis_url):
    together = threading.Barrier(12, timeout=30)

    def hold(semaphore) -> None:
        together.wait()
        with semaphore:
            together.wait()

    with holdfast.connect(redis_url) as hf, ThreadPoolExecutor(12) as pool:
        list(pool.map(hold, [hf.semaphore("x", 12, max_waiters=1)] * 12))
        assert not hf.session.waiters.lines


@pytest.mark.parametrize("kind", KINDS)
def test_of_a_burst_of_threads_only_the_bound_is_left_waiting(redis_url, kind):
    with holdfast.connect(redis_url) as hf, holdfast.connect(redis_url) as other, ThreadPoolExecutor(12) as pool:
        with filler(other, kind):
            calls = [pool.submit(use_in_thread, KINDS[kind](hf, max_waiters=3)) for _ in range(12)]
            eventually(lambda: sum(call.done() for call in calls) >= 9)
        assert [call.result() for call in calls].count("served") == 3
        assert not hf.session.waiters.lines


def test_readers_and_writers_are_counted_separately(run):
    async def scenario(hf, other):
        rwlock = hf.rwlock("x", max_waiters=1)
        async with other.rwlock("x").write():
            writer = asyncio.create_task(use(rwlock.write()))
            await until(lambda: blocked(hf) == 1)
            reader = asyncio.create_task(use(rwlock.read()))
            await until(lambda: blocked(hf) == 2)
            assert [await use(rwlock.read()), await use(rwlock.write())] == ["refused"] * 2
        assert [await writer, await reader] == ["served"] * 2

    run(scenario)


def test_a_holder_does_not_count_and_enters_again_while_others_are_refused(redis_url):
    with holdfast.connect(redis_url) as hf, ThreadPoolExecutor(2) as pool:
        lock = hf.lock("x", max_waiters=1, reentrant=True)
        with lock:
            waiting = pool.submit(use_in_thread, lock)
            eventually(lambda: blocked(hf) == 1)
            assert pool.submit(use_in_thread, lock).result() == "refused"
            assert use_in_thread(lock) == "served"
            with pytest.raises(Misuse, match="wait for itself"):
                use_in_thread(hf.lock("x", max_waiters=1))
        assert waiting.result() == "served"


def test_a_holder_enters_again_from_an_event_loop_that_it_runs_while_others_are_refused(redis_url):
    async def use_in_task():
        return use_in_thread(lock)

    with holdfast.connect(redis_url) as hf, ThreadPoolExecutor(1) as pool:
        lock = hf.lock("x", max_waiters=1, reentrant=True)
        with lock:
            waiting = pool.submit(use_in_thread, lock)
            eventually(lambda: blocked(hf) == 1)
            assert asyncio.run(use_in_task()) == "served"
        assert waiting.result() == "served"


def test_a_decorated_function_is_bounded_for_each_name_and_skips_a_refusal(run):
    events = []

    async def scenario(hf, other):
        @hf.lock("item:{item}", max_waiters=1, on_busy="skip", timeout_s=60)
        async def sell(item):
            return item

        async with other.lock("item:tea"):
            waiting = asyncio.create_task(sell("tea"))
            await until(lambda: blocked(hf) == 1)
            assert [await sell("tea"), await sell("coffee")] == [None, "coffee"]
        assert await waiting == "tea"

    run(scenario, hooks=[events.append])
    assert [event.kind for event in events].count("refused") == 1


@pytest.mark.parametrize("kind", KINDS)
def test_a_caller_that_is_cancelled_or_times_out_frees_its_place(run, kind):
    async def scenario(hf, other):
        lock = KINDS[kind](hf, max_waiters=1)
        async with filler(other, kind):
            for steps in range(12):
                call = asyncio.create_task(use(lock))
                for _ in range(steps):
                    await asyncio.sleep(0)
                if steps == 11:
                    await until(lambda: blocked(hf) == 1)
                call.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await call
                assert not hf.session.waiters.lines
            with pytest.raises(AcquireTimeout, match="not free in time"):
                await lock.acquire(0.05)

    run(scenario)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # interrupted before the blocking API runs it
@pytest.mark.parametrize(("is_taken", "max_waiters"), [(False, 1), (True, 1), (True, None)])
def test_an_interrupt_at_any_place_leaves_no_waiter_and_no_holder(is_taken, max_waiters):
    def interrupt() -> None:
        raise KeyboardInterrupt

    url = f"memory://interrupted-{is_taken}-{max_waiters}"
    with holdfast.connect(url) as hf, holdfast.connect(url) as other:
        for place in itertools.count():
            name = f"x{place}"
            lock = hf.lock(name, max_waiters=max_waiters, timeout_s=0.005)
            with other.lock(name) if is_taken else contextlib.nullcontext():
                signal = SignalAt(place, interrupt)
                with contextlib.suppress(KeyboardInterrupt, AcquireTimeout), signal, lock:
                    pass
            assert not hf.session.waiters.lines, signal.where
            other.lock(name).acquire(30).release()
            if not signal.where:
                break
        assert place > 50


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_does_not_count_the_waiters_of_its_parent(redis_url):
    with holdfast.connect(redis_url) as hf, holdfast.connect(redis_url) as other, ThreadPoolExecutor(1) as pool:
        lock = hf.lock("x", max_waiters=1)
        with other.lock("x"):
            pool.submit(use_in_thread, lock)
            eventually(lambda: blocked(hf) == 1)
            if (child := os.fork()) == 0:
                try:
                    lock.acquire(0.05)
                except AcquireTimeout as error:
                    os._exit(isinstance(error, TooManyWaiters))
                finally:
                    os._exit(2)
            assert os.waitpid(child, 0)[1] == 0


def test_the_bound_holds_under_trio(redis_url):
    outcomes = []

    async def call(lock) -> None:
        outcomes.append(await use(lock))

    async def main() -> None:
        async with aio.connect(redis_url) as hf, trio.open_nursery() as nursery:
            lock = hf.lock("x", max_waiters=2)
            lease = await lock.acquire()
            for _ in range(10):
                nursery.start_soon(call, lock)
            with trio.fail_after(30):
                while len(outcomes) < 8:  # noqa: ASYNC110
                    await trio.sleep(0.002)
            await lease.release()

    trio.run(main)
    assert outcomes == ["refused"] * 8 + ["served"] * 2


def test_the_test_client_heeds_the_bound():
    async def main() -> None:
        async with testing.aio_client() as hf:
            lock = hf.lock("x", max_waiters=1)
            lease = await lock.acquire()
            calls = [asyncio.create_task(use(lock)) for _ in range(3)]
            await until(calls[2].done)
            await lease.release()
            assert await asyncio.gather(*calls) == ["served", "refused", "refused"]

    asyncio.run(main())


@pytest.mark.parametrize("bad", [0, -1, 1.0, True, "5"])
def test_a_bound_must_be_a_whole_number_from_one(bad):
    with holdfast.connect("memory://") as hf, pytest.raises(Misuse, match="max_waiters must be"):
        hf.lock("x", max_waiters=bad)


@pytest.mark.parametrize("strategy", [Poll(0.01), holdfast.Backoff(0.001, 0.01)], ids=["poll", "backoff"])
def test_heavy_callers_that_poll_do_not_get_a_light_caller_refused_while_there_is_room(run, strategy):
    async def scenario(hf, other):
        heavy = hf.semaphore("x", 6, weight=6, strategy=strategy, max_waiters=2)
        light = hf.semaphore("x", 6, strategy=strategy, max_waiters=2)
        async with other.semaphore("x", 6, weight=5):
            waiting = [asyncio.create_task(use(heavy)) for _ in range(2)]
            await until(lambda: blocked(hf) == 2)
            assert await use(heavy) == "refused"
            async with light:
                # Now there is no room, so the bound holds for light callers too.
                assert await asyncio.create_task(use(light)) == "refused"
        assert await asyncio.gather(*waiting) == ["served", "served"]

    run(scenario)


def test_light_callers_that_take_turns_to_ask_are_not_refused_for_heavy_ones_that_poll(run):
    async def scenario(hf, other):
        heavy = hf.semaphore("x", 200, weight=200, strategy=Poll(0.01))
        light = hf.semaphore("x", 200, max_waiters=2)
        hf.session.engine.capabilities = dataclasses.replace(hf.capabilities, long_queue=2)
        async with other.semaphore("x", 200):
            waiting = [asyncio.create_task(use(heavy)) for _ in range(2)]
            await until(lambda: blocked(hf) == 2)
            assert set(await asyncio.gather(*(use(light) for _ in range(100)))) == {"served"}
        await asyncio.gather(*waiting)

    run(scenario)
