"""A caller that does not wait for a lock still waits for the engine, and is told of an outage. In virtual time."""

import asyncio

import pytest

from holdfast import AcquireTimeout, Adaptive, Backoff, OutcomeUnknown, Poll, Queue, Spin, Unavailable
from holdfast.contract import LostRacesUnwritten, Switching
from holdfast.engines.quorum.rounds import SITTING_OUT, majority_error
from tests.support import slow_server


async def work():
    return "done"


CALLS = {
    "lock": lambda client, timeout_s: client.lock("x").acquire(timeout_s),
    "poll": lambda client, timeout_s: client.lock("x", strategy=Poll()).acquire(timeout_s),
    "adaptive": lambda client, timeout_s: client.lock("x", strategy=Adaptive()).acquire(timeout_s),
    "sticky": lambda client, timeout_s: client.lock("x", sticky=True).acquire(timeout_s),
    "job": lambda client, timeout_s: client.lock("x", on_busy="skip", timeout_s=timeout_s)(work)(),
    "set": lambda client, timeout_s: client.locks(["x", "y"]).acquire(timeout_s),
    "rate limit": lambda client, timeout_s: client.rate_limit("x", 5, per_s=60).wait(timeout_s),
    "election": lambda client, timeout_s: client.election("x").campaign(timeout_s=timeout_s),
    "once": lambda client, timeout_s: client.once("x", keep_s=60, timeout_s=timeout_s).call(work),
}


@pytest.mark.parametrize("kind", CALLS)
def test_a_timeout_of_zero_outlasts_slow_replies(kind, monkeypatch):
    async def scenario(server, client):
        result = await CALLS[kind](client, 0)
        assert result or kind == "rate limit"

    monkeypatch.setattr(slow_server, "COST_S", 0.6)
    slow_server.run(scenario)


@pytest.mark.parametrize("kind", CALLS)
@pytest.mark.parametrize("timeout_s", [0, 0.5])
def test_no_caller_takes_an_outage_for_a_busy_lock(kind, timeout_s):
    async def scenario(server, client):
        server.hangs = 10**6
        outcomes = await asyncio.gather(*(CALLS[kind](client, timeout_s) for _ in range(12)), return_exceptions=True)
        assert set(map(type, outcomes)) == {Unavailable}

    slow_server.run(scenario)


def fail_next(server, errors):
    """Let the next requests fail at once, with these errors."""
    serve = server._serve

    async def fail_or_serve(timeout_s):
        if errors:
            raise errors.pop()
        await serve(timeout_s)

    server._serve = fail_or_serve


@pytest.mark.parametrize("kind", sorted(CALLS.keys() - {"once", "job"}))
@pytest.mark.parametrize(("callers", "patient_callers"), [(1, 0), (300, 0), (20, 100)])
def test_a_timeout_of_zero_does_not_wait_for_a_server_that_refuses(kind, callers, patient_callers):
    async def scenario(server, client):
        now = asyncio.get_running_loop().time
        fail_next(server, [Unavailable("refused") for _ in range(10_000)])
        ahead = asyncio.gather(*(CALLS[kind](client, 30) for _ in range(patient_callers)), return_exceptions=True)
        await asyncio.sleep(0.5)
        began = now()
        outcomes = await asyncio.gather(*(CALLS[kind](client, 0) for _ in range(callers)), return_exceptions=True)
        assert set(map(type, outcomes)) == {Unavailable}
        assert now() - began < 0.5
        await ahead

    slow_server.run(scenario)


@pytest.mark.parametrize("kind", CALLS)
@pytest.mark.parametrize(("error", "times"), [(OutcomeUnknown, 1), (Switching, 5), (LostRacesUnwritten, 4)])
def test_a_timeout_of_zero_outlasts_a_dead_connection_a_planned_failover_and_lost_races(kind, error, times):
    async def scenario(server, client):
        fail_next(server, [error("failed")] * times)
        assert await CALLS[kind](client, 0) or kind == "rate limit"

    slow_server.run(scenario)


@pytest.mark.parametrize("sticky", [False, True])
@pytest.mark.parametrize("names", [1, 300])
def test_a_burst_of_jobs_outlasts_a_short_outage(sticky, names):
    async def scenario(server, client):
        errors = [Unavailable("refused") for _ in range(100_000)]
        fail_next(server, errors)
        # The server needs 3 s for these jobs, so a longer outage would exceed their patience of 4 s.
        asyncio.get_running_loop().call_later(1, errors.clear)
        options = {"on_busy": "skip", "timeout_s": 0, "sticky": sticky}
        results = await asyncio.gather(*(client.lock(f"x{number % names}", **options)(work)() for number in range(300)))
        assert results.count("done") >= names

    slow_server.run(scenario)


@pytest.mark.parametrize("make", [lambda client: client.lock("x"), lambda client: client.locks(["x", "y"])])
def test_a_try_outlasts_a_short_outage(make):
    async def scenario(server, client):
        fail_next(server, [Unavailable("refused")] * 5)
        assert await make(client).try_acquire()

    slow_server.run(scenario)


@pytest.mark.parametrize("strategy", [Queue(), Spin(), Poll(), Poll(20), Backoff(), Adaptive()], ids=repr)
@pytest.mark.parametrize("timeout_s", ["try", 0, 0.05, 3])
@pytest.mark.parametrize("has_waiter", [False, True])
def test_a_busy_sticky_lock_is_no_outage(strategy, timeout_s, has_waiter, monkeypatch):
    async def scenario(server, client):
        now = asyncio.get_running_loop().time
        lock = client.lock("x", sticky=True, strategy=strategy)

        async def call(number):
            await asyncio.sleep(number / 1000)
            if timeout_s == "try":
                assert await lock.try_acquire() is None
            else:
                with pytest.raises(AcquireTimeout):
                    await lock.acquire(timeout_s)

        async with server.connect() as other, other.lock("x"):
            waiter = asyncio.ensure_future(lock.acquire()) if has_waiter else None
            await asyncio.sleep(0.5)
            began = now()
            await asyncio.gather(*map(call, range(100)))
            assert now() - began < 0.8 + (0 if timeout_s == "try" else timeout_s)
        assert await (waiter or lock.try_acquire())

    monkeypatch.setattr(slow_server, "COST_S", 0.06)
    slow_server.run(scenario)


def test_callers_of_a_distant_sticky_lock_time_out_together(monkeypatch):
    async def scenario(server, client):
        lock = client.lock("x", sticky=True, ttl_s=600)
        async with server.connect() as other, other.lock("x", ttl_s=600):
            outcomes = await asyncio.gather(*(lock.acquire(5) for _ in range(20)), return_exceptions=True)
        assert set(map(type, outcomes)) == {AcquireTimeout}

    monkeypatch.setattr(slow_server, "COST_S", 0.4)
    slow_server.run(scenario)


def test_the_refusal_of_a_cancelled_poller_does_not_hide_a_later_outage():
    async def scenario(server, client):
        lock = client.lock("x", sticky=True, strategy=Poll(20))
        async with server.connect() as other, other.lock("x"):
            first = asyncio.ensure_future(lock.acquire())
            second = asyncio.ensure_future(lock.acquire())
            await asyncio.sleep(1)
        server.hangs = 10**6
        first.cancel()
        await asyncio.sleep(0.1)
        outcomes = await asyncio.gather(second, lock.try_acquire(), return_exceptions=True)
        assert set(map(type, outcomes)) == {Unavailable}

    slow_server.run(scenario)


def test_a_sticky_lock_is_not_busy_while_the_caller_ahead_waits_for_the_engine():
    async def scenario(server, client):
        server.hangs = 10**6
        lock = client.lock("x", sticky=True)
        outcomes = await asyncio.gather(lock.acquire(), lock.try_acquire(), return_exceptions=True)
        assert set(map(type, outcomes)) == {Unavailable}

    slow_server.run(scenario)


def test_one_slow_reply_does_not_lengthen_the_next_short_timeout(monkeypatch):
    async def scenario(server, client):
        now = asyncio.get_running_loop().time
        await client.lock("x").acquire()
        server.hangs = 10**6
        began = now()
        with pytest.raises(Unavailable):
            await client.lock("y").acquire(0.25)
        assert now() - began < 1

    monkeypatch.setattr(slow_server, "COST_S", 1.5)
    slow_server.run(scenario)


def test_an_earlier_refusal_does_not_shorten_the_wait_of_many_callers_for_slow_replies():
    async def serve_from_afar(timeout_s):
        await asyncio.sleep(min(timeout_s, 0.3))
        if timeout_s < 0.3:
            raise OutcomeUnknown("no reply")

    async def scenario(server, client):
        server._serve = serve_from_afar
        fail_next(server, [Unavailable("refused")] * 2)
        with pytest.raises(Unavailable):
            await client.lock("x").acquire(0)
        calls = [client.lock(f"free-{number}").acquire(0) for number in range(100)]
        calls += [client.lock("shared").acquire(0) for _ in range(100)]
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert Unavailable not in map(type, outcomes)

    slow_server.run(scenario)


@pytest.mark.parametrize("third_reply", [SITTING_OUT, None])
def test_a_timeout_of_zero_outlasts_the_first_use_of_a_quorum(third_reply):
    async def scenario(server, client):
        fail_next(server, [majority_error("enter", [SITTING_OUT, SITTING_OUT, third_reply])] * 3)
        assert await client.lock("x").acquire(0)

    slow_server.run(scenario)
