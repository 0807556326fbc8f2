"""What all parties of a barrier, a latch or a pool of worker ids cost together on Redis, at two sizes."""

import asyncio
import contextlib
from collections import Counter

import pytest
import redis

from holdfast import aio
from holdfast.core import barrier, worker_ids
from holdfast.core.groups import watch

LINEAR = 15
"""The factor up to which a count has grown no faster than the size."""

WAIT_S = 50.0
TTL_S = 600.0


@pytest.fixture(autouse=True)
def without_polls(monkeypatch):
    """Polls would add costs on a slow machine, and would hide a waiter that sleeps through its last signal."""
    monkeypatch.setattr(watch, "LOOK_S", 3600)
    monkeypatch.setattr(barrier, "OPENING_S", 3600)
    monkeypatch.setattr(worker_ids, "REST_S", 0)


async def until_asleep(client, waits):
    """Wait until each of ``waits`` has subscribed, and has had some round trips for its first look."""
    while sum(map(len, client.session.turnstile_watchers.values())) < waits:
        await client.ping()
    for _ in range(6):
        await client.ping()


async def meet(clients):
    waits = []
    for number, client in enumerate(clients):
        waits.append(asyncio.create_task(client.barrier("step", len(clients), TTL_S).wait(party=str(number))))
        if number < len(clients) - 1:
            await until_asleep(client, clients[: number + 1].count(client))
    assert await asyncio.gather(*waits) == [1] * len(clients)


async def count_and_wait(clients):
    waits = []
    for number, client in enumerate(clients):
        latch = client.latch("import", len(clients), TTL_S)
        await latch.count_down(str(number))
        waits.append(asyncio.create_task(latch.wait()))
    await asyncio.gather(*waits)


async def take_ids(clients):
    leases = await asyncio.gather(*[client.worker_id("ids", ttl_s=TTL_S) for client in clients])
    assert sorted(lease.number for lease in leases) == list(range(len(clients)))


async def costs(url, scene, parties, *, shares_client):
    def totals():
        calls = [one["calls"] for name, one in admin.info("commandstats").items() if name.startswith("cmdstat_eval")]
        return Counter(requests=sum(calls), bytes=admin.info("stats")["total_net_output_bytes"])

    async with contextlib.AsyncExitStack() as stack:
        admin = stack.enter_context(redis.Redis.from_url(url.partition("?")[0]))
        admin.flushall()
        count = 1 if shares_client else parties
        clients = [await stack.enter_async_context(aio.connect(url, patience_s=WAIT_S)) for _ in range(count)]
        for client in clients:
            await client.ping()
        before = totals()
        await asyncio.wait_for(scene(clients * (parties // count)), WAIT_S)
        return totals() - before


@pytest.mark.slow
@pytest.mark.parametrize(("scene", "usual"), [(meet, 10), (count_and_wait, 15), (take_ids, 20)])
def test_the_tasks_of_one_client_cost_in_proportion_to_their_number(redis_url, scene, usual):
    few = asyncio.run(costs(redis_url, scene, usual, shares_client=True))
    many = asyncio.run(costs(redis_url, scene, 10 * usual, shares_client=True))
    assert many["requests"] <= LINEAR * few["requests"]
    assert many["bytes"] <= LINEAR * few["bytes"]


@pytest.mark.slow
@pytest.mark.parametrize(("scene", "most_each"), [(meet, 25), (count_and_wait, 30), (take_ids, 40)])
def test_each_of_a_hundred_clients_needs_few_requests(redis_url, scene, most_each):
    """The bytes do grow faster, since each client gets a signal for each change, and reads the record."""
    assert asyncio.run(costs(redis_url, scene, 100, shares_client=False))["requests"] <= 100 * most_each


def test_a_waiter_that_may_have_missed_signals_stops_counting_them(redis_url):
    async def scenario():
        async with aio.connect(redis_url) as waiter, aio.connect(redis_url) as worker:
            latch = worker.latch("parts", 5)
            await latch.count_down("first")
            waiting = asyncio.create_task(waiter.latch("parts", 5).wait())
            await until_asleep(waiter, 1)
            mailboxes = waiter.session.turnstile_watchers.pop("latch:parts")
            for party in "abcd":
                await latch.count_down(party)
            await until_asleep(waiter, 0)
            waiter.session.turnstile_watchers["latch:parts"] = mailboxes
            waiter.session.resync()
            await asyncio.wait_for(waiting, WAIT_S)

    asyncio.run(scenario())
