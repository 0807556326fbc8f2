"""The scenes of `tests/costs/growth.toml`. Each makes ``rig.size`` of what it is named after, and then measures."""

import contextlib

import pytest

import holdfast
from holdfast import aio
from holdfast.core import batches
from holdfast.core.partitions.membership import member_info
from holdfast.model import Turnstile
from holdfast.store.maintenance.maintainer import StoreMaintainer
from tests.support.growth_rig import TTL_S

ROUNDS = range(2)
"""The first round may also load a script or prepare a statement."""


async def work():
    return b"done"


async def serve(lease, items):
    return items


async def use_lock(rig, lock):
    lease = await rig.cost(lock.acquire)
    await rig.extend(lease)
    await rig.cost(lease.wait_lost, 1)
    await rig.cost(lock.holders)
    await rig.cost(lock.waiters)
    lease = await rig.cost(rig.client.attach, await rig.cost(lease.detach))
    await rig.cost(lease.release)
    assert await rig.cost(lock.try_acquire)
    await rig.cost(lock.release)


async def hold(rig):
    for _ in ROUNDS:
        await rig.idle("losses", 5.01)
    await rig.idle("renewal", TTL_S / 3)


async def other_names(rig):
    client = rig.client
    for number in range(rig.size):
        lease = await rig.others.lock(f"other {number}", ttl_s=TTL_S).acquire()
        await (await rig.others.cell(f"other {number}").open(lease)).set("key", b"value")
        await lease.detach()
        await rig.others.once(f"done {number}", ttl_s=TTL_S).call(work)
    lock = client.lock("own", ttl_s=TTL_S)
    for number in ROUNDS:
        await rig.cost(client.ping)
        await use_lock(rig, lock)
        once = client.once(f"key {number}", ttl_s=TTL_S)
        await rig.cost(once.call, work)
        assert await rig.cost(once.forget)
        assert await rig.cost(client.once_per(f"job {number}", 86400, ttl_s=TTL_S).call, work)
        assert await rig.cost(client.batched("batched", ttl_s=TTL_S).call, serve, "item")
        both = aio.Both(client.lock("old", ttl_s=TTL_S), lock)
        for acquire in (both.acquire, both.try_acquire):
            assert await rig.cost(acquire)
            await rig.cost(both.release)
        sticky = await client.lock("sticky", sticky=True, ttl_s=TTL_S).acquire()
        await rig.cost(sticky.release)
        assert await rig.cost(client.evict, f"other {number}")
        assert await rig.cost(client.cell(f"other {number}").drop)


async def holders(rig):
    semaphore = rig.client.semaphore("pool", 2 * rig.size, ttl_s=TTL_S)
    await rig.fill_queue(semaphore._spec.turnstile)
    for _ in ROUNDS:
        await use_lock(rig, semaphore)
    async with semaphore:
        await hold(rig)


async def waiters(rig):
    locks = [rig.client.lock(f"busy {number}", ttl_s=TTL_S) for number in ROUNDS]
    for lock in locks:
        lease = await lock.acquire()
        await rig.fill_queue(lock._spec.turnstile)
        if lock is locks[0]:
            await hold(rig)
        await rig.extend(lease)
        await rig.cost(lease.release)
        await rig.idle("release", 6)
        await rig.cost(lock.holders)
        await rig.cost(lock.waiters)
        assert not await rig.cost(lock.try_acquire)
        with rig.counting("Lock.acquire"), pytest.raises(holdfast.AcquireTimeout):
            await lock.acquire(10)
        assert await rig.cost(rig.client.evict, lock.name)


async def counted_calls(rig):
    limit = rig.client.rate_limit("tokens", 3 * (rig.size + 2), TTL_S)
    for _ in ROUNDS:
        await rig.fill_queue(limit._rules.turnstile, weight=3)
        assert await rig.cost(limit.remaining) == 6
        assert await rig.cost(limit.take, weight=3)
        await rig.cost(limit.wait, weight=3)
        assert await rig.cost(limit.retry_after_s, weight=5)
        await rig.cost(limit.reset)


async def own_leases(rig):
    locks = rig.client.locks([f"own {number}" for number in range(rig.size)], ttl_s=TTL_S)
    for acquire in (locks.acquire, locks.try_acquire):
        leases = await rig.cost(acquire)
        await rig.extend(leases)
        await rig.cost(leases.release)
    leases = await locks.acquire()
    await hold(rig)
    with rig.counting("Client.aclose", "release", "close"):
        await rig.client.aclose()


async def entries(rig):
    cell = rig.client.cell("ledger")
    async with rig.client.lock("ledger", ttl_s=TTL_S) as lease:
        opened = await cell.open(lease)
        await opened.put(changes=[holdfast.Change(f"key {number}", bytes(50)) for number in range(rig.size)])
        for _ in ROUNDS:
            opened = await rig.cost(cell.open, lease)
            await rig.cost(opened.put, b"value")
            await rig.cost(opened.set, "key", b"value")
            await rig.cost(opened.entries, ["key"])
            await rig.cost(cell.read, ["key"])
            await rig.cost(opened.delete, "key")
            async with contextlib.aclosing(cell.watch(1)) as changes:
                await anext(changes)
                with rig.counting("Cell.watch"):
                    assert await anext(changes, None) is None


async def candidates(rig):
    for number in ROUNDS:
        election = rig.client.election(f"boss {number}", TTL_S)
        leadership = await election.campaign()
        await rig.fill_queue(election._rules.turnstile)
        await rig.cost(election.leader)
        await rig.cost(election.candidates)
        await rig.cost(election.history)
        await rig.cost(leadership.update, b"address")
        with rig.counting("Election.hand_over"), pytest.raises(holdfast.AcquireTimeout):
            await election.hand_over(timeout_s=1)
        leadership.on_hand_over(print)
        await rig.idle("hand-over", 6)
        await rig.cost(leadership.resign)
        with rig.counting("Election.campaign"), pytest.raises(holdfast.AcquireTimeout):
            await election.campaign(timeout_s=1)


async def members(rig):
    group = rig.client.group("fleet")
    await rig.fill_queue(group._turnstile, weight=0, payload="host-{}")
    for _ in ROUNDS:
        member = await rig.cost(group.join, b"own", TTL_S)
        await rig.cost(group.members)
        await rig.cost(group.watch)
        await rig.cost(group.events)
        (await rig.cost(group.health)).close()
        await rig.cost(member.wait_lost, 1)
        await rig.cost(member.release)
        member = await group.join(b"own", TTL_S)
        await rig.cost(member.drain, 1)
    async with await group.join(b"own", TTL_S):
        await hold(rig)


async def use_partitions(rig, count):
    partitions = rig.client.partitions("work", count, TTL_S)
    share = await rig.cost(partitions.join, name="own")
    while not share.owned:
        await share.wait_change()
    lease = share.owned[min(share.owned)]
    await rig.cost(lease.load)
    for _ in ROUNDS:
        await rig.cost(lease.save, b"offset")
        await rig.cost(partitions.members)
        await rig.cost(partitions.assignment)
        await rig.cost(partitions.rebalance)
    await rig.cost(partitions.owners)
    await rig.sleep(60)  # the author of an assignment follows its transfers for a while
    await rig.idle("partitions", 30)
    await rig.cost(share.change_weight, 2)
    await rig.cost(lease.decline)
    with rig.counting("Share.leave", "partitions"):
        await share.leave()


async def partitions(rig):
    await use_partitions(rig, rig.size)


async def partition_members(rig):
    count = 128
    payload = member_info("host-{}", 1, "", 0.0, b"").dump().decode()
    await rig.fill_queue(rig.others.partitions("work", count)._turnstile, weight=0, payload=payload)
    await use_partitions(rig, count)


async def parties(rig):
    latch = rig.client.latch("ready", rig.size + len(ROUNDS) + 1, TTL_S)
    for number in range(rig.size):
        await latch.count_down(f"other {number}")
    barrier = rig.client.barrier("step", rig.size + 2, TTL_S)
    await rig.fill_queue(barrier._rules.turnstile, weight=0, payload="{} ")
    for number in ROUNDS:
        await rig.cost(latch.count_down, f"own {number}")
        await rig.cost(latch.remaining)
        for wait in (latch.wait, barrier.wait):
            with rig.counting(wait.__qualname__), pytest.raises(holdfast.AcquireTimeout):
                await wait(6)
        await rig.cost(barrier.drop)
    await rig.cost(latch.reset)
    for _ in ROUNDS:
        await rig.cost(latch.drop)


async def worker_ids(rig):
    session = rig.others.session
    taken = [session.new_claim_state(Turnstile("worker", f"ids/{number}", 1), 1, TTL_S) for number in range(rig.size)]
    await batches.enter_many(session, taken)
    async with await rig.cost(rig.client.worker_id, "ids", ttl_s=TTL_S) as worker:
        assert worker.number == rig.size


async def store_keys(rig):
    cost = rig.store_cost
    async with aio.ShardedStore([rig.url], replicas=1, write=1, read=1, keep=False, within_s=60, try_s=30) as store:
        await store.set_many({f"other {number}": b"value" for number in range(20 * rig.size)})
        for number in ROUNDS:
            await cost(store.map)
            await cost(store.set, "own", b"1")
            await cost(store.get, "own")
            await cost(store.incr, "own")
            await cost(store.decr, "own")
            await cost(store.update, "own", lambda value: value + b"0")
            entry = await cost(store.entry, "own")
            await cost(store.cas, "own", b"2", version=entry.version)
            await cost(store.put, "fenced", b"value", token=number + 1)
            for listing in (store.scan, store.keys, store.count):
                await cost(listing, "own")
            items = await cost(store.export, "own")
            await cost(store.delete, "own")
            await cost(store.restore, items)
            await cost(store.set_many, {"a": b"1", "b": b"2"})
            await cost(store.get_many, ["a", "b"])
            await cost(store.delete_many, ["a", "b"])
            await cost(store.get_or_fill, "a", work)
        admin = holdfast.StoreAdmin(None, "store", map=await store.map())
        with admin._connect(admin.map) as access:
            maintainer = StoreMaintainer(access)
            for _ in ROUNDS:
                await cost(maintainer.round)
                await cost(admin.status)
                await cost(admin.wait)
        await cost(admin.repair)
        await cost(store.clear)
