"""What callers of `once` see among many duplicates, in a transaction, and when a lease is lost. The time is virtual."""

import asyncio
from types import SimpleNamespace

import pytest

from holdfast import AcquireTimeout, LeaseLost, Misuse
from holdfast.core.once import KeyRun, per_key, set_mark
from holdfast.core.once.duplicates import AT_LOCK
from holdfast.hooks.event import CountsInside
from tests.support.apis import Api, go

AIO = Api("aio")
both_apis = pytest.mark.parametrize("api", [Api("sync"), AIO], ids=lambda api: api.name)


async def seven():
    return 7


@pytest.fixture
def waiting_runs(monkeypatch):
    """Put all calls into one open transaction, and return the runs that wait for its end."""
    runs = []
    transaction = SimpleNamespace(waiters=[{}], add=lambda run: runs.append(run) or "open")
    monkeypatch.setattr(per_key, "transaction_of", lambda *_, **__: transaction)
    return runs


@pytest.mark.parametrize("commits", [True, False])
def test_the_end_of_a_transaction_does_not_free_a_lock_that_the_program_holds_too(waiting_runs, commits):
    async def scenario(hf):
        await hf.once("k").call(seven)
        (run,) = waiting_runs
        rival = hf.other().lock("k")
        async with hf.lock("k", timeout_s=0):
            if commits:
                await run.commit()
            else:
                run.abort()
            await hf.clock.advance(1)
            assert await rival.try_acquire() is None
        assert not await rival.holders()

    AIO.run(scenario)


def test_a_lease_that_is_lost_after_the_call_does_not_cancel_the_rest_of_the_transaction(waiting_runs):
    async def scenario(hf):
        async def transaction():
            await hf.once("k").call(seven)
            hf.lose("k")
            await hf.clock.advance(1)

        task = asyncio.create_task(transaction())
        await asyncio.wait([task])
        assert not task.cancelled()
        task.result()

    AIO.run(scenario)


def test_the_error_of_a_run_that_could_not_be_recorded_has_its_result(hf):
    def work():
        hf.lose("k")
        return 7

    with pytest.raises(LeaseLost) as raised:
        hf.once("k").call(work)
    assert (raised.value.has_result, raised.value.result) == (True, 7)


def test_a_call_whose_function_has_not_run_has_no_result_in_its_error(hf, monkeypatch):
    begin = KeyRun.begin

    async def begin_after_another_run(run, lease):
        hf.lose("k")
        await set_mark(hf.session, "done:k", 600, b"7")
        return await begin(run, lease)

    monkeypatch.setattr(KeyRun, "begin", begin_after_another_run)
    with pytest.raises(LeaseLost) as raised:
        hf.once("k").call(pytest.fail)
    assert (raised.value.has_result, raised.value.result) == (False, None)


@both_apis
def test_a_class_method_can_be_decorated_and_runs_once(api):
    callers = []

    async def scenario(hf):
        class Orders:
            book = hf.once("k")(classmethod(api.function(lambda cls: callers.append(cls) or 7)))

        assert await go(Orders.book()) == 7
        assert await go(Orders().book()) == 7
        assert callers == [Orders]

    api.run(scenario)


@both_apis
def test_a_periodic_call_returns_as_soon_as_it_has_run(api):
    async def scenario(hf):
        called_at = hf.clock.now()
        assert await go(hf.once_per("job", 3600, at_most_once=True).call(api.function(lambda: 7))) == 7
        assert hf.clock.now() == called_at

    api.run(scenario)


def test_a_periodic_call_is_skipped_if_its_lock_stays_busy_beyond_the_timeout():
    async def scenario(hf):
        async with hf.other().lock("job"):
            call = asyncio.create_task(hf.once_per("job", 3600, timeout_s=5).call(seven))
            await hf.clock.advance(6)
            assert call.result() is None

    AIO.run(scenario)


class Inside(CountsInside):
    """A hook that counts the callers who wait inside the process."""

    waiting = 0

    def __call__(self, event):
        pass

    def count_inside(self, event, change):
        self.waiting += change


async def start_duplicates(hf, **options):
    """Start three calls more than may wait at the lock, and return their tasks."""
    tasks = [asyncio.create_task(hf.once("k", **options).call(seven)) for _ in range(AT_LOCK + 3)]
    await hf.clock.advance(0)
    return tasks


def test_only_a_few_of_many_duplicates_ask_for_the_lock_and_all_get_the_result():
    inside = Inside()

    async def scenario(hf):
        async with hf.other().lock("k"):
            tasks = await start_duplicates(hf)
            queued = len(await hf.lock("k").waiters())
            assert len(hf.session.local_queues["lock:k"].callers) == AT_LOCK - 1  # the first has found none
            assert (queued, inside.waiting) == (2, len(tasks) - 2)
        await hf.clock.advance(0)
        assert [task.result() for task in tasks] == [7] * len(tasks)
        assert inside.waiting == 0

    AIO.run(scenario, hooks=[inside])


def test_the_wait_inside_the_client_counts_towards_the_timeout():
    async def scenario(hf):
        async with hf.other().lock("k"):
            early = await start_duplicates(hf, timeout_s=5)
            late = asyncio.create_task(hf.once("k", timeout_s=8).call(seven))
            await hf.clock.advance(7)
            assert [type(task.exception()) for task in early] == [AcquireTimeout] * len(early)
            assert not late.done()
            await hf.clock.advance(2)
            assert type(late.exception()) is AcquireTimeout

    AIO.run(scenario)


def test_closing_the_client_ends_the_wait_of_all_duplicates():
    async def scenario(hf):
        async with hf.other().lock("k"):
            closing = hf.other()
            tasks = await start_duplicates(closing)
            await closing.aclose()
            await hf.clock.advance(0)
            assert [type(task.exception()) for task in tasks] == [Misuse] * len(tasks)

    AIO.run(scenario)
