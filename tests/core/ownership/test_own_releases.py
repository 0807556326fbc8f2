"""A release frees only its own acquisition, and work that runs at the same time is never inside together."""

import asyncio
import contextlib
import gc
import inspect
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import trio

import holdfast
from holdfast import AcquireTimeout, LeaseLost, Misuse, testing
from holdfast._clients import last_release
from holdfast._insides import call_stack, trio_blocks
from holdfast._runtime import trio_tasks
from holdfast.core.ownership import releasing
from tests.core.ownership.test_held_leases import apart, in_a_thread
from tests.programs.holding import PassingOn, blocking_with
from tests.support.apis import Api, go, held


@pytest.fixture
def hf() -> Iterator[Any]:
    with testing.client() as client:
        yield client


def is_free(hf: Any) -> bool:
    return (lease := hf.other().lock("x").try_acquire()) is not None and lease.release() is None


@pytest.mark.parametrize("sticky", [False, True])
@pytest.mark.parametrize("first", [0, 1])
def test_a_reentrant_lock_is_free_only_when_each_lease_is_released(api: Api, sticky: bool, first: int) -> None:
    async def scenario(hf: Any) -> None:
        lock, told = hf.lock("x", reentrant=True, sticky=sticky), []
        leases = [await go(lock.acquire()), await go(lock.acquire())]
        gone = leases.pop(first)
        for _ in range(2):
            await go(gone.release())
        gone.on_lost(lambda: told.append("lost"))
        with pytest.raises(LeaseLost):
            await go(hf.cell("x").open(gone))
        assert (gone.state, await go(gone.wait_lost())) == ("RELEASED", False)
        del gone
        gc.collect()
        await go(hf.clock.advance(30))
        assert (leases[0].state, told) == ("HELD", [])
        await go(lock.release())
        assert leases[0].state == "RELEASED"
        assert await go(hf.other().lock("x").acquire(timeout_s=20))

    api.run(scenario)


def test_the_end_of_a_block_that_has_acquired_its_lock_anew_can_be_repeated(
    hf: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An exit that is interrupted after it has found its lease looks for it again."""
    end_block = releasing.end_block
    monkeypatch.setattr(releasing, "end_block", lambda *args: end_block(*args) and end_block(*args))
    lock = hf.lock("x")
    with lock:
        lock.release()
        lease = lock.acquire()
    assert lease.state == "RELEASED"


def test_a_second_permit_beside_one_that_is_held_gives_no_warning(hf: Any, caplog: pytest.LogCaptureFixture) -> None:
    semaphore = hf.semaphore("x", 2)
    leases = [semaphore.acquire(), semaphore.acquire()]
    assert all(lease.is_held for lease in leases)
    assert not caplog.text


def test_a_lease_that_another_acquisition_shares_cannot_be_detached(hf: Any) -> None:
    lock = hf.lock("x", reentrant=True)
    with lock as outer:
        with lock as inner, pytest.raises(Misuse, match="acquired several times"):
            inner.detach()
        assert hf.other().attach(outer.detach()).is_held
    assert not is_free(hf)


def test_a_release_from_elsewhere_that_could_mean_two_acquisitions_frees_neither(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", max_hold_s=10)
        await apart(api, lock.acquire)
        await go(hf.clock.advance(11))
        await apart(api, lock.acquire)
        with pytest.raises(Misuse, match="any of 2 acquisitions"):
            await go(lock.release())
        assert await go(hf.other().lock("x").try_acquire()) is None
        await go(lock.release())
        assert await go(hf.other().lock("x").try_acquire())

    api.run(scenario)


def test_a_late_release_in_the_same_thread_is_for_the_lease_that_was_lost(hf: Any) -> None:
    permits = hf.semaphore("x", 2)
    first, second = permits.acquire(), permits.acquire()
    second.lose()
    with pytest.raises(LeaseLost):
        permits.release()
    assert first.is_held


def test_a_stack_that_is_closed_late_and_elsewhere_leaves_the_next_holder_alone(hf: Any) -> None:
    lock, stack = hf.lock("x", max_hold_s=10), contextlib.ExitStack()
    in_a_thread(lambda: stack.enter_context(lock))
    hf.clock.advance(11)
    with lock as lease:
        with pytest.raises(LeaseLost):
            stack.close()
        assert lease.is_held


def test_stacks_and_blocks_of_one_semaphore_end_their_own_permits_in_any_order(hf: Any) -> None:
    permits, entered, pushed = hf.semaphore("x", 4), contextlib.ExitStack(), contextlib.ExitStack()
    leases = [entered.enter_context(permits), permits.__enter__()]
    pushed.push(permits)
    with permits as lease:
        leases.append(lease)
        entered.close()
        assert [one.is_held for one in leases] == [False, True, True]
        pushed.close()
        assert [one.is_held for one in leases] == [False, False, True]


def test_a_generator_that_the_collector_closes_releases_its_own_permit(hf: Any) -> None:
    def steps(cycle: list[Any]) -> Iterator[Any]:
        with permits as lease:
            yield lease

    permits, cycle = hf.semaphore("x", 2), []
    cycle.append(steps(cycle))
    collected = next(cycle[0])
    with permits as lease:
        del cycle
        gc.collect()
        assert (collected.state, lease.state) == ("RELEASED", "HELD")


def test_a_stray_release_leaves_alone_what_running_work_is_known_to_use(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock, leases = hf.lock("x"), []

        async def stray() -> None:
            with pytest.raises(Misuse):
                await go(lock.release())

        if api.name == "sync":
            in_a_thread(lambda: leases.append(lock.acquire()))
        else:
            leases.append(await asyncio.create_task(lock.acquire()))
            await asyncio.create_task(stray())
        async with held(leases[0]):
            await (asyncio.to_thread(asyncio.run, stray()) if api.name == "sync" else asyncio.create_task(stray()))
            assert leases[0].is_held

    api.run(scenario)


def test_a_lease_that_has_run_out_unnoticed_is_lost_at_close_and_its_holder_is_told() -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            lease, told = await hf.lock("x").acquire(), asyncio.Event()
            lease.on_lost(told.set)
            lease._claim_state.validity.deadline = hf.clock.now()  # as if the loop had been blocked until then
        await told.wait()
        assert lease.state == "LOST"

    asyncio.run(main())


def test_the_inner_blocks_of_a_reentrant_lock_leave_nothing_behind() -> None:
    async def main() -> None:
        async with testing.aio_client() as hf, hf.lock("x", reentrant=True) as outer:
            for _ in range(20):
                async with hf.lock("x", reentrant=True):
                    pass
            assert len(outer._claim_state.on_lost) == 1

    asyncio.run(main())


def test_a_stack_that_is_dropped_releases_nothing(hf: Any) -> None:
    with contextlib.ExitStack() as stack:
        lease = stack.enter_context(hf.lock("x"))
        stack.pop_all()
    gc.collect()
    assert lease.is_held


def test_the_call_and_not_the_task_that_awaits_it_decides_what_is_released() -> None:
    async def use(permits: Any, steps: int) -> None:
        lease = await asyncio.create_task(permits.acquire())
        for _ in range(steps):
            await asyncio.sleep(0)
        assert lease.is_held
        await asyncio.shield(permits.release())
        assert lease.state == "RELEASED"

    async def main() -> None:
        async with testing.aio_client() as hf:
            permits = hf.semaphore("x", 3)
            await asyncio.gather(use(permits, 30), use(permits, 10), use(permits, 20))
            assert all(map(inspect.iscoroutinefunction, (permits.acquire, permits.release, type(permits).release)))
            too_early = permits.release()
            lease = await asyncio.create_task(permits.acquire())
            with pytest.raises(Misuse):
                await too_early
            assert lease.is_held

    asyncio.run(main())


@pytest.mark.parametrize("holder", ["task", "thread"])
def test_the_tasks_under_a_blocking_reentrant_lock_are_never_inside_together(hf: Any, holder: str) -> None:
    lock = hf.lock("x", reentrant=True)

    async def child() -> bool:
        lease = lock.try_acquire()
        await asyncio.sleep(0)
        return lease is not None and lease.release() is None

    async def main() -> list[bool]:
        with lock if holder == "task" else contextlib.nullcontext():
            return await asyncio.gather(child(), child(), child())

    with lock if holder == "thread" else contextlib.nullcontext():
        assert asyncio.run(main()) == [holder == "thread", False, False]


def test_a_marked_work_enters_its_own_lock_and_that_of_its_thread_but_not_the_last_works(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        always, job = hf.lock("always", reentrant=True), hf.lock("job", reentrant=True)
        await go(always.acquire())
        entered = []
        for _ in range(2):
            with holdfast.work():
                entered += [await go(one.try_acquire()) is not None for one in (always, job, job)]
                await go(always.release())
        assert entered == [True, True, True, True, False, False]

    api.run(scenario)


@pytest.mark.parametrize("options", [{}, {"sticky": True}])
def test_a_plain_lock_notes_only_the_frame_of_its_statement(
    api: Api, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any]
) -> None:
    looks: list[str] = []

    def audit(frame: Any, event: str, called: Any) -> None:
        is_look = event == "c_call" and called in (sys._getframe, sys._current_frames, sys.getrefcount)
        is_call = event == "call" and frame.f_code.co_filename == call_stack.__file__
        if is_call or (is_look and "holdfast" in frame.f_globals["__name__"]):
            looks.append(frame.f_code.co_name)

    async def scenario(hf: Any) -> None:
        lock, before = hf.lock("x", **options), sys.getprofile()
        await go((await go(lock.acquire())).release())
        sys.setprofile(audit)
        try:
            if hasattr(lock, "__aenter__"):
                async with lock:
                    pass
            else:
                with lock:
                    pass
            await go(lock.acquire())
            await go(lock.release())
        finally:
            sys.setprofile(before)

    api.run(scenario)
    assert looks == ["site_of_lookup"] * 2  # its call, and its one look


def test_a_plain_block_inside_that_of_a_wrapper_is_still_a_statement(hf: Any) -> None:
    permits = hf.semaphore("x", 2)
    with PassingOn(permits), permits:
        wrapped, plain = hf.session.held_leases.acquisitions("1 semaphore:x")
        assert (wrapped.is_in_statement, plain.is_in_statement, plain.block.is_guarded) == (False, True, True)


def test_a_producer_never_searches_the_heap(hf: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """A list of all objects would make `tuple()` fail in other threads."""

    def produce() -> None:
        for _ in blocking_with(lock):
            with pytest.raises(AcquireTimeout):
                lock.acquire(timeout_s=1)

    lock = hf.lock("x")
    monkeypatch.delattr(gc, "get_objects")
    monkeypatch.delattr(gc, "get_referrers")
    produce()


def test_a_trio_without_the_private_names_still_cancels_a_block(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        assert trio_blocks.canceller_type() is trio_blocks.TreeCanceller
        monkeypatch.setattr(trio_tasks, "canceller_type", lambda: trio_blocks.ScopeCanceller)
        async with holdfast.aio.connect("memory://") as hf:
            with pytest.raises(LeaseLost):
                async with hf.lock("x", max_hold_s=0.01):
                    await trio.sleep_forever()

    trio.run(main)


def test_a_block_does_not_ignore_on_busy(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        began = hf.clock.now()
        async with held(hf.other().lock("x")):
            with pytest.raises(AcquireTimeout):
                async with held(hf.lock("x", on_busy="raise")):
                    pass
        assert hf.clock.now() == began
        with pytest.warns(RuntimeWarning, match="cannot skip a block"):
            async with held(hf.lock("x", on_busy="skip")) as lease:
                assert lease.is_held

    api.run(scenario)


def test_close_under_another_threads_work_is_a_loss_also_without_a_callback() -> None:
    with ThreadPoolExecutor(1) as pool:
        with holdfast.connect("memory://") as hf:
            own, others = hf.lock("own").acquire(), pool.submit(hf.lock("x").acquire).result()
        assert (own.state, others.state) == ("RELEASED", "LOST")
        with pytest.raises(LeaseLost, match="its client was closed"):
            others.release()


def test_aclose_cancels_the_blocks_of_other_tasks_and_lets_their_callbacks_finish_before_it_releases() -> None:
    async def main() -> None:
        hf, other = (holdfast.aio.connect("memory://closing") for _ in range(2))
        inside, seen = asyncio.Event(), []

        async def told() -> None:
            seen.append(await other.lock("x").try_acquire())

        async def work() -> None:
            async with hf.lock("x") as lease:
                lease.on_lost(told)
                inside.set()
                await asyncio.Event().wait()

        working = asyncio.create_task(work())
        await inside.wait()
        await hf.aclose()
        with pytest.raises(LeaseLost, match="its client was closed"):
            await working
        assert seen == [None]
        assert await other.lock("x").try_acquire()
        await other.aclose()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(last_release, "TELL_S", 60.0)
        asyncio.run(main())


def test_a_release_that_was_cancelled_before_it_began_can_be_repeated() -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x")
        lease = await lock.acquire()
        (task := asyncio.ensure_future(lock.release())).cancel()
        await asyncio.wait([task])
        assert lease.is_held
        await lock.release()
        assert lease.state == "RELEASED"

    Api("aio").run(scenario)


def test_a_second_release_does_not_free_the_lease_that_an_ended_thread_has_handed_on(hf: Any) -> None:
    lock = hf.lock("x")
    lock.acquire()
    lock.release()
    with ThreadPoolExecutor(1) as pool:
        lease = pool.submit(lock.acquire).result()
    with pytest.raises(Misuse, match="does not hold"):
        lock.release()
    assert lease.is_held


def test_the_lock_of_a_dropped_asynchronous_generator_is_waited_for() -> None:
    async def scenario(hf: Any) -> None:
        async def rows() -> Any:
            async with hf.lock("x"):
                yield 1
                yield 2

        async for _ in rows():
            break
        async with hf.lock("x") as lease:
            assert lease.is_held

    Api("aio").run(scenario)


def test_generators_inside_the_block_of_a_reentrant_lock_all_get_in(hf: Any) -> None:
    lock = hf.lock("x", reentrant=True, timeout_s=1)

    def rows() -> Iterator[int]:
        with lock:
            yield from (1, 2)

    with lock:
        assert list(zip(rows(), rows(), strict=True)) == [(1, 1), (2, 2)]
    assert is_free(hf)
