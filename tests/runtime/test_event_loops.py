"""One asyncio client on several event loops, at the same time in threads, and one after another."""

import asyncio
import gc
import os
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import anyio
import pytest
import trio

import holdfast
from holdfast import LeaseLost, Misuse, aio
from holdfast.lab.servers import eventually
from tests.support.engines import SHARED
from tests.support.observer import Observer

pytestmark = pytest.mark.live

unclosed = pytest.mark.filterwarnings("ignore::ResourceWarning")
"""Of what a loop leaves behind that ends without aclose()."""


@pytest.fixture
def hf(url: str) -> Iterator[aio.Client]:
    client = aio.connect(url)
    yield client
    client._live.clear()
    gc.collect()  # here, where such warnings are left alone


async def count(hf: aio.Client, times: int) -> list[int]:
    """Count up a cell under its lock; what was seen there."""
    seen: list[int] = []
    for _ in range(times):
        async with hf.lock("x", timeout_s=30) as lease:
            opened = await hf.cell("count").open(lease)
            seen.append(int(opened.value or 0))
            await asyncio.sleep(0.001)
            await opened.put(str(seen[-1] + 1).encode())
    return seen


def test_tasks_of_two_loops_take_turns(hf: aio.Client) -> None:
    both_done = threading.Barrier(2)

    async def main() -> list[int]:
        seen = await asyncio.gather(*(count(hf, 5) for _ in range(4)))
        await asyncio.to_thread(both_done.wait, 40)
        await hf.aclose()  # this loop's part
        return [number for one in seen for number in one]

    with ThreadPoolExecutor(2) as pool:
        seen = [*pool.map(lambda _: asyncio.run(main()), range(2))]
    assert sorted(seen[0] + seen[1]) == list(range(40))


@unclosed
def test_a_release_on_one_loop_wakes_the_waiter_on_another(
    hf: aio.Client, url: str, observer: Callable[[str], Observer]
) -> None:
    view = observer(url)
    held = threading.Event()

    async def holder() -> None:
        async with hf.lock("x", ttl_s=600):
            held.set()
            await asyncio.to_thread(eventually, lambda: view.waiters("x") == 1)

    async def waiter() -> None:
        async with hf.lock("x", ttl_s=600, timeout_s=60):  # less than a third of the lease: it has to be told
            pass

    with ThreadPoolExecutor(2) as pool:
        holding = pool.submit(asyncio.run, holder())
        assert held.wait(60)
        pool.submit(asyncio.run, waiter()).result()
        holding.result()


@unclosed
def test_loops_that_come_and_go_in_many_threads_at_once_share_a_client(hf: aio.Client) -> None:
    with ThreadPoolExecutor(6) as pool:
        jobs = [pool.submit(asyncio.run, count(hf, 2)) for _ in range(30)]
        seen = [number for job in jobs for number in job.result()]
    assert sorted(seen) == list(range(60))


@unclosed
@pytest.mark.skipif(sys.platform != "linux", reason="counts descriptors in /proc")
def test_a_client_of_many_short_loops_keeps_nothing_open_of_those_that_ended(hf: aio.Client) -> None:

    def descriptors() -> int:
        gc.collect()
        return len(os.listdir("/proc/self/fd"))

    asyncio.run(count(hf, 1))
    before = descriptors()
    for number in range(40):
        asyncio.run(count(hf, 1))
        if number % 10 == 0:  # SQLite itself keeps as many as were open at a time, and uses them again
            gc.collect()
    eventually(lambda: descriptors() <= before + 15)


@pytest.mark.quick_on("redis")
@unclosed
def test_a_lease_is_lost_with_its_event_loop_and_the_next_loop_gets_the_lock(
    hf: aio.Client, url: str, observer: Callable[[str], Observer]
) -> None:
    view = observer(url)
    kept: list[Any] = []

    async def hold() -> None:
        kept.append(await hf.lock("x", ttl_s=1.0).acquire())

    async def enter() -> int:
        with pytest.raises(LeaseLost):
            await kept[0].release()
        async with hf.lock("x", ttl_s=60, timeout_s=60) as lease:
            return lease.token

    asyncio.run(hold())
    eventually(lambda: kept[0].state == "LOST")  # nobody renews it any more
    assert asyncio.run(enter()) > kept[0].token
    assert view.claims("x") == ()


@unclosed
def test_a_loop_that_ends_while_it_waits_leaves_no_place_in_the_queue(
    hf: aio.Client, url: str, observer: Callable[[str], Observer]
) -> None:
    view = observer(url)

    async def main() -> None:
        waiting = asyncio.create_task(hf.lock("x").acquire())
        await asyncio.to_thread(eventually, lambda: view.waiters("x") == 1)
        assert not waiting.done()

    with holdfast.connect(url) as other, other.lock("x"):
        asyncio.run(main())  # cancels the task that waits
        assert view.waiters("x") == 0


def watcher_ends(others: list[threading.Thread]) -> None:
    eventually(lambda: all(one in others or one.name != "holdfast-stranded" for one in threading.enumerate()))


@pytest.mark.quick_on("postgres")
@unclosed
@pytest.mark.parametrize("engine", SHARED)
def test_a_lease_from_one_loop_is_used_and_released_in_the_next(
    engine: str, request: pytest.FixtureRequest, observer: Callable[[str], Observer]
) -> None:
    url = request.getfixturevalue(f"{engine}_url")
    hf, before = aio.connect(url, patience_s=30), threading.enumerate()

    async def begin() -> tuple[Any, Any]:
        lease = await hf.lock("x").acquire()
        return lease, await hf.cell("c").open(lease)

    async def end(lease: Any, opened: Any) -> None:
        await hf.ping()
        with pytest.raises(Misuse, match="another event loop"):
            await lease.wait_lost(0.01)
        await opened.put(b"later")
        await lease.release()
        await hf.aclose()

    asyncio.run(end(*asyncio.run(begin())))
    assert observer(url).claims("x") == ()
    watcher_ends(before)
    gc.collect()


@unclosed
@pytest.mark.parametrize("library", ["asyncio", "trio"])
def test_leases_that_end_with_their_loop_tell_their_holders_and_the_log(
    hf: aio.Client, library: str, caplog: pytest.LogCaptureFixture
) -> None:
    told: list[str] = []
    before = threading.enumerate()

    async def hold() -> None:
        for lease in (
            await hf.lock("x", ttl_s=2).acquire(),
            await hf.group("g").join(ttl_s=2),
            await hf.election("e", ttl_s=2).campaign(),
        ):
            lease.on_lost(lambda name=lease.name: told.append(name))
        await hf.partitions("p", 2, ttl_s=2).join()

    asyncio.run(hold()) if library == "asyncio" else trio.run(hold)
    eventually(lambda: sorted(told) == ["e", "g", "x"])
    eventually(lambda: "the event loop that acquired it has ended" in caplog.text)
    watcher_ends(before)


def test_a_cancelled_scope_of_anyio_waits_for_the_clean_up_without_spinning() -> None:
    hf = aio.connect("memory://")

    async def main() -> None:
        with anyio.CancelScope() as scope:
            scope.cancel()
            await hf.session.runtime.shield(asyncio.sleep(0.1), 60)
        await hf.aclose()

    with mock.patch("asyncio.wait", wraps=asyncio.wait) as wait:
        anyio.run(main)
    assert wait.call_count == 1


@pytest.mark.quick_on("redis")
def test_a_client_that_is_closed_in_a_cancelled_scope_of_anyio_releases_its_leases(
    url: str, observer: Callable[[str], Observer]
) -> None:
    async def main() -> None:
        with anyio.CancelScope() as scope:
            async with aio.connect(url) as hf:
                for number in range(300):
                    await hf.lock(f"x{number}", ttl_s=600).acquire()
                scope.cancel()

    anyio.run(main)
    assert observer(url).claims("x0") == observer(url).claims("x299") == ()
