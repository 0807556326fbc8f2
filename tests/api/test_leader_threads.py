"""A leader's job that is cancelled keeps its lease while its step in an executor runs."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from asgiref.sync import sync_to_async

import holdfast
from holdfast import aio
from holdfast.lab.servers import eventually
from tests.support.ledger import until

pytestmark = pytest.mark.live

WAYS = {
    "to_thread": asyncio.to_thread,
    "run_in_executor": lambda step: asyncio.get_running_loop().run_in_executor(None, step),
    "sync_to_async": lambda step: sync_to_async(step)(),
    "gather": lambda step: asyncio.gather(asyncio.to_thread(step)),
}


class Step:
    """Blocking work, which goes on until the test ends it."""

    def __init__(self):
        self.runs = 0
        self.may_end = threading.Event()
        self.leadership = None
        self.was_cancelled = False
        self.in_thread = asyncio.to_thread

    def __call__(self):
        self.runs += 1
        self.may_end.wait(60)

    async def job(self, leadership):
        self.leadership = leadership
        try:
            await self.in_thread(self)
        except asyncio.CancelledError:
            self.was_cancelled = True
            await asyncio.sleep(0)  # a clean-up
            raise

    def is_renewed(self):
        """Return a condition that is true once the lease has been renewed twice."""
        validity = self.leadership._claim_state.validity
        deadlines = set()
        return lambda: deadlines.add(validity.deadline) or len(deadlines) > 2


@pytest.fixture
def step():
    made = Step()
    yield made
    made.may_end.set()


@pytest.fixture
def seen(sqlite_url, monkeypatch):
    """The election as another process sees it."""
    monkeypatch.setattr("holdfast.core.claim_state.LEADERS_SHARE", 1 / 600)  # a lease outlasts a stall, yet renews soon
    with holdfast.connect(sqlite_url) as rival:
        yield rival.election("e")


async def serve(election, step):
    async with election.running(step.job):
        await asyncio.Event().wait()


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("verb", ["run", "running"])
def test_a_cancelled_job_resigns_only_after_its_thread(sqlite_url, seen, step, verb, way):
    step.in_thread = WAYS[way]

    async def main():
        async with aio.connect(sqlite_url) as hf:
            election = hf.election("e", ttl_s=60)
            caller = asyncio.create_task(election.run(step.job) if verb == "run" else serve(election, step))
            await until(lambda: step.runs)
            caller.cancel()
            await until(lambda: step.was_cancelled)
            await until(step.is_renewed())
            assert not caller.done()
            step.may_end.set()
            await asyncio.wait([caller])
            assert seen.campaign(timeout_s=0).predecessor.resigned

    asyncio.run(main())


def test_a_job_keeps_its_lease_when_asyncio_run_cancels_all_tasks(sqlite_url, seen, step):
    async def lead():
        async with aio.connect(sqlite_url) as hf:
            await serve(hf.election("e", ttl_s=60), step)

    async def main():
        leading = asyncio.create_task(lead())
        await until(lambda: step.runs or leading.done())

    with ThreadPoolExecutor() as pool:
        program = pool.submit(asyncio.run, main())
        try:
            eventually(lambda: step.was_cancelled)
            eventually(step.is_renewed())
        finally:
            step.may_end.set()
        program.result(60)
    assert seen.campaign(timeout_s=0).predecessor.resigned


@pytest.mark.slow
@pytest.mark.parametrize("then", ["the thread ends", "the client closes"])
def test_the_block_stops_waiting_after_one_ttl_but_the_lease_goes_on(sqlite_url, seen, step, caplog, then):
    async def main():
        async with aio.connect(sqlite_url) as hf:
            async with hf.election("e", ttl_s=5).running(step.job):
                await until(lambda: step.runs)
            assert "a thread of the job of election:e still runs after 5 s" in caplog.text
            await until(step.is_renewed())
            if then == "the thread ends":
                step.may_end.set()
                await until(lambda: seen.leader() is None)
        step.may_end.set()

    asyncio.run(main())
    has_resigned = then == "the thread ends"
    assert step.leadership.state == ("RELEASED" if has_resigned else "LOST")
    assert seen.campaign(timeout_s=60).predecessor.resigned == has_resigned


def test_a_job_that_has_lost_starts_again_only_after_its_thread(sqlite_url, step, monkeypatch):
    monkeypatch.setattr("holdfast._util.pauses.GrowingPause.jittered_s", lambda *_: 0.0)

    async def main():
        async with aio.connect(sqlite_url) as hf, hf.election("e").running(step.job):
            await until(lambda: step.runs)
            hf.session.registry.revoke(step.leadership._claim_state, "the test has taken it")
            await asyncio.sleep(0.3)
            assert step.runs == 1
            step.may_end.set()
            await until(lambda: step.runs == 2)

    asyncio.run(main())


@pytest.mark.parametrize("goes_on", [False, True])
def test_a_thread_that_the_jobs_own_timeout_has_given_up_keeps_no_lease(sqlite_url, seen, step, goes_on):
    async def job(leadership):
        try:
            async with asyncio.timeout(None) as limit:
                loop = asyncio.get_running_loop()
                await asyncio.to_thread(lambda: (loop.call_soon_threadsafe(limit.reschedule, 0), step()))
        except TimeoutError:
            step.was_cancelled = True
        if goes_on:
            await asyncio.Event().wait()

    async def main():
        async with aio.connect(sqlite_url) as hf:
            async with hf.election("e", ttl_s=5).running(job):
                await until(lambda: step.was_cancelled)
                await until(lambda: goes_on or seen.leader() is None)
            assert seen.leader() is None
            step.may_end.set()

    asyncio.run(main())
