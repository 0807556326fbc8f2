"""What `RedisLock` adds to redis-py's lock: a queue, signals, fencing tokens, renewal, and a place in `status`."""

import asyncio
import gc
import json
import os
import signal
import subprocess
import sys
import threading

import pytest
import redis
import redis.asyncio
from redis.exceptions import LockNotOwnedError

from holdfast import StaleToken, fence
from holdfast.compat import AsyncRedisLock, RedisLock
from holdfast.engines.redis.plain_locks import keys_of
from holdfast.lab.servers import eventually

HOUR_S = 3600
KEYS = keys_of(b"x")


@pytest.fixture
def without_polls(monkeypatch):
    """Only a signal makes a waiter ask again, if its ``sleep`` is long too."""
    monkeypatch.setattr("holdfast._redis_lock.acquisition.CHECK_S", HOUR_S)
    monkeypatch.setattr("holdfast._redis_lock.acquisition.TURN_S", HOUR_S)


def scripts_run(server):
    return server.client.info("commandstats")["cmdstat_evalsha"]["calls"]


def subscribers(server):
    return len(server.client.client_list(_type="pubsub"))


def command(server, *words):
    argv = [sys.executable, "-m", "holdfast", *words, "--engine", server.url]
    return subprocess.run(argv, capture_output=True, check=True, text=True).stdout


def test_waiters_are_served_in_order_and_tokens_rise(locks):
    holder = locks.ours()
    locks.run(holder.acquire)
    waiters = [locks.ours() for _ in range(6)]
    calls = [locks.queue_up(waiter) for waiter in waiters]
    tokens = [holder.fencing_token]
    for waiter, acquiring in zip(waiters, calls, strict=True):
        locks.run(holder.release)
        assert holder.fencing_token is None
        assert acquiring.result(60)
        holder = waiter
        tokens.append(holder.fencing_token)
    assert tokens == sorted(set(tokens))


def test_a_holder_that_comes_again_goes_behind_the_waiter(locks):
    holder = locks.ours()
    waiter = locks.ours()
    locks.run(holder.acquire)
    acquiring = locks.queue_up(waiter)
    locks.run(holder.release)
    again = locks.start(holder.acquire, blocking_timeout=60)
    assert acquiring.result(60)
    locks.run(waiter.release)
    assert again.result(60)


def test_a_release_wakes_the_waiter(locks, server, without_polls):
    holder = locks.ours()
    locks.run(holder.acquire)
    acquiring = locks.queue_up(locks.ours(sleep=HOUR_S), blocking_timeout=2 * HOUR_S)
    eventually(lambda: subscribers(server))
    locks.run(holder.release)
    assert acquiring.result(60)


def test_only_the_first_waiter_polls(locks, server):
    holder = locks.ours()
    locks.run(holder.acquire)
    calls = [locks.queue_up(locks.ours(sleep=0.01, timeout=0.01)) for _ in range(4)]
    ids = [claim.id for claim in locks.look().waiting]
    eventually(lambda: [server.client.hget(KEYS.hash, f"w{id}")[:1] for id in ids] == [b"1", b"0", b"0", b"0"])
    locks.run(holder.release)
    assert all(acquiring.result(60) for acquiring in calls)


def test_a_waiter_gets_the_lock_although_its_connection_for_signals_was_cut(locks, server, without_polls):
    holder = locks.ours()
    locks.run(holder.acquire)
    waiter = locks.ours(sleep=0.05)
    acquiring = locks.queue_up(waiter)
    eventually(lambda: subscribers(server))
    server.client.client_kill_filter(_type="pubsub")
    eventually(lambda: subscribers(server) and locks.look().waiting)
    locks.run(holder.release)
    assert acquiring.result(60)


@pytest.mark.parametrize("fate", ["SIGKILL", "SIGSTOP"])
def test_a_dead_waiter_never_gets_the_lock_and_keeps_nobody_out(server, locks, fate):
    holder = locks.ours()
    locks.run(holder.acquire)
    program = "import holdfast, redis, sys; holdfast.compat.RedisLock(redis.from_url(sys.argv[1]), 'x').acquire()"
    with subprocess.Popen([sys.executable, "-c", program, server.url]) as dead:
        try:
            eventually(lambda: locks.look().waiting)
            dead.send_signal(getattr(signal, fate))
            locks.run(holder.release)
            assert locks.run(holder.acquire, blocking=False)
            waiter = locks.ours()
            acquiring = locks.queue_up(waiter)
            locks.run(holder.release)
            assert acquiring.result(60)
            assert server.client.get("x") == waiter.local.token
        finally:
            dead.kill()


def test_a_waiter_that_was_dropped_comes_back_at_its_place(locks, server):
    holder = locks.ours()
    locks.run(holder.acquire)
    calls = [locks.queue_up(locks.ours(timeout=0.01)) for _ in range(2)]
    order = [claim.id for claim in locks.look().waiting]
    server.client.zrem(KEYS.queue, order[0])
    eventually(lambda: [claim.id for claim in locks.look().waiting] == order)
    locks.run(holder.release)
    assert all(acquiring.result(60) for acquiring in calls)


def test_a_free_lock_takes_two_round_trips_and_leaves_only_the_last_token(locks, server):
    lock = locks.ours(timeout=HOUR_S)
    for _ in range(2):  # the first round loads the scripts
        before = server.client.info("stats")["total_reads_processed"]
        locks.run(lock.acquire)
        locks.run(lock.release)
    assert server.client.info("stats")["total_reads_processed"] - before == 3  # with the INFO
    assert server.client.keys() == [KEYS.last_token]


def test_a_lock_that_is_never_released_leaves_nothing_after_its_timeout(locks, server):
    locks.run(locks.ours(timeout=0.05).acquire)
    eventually(lambda: server.client.keys() == [KEYS.last_token])


def test_the_fence_refuses_a_former_holder(server):
    former = RedisLock(server.client, "x")
    former.acquire()
    server.client.delete("x")
    with RedisLock(server.client, "x") as holder:
        fence.redis(server.client, holder.fencing_token, "SET", "stock", 1)
    with pytest.raises(StaleToken):
        fence.redis(server.client, former.fencing_token, "SET", "stock", 2)


def test_tokens_rise_although_the_servers_clock_was_set_back(server):
    with RedisLock(server.client, "x") as lock:
        future = lock.fencing_token + HOUR_S * 10**6
    server.client.set(KEYS.last_token, f"{future} {future} ")
    with lock:
        assert lock.fencing_token > future


def test_a_renewed_lock_stays_until_its_release_and_keeps_a_longer_extension(locks, server):
    kinds = []
    lock = locks.ours(timeout=1.5, renew=True, hooks=[lambda event: kinds.append(event.kind)])
    locks.run(lock.acquire)
    server.client.pexpire("x", HOUR_S * 1000)
    eventually(lambda: "renewed" in kinds)
    assert server.client.ttl("x") > HOUR_S / 2
    server.client.pexpire("x", 1000)
    eventually(lambda: server.client.pttl("x") > 1000)
    locks.run(lock.release)
    assert kinds[-1] == "released"


def test_an_extension_that_shortens_a_renewed_lock_does_not_let_it_expire(locks, server):
    lock = locks.ours(timeout=HOUR_S, renew=True)
    locks.run(lock.acquire)
    locks.run(lock.extend, 100, replace_ttl=True)
    eventually(lambda: server.client.ttl("x") > HOUR_S / 2)
    locks.run(lock.release)


def test_a_release_ends_the_thread_that_renews(server):
    lock = RedisLock(server.client, "x", timeout=HOUR_S, renew=True)
    before = set(threading.enumerate())
    lock.acquire()
    [renewer] = [thread for thread in set(threading.enumerate()) - before if "renewal" in thread.name]
    lock.release()
    renewer.join(60)
    assert not renewer.is_alive()


def test_a_renewed_lock_without_a_timeout_expires_if_its_holder_dies(locks, server):
    lock = locks.ours(renew=True)
    locks.run(lock.acquire)
    assert 0 < server.client.ttl("x") <= 15
    locks.run(lock.release)


def test_a_renewal_reports_a_lost_lock_and_leaves_the_next_holder_alone(locks, server, caplog):
    lock = locks.ours(timeout=0.3, renew=True)
    locks.run(lock.acquire)
    server.client.set("x", "another holder", ex=HOUR_S)
    eventually(lambda: "the lock x is lost" in caplog.text)
    with pytest.raises(LockNotOwnedError):
        locks.run(lock.release)
    assert server.client.ttl("x") > HOUR_S / 2


def test_renewals_end_when_no_code_can_release_the_lock(server):
    RedisLock(server.client, "dropped", timeout=0.2, renew=True).acquire()
    kept = RedisLock(server.client, "of an ended thread", timeout=0.2, renew=True)
    thread = threading.Thread(target=kept.acquire)
    thread.start()
    thread.join()
    gc.collect()
    eventually(lambda: not server.client.exists("dropped", kept.name))


def test_hooks_get_one_last_event_for_each_attempt(locks, server):
    events = []
    options = {"timeout": HOUR_S, "sleep": 0.001, "hooks": [events.append]}
    holder = locks.ours(**options)
    waiter = locks.ours(**options)
    locks.run(holder.acquire)
    token = holder.fencing_token
    locks.run(holder.reacquire)
    locks.run(waiter.acquire, blocking=False)
    locks.run(waiter.acquire, blocking_timeout=0.3)
    acquiring = locks.queue_up(waiter)
    locks.run(holder.release)
    acquiring.result(60)
    server.client.delete("x")
    with pytest.raises(LockNotOwnedError):
        locks.run(waiter.release)
    locks.run(locks.ours("never released", **options).acquire)
    gc.collect()
    locks.run(holder.acquire)
    locks.run(holder.release)
    lives = {}
    for event in events:
        lives.setdefault(event.life, []).append(event.kind)
    assert [" ".join(kinds) for kinds in lives.values()] == [
        "held renewed handed_over",
        "refused",
        "waiting gave_up",
        "waiting held lost",
        "held detached",
        "held released",
    ]
    assert (events[0].turnstile.address, events[0].token) == ("redis-py:x", token)


def test_status_shows_holders_and_waiters_and_evict_frees_the_lock(server, monkeypatch):
    holder = RedisLock(server.client, "job:{7}")
    holder.acquire()
    old_holder = server.client.lock("old", timeout=HOUR_S)
    old_holder.acquire()
    waiter = threading.Thread(target=RedisLock(server.client, "old").acquire, kwargs={"blocking_timeout": 120})
    waiter.start()
    eventually(lambda: server.client.exists(keys_of(b"old").queue))
    shown = json.loads(command(server, "status", "--json"))["locks"]
    assert [(lock["kind"], lock["name"], lock["holders"], lock["waiting"]) for lock in shown] == [
        ("redis-py", "job:{7}", 1, 0),
        ("redis-py", "old", 1, 1),
    ]
    assert shown[0]["claims"][0]["token"] == holder.fencing_token
    assert shown[0]["claims"][0]["owner"].endswith(f":{os.getpid()}")
    monkeypatch.setenv("COLUMNS", "160")
    text = command(server, "status")
    command(server, "evict", "old", "--kind", "redis-py")
    waiter.join()
    assert old_holder.locked()
    assert not old_holder.owned()
    assert "never" in text
    assert "held by redis-py\n" in text  # nobody knows when an old process has asked
    assert "unknown" in text


def test_a_key_that_is_no_lock_is_neither_shown_nor_evicted(locks, server):
    server.client.set("x", "a cached page")
    assert locks.look().claims == ()


def test_a_cancelled_waiter_leaves_the_queue_and_frees_what_it_has_taken(server):
    async def main():
        async with redis.asyncio.from_url(server.url) as client:
            async with AsyncRedisLock(client, "x"):
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0.05):
                        await AsyncRedisLock(client, "x").acquire()
                await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
                assert not await client.exists(KEYS.queue)
            send = client.evalsha

            async def cancelled_after_sending(*arguments):
                del client.evalsha
                await send(*arguments)
                raise asyncio.CancelledError

            client.evalsha = cancelled_after_sending
            with pytest.raises(asyncio.CancelledError):
                await AsyncRedisLock(client, "x").acquire()
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
            assert not await client.exists("x")

    asyncio.run(main())
    eventually(lambda: not subscribers(server))


def test_the_connection_for_signals_is_closed_when_nobody_has_waited_for_a_while(locks, server, monkeypatch):
    monkeypatch.setattr("holdfast._redis_lock.inboxes.IDLE_S", 0.2)
    monkeypatch.setattr("holdfast._redis_lock.inboxes.InboxChannel.ping_s", 0.1)
    holder = locks.ours()
    locks.run(holder.acquire)
    acquiring = locks.queue_up(locks.ours(sleep=0.01))
    eventually(lambda: subscribers(server))
    locks.run(holder.release)
    assert acquiring.result(60)
    eventually(lambda: not subscribers(server))


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_has_signals_of_its_own(server):
    program = """
import os, sys, redis
from holdfast._redis_lock import acquisition
from holdfast.compat import RedisLock
client = redis.from_url(sys.argv[1])
holder = RedisLock(client, "x")
holder.acquire()
assert not RedisLock(client, "x").acquire(blocking_timeout=0.1)
acquisition.CHECK_S = 3600
if not os.fork():
    os._exit(not RedisLock(client, "x", sleep=3600).acquire())
while len(client.pubsub_channels()) < 2:
    pass
holder.release()
sys.exit(os.wait()[1])
"""
    subprocess.run([sys.executable, "-W", "ignore", "-c", program, server.url], check=True, timeout=60)
