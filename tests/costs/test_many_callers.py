"""The requests and bytes for each grant do not grow with the callers, also while some give up."""

import asyncio
import contextlib
import re

import pytest

from bench.common.relay import Relay
from holdfast import aio
from holdfast._runtime.asyncio_tasks import AsyncioRuntime
from holdfast.core.contention import cohort, overload, sweeper

GRANTS = 20
TURNS = 2


@pytest.fixture
def requests(monkeypatch):
    """A list of all requests that asyncio clients make."""
    made = []
    call = AsyncioRuntime.call
    call_many = AsyncioRuntime.call_many
    monkeypatch.setattr(AsyncioRuntime, "call", lambda self, one, *rest: made.append(one) or call(self, one, *rest))
    monkeypatch.setattr(
        AsyncioRuntime, "call_many", lambda self, many, *rest: made.extend(many) or call_many(self, many, *rest)
    )
    return made


async def costs(url, totals, callers, give_ups, spared=0):
    """Return by how much ``totals`` grow in `GRANTS` grants.

    Before each grant, the oldest ``give_ups`` after the first ``spared`` are replaced.
    """
    async with aio.connect(url, patience_s=60) as client:
        lock = client.lock(f"burst of {callers}, {spared}", **({} if client.capabilities.ttl_s else {"ttl_s": 600}))
        lease = await lock.acquire()
        waits = []

        def queued():
            return sum(claim.footprint.waited and not claim.admitted for claim in client.session.claim_states.values())

        async def grant(callers):
            waits.extend(asyncio.create_task(lock.acquire()) for _ in range(callers - len(waits)))
            while not queued():  # noqa: ASYNC110 (no event tells of this)
                await asyncio.sleep(0.01)
            for _ in range(give_ups):
                waits.pop(spared).cancel()
            await lease.release()
            (served,), _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            waits.remove(served)
            return served.result()

        for _ in range(4):  # the overload begins
            lease = await grant(2 * give_ups + 8)
        before = totals()
        for _ in range(GRANTS):
            lease = await grant(callers)
        after = totals()
        for wait in waits:
            wait.cancel()
        await asyncio.wait(waits)
        await lease.release()
    return [last - first for first, last in zip(before, after, strict=True)]


@pytest.mark.parametrize("engine", ["redis", "postgres", "zookeeper", "etcd", "quorum", "mysql", "mongodb", "sqlite"])
def test_a_grant_costs_no_more_among_a_thousand_that_give_up_than_among_eight(engine, request, requests, monkeypatch):
    # A slow machine must neither end the overload nor add checks of a claim. Each grant has a claim of its own.
    monkeypatch.setattr(overload, "COOL_DOWN_S", 3600)
    monkeypatch.setattr(sweeper, "SOON_S", 3600)
    monkeypatch.setattr(sweeper, "REST_S", 7200)
    monkeypatch.setattr(cohort.Cohort, "begin", lambda *_: False)
    with contextlib.ExitStack() as stack:
        relays = []

        def through_relay(address):
            relays.append(stack.enter_context(Relay(int(address[1]))))
            return f"127.0.0.1:{relays[-1].port}"

        def totals():
            return len(requests), sum(relay.bytes for relay in relays)

        url = re.sub(r"127\.0\.0\.1:(\d+)", through_relay, request.getfixturevalue(f"{engine}_url"))
        url = re.sub(r"replicaSet=\w+", "directConnection=true", url)  # or MongoDB's driver would bypass the relay
        calm_requests, calm_bytes = asyncio.run(costs(url, totals, callers=8, give_ups=0))
        rush_requests, rush_bytes = asyncio.run(costs(url, totals, callers=1000, give_ups=20, spared=TURNS))
        requests_with_wasted_turns, _ = asyncio.run(costs(url, totals, callers=1000, give_ups=20))
    assert calm_requests >= 2 * GRANTS - 2
    assert calm_bytes > 0 or engine == "sqlite"
    assert rush_requests <= 1.5 * calm_requests
    assert rush_bytes <= 2 * calm_bytes
    # A caller that gives up in its turn has cost an enter and a leave, but only two callers have a turn.
    assert requests_with_wasted_turns <= 1.5 * calm_requests + 2 * TURNS * GRANTS
