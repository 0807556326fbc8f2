"""A program that has used redis-py's lock behaves as before with `RedisLock`, also beside older processes."""

import contextlib
import inspect
import random
import subprocess
import sys
import threading
from unittest import mock

import pytest
import redis
import redis.asyncio.lock
import redis.lock
from redis.exceptions import LockError, LockNotOwnedError, RedisError

from holdfast.compat import AsyncRedisLock, RedisLock
from holdfast.lab.servers import eventually

HOUR_S = 3600


@pytest.mark.parametrize(("ours", "theirs"), [(RedisLock, redis.lock.Lock), (AsyncRedisLock, redis.asyncio.lock.Lock)])
def test_each_method_takes_the_arguments_of_redis_py_in_their_order(ours, theirs):
    assert issubclass(ours, theirs)
    for name, method in inspect.getmembers(theirs, inspect.isfunction):
        expected = [(each.name, each.kind, each.default) for each in inspect.signature(method).parameters.values()]
        found = [
            (each.name, each.kind, each.default) for each in inspect.signature(getattr(ours, name)).parameters.values()
        ]
        assert found[: len(expected)] == expected, name


def draw_step(chance):
    """Return the number of a lock object, what to do with it, and the arguments."""
    steps = (
        ("acquire", {"blocking": False}),
        ("acquire", {"blocking": False, "token": chance.choice(["a", b"b", "ü"])}),
        ("acquire", {"blocking_timeout": 0.002}),
        ("release", {}),
        ("release", {}),
        ("extend", {"additional_time": chance.choice([HOUR_S, 2.0 * HOUR_S]), "replace_ttl": chance.random() < 0.5}),
        ("reacquire", {}),
        ("owned", {}),
        ("locked", {}),
        ("pass the token", {}),
        ("delete the key", {}),
        ("persist the key", {}),
    )
    return chance.randrange(3), *chance.choice(steps)


def outcomes(locks, server, makers, seed):
    """Run the steps of a seed on three lock objects. Return each step's outcome, and what the server has after it."""
    chance = random.Random(seed)
    timeouts = [chance.choice([None, 0, HOUR_S, 3.0 * HOUR_S]) for _ in range(3)]
    objects = [make(timeout=timeout, sleep=0.001) for make, timeout in zip(makers, timeouts, strict=True)]
    server.client.delete("x")
    found = []
    for _ in range(60):
        number, step, arguments = draw_step(chance)
        lock = objects[number]
        outcome = None
        if step == "pass the token":
            lock.local.token = objects[number - 1].local.token
        elif step == "delete the key":
            server.client.delete("x")
        elif step == "persist the key":
            server.client.persist("x")
        else:
            try:
                outcome = locks.run(getattr(lock, step), **arguments)
            except RedisError as error:
                outcome = type(error), str(error)
        value = server.client.get("x")
        left_s = server.client.ttl("x")
        holders = [each.local.token is not None and each.local.token == value for each in objects]
        shown_value = value if value is None or len(value) != 32 else "a UUID"
        found.append((number, step, outcome, shown_value, holders, left_s if left_s < 0 else round(left_s / HOUR_S)))
    return found


@pytest.mark.parametrize("decodes", [False, True])
def test_random_calls_have_the_outcomes_that_they_have_with_redis_py(locks, server, decodes):
    locks.connect(decode_responses=decodes)
    for seed in range(4):
        expected = outcomes(locks, server, [locks.theirs] * 3, seed)
        assert outcomes(locks, server, [locks.ours] * 3, seed) == expected, seed
        assert outcomes(locks, server, [locks.ours, locks.theirs, locks.ours], seed) == expected, seed


def test_the_class_can_be_passed_to_the_client(locks):
    lock = locks.client.lock("x", timeout=5, lock_class=locks.our_class)
    assert type(lock) is locks.our_class
    assert locks.run(lock.acquire)


@pytest.mark.parametrize("name", [b"\xff\x00", memoryview(b"view"), 17, "a{b}c", "a{}b}", "{", "ü %7B *"])
def test_any_name_is_the_key(locks, server, name):
    lock = locks.ours(name)
    assert locks.run(lock.acquire)
    assert server.client.get(name) == lock.local.token
    assert lock.fencing_token
    locks.run(lock.release)
    assert not server.client.exists(name)


@pytest.mark.parametrize("how", ["redis-py releases it", "redis-py releases a passed token", "somebody deletes it"])
def test_a_waiter_gets_a_lock_that_is_freed_without_a_message(locks, server, how):
    holder = locks.theirs() if how == "redis-py releases it" else locks.ours()
    assert locks.run(holder.acquire)
    first = locks.queue_up(locks.ours())
    if how == "somebody deletes it":
        server.client.delete("x")
    else:
        releaser = locks.theirs()
        releaser.local.token = holder.local.token
        locks.run(releaser.release)
    assert first.result(60)


def test_the_first_waiter_polls_as_often_as_redis_py_would(locks, monkeypatch):
    # Without its own polls, the waiter would ask again only after an hour.
    monkeypatch.setattr("holdfast._redis_lock.acquisition.CHECK_S", HOUR_S)
    holder = locks.theirs()
    locks.run(holder.acquire)
    leaver = locks.queue_up(locks.ours(sleep=0.01), blocking_timeout=0.5)
    stayer = locks.queue_up(locks.ours(sleep=0.01), blocking_timeout=HOUR_S)
    assert not leaver.result(60)
    locks.run(holder.release)
    assert stayer.result(60)


def test_a_waiter_gets_a_lock_that_expires(locks):
    assert locks.run(locks.ours(timeout=0.2).acquire)
    assert locks.run(locks.ours(sleep=30).acquire, blocking_timeout=60)


def test_a_call_whose_sleep_is_longer_than_its_wait_tries_once(locks):
    locks.run(locks.ours().acquire)
    assert not locks.run(locks.ours(sleep=2 * HOUR_S, blocking_timeout=HOUR_S).acquire)


def test_a_sleep_of_none_is_accepted(locks):
    assert locks.run(locks.ours(sleep=None, blocking_timeout=5).acquire)


def test_a_lock_outlives_its_process_and_another_releases_it_by_its_token(server):
    program = """
import _signal, sys, threading, redis
handlers = []
install, _signal.signal = _signal.signal, lambda *arguments: handlers.append(arguments) or install(*arguments)
from holdfast.compat import RedisLock
lock = RedisLock(redis.Redis.from_url(sys.argv[1]), "x")
lock.acquire()
assert threading.active_count() == 1 and not handlers, "a free lock needs no thread and no signal handler"
print(lock.local.token.decode())
"""
    token = subprocess.run([sys.executable, "-c", program, server.url], capture_output=True, check=True).stdout.strip()
    worker = RedisLock(server.client, "x")
    assert worker.locked()
    worker.local.token = token
    assert worker.owned()
    assert worker.fencing_token is None
    worker.release()
    assert not worker.locked()


def test_a_thread_local_lock_is_not_released_by_another_thread(server):
    lock = RedisLock(server.client, "x")
    lock.acquire()
    seen = []
    thread = threading.Thread(target=lambda: seen.append((lock.fencing_token, hasattr(lock.local, "token"))))
    thread.start()
    thread.join()
    assert seen == [(None, False)]


def test_a_block_raises_the_errors_of_redis_py(server):
    with RedisLock(server.client, "x"), pytest.raises(LockError), RedisLock(server.client, "x", blocking=False):
        pass
    with pytest.raises(LockNotOwnedError) as lost, RedisLock(server.client, "x"):
        server.client.delete("x")
    assert lost.value.lock_name == "x"


@pytest.mark.parametrize("setting", [("maxmemory", 1), ("min-replicas-to-write", 1)])
def test_a_server_that_refuses_writes_gives_the_error_that_it_gave(locks, server, setting):
    server.client.config_set(*setting)
    errors = []
    for lock in (locks.theirs(), locks.ours()):
        with pytest.raises(RedisError) as refused:
            locks.run(lock.acquire)
        errors.append((refused.type, str(refused.value)))
    assert errors[0] == errors[1]


@pytest.mark.parametrize("rules", ["~x +@all &*", "~* +@all resetchannels", "~* +@all -time &*", "~* +@all -hset &*"])
def test_a_user_who_may_do_only_what_redis_py_needs_can_wait_and_release(locks, server, rules, caplog):
    server.client.execute_command("ACL", "SETUSER", "app", "on", ">secret", *rules.split())
    locks.connect(username="app", password="secret")
    holder = locks.ours(timeout=HOUR_S)
    waiter = locks.ours(sleep=0.01)
    assert locks.run(holder.acquire)
    acquiring = locks.start(waiter.acquire, blocking_timeout=60)
    eventually(lambda: "RedisLock" in caplog.text)
    assert locks.run(holder.reacquire)
    locks.run(holder.release)
    assert acquiring.result(60)
    locks.run(waiter.release)
    assert caplog.text.count("RedisLock") == 1


def test_waiters_need_no_second_connection_from_the_pool(locks):
    pool = locks.module.BlockingConnectionPool.from_url(locks.url, max_connections=1, timeout=60)
    client = locks.module.Redis(connection_pool=pool)
    client.auto_close_connection_pool = True
    locks.use(client)
    holder = locks.ours()
    locks.run(holder.acquire)
    waiter = locks.ours()
    acquiring = locks.queue_up(waiter)
    locks.run(holder.release)
    assert acquiring.result(60)


def test_a_subclass_that_replaces_a_step_or_a_script_is_heeded(server):
    tries = []

    class Counting(RedisLock):
        def do_acquire(self, token):
            tries.append(token)
            return super().do_acquire(token)

    lock = Counting(server.client, "x", timeout=5)
    lock.lua_extend = server.client.register_script("return redis.call('PEXPIRE', KEYS[1], 7200000)")
    assert lock.acquire(token="mine")
    assert tries == [b"mine"]
    lock.extend(1)
    assert server.client.ttl("x") > HOUR_S
    lock.release()


def test_a_fake_of_the_client_works():
    fakeredis = pytest.importorskip("fakeredis")
    client = fakeredis.FakeRedis()
    assert RedisLock(client, "x").acquire()
    assert not RedisLock(client, "x", sleep=0.001).acquire(blocking_timeout=0.01)


def test_a_request_that_redis_py_repeats_does_not_wait_for_itself(server):
    client = redis.Redis.from_url(server.url)
    RedisLock(client, "warm").acquire()
    send = client.evalsha

    def twice(*arguments):
        send(*arguments)
        return send(*arguments)

    with contextlib.closing(client), mock.patch.object(client, "evalsha", twice):
        assert RedisLock(client, "x").acquire(blocking=False)
