"""``max_waiters`` on sets of locks, rate limits and `once`. ``tests/core/test_waiters.py`` tests the counting."""

import asyncio
import contextlib
import itertools
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast import AcquireTimeout, Misuse, RateLimited, TooManyWaiters, aio
from holdfast.core.once.duplicates import AT_LOCK
from tests.core.test_waiters import blocked, until, use, use_in_thread
from tests.support.interruption_points import SignalAt
from tests.support.waiting import eventually

HOUR_S = 3600.0


@pytest.fixture
def events():
    return []


@pytest.fixture
def run(redis_url, events):
    """Run a scenario with two async clients. The hooks of the first fill ``events``."""

    async def main(scenario) -> None:
        async with aio.connect(redis_url, hooks=[events.append]) as hf, aio.connect(redis_url) as other:
            async with asyncio.timeout(60):
                await scenario(hf, other)
            assert not hf.session.waiters.lines

    return lambda scenario: asyncio.run(main(scenario))


def failures(events) -> list[str]:
    return [event.kind for event in events if event.kind in ("refused", "gave_up")]


def count_done(calls) -> int:
    return sum(call.done() for call in calls)


async def outcome_of(call):
    try:
        return await call
    except TooManyWaiters, RateLimited:
        return "refused"


# -- sets of locks


@pytest.mark.parametrize("taken", ["a", "b"])
def test_a_set_is_refused_without_a_request_if_any_of_its_locks_has_enough_waiters(run, events, taken):
    async def scenario(hf, other):
        both = hf.locks(["a", "b"], max_waiters=2)
        async with other.lock(taken):
            waiting = [asyncio.create_task(use(hf.lock(taken))) for _ in range(2)]
            await until(lambda: blocked(hf) == 2)
            with pytest.raises(TooManyWaiters, match=rf"lock:{taken} .* max_waiters \(2\)"):
                both.acquire().send(None)  # a request would suspend the coroutine
            assert await both.try_acquire() is None
        await asyncio.gather(*waiting)
        assert await use(both) == "served"

    run(scenario)
    assert failures(events) == ["refused"] * 2


@pytest.mark.parametrize("taken", ["a", "b"])
def test_of_a_burst_of_sets_only_the_bound_is_left_waiting_for_each_lock(run, taken):
    waiting = 3 if taken == "a" else 4  # one has the first lock and waits for the second, and three wait for the first

    async def scenario(hf, other):
        async with other.lock(taken):
            calls = [asyncio.create_task(use(hf.locks(["a", "b"], max_waiters=3))) for _ in range(100)]
            await until(lambda: count_done(calls) >= 100 - waiting)
        assert 3 <= (await asyncio.gather(*calls)).count("served") <= waiting

    run(scenario)


def test_a_waiting_set_does_not_count_for_its_later_locks_and_is_refused_at_one_that_has_filled_up(run):
    async def scenario(hf, other):
        async with other.lock("b"):
            async with other.lock("a"):
                both = asyncio.create_task(use(hf.locks(["a", "b"], max_waiters=1)))
                await until(lambda: blocked(hf) == 1)
                single = asyncio.create_task(use(hf.lock("b", max_waiters=1)))
                await until(lambda: blocked(hf) == 2)
            assert await both == "refused"
            assert await other.lock("a").holders() == []
        assert await single == "served"

    run(scenario)


def test_a_set_without_names_has_nothing_to_bound():
    with holdfast.connect("memory://") as hf:
        assert use_in_thread(hf.locks([], max_waiters=1)) == "served"


# -- rate limits


@pytest.mark.parametrize(("calls", "bound"), [(1, 1), (5, 3), (50, 3)])
def test_of_a_burst_for_a_used_up_rate_limit_only_the_bound_is_left_waiting(run, events, calls, bound):
    async def scenario(hf, other):
        limit = hf.rate_limit("api", calls, HOUR_S, max_waiters=bound)
        assert await limit.take(weight=calls)
        burst = [asyncio.create_task(outcome_of(limit.wait())) for _ in range(100)]
        await until(lambda: count_done(burst) >= 100 - bound)
        while count_done(burst) < 100:
            await limit.reset()
        assert (await asyncio.gather(*burst)).count(None) == bound

    run(scenario)
    assert failures(events) == ["refused"] * (100 - bound)


def test_a_burst_for_a_fresh_rate_limit_gets_all_its_calls(run):
    async def scenario(hf, other):
        limit = hf.rate_limit("api", 40, HOUR_S, max_waiters=1)
        assert await asyncio.gather(*(limit.wait() for _ in range(40))) == [None] * 40

    run(scenario)


def test_a_thread_beyond_the_bound_of_a_rate_limit_is_told_when_to_return(redis_url):
    with holdfast.connect(redis_url) as hf, ThreadPoolExecutor(1) as pool:
        limit = hf.rate_limit("api", 1, HOUR_S, max_waiters=1)
        assert limit.take()
        waiting = pool.submit(limit.wait, 60)
        eventually(lambda: blocked(hf) == 1)
        with pytest.raises(RateLimited, match=r"max_waiters \(1\)") as refused:
            limit.wait()
        assert HOUR_S - 600 < refused.value.retry_after_s <= HOUR_S
        limit.reset()
        waiting.result()
        assert not hf.session.waiters.lines


# -- once


@pytest.mark.parametrize("bound", [1, 3, AT_LOCK + 5])
def test_of_a_burst_of_duplicates_one_runs_and_only_the_bound_waits(run, events, bound):
    async def scenario(hf, other):
        may_end = asyncio.Event()
        runs = itertools.count(1)

        @hf.once("order", max_waiters=bound)
        async def charge():
            await may_end.wait()
            return next(runs)

        first = asyncio.create_task(charge())
        await until(lambda: any(event.kind == "held" for event in events))
        duplicates = [asyncio.create_task(outcome_of(charge())) for _ in range(100)]
        await until(lambda: count_done(duplicates) >= 100 - bound)
        may_end.set()
        assert await first == 1
        assert (await asyncio.gather(*duplicates)).count(1) == bound
        assert await asyncio.gather(*(charge() for _ in range(100))) == [1] * 100

    run(scenario)
    assert failures(events) == ["refused"] * (100 - bound)


async def answer() -> int:
    return 42


def test_duplicates_without_a_bound_count_also_while_they_wait_inside_the_client(run):
    duplicates = AT_LOCK + 4

    async def scenario(hf, other):
        async with other.lock("order"):
            waiting = [asyncio.create_task(hf.once("order").call(answer)) for _ in range(duplicates)]
            await until(lambda: blocked(hf) == duplicates)
            with pytest.raises(TooManyWaiters):
                await hf.once("order", max_waiters=duplicates).call(answer)
            waiting.append(asyncio.create_task(hf.once("order", max_waiters=duplicates + 1).call(answer)))
            await until(lambda: blocked(hf) == duplicates + 1)
        assert await asyncio.gather(*waiting) == [42] * (duplicates + 1)

    run(scenario)


@pytest.mark.parametrize("bound", [2, AT_LOCK + 2])
def test_a_burst_for_a_key_that_runs_elsewhere_leaves_only_the_bound_waiting(run, events, bound):
    async def scenario(hf, other):
        once = hf.once("order", max_waiters=bound)
        async with other.lock("order"):
            calls = [asyncio.create_task(outcome_of(once.call(answer))) for _ in range(50)]
            await until(lambda: count_done(calls) >= 50 - bound)
        assert (await asyncio.gather(*calls)).count(42) == bound

    run(scenario)
    assert failures(events) == ["refused"] * (50 - bound)


def test_a_finished_key_is_answered_although_its_lock_has_enough_waiters(run):
    async def scenario(hf, other):
        once = hf.once("order", max_waiters=1)
        await once.call(answer)
        async with other.lock("order"):
            waiting = asyncio.create_task(use(hf.lock("order")))
            await until(lambda: blocked(hf) == 1)
            assert await once.call(answer) == 42
        await waiting

    run(scenario)


def test_waiting_duplicates_keep_their_places_while_one_run_after_the_other_fails(redis_url):
    bound = AT_LOCK + 3
    may_fail = threading.Event()

    def fail() -> None:
        may_fail.wait(60)
        raise ZeroDivisionError

    with holdfast.connect(redis_url) as hf, ThreadPoolExecutor(bound + 1) as pool:
        once = hf.once("order", max_waiters=bound)
        calls = [pool.submit(once.call, fail)]
        eventually(hf.lock("order").holders)
        eventually(lambda: not hf.session.waiters.lines)
        calls += [pool.submit(once.call, fail) for _ in range(bound)]
        eventually(lambda: blocked(hf) == bound)
        with pytest.raises(TooManyWaiters):
            once.call(fail)
        may_fail.set()
        assert [type(call.exception()) for call in calls] == [ZeroDivisionError] * (bound + 1)
        assert not hf.session.waiters.lines


# -- all three

MAKERS = {
    "locks": lambda hf, bound: hf.locks(["x"], max_waiters=bound),
    "rate_limit": lambda hf, bound: hf.rate_limit("x", 1, max_waiters=bound),
    "once": lambda hf, bound: hf.once("x", max_waiters=bound),
}


@pytest.mark.parametrize("bad", [0, 1.0, True])
@pytest.mark.parametrize("kind", MAKERS)
def test_a_bound_must_be_a_whole_number_from_one(kind, bad):
    with holdfast.connect("memory://") as hf, pytest.raises(Misuse, match="max_waiters must be"):
        MAKERS[kind](hf, bad)


def test_a_pickled_rate_limit_keeps_its_bound(redis_url):
    with holdfast.connect(redis_url) as hf:
        copy = pickle.loads(pickle.dumps(hf.rate_limit("x", 1, max_waiters=7)))
        with copy._client:
            assert copy._rules.max_waiters == 7


WAITS = {
    "locks": lambda hf, name: hf.locks(["free " + name, name], max_waiters=1).acquire(0.005),
    "rate_limit": lambda hf, name: hf.rate_limit(name, 1, max_waiters=1).wait(0.005),
    "once": lambda hf, name: hf.once(name, max_waiters=1, timeout_s=0.005).call(int),
}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # interrupted before the blocking API runs it
# Python only reports an interrupt that strikes while it discards an unfinished generator.
@pytest.mark.filterwarnings("ignore:Exception ignored while closing generator")
@pytest.mark.parametrize("kind", WAITS)
def test_an_interrupt_at_any_place_leaves_no_waiter(kind):
    def interrupt() -> None:
        raise KeyboardInterrupt

    url = f"memory://interrupted-{kind}"
    with holdfast.connect(url) as hf, holdfast.connect(url) as other:
        WAITS[kind](hf, "warm-up")  # an interrupted import is not the subject here
        for place in itertools.count():
            name = f"x{place}"
            assert other.rate_limit(name, 1).take()
            with other.lock(name):
                signal = SignalAt(place, interrupt)
                with contextlib.suppress(KeyboardInterrupt, AcquireTimeout), signal:
                    WAITS[kind](hf, name)
            assert not hf.session.waiters.lines, signal.where
            if not signal.where:
                break
        assert place > 50
