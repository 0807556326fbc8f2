"""After an engine may have forgotten its holders, nobody is admitted until their leases have run out."""

from __future__ import annotations

import asyncio

import pytest

import holdfast
from holdfast import AcquireTimeout, Adaptive, Backoff, Misuse, Poll, Queue, Unsupported
from holdfast.continuity import Continuity
from holdfast.model import Turnstile
from tests.support.apis import Api, go

TTL_S = 9.0
LOCK = Turnstile("lock", "x", 1)


@pytest.fixture(params=["sync", "aio"])
def api(request):
    return Api(request.param)


def watched(hf):
    """Give the engine a record of its losses, as the engines on servers have. Call this before the first use."""
    hf.engine.continuity = continuity = Continuity(hf.clock.now)
    continuity.saw("first")
    return continuity


def forget(hf):
    """Drop all claims without a word, as a server that restarts empty does."""
    hf.engine.queues.clear()
    hf.engine.continuity.saw(object())


TAKES = {
    "queue": lambda hf: hf.lock("x", ttl_s=TTL_S, strategy=Queue()).acquire,
    "poll": lambda hf: hf.lock("x", ttl_s=TTL_S, strategy=Poll()).acquire,
    "backoff": lambda hf: hf.lock("x", ttl_s=TTL_S, strategy=Backoff()).acquire,
    "adaptive": lambda hf: hf.lock("x", ttl_s=TTL_S, strategy=Adaptive()).acquire,
    "sticky": lambda hf: hf.lock("x", ttl_s=TTL_S, sticky=True).acquire,
    "unrenewed": lambda hf: hf.lock("x", ttl_s=TTL_S, renew=False).acquire,
    "set": lambda hf: hf.locks(["x", "y"], ttl_s=TTL_S).acquire,
    "semaphore": lambda hf: hf.semaphore("x", 1, ttl_s=TTL_S).acquire,
    "writer": lambda hf: hf.rwlock("x", ttl_s=TTL_S).write().acquire,
    "election": lambda hf: hf.election("x", TTL_S).campaign,
}


@pytest.mark.parametrize("take", TAKES)
def test_a_newcomer_waits_until_a_forgotten_lease_has_run_out(api, take):
    async def scenario(hf):
        watched(hf)
        forget(hf)
        began = hf.clock.now()
        with pytest.raises(AcquireTimeout):
            await go(TAKES[take](hf)(timeout_s=1))
        lease = await go(TAKES[take](hf)(timeout_s=60))
        assert TTL_S <= hf.clock.now() - began < TTL_S + 1
        assert all(one.is_held for one in (lease.values() if take == "set" else [lease]))

    api.run(scenario)


def test_a_try_is_refused_meanwhile_and_leaves_nothing(api):
    async def scenario(hf):
        watched(hf)
        forget(hf)
        lock = hf.lock("x", ttl_s=TTL_S)
        assert await go(lock.try_acquire()) is None
        assert not await go(lock.holders())
        await go(hf.clock.advance(TTL_S + 1))
        assert (await go(lock.try_acquire())).is_held

    api.run(scenario)


def test_a_signal_of_admission_is_not_believed_meanwhile():
    async def scenario(hf):
        continuity = watched(hf)
        first = await hf.other().lock("x", ttl_s=TTL_S).acquire()
        waiter = asyncio.ensure_future(hf.lock("x", ttl_s=TTL_S).acquire())
        await hf.clock.advance(1)
        continuity.saw("promoted")
        await first.release()
        await hf.clock.advance(TTL_S - 0.1)
        assert not waiter.done()
        await hf.clock.advance(1)
        assert waiter.result().is_held

    Api("aio").run(scenario)


def test_a_waiter_that_was_forgotten_too_does_not_overtake_the_forgotten_holder():
    async def scenario(hf):
        watched(hf)
        holder = await hf.other().lock("x", ttl_s=TTL_S, renew=False).acquire()
        waiter = asyncio.ensure_future(hf.lock("x", ttl_s=TTL_S).acquire())
        await hf.clock.advance(0.5)
        forget(hf)
        while not waiter.done():
            await hf.clock.advance(0.1)
        assert not holder.is_held
        assert waiter.result().is_held

    Api("aio").run(scenario)


def test_partitions_are_owned_only_afterwards():
    async def scenario(hf):
        watched(hf)
        forget(hf)
        joining = asyncio.ensure_future(hf.partitions("p", 4, TTL_S).join())
        await hf.clock.advance(TTL_S - 0.1)
        assert not joining.done() or not joining.result().owned
        await hf.clock.advance(TTL_S)
        assert len(joining.result().owned) == 4

    Api("aio").run(scenario)


def test_a_worker_gets_the_smallest_id_afterwards_and_does_not_try_all_meanwhile(api):
    async def scenario(hf):
        watched(hf)
        forget(hf)
        with pytest.raises(AcquireTimeout, match="forgotten"):
            await go(hf.worker_id("w", 1024, ttl_s=TTL_S, timeout_s=2))
        assert hf.engine.calls < 1024
        assert (await go(hf.worker_id("w", 1024, ttl_s=TTL_S, timeout_s=60))).number == 0

    api.run(scenario)


def test_what_the_engine_has_kept_goes_on_and_what_guards_nothing_does_not_wait(api):
    async def scenario(hf):
        continuity = watched(hf)
        kept = await go(hf.lock("kept", ttl_s=TTL_S).acquire())
        text = await go((await go(hf.lock("sent", ttl_s=TTL_S).acquire())).detach())
        continuity.saw("promoted")
        began = hf.clock.now()
        assert (await go(hf.other().attach(text))).is_held
        await go(hf.group("g").join())
        await go(hf.rate_limit("r", 1, per_s=86400).wait(timeout_s=1))
        assert hf.clock.now() - began < 1
        await go(hf.clock.advance(3 * TTL_S))
        assert kept.state == "HELD"

    api.run(scenario)


class Clock:
    at = 100.0

    def __call__(self):
        return self.at


def test_a_first_server_and_the_same_one_again_are_no_loss():
    continuity = Continuity(Clock())
    continuity.saw("a")
    continuity.saw("a")
    assert continuity.doubt(LOCK, 10) == (0, "")
    assert continuity.is_reached


@pytest.mark.parametrize(
    ("recovery_s", "age_s", "first_s", "second_s"),
    [(None, 0, 0, 10.2), (None, 4, 0, 6.2), (None, 11, 0, 0), (50, 20, 31, 31), (50, 60, 0, 0), (0, 0, 0, 0)],
)
def test_the_wait_counts_from_the_servers_start(recovery_s, age_s, first_s, second_s):
    continuity = Continuity(Clock())
    continuity.recovery_s = recovery_s
    continuity.saw("a", age_s)
    assert continuity.doubt(LOCK, 10)[0] == pytest.approx(first_s)
    continuity.saw("b", age_s)
    assert continuity.doubt(LOCK, 10)[0] == pytest.approx(second_s)


def test_an_older_loss_does_not_shorten_the_wait_for_a_newer_one():
    continuity = Continuity(Clock())
    continuity.lost("newer", 1)
    continuity.lost("older", 5)
    assert continuity.doubt(LOCK, 10) == (pytest.approx(9.2), "newer")


def test_the_loss_of_one_part_holds_up_only_its_own_names():
    continuity = Continuity(Clock())
    for life in "ab":
        continuity.saw(life, part=1, covers=lambda turnstile: turnstile.name == "x")
        continuity.saw("same", part=2, covers=lambda turnstile: turnstile.name == "y")
    assert continuity.doubt(LOCK, 10)[0] > 10
    assert continuity.doubt(Turnstile("lock", "y", 1), 10)[0] == 0


@pytest.mark.parametrize("value", ["", "-1", "soon", "nan", "1e9"])
def test_a_wrong_length_is_refused_by_name(value):
    with pytest.raises(Misuse, match="recovery_s"):
        holdfast.connect(f"redis://127.0.0.1:1?recovery_s={value}")


def test_the_option_is_refused_where_it_could_do_nothing():
    with pytest.raises(Unsupported, match="recovery_s"):
        holdfast.connect("memory://?recovery_s=30")
