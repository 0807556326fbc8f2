"""A caller beyond ``max_waiters`` is told when to come back, by the size of the lock's backlog."""

import asyncio
import collections
import math
import pickle

import pytest

from holdfast import Poll, TooManyWaiters, aio
from holdfast.core.waiters import MOST_BACKLOGS, ListedCall, Waiters
from holdfast.model import Turnstile
from tests.support import slow_server


class Callers:
    """The calls of one session, on a clock that moves only when it is set."""

    def __init__(self) -> None:
        self.now = 0.0
        self.waiters = Waiters(thread_or_task=object, now=lambda: self.now)

    def call(self, name: str = "x") -> ListedCall:
        return ListedCall(self.waiters, Turnstile("lock", name, 1), 1, max_waiters=1)

    def refuse(self, count: int, name: str = "x") -> list[float]:
        """Refuse ``count`` calls, and return their delays."""
        return [self.call(name).error().retry_after_s for _ in range(count)]

    def serve(self, count: int, name: str = "x") -> None:
        for _ in range(count):
            self.call(name).join().leave()

    def longest_delay_s(self, name: str = "x") -> float:
        """Return the longest of a few further delays, which is close to the delay without jitter."""
        return max(self.refuse(20, name))


@pytest.fixture
def callers() -> Callers:
    return Callers()


def test_the_delay_grows_by_a_second_for_every_fifty_refused_callers(callers):
    for ahead, delay_s in enumerate(callers.refuse(1450)):
        longest_s = 1 + ahead / 50
        assert longest_s / 2 <= delay_s <= longest_s


def test_the_delays_of_a_huge_backlog_are_spread_evenly_up_to_thirty_seconds(callers):
    callers.refuse(5000)
    returns = collections.Counter(map(math.ceil, callers.refuse(1500)))
    assert set(returns) == set(range(16, 31))
    assert all(90 <= count <= 110 for count in returns.values())


def test_each_freed_place_shortens_the_backlog_until_it_is_gone(callers):
    callers.refuse(500)
    callers.serve(300)
    assert callers.longest_delay_s() == pytest.approx(5, abs=0.4)
    callers.serve(220)
    assert not callers.waiters.backlogs


def test_a_call_that_leaves_twice_frees_one_place(callers):
    callers.refuse(2)
    call = callers.call().join()
    call.leave()
    call.leave()
    assert callers.waiters.backlogs


def test_a_call_that_is_refused_while_it_is_listed_stays_in_the_backlog(callers):
    for _ in range(200):
        call = callers.call().join()
        call.is_excess = True
        with pytest.raises(TooManyWaiters):
            call.raise_if_excess()
        call.leave()
    assert callers.longest_delay_s() == pytest.approx(5, abs=0.4)


def test_a_backlog_is_forgotten_once_all_its_callers_were_due(callers):
    callers.refuse(450)
    callers.now += 9.9
    assert callers.longest_delay_s() > 9
    callers.now += 10.5
    assert callers.longest_delay_s() < 1.4


def test_each_lock_has_a_backlog_of_its_own(callers):
    callers.refuse(200)
    callers.serve(200, "other")
    assert callers.longest_delay_s("other") < 1.4
    assert callers.longest_delay_s() == pytest.approx(5, abs=0.4)


def test_names_that_are_refused_once_do_not_fill_the_memory(callers):
    for number in range(3 * MOST_BACKLOGS):
        callers.refuse(1, f"name {number}")
        assert len(callers.waiters.backlogs) <= MOST_BACKLOGS


def test_the_delay_survives_pickling(callers):
    callers.refuse(400)
    error = callers.call().error()
    assert pickle.loads(pickle.dumps(error)).retry_after_s == error.retry_after_s > 2


def test_an_error_without_a_delay_of_its_own_advises_one_second():
    assert pickle.loads(pickle.dumps(TooManyWaiters("x"))).retry_after_s == 1


LOCKS = {
    "lock": lambda hf: hf.lock("x", max_waiters=1),
    "polled": lambda hf: hf.lock("x", max_waiters=1, strategy=Poll(0.01)),
    "sticky": lambda hf: hf.lock("x", max_waiters=1, sticky=True),
    "semaphore": lambda hf: hf.semaphore("x", 6, max_waiters=1),
    "reader": lambda hf: hf.rwlock("x", max_waiters=1).read(),
}


def blocker(hf: aio.Client, kind: str):
    """Return a lock whose holder leaves no room for a lock of this kind."""
    if kind == "semaphore":
        return hf.semaphore("x", 6, weight=6)
    return hf.rwlock("x").write() if kind == "reader" else hf.lock("x")


async def delay_of(lock) -> float | None:
    """Return the delay that the lock's refusal advises, or None if the caller is served."""
    try:
        async with lock:
            return None
    except TooManyWaiters as error:
        return error.retry_after_s


@pytest.mark.parametrize("kind", LOCKS)
def test_every_refused_caller_of_a_burst_adds_to_the_backlog_once(kind):
    async def burst(server, hf):
        async with server.connect() as other, blocker(other, kind):
            calls = [asyncio.create_task(delay_of(LOCKS[kind](hf))) for _ in range(301)]
            while sum(call.done() for call in calls) < 300:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        delays_s = [delay_s for delay_s in await asyncio.gather(*calls) if delay_s is not None]
        assert len(delays_s) == 300
        assert min(delays_s) < 1
        assert 6 < max(delays_s) < 7

    slow_server.run(burst)


def test_a_caller_that_would_not_wait_is_also_told_when_to_return():
    async def refuse(server, hf):
        async with server.connect() as other, other.lock("x"):
            waiter = asyncio.create_task(delay_of(hf.lock("x")))
            await asyncio.sleep(1)
            delays_s = [await delay_of(hf.lock("x", max_waiters=1, on_busy="raise")) for _ in range(300)]
        assert await waiter is None
        assert 6 < max(delays_s) < 7

    slow_server.run(refuse)
