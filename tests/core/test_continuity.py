"""After an engine may have forgotten its holders, nobody is admitted until their leases have run out."""

import asyncio

import pytest

import holdfast
from holdfast import AcquireTimeout, Adaptive, Backoff, Misuse, Poll, Queue, Unsupported
from holdfast.continuity import Continuity
from holdfast.core import recovery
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


def test_a_pause_holds_back_neither_surviving_leases_nor_claims_that_guard_nothing(api):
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


@pytest.mark.parametrize("options", [{}, {"timeout_s": 2}, {"sticky": True}, {"timeout_s": 2, "strategy": Poll()}])
def test_a_job_waits_out_a_pause_and_is_skipped_only_if_somebody_holds_its_lock(api, options):
    async def scenario(hf):
        continuity = watched(hf)
        taken = await go(hf.other().lock("taken", ttl_s=TTL_S).acquire())
        continuity.saw("promoted")
        began = hf.clock.now()
        jobs = [
            hf.lock(name, on_busy="skip", ttl_s=TTL_S, **options)(api.function(lambda: ""))
            for name in ("taken", "free")
        ]
        assert await go(jobs[0]()) is None
        assert hf.clock.now() - began < 3
        assert await go(jobs[1]()) == ""
        assert TTL_S <= hf.clock.now() - began < TTL_S + 1
        assert taken.is_held

    api.run(scenario)


def test_a_try_does_not_wait_out_a_pause_even_if_its_lock_is_for_jobs(api):
    async def scenario(hf):
        watched(hf)
        forget(hf)
        began = hf.clock.now()
        assert await go(hf.lock("x", on_busy="skip").try_acquire()) is None
        assert hf.clock.now() == began

    api.run(scenario)


def test_a_job_still_runs_if_the_server_forgets_it_during_the_pause():
    async def scenario(hf):
        watched(hf)
        forget(hf)
        job = asyncio.ensure_future(hf.lock("x", on_busy="skip")(Api("aio").function(lambda: "ran"))())
        await hf.clock.advance(1)
        forget(hf)
        await hf.clock.advance(20)
        assert job.result() == "ran"

    Api("aio").run(scenario)


def test_a_timeout_says_that_the_lock_is_held_back_why_and_for_how_long(api):
    async def scenario(hf):
        watched(hf)
        forget(hf)
        with pytest.raises(AcquireTimeout, match=r"lock:x is held back for 13\.0 s more.*restarted, restored or"):
            await go(hf.lock("x", ttl_s=3600).acquire(timeout_s=2))
        with pytest.raises(AcquireTimeout, match="held back"):
            await go(hf.lock("x", on_busy="raise")(api.function(lambda: ""))())

    api.run(scenario)


def with_own_continuity(hf):
    """Return another client that notices losses by itself, as one in another process does."""
    shared = hf.engine.continuity
    continuity = watched(hf)
    other = hf.other()
    assert other.session.continuity is continuity
    hf.engine.continuity = shared
    return other, continuity


def test_a_client_that_notices_a_loss_later_does_not_wait_anew_but_does_for_the_next_loss(api):
    async def scenario(hf):
        first = watched(hf)
        late, lates = with_own_continuity(hf)
        for client in (hf, late):
            await go((await go(client.lock("x").acquire())).release())
        await go(hf.clock.advance(1))
        first.lost("gone")
        assert await go(hf.lock("x").try_acquire()) is None
        await go(hf.clock.advance(10))
        lates.lost("gone")
        assert await go(late.lock("x").try_acquire()) is None
        await go(hf.clock.advance(5))
        await go((await go(late.lock("x").try_acquire())).release())
        await go(hf.clock.advance(1))
        lates.lost("gone")
        assert await go(late.lock("x").try_acquire()) is None
        assert lates.recovery_delay().left_s == 15

    api.run(scenario)


@pytest.mark.parametrize("marked_by", ["itself", "another"])
def test_a_late_mark_does_not_bring_back_a_pause_that_a_client_has_kept(api, marked_by):
    async def scenario(hf):
        continuity = watched(hf)
        await go((await go(hf.lock("x").acquire())).release())
        with hf.engine.unavailable():
            continuity.lost("gone", binds=True)
            await go(hf.clock.advance(5.5))
        if marked_by == "another":
            other, others = with_own_continuity(hf)
            others.lost("gone", binds=True)
            assert await go(other.lock("y").try_acquire()) is None
        await go(hf.clock.advance(12))
        assert await go(hf.lock("x").try_acquire()) is not None

    api.run(scenario)


def test_a_client_that_has_kept_one_pause_joins_the_next(api):
    async def scenario(hf):
        continuity = watched(hf)
        await go((await go(hf.lock("x").acquire())).release())
        continuity.lost("gone", binds=True)
        await go(hf.clock.advance(20))
        other, others = with_own_continuity(hf)
        others.lost("gone", binds=True)
        assert await go(other.lock("y").try_acquire()) is None
        continuity.suspect()
        assert await go(hf.lock("x").try_acquire()) is None

    api.run(scenario)


def test_a_standby_that_is_always_refused_does_not_date_a_new_loss_by_an_earlier_one(api):
    async def scenario(hf):
        first = watched(hf)
        standby, standbys = with_own_continuity(hf)
        await go(hf.clock.advance(1))
        first.lost("gone")
        holder = await go(hf.lock("x").acquire(timeout_s=60))
        assert await go(standby.lock("x").try_acquire()) is None
        await go(hf.clock.advance(1))
        del hf.engine.queues["lock:x"]
        standbys.lost("gone")
        assert await go(standby.lock("x").try_acquire()) is None
        assert holder.is_held

    api.run(scenario)


def test_an_operator_sees_the_pause_of_others_and_ends_it():
    async def scenario(hf):
        continuity = watched(hf)
        operator = with_own_continuity(hf)[0].session
        await (await hf.lock("x").acquire()).release()
        assert await recovery.current_delay(operator) is None
        continuity.lost("it was restored")
        waiter = asyncio.ensure_future(hf.lock("x").acquire())
        await hf.clock.advance(3)
        assert await recovery.current_delay(operator) == (12, "it was restored")
        await recovery.end_delay(operator)
        await hf.clock.advance(1.1)
        assert waiter.result().is_held
        assert await recovery.current_delay(operator) is None
        await hf.clock.advance(10)
        continuity.lost("it was restored again")
        assert await hf.lock("y").try_acquire() is None

    Api("aio").run(scenario)


@pytest.mark.parametrize("renew", [True, False])
@pytest.mark.parametrize("is_noticed", [True, False])
def test_the_holder_of_a_long_lease_learns_of_its_loss_before_the_pause_is_over(api, renew, is_noticed):
    async def scenario(hf):
        watched(hf)
        leases = [await go(hf.lock(f"x{number}", ttl_s=3600, renew=renew).acquire()) for number in range(5)]
        before = hf.engine.calls
        await go(hf.clock.advance(60))
        assert all(lease.state == "HELD" for lease in leases)
        assert hf.engine.calls - before <= 2 * 2 * 12  # two looks in 5 s, each of which the engine counts twice
        forget(hf) if is_noticed else hf.engine.queues.clear()
        await go(hf.clock.advance(6))
        assert all(lease.state == "LOST" for lease in leases)

    api.run(scenario)


def test_a_look_that_gets_no_answer_changes_nothing_for_a_long_lease(api):
    async def scenario(hf):
        watched(hf)
        lease = await go(hf.lock("x", ttl_s=3600, renew=False).acquire())
        with hf.engine.unavailable():
            await go(hf.clock.advance(60))
        await go(hf.clock.advance(6))
        assert lease.state == "HELD"

    api.run(scenario)


class Clock:
    at = 100.0

    def __call__(self):
        return self.at


def test_a_first_server_and_the_same_one_again_are_no_loss():
    continuity = Continuity(Clock())
    continuity.saw("a")
    continuity.saw("a")
    assert continuity.delay_of(LOCK, 10) == (0, "")
    assert continuity.is_reached


@pytest.mark.parametrize(
    ("recovery_s", "age_s", "first_s", "second_s"),
    [(None, 0, 0, 10.2), (None, 4, 0, 6.2), (None, 11, 0, 0), (50, 20, 31, 31), (50, 60, 0, 0), (0, 0, 0, 0)],
)
def test_the_wait_counts_from_the_servers_start(recovery_s, age_s, first_s, second_s):
    continuity = Continuity(Clock())
    continuity.recovery_s = recovery_s
    continuity.saw("a", age_s)
    assert continuity.delay_of(LOCK, 10)[0] == pytest.approx(first_s)
    continuity.saw("b", age_s)
    assert continuity.delay_of(LOCK, 10)[0] == pytest.approx(second_s)


def test_an_older_loss_does_not_shorten_the_wait_for_a_newer_one():
    continuity = Continuity(Clock())
    continuity.lost("newer", 1)
    continuity.lost("older", 5)
    assert continuity.delay_of(LOCK, 10) == (pytest.approx(9.2), "newer")


def test_the_loss_of_one_part_holds_up_only_its_own_names():
    continuity = Continuity(Clock())
    for life in "ab":
        continuity.saw(life, part=1, covers=lambda turnstile: turnstile.name == "x")
        continuity.saw("same", part=2, covers=lambda turnstile: turnstile.name == "y")
    assert continuity.delay_of(LOCK, 10)[0] > 10
    assert continuity.delay_of(Turnstile("lock", "y", 1), 10)[0] == 0


@pytest.mark.parametrize("value", ["", "-1", "soon", "nan", "1e9"])
def test_a_wrong_length_is_refused_by_name(value):
    with pytest.raises(Misuse, match="recovery_s"):
        holdfast.connect(f"redis://127.0.0.1:1?recovery_s={value}")


def test_the_option_is_refused_where_it_could_do_nothing():
    with pytest.raises(Unsupported, match="recovery_s"):
        holdfast.connect("memory://?recovery_s=30")
