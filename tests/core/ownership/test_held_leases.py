"""A lease is held until it is released or lost, or its client is closed. After that, nothing of it is left."""

import asyncio
import gc
import threading
import weakref
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest
import trio

from holdfast import LeaseLost, Misuse, aio, sync, testing
from holdfast.engines.memory import MemoryEngine
from tests.support.apis import Api, go, held


def stands(hf: Any, address: str) -> int:
    """Return how many claims the engine has there."""
    return len(hf.engine.queues[address].claims) if address in hf.engine.queues else 0


async def attach(hf: Any) -> Any:
    text = await go((await go(hf.other().lock("x").acquire())).detach())
    return await go(hf.attach(text))


CALLS: dict[str, tuple[str, Callable[[Any], Any]]] = {
    "acquire": ("lock:x", lambda hf: hf.lock("x").acquire()),
    "try_acquire": ("lock:x", lambda hf: hf.lock("x").try_acquire()),
    "sticky": ("lock:x", lambda hf: hf.lock("x", sticky=True).acquire()),
    "reentrant": ("lock:x", lambda hf: hf.lock("x", reentrant=True).acquire()),
    "permit": ("semaphore:x", lambda hf: hf.semaphore("x", 2).acquire()),
    "read": ("rwlock:x", lambda hf: hf.rwlock("x").read().acquire()),
    "write": ("rwlock:x", lambda hf: hf.rwlock("x").write().acquire()),
    "attach": ("lock:x", attach),
    "campaign": ("election:x", lambda hf: hf.election("x").campaign()),
    "join a group": ("group:x", lambda hf: hf.group("x").join()),
    "join partitions": ("partition:x/0", lambda hf: hf.partitions("x", 1).join()),
}


@pytest.mark.parametrize("call", CALLS)
def test_a_lease_stays_held_although_the_caller_drops_its_object(api: Api, call: str) -> None:
    address, take = CALLS[call]

    async def scenario(hf: Any) -> None:
        await (attach(hf) if take is attach else go(take(hf)))
        for _ in range(4):
            gc.collect()
            await go(hf.clock.advance(10))
            assert stands(hf, address) == 1

    api.run(scenario)


# -- the end of a thread or task


def in_a_thread(call: Callable[[], Any]) -> None:
    """Run it in a thread that ends with it, and drop what it gives."""
    thread = threading.Thread(target=call)
    thread.start()
    thread.join()


async def apart(api: Api, call: Callable[[], Any]) -> None:
    """Run it in a thread or task of its own that has ended by then, and drop what it gives."""

    async def in_a_task() -> None:
        await call()

    if api.name == "sync":
        in_a_thread(call)
    else:
        await asyncio.create_task(in_a_task())
    gc.collect()


@pytest.mark.parametrize("call", [call for call in CALLS if call != "attach"])
def test_a_lease_stays_held_although_its_thread_or_task_has_ended(api: Api, call: str) -> None:
    address, take = CALLS[call]

    async def scenario(hf: Any) -> None:
        await apart(api, lambda: take(hf))
        await go(hf.clock.advance(40))
        assert stands(hf, address) == 1

    api.run(scenario)


def test_on_trio_it_stands_as_well() -> None:
    async def main() -> None:
        async with aio.connect("memory://") as hf:
            async with trio.open_nursery() as nursery:
                for call in (hf.lock("x").acquire, hf.election("e").campaign, hf.group("g").join):
                    nursery.start_soon(call)
            gc.collect()
            await trio.sleep(0.05)
            assert await hf.lock("x").try_acquire() is None
            assert await hf.election("e").leader() is not None
            assert len(await hf.group("g").members()) == 1
            await hf.lock("x").release()
            async with hf.lock("x"):
                pass

    trio.run(main)


@pytest.mark.parametrize("options", [{}, {"sticky": True}, {"reentrant": True}])
def test_any_thread_or_task_may_release_the_lock_of_an_ended_one(api: Api, options: dict[str, Any]) -> None:
    """As after ``asyncio.wait_for(lock.acquire(), 5)``, which is a task of its own before Python 3.12."""

    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", **options)
        for _ in range(3):
            await apart(api, lock.acquire)
            assert await go(hf.other().lock("x").try_acquire()) is None
            await go(lock.release())
            with pytest.raises(Misuse, match="does not hold lock:x"):
                await go(lock.release())
        async with held(lock):
            pass

    api.run(scenario)


@pytest.mark.parametrize("sticky", [False, True])
def test_people_are_told_who_keeps_others_waiting_though_its_thread_or_task_has_ended(
    api: Api, caplog: pytest.LogCaptureFixture, sticky: bool
) -> None:
    async def scenario(hf: Any) -> None:
        await apart(api, hf.lock("x", sticky=sticky).acquire)
        await go(hf.clock.advance(60))
        assert "others wait" not in caplog.text
        assert await go(hf.other().lock("x").try_acquire()) is None
        await go(hf.clock.advance(60))
        assert caplog.text.count("others wait for lock:x") == 1
        await go(hf.lock("x").release())

    api.run(scenario)


@pytest.mark.parametrize("sticky", [False, True])
def test_a_lease_that_an_ended_thread_or_task_has_passed_on_to_a_block_is_not_reported(
    api: Api, caplog: pytest.LogCaptureFixture, sticky: bool
) -> None:
    async def scenario(hf: Any) -> None:
        lock, leases = hf.lock("x", sticky=sticky), list[Any]()
        if api.name == "sync":
            in_a_thread(lambda: leases.append(lock.acquire()))
        else:
            leases += await asyncio.gather(lock.acquire())
        async with held(leases[0]):
            assert await go(hf.other().lock("x").try_acquire()) is None
            await go(hf.clock.advance(60))
        assert "others wait" not in caplog.text

    api.run(scenario)


def test_a_generator_that_has_outlived_its_thread_is_not_reported(caplog: pytest.LogCaptureFixture) -> None:
    def steps() -> Generator[None]:
        with hf.lock("x"):
            yield

    with testing.client() as hf:
        running = steps()
        in_a_thread(running.__next__)
        assert hf.other().lock("x").try_acquire() is None
        hf.clock.advance(60)
        running.close()
    assert not caplog.text


# -- blocks that end elsewhere


@contextmanager
def permit(semaphore: sync.Lock) -> Generator[sync.Lease]:
    with semaphore as lease:
        yield lease


def test_a_block_may_end_in_another_thread_than_it_began_in() -> None:
    """As that of a generator does which a web framework runs in its pool of threads."""
    engine = MemoryEngine()
    with sync.Client(engine) as hf, ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
        blocks = [permit(hf.semaphore("x", 2)) for _ in range(2)]
        leases = [pool.submit(block.__enter__).result() for pool, block in zip((first, second), blocks, strict=True)]
        second.submit(blocks[0].__exit__, None, None, None).result()
        assert [lease.state for lease in leases] == ["RELEASED", "HELD"]
        first.submit(blocks[1].__exit__, None, None, None).result()
        assert not engine.queues
        for pool in (first, second):
            with pytest.raises(Misuse, match="does not hold semaphore:x"):
                pool.submit(hf.semaphore("x", 2).release).result()


def test_a_block_may_end_in_another_task_than_it_began_in() -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            lock = hf.lock("x")
            await asyncio.create_task(lock.__aenter__())
            await asyncio.create_task(lock.__aexit__(None, None, None))
            assert not hf.engine.queues

    asyncio.run(main())


def test_a_task_that_somebody_keeps_has_ended_all_the_same() -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            lock = hf.lock("x")
            taking = asyncio.create_task(lock.acquire())
            await taking
            await lock.release()
            assert taking.result().state == "RELEASED"

    asyncio.run(main())


def test_the_end_of_a_block_that_was_given_back_within_releases_no_other_threads_lock() -> None:
    with sync.Client(MemoryEngine()) as hf, ThreadPoolExecutor(1) as pool:
        lock = hf.lock("x")
        lock.__enter__()
        lock.release()
        theirs = pool.submit(lock.__enter__).result()
        with pytest.raises(Misuse, match="does not hold lock:x"):
            lock.__exit__(None, None, None)
        assert theirs.is_held
        pool.submit(lock.__exit__, None, None, None).result()


def test_a_late_release_of_a_lost_lock_does_not_free_the_next_holder() -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            lock = hf.lock("x", ttl_s=3, renew=False)
            await lock.acquire()
            await hf.clock.advance(5)
            release = asyncio.Event()

            async def hold() -> None:
                async with hf.lock("x"):
                    await release.wait()

            theirs = asyncio.create_task(hold())
            await hf.clock.advance(0)
            with pytest.raises(LeaseLost):
                await lock.release()
            with pytest.raises(Misuse):
                await lock.release()
            assert stands(hf, "lock:x") == 1
            release.set()
            await theirs

    asyncio.run(main())


# -- what stays behind


ENDS: dict[str, Callable[[Any, Any], Any]] = {
    "released": lambda hf, lease: lease.release(),
    "lost": lambda hf, lease: hf.engine.queues.clear(),  # the next renewal tells
    "detached": lambda hf, lease: lease.detach(),
}


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("kind", ["lock", "sticky", "permit", "reentrant"])
def test_nothing_stays_of_leases_that_ended(api: Api, kind: str, end: str) -> None:
    if (kind, end) == ("sticky", "detached"):
        return

    def lock(hf: Any, number: int) -> Any:
        if kind == "permit":
            return hf.semaphore(f"x{number}", 2)
        return hf.lock(f"x{number}", **({} if kind == "lock" else {kind: True}))

    async def scenario(hf: Any) -> None:
        leases: list[weakref.ref[Any]] = []
        for number in range(40):
            lease = await go(lock(hf, number).acquire())
            leases.append(weakref.ref(lease))
            await go(ENDS[end](hf, lease))
            del lease
        await go(hf.clock.advance(10))
        gc.collect()
        left = sum(lease() is not None for lease in leases)
        assert left <= (16 if end == "lost" else 0)
        if end == "lost":  # the last are remembered, for those who release them by the lock object
            with pytest.raises(LeaseLost):
                await go(lock(hf, 39).release())
        else:
            await go(lock(hf, 39).release())
        with pytest.raises(Misuse):
            await go(lock(hf, 39).release())

    api.run(scenario)


def test_nothing_stays_of_leases_that_another_thread_released() -> None:
    with sync.Client(MemoryEngine()) as hf, ThreadPoolExecutor(1) as pool:
        leases = [hf.lock(f"x{number}").acquire() for number in range(40)]
        known = [weakref.ref(lease) for lease in leases]
        while leases:
            pool.submit(leases.pop().release).result()
        gc.collect()
        assert not [lease for lease in known if lease() is not None]


def test_a_reentrant_lock_that_is_taken_again_and_again_grows_no_list(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", reentrant=True)
        lease = await go(lock.acquire())
        for _ in range(40):
            await go(lock.acquire())
            await go(lock.release())
        assert len(lease._claim_state.watchers) == 1
        await go(lock.release())
        assert not hf.engine.queues

    api.run(scenario)


def test_a_health_view_that_was_thrown_away_looks_no_more(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        health = await go(hf.group("g").health())
        assert hf.session.turnstile_watchers
        del health
        await go(hf.clock.advance(1))
        assert not hf.session.turnstile_watchers

    api.run(scenario)


def test_a_block_on_trio_leaves_its_cancel_scope_although_its_lock_was_released_by_hand() -> None:
    async def main() -> None:
        async with aio.Client(MemoryEngine()) as hf:
            lock = hf.lock("x")
            with trio.CancelScope():  # trio raises at its end if a scope within it is still open
                async with lock:
                    await lock.release()
                    await lock.acquire()

    trio.run(main)
