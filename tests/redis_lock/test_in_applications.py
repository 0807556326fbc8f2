"""`RedisLock` shares clients, pools, lock objects and its key with the rest of an application."""

import asyncio
import importlib
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import redis
import redis.asyncio

from holdfast.compat import AsyncRedisLock, DistributedLock, RedisLock
from holdfast.engines.redis import plain_lock_scripts
from holdfast.engines.redis.plain_locks import keys_of
from holdfast.lab.servers import eventually

HOUR_S = 3600
KEYS = keys_of(b"x")


def use_valkey(locks, **options):
    pytest.importorskip("valkey")
    module = importlib.import_module("valkey.asyncio" if locks.is_async else "valkey")
    locks.use(module.Valkey.from_url(locks.url, **options))


def allow_only(server, rules):
    server.client.execute_command("ACL", "SETUSER", "app", "on", ">secret", "+@all", *rules.split())
    return {"username": "app", "password": "secret"}


def test_valkeys_client_hands_a_lock_over_although_redis_py_has_registered_the_scripts(locks, server):
    locks.ours()
    server.client.script_flush()
    use_valkey(locks)
    holder = locks.ours(timeout=HOUR_S)
    waiter = locks.ours()
    assert locks.run(holder.acquire)
    token = holder.fencing_token
    assert not locks.run(locks.theirs().acquire, blocking=False)
    acquiring = locks.queue_up(waiter)
    eventually(lambda: server.client.client_list(_type="pubsub"))
    assert locks.run(holder.extend, 1)
    locks.run(holder.release)
    assert acquiring.result(60)
    assert waiter.fencing_token > token


@pytest.mark.parametrize("rules", ["~x &*", "~* resetchannels"])
def test_valkeys_client_works_for_a_user_with_few_rights(locks, server, rules):
    use_valkey(locks, **allow_only(server, rules))
    holder = locks.ours()
    assert locks.run(holder.acquire)
    assert not locks.run(locks.ours(sleep=0.01).acquire, blocking_timeout=0.1)
    locks.run(holder.release)


@pytest.mark.parametrize("kind", [mock.Mock, mock.MagicMock])
def test_a_mock_gets_the_calls_that_it_got_from_redis_py(locks, kind):
    def calls_by(base):
        # A class keeps the scripts of its first client, so the mock must not reach the real classes.
        lock_class = type("Fresh", (base,), dict.fromkeys(["lua_release", "lua_extend", "lua_reacquire"]))
        client = mock.AsyncMock() if locks.is_async else kind()
        client.register_script = lambda source: client.script
        client.script.return_value = 1
        client.set.side_effect = [None, None, True]
        lock = lock_class(client, "x", timeout=5, sleep=0.001, thread_local=False)
        assert not locks.run(lock.acquire, blocking=False)
        assert locks.run(lock.acquire)
        locks.run(lock.extend, 1)
        locks.run(lock.release)
        return [(name, args[:1], options.get("keys")) for name, args, options in client.method_calls]

    assert calls_by(locks.our_class) == calls_by(type(locks.theirs()))


@pytest.mark.parametrize("rules", ["~x &*", "~* resetchannels"])
def test_a_process_warns_once_although_each_request_has_its_own_client_and_loop(server, rules, caplog):
    async def request():
        async with redis.asyncio.from_url(server.url, **login) as client, AsyncRedisLock(client, "x"):
            await AsyncRedisLock(client, "x", sleep=0.01).acquire(blocking_timeout=0.1)

    login = allow_only(server, rules)
    for _ in range(3):
        asyncio.run(request())
    assert caplog.text.count("RedisLock") == 1


@pytest.mark.parametrize("timeout", [None, HOUR_S])
def test_the_record_of_a_deleted_lock_expires(server, timeout):
    RedisLock(server.client, "x", timeout=timeout).acquire()
    server.client.delete("x")
    assert 0 < server.client.ttl(KEYS.hash) <= (timeout or 7 * 24 * HOUR_S)


def test_a_holder_whose_record_has_expired_is_still_found_and_is_not_taken_for_redis_py(locks, server):
    holder = locks.ours()
    locks.run(holder.acquire)
    server.client.delete(KEYS.hash)
    assert locks.look().admitted
    assert not locks.run(locks.ours().acquire, blocking=False)
    assert server.client.ttl(KEYS.hash) > 0
    acquiring = locks.queue_up(locks.ours())
    is_mixed = server.client.hexists(KEYS.hash, "foreign")
    locks.run(holder.release)
    assert acquiring.result(60)
    assert not is_mixed


def test_an_expired_task_and_its_helpers_keep_their_own_token(server):
    async def main():
        async def acquire():
            await lock.acquire()
            return lock.fencing_token

        async def read():
            return lock.fencing_token

        async with redis.asyncio.from_url(server.url) as client:
            lock = AsyncRedisLock(client, "x")
            token = await acquire()
            await client.delete("x")
            assert await asyncio.create_task(acquire()) > token
            assert lock.fencing_token == token
            assert await asyncio.create_task(read()) == token

    asyncio.run(main())


def test_threads_that_share_a_lock_object_keep_their_own_tokens_and_can_pass_it_on(server):
    lock = RedisLock(server.client, "x", thread_local=False)
    with ThreadPoolExecutor(1) as other:
        lock.acquire()
        first_token = lock.fencing_token
        other.submit(lock.release).result()
        other.submit(lock.acquire).result()
        second_token = lock.fencing_token
        server.client.delete("x")
        lock.acquire()
        assert first_token < second_token < lock.fencing_token
        assert other.submit(lambda: lock.fencing_token).result() == second_token


def ask(server, waiter_id):
    """Send one request of a waiter, and return whether it has taken the lock."""
    ticket = server.client.zscore(KEYS.queue, waiter_id)
    arguments = [waiter_id, "", waiter_id, "owner", "channel", len(KEYS.hash) - len(KEYS.lock)]
    arguments += [int(ticket)] if ticket else []
    return isinstance(server.client.eval(plain_lock_scripts.ACQUIRE.source, 4, *KEYS, *arguments), int)


def backdate(server, field):
    server.client.hset(KEYS.hash, field, int(server.client.hget(KEYS.hash, field)) - HOUR_S * 10**6)


def test_a_queue_that_never_empties_leaves_a_gap_for_redis_py(server):
    release = RedisLock(server.client, "x").do_release
    assert ask(server, "a")
    assert not ask(server, "b")
    release("a")
    assert ask(server, "b")
    assert not ask(server, "c")
    backdate(server, "gap")
    release("b")
    assert not ask(server, "c")
    assert not server.client.exists("x")
    eventually(lambda: ask(server, "c"))


def test_nobody_has_a_turn_for_a_while_after_a_holder_of_redis_py(server):
    release = RedisLock(server.client, "x").do_release
    with server.client.lock("x"):
        assert not ask(server, "first")
    assert ask(server, "second")
    release("second")
    assert not server.client.hexists(KEYS.hash, "turn")
    assert ask(server, "third")
    assert not ask(server, "first")
    backdate(server, "foreign")
    release("third")
    assert server.client.hget(KEYS.hash, "turn").startswith(b"first ")


def test_a_waiter_that_finds_the_pool_full_asks_again(server):
    kinds = []
    holder = RedisLock(server.client, "x")
    holder.acquire()
    with redis.Redis.from_url(server.url) as client, ThreadPoolExecutor() as threads:
        waiter = RedisLock(client, "x", hooks=[lambda event: kinds.append(event.kind)])
        acquiring = threads.submit(waiter.acquire, blocking_timeout=60)
        eventually(lambda: kinds)
        full = redis.ConnectionError("Too many connections")
        with mock.patch.object(client.connection_pool, "get_connection", side_effect=full) as borrow:
            eventually(lambda: borrow.called)
        holder.release()
        assert acquiring.result(60)


@pytest.mark.parametrize("rules", ["~* &*", "~* resetchannels"])
def test_waiters_need_no_connection_each_when_a_subscription_fails_or_all_are_cancelled(server, rules, monkeypatch):
    monkeypatch.setattr("holdfast._redis_lock.acquisition.CHECK_S", HOUR_S)
    monkeypatch.setattr("holdfast._redis_lock.inboxes.RETRY_S", 0.1)

    async def main():
        async with redis.asyncio.from_url(server.url, **allow_only(server, rules)) as client:
            waiters = []
            for _ in range(20):
                kinds = asyncio.Queue()
                lock = AsyncRedisLock(client, "x", sleep=HOUR_S, hooks=[kinds.put_nowait])
                waiters.append(asyncio.create_task(lock.acquire()))
                await kinds.get()
                await asyncio.sleep(0.01)
            while waiters:  # on Python 3.11, redis-py loses a cancellation that comes while it sends a command
                for waiter in waiters:
                    waiter.cancel()
                _, waiters = await asyncio.wait(waiters, timeout=10)
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
            assert not server.client.exists(KEYS.queue)
            assert sum(each["user"] == "app" for each in server.client.client_list()) < 10

    with RedisLock(server.client, "x"):
        asyncio.run(main())


def test_only_redis_lock_excludes_a_hand_written_lock(server):
    assert server.client.set("x", "1", nx=True, ex=60)
    assert not RedisLock(server.client, "x", timeout=60, blocking=False).acquire()
    lock = DistributedLock("x", server.url)
    assert lock.acquire()
    assert lock.release()
