"""Parties that count the claims of a barrier keep the promises of those that list them."""

import asyncio
from unittest import mock

import pytest

from holdfast import AcquireTimeout, aio
from holdfast.core.groups import group as groups
from holdfast.core.groups import watch

pytestmark = pytest.mark.live

WAIT_S = 50.0
TTL_S = 6000.0


async def queued(client, barrier, count):
    """Wait until the barrier has so many claims, and return them."""
    session = client.session
    while len(claims := (await session.call(session.engine.look(barrier._rules.turnstile))).claims) != count:
        await client.ping()
    return claims


def test_an_evicted_party_arrives_again_before_its_next_renewal(redis_url, monkeypatch):
    monkeypatch.setattr(watch, "LOOK_S", 0.05)

    async def scenario():
        async with aio.connect(redis_url) as client:
            barrier = client.barrier("step", 5, TTL_S)
            waiting = asyncio.create_task(barrier.wait())
            (claim,) = await queued(client, barrier, 1)
            await client.session.call(client.session.engine.leave(barrier._rules.turnstile, claim.id, True))
            await queued(client, barrier, 1)
            assert await asyncio.gather(waiting, *[barrier.wait() for _ in range(4)]) == [1] * 5

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))


def test_a_timeout_names_the_parties_and_a_restarted_party_counts_once(redis_url):
    async def scenario():
        async with aio.connect(redis_url) as client:
            barrier = client.barrier("step", 4, TTL_S)
            waits = [asyncio.create_task(barrier.wait(party="a")) for _ in range(2)]
            await queued(client, barrier, 2)
            with pytest.raises(AcquireTimeout, match="2 of 4 were still there: 'a, b'"):
                await barrier.wait(0, party="b")
            waits += [asyncio.create_task(barrier.wait(party=party)) for party in "bc"]
            await queued(client, barrier, 4)
            assert not any(wait.done() for wait in waits)
            assert await asyncio.gather(*waits, barrier.wait(party="d")) == [1] * 5

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))


def test_a_party_opens_a_full_round_at_its_timeout_if_the_newest_party_does_not(redis_url):
    async def scenario():
        async with aio.connect(redis_url) as client:
            session = client.session
            barrier = client.barrier("step", 2, TTL_S)
            join = groups.join

            async def join_before_a_paused_party(_, claim_state, give_up_at):
                await join(session, claim_state, give_up_at)
                await join(session, groups.new_member(session, barrier._rules.turnstile, b"paused ", TTL_S))

            with mock.patch.object(groups, "join", join_before_a_paused_party):
                assert await barrier.wait(0) == 1

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))
