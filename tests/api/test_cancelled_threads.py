"""A cancellation stops no thread, so neither a partition nor the lock of a closing client moves while one works."""

import asyncio
import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast import aio
from holdfast.lab.servers import eventually
from tests.support.ledger import until

pytestmark = pytest.mark.live


class Step:
    """Blocking work, which goes on until the test ends it."""

    def __init__(self):
        self.has_begun = threading.Event()
        self.may_end = threading.Event()
        self.was_cancelled = False

    def __call__(self):
        self.has_begun.set()
        self.may_end.wait(60)

    async def in_thread(self, *_):
        try:
            await asyncio.to_thread(self)
        except asyncio.CancelledError:
            self.was_cancelled = True
            raise


@pytest.fixture
def step():
    made = Step()
    yield made
    made.may_end.set()


@contextlib.asynccontextmanager
async def nested(*locks):
    async with contextlib.AsyncExitStack() as stack:
        for lock in locks:
            await stack.enter_async_context(lock)
        yield


BLOCKS = {
    "a lock": (["x"], lambda hf: hf.lock("x", ttl_s=600)),
    "a sticky lock": (["x"], lambda hf: hf.lock("x", ttl_s=600, sticky=True)),
    "a reentrant lock": (["x"], lambda hf: nested(*[hf.lock("x", ttl_s=600, reentrant=True)] * 2)),
    "nested locks": (["x", "y"], lambda hf: nested(hf.lock("x", ttl_s=600), hf.lock("y", ttl_s=600))),
    "a set of locks": (["x", "y"], lambda hf: hf.locks(["x", "y"], ttl_s=600)),
}


async def hold(block, step):
    with contextlib.suppress(holdfast.LeaseLost):
        async with block:
            await step.in_thread()


@pytest.mark.parametrize("kind", BLOCKS)
def test_aclose_keeps_a_lock_whose_block_awaits_a_thread(redis_url, observer, step, kind):
    names, block_of = BLOCKS[kind]
    view = observer(redis_url)

    async def main():
        hf = aio.connect(redis_url)
        holder = asyncio.create_task(hold(block_of(hf), step))
        await until(step.has_begun.is_set)
        await hf.aclose()
        await holder
        step.may_end.set()

    asyncio.run(main())
    assert step.was_cancelled
    assert all(view.holders(name) for name in names)


def test_aclose_releases_a_lock_whose_thread_ends_in_time(redis_url, observer, step, monkeypatch):
    monkeypatch.setattr("holdfast._clients.last_release.TELL_S", 60)

    async def main():
        hf = aio.connect(redis_url)
        holder = asyncio.create_task(hold(hf.lock("x", ttl_s=600), step))
        holder.add_done_callback(lambda _: step.may_end.set())
        await until(step.has_begun.is_set)
        await hf.aclose()

    asyncio.run(main())
    assert not observer(redis_url).holders("x")


def end_amid_work(url, step, **callbacks):
    """Run a member until ``step`` has begun, and then have `asyncio.run` cancel all tasks."""

    async def serve():
        async with aio.connect(url) as hf, await hf.partitions("p", count=1, ttl_s=600).join(**callbacks):
            await asyncio.Event().wait()

    async def main():
        serving = asyncio.create_task(serve())
        await until(lambda: step.has_begun.is_set() or serving.done())

    asyncio.run(main())


def test_a_cancelled_callback_keeps_its_partition_until_its_thread_ends(redis_url, observer, step):
    view = observer(redis_url)
    with ThreadPoolExecutor() as pool:
        program = pool.submit(end_amid_work, redis_url, step, on_assigned=step.in_thread)
        try:
            eventually(lambda: step.was_cancelled)
            time.sleep(0.5)  # time for a wrong release
            assert view.holders("p/0", "partition")
        finally:
            step.may_end.set()
        program.result()
    assert not view.holders("p/0", "partition")


def test_a_partition_expires_if_on_revoked_ends_with_the_cancellation_of_all_tasks(redis_url, observer, step):
    workers = {}

    def start(partition, _):
        workers[partition] = asyncio.create_task(step.in_thread())

    async def stop(partition):
        step.may_end.set()  # holdfast cannot know this
        await workers.pop(partition)

    end_amid_work(redis_url, step, on_assigned=start, on_revoked=stop)
    assert not workers
    assert observer(redis_url).holders("p/0", "partition")


def test_a_partition_moves_if_on_revoked_awaits_a_worker_that_it_has_cancelled(redis_url, observer):
    workers = {}

    def start(partition, _):
        workers[partition] = asyncio.create_task(asyncio.Event().wait())

    async def stop(partition):
        workers[partition].cancel()
        await workers[partition]

    async def main():
        async with aio.connect(redis_url) as hf:
            partitions = hf.partitions("p", count=1, ttl_s=600)
            async with await partitions.join(on_assigned=start, on_revoked=stop):
                await until(lambda: workers)

    asyncio.run(main())
    assert not observer(redis_url).holders("p/0", "partition")
