"""A caller that does not wait for a lock still waits for the engine, and is told of an outage. In virtual time."""

import asyncio

import pytest

from holdfast import Adaptive, Poll, Unavailable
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
