"""A client repeats the releases that a new primary lacks, and no others."""

import asyncio
import functools

from holdfast.continuity import Continuity
from holdfast.contract import Request
from holdfast.core.renewal.recent_releases import KEPT
from tests.support.slow_server import run


class Primary:
    """Makes a server confirm leaves without carrying them out, as its successor would see it."""

    def __init__(self, server):
        self.server = server
        self.loses_leaves = False
        self.leaves = 0
        self.continuity = server.engine.continuity = Continuity(asyncio.get_running_loop().time)
        self._leave = server.engine.leave
        server.engine.leave = self.leave

    def leave(self, *arguments):
        self.leaves += 1
        return Request("leave", lambda: True) if self.loses_leaves else self._leave(*arguments)

    async def lose_release(self, lease):
        self.loses_leaves = True
        await lease.release()
        self.loses_leaves = False


def scenario(test):
    async def with_primary(server, other):
        primary = Primary(server)
        async with server.connect() as client:
            await test(primary, client, other.lock("a"))

    wrapper = functools.wraps(test)(lambda: run(with_primary))
    del wrapper.__wrapped__  # or pytest would look for fixtures
    return wrapper


@scenario
async def test_only_the_lost_release_is_repeated(primary, client, seen):
    for name in "abc":
        async with client.lock(name):
            pass
    successor = await client.lock("b").acquire()
    await primary.lose_release(await client.lock("a").acquire())
    assert await seen.holders()
    primary.leaves = 0
    primary.continuity.primary_changed()
    await asyncio.sleep(0.5)
    assert not await seen.holders()
    assert primary.leaves == 1
    await successor.release()


@scenario
async def test_a_release_that_the_former_primary_answers_late_is_repeated(primary, client, seen):
    lease = await client.lock("a").acquire()
    primary.continuity.lost("it was replaced")
    await asyncio.sleep(0.5)
    await primary.lose_release(lease)
    await asyncio.sleep(0.5)
    assert not await seen.holders()


@scenario
async def test_a_repetition_without_an_answer_is_tried_again(primary, client, seen):
    await primary.lose_release(await client.lock("a").acquire())
    primary.server.hangs = 2
    primary.continuity.primary_changed()
    await asyncio.sleep(10)
    assert not await seen.holders()


@scenario
async def test_short_leases_do_not_displace_a_long_one(primary, client, seen):
    await primary.lose_release(await client.lock("a", ttl_s=3600).acquire())
    for ttl_s in (3600, *[15] * KEPT):
        async with client.lock("b", ttl_s=ttl_s):
            pass
    assert await seen.holders()
    primary.continuity.primary_changed()
    await asyncio.sleep(0.1)
    assert not await seen.holders()


@scenario
async def test_a_client_that_falls_idle_looks_once_at_its_last_long_lease(primary, client, seen):
    await primary.lose_release(await client.lock("a", ttl_s=3600).acquire())
    served = primary.server.served
    await asyncio.sleep(600)
    assert primary.server.served - served == 2
    assert not await seen.holders()


@scenario
async def test_a_default_lease_costs_no_further_request(primary, client, seen):
    async with client.lock("a"):
        pass
    await asyncio.sleep(60)
    primary.continuity.primary_changed()  # the lease would have expired by now
    await asyncio.sleep(60)
    assert primary.server.served == 2


@scenario
async def test_a_closing_client_repeats_what_is_doubted(primary, client, seen):
    await primary.lose_release(await client.lock("a").acquire())
    primary.continuity.primary_changed()
    await client.aclose()
    assert not await seen.holders()
