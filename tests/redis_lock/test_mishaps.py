"""`RedisLock` keeps its promises with unusual clients and loops, and when a connection or a thread fails."""

import asyncio
import gc
import threading
import uuid
import weakref
from concurrent.futures import ThreadPoolExecutor
from unittest import mock
from urllib.parse import urlsplit

import pytest
import redis
import redis.asyncio
from redis.exceptions import SlotNotCoveredError

from holdfast._redis_lock.inboxes import Inboxes
from holdfast._redis_lock.threads import THREADS, ThreadInbox
from holdfast.compat import AsyncRedisLock, RedisLock
from holdfast.lab.servers import eventually


@pytest.fixture
def without_new_threads(server, monkeypatch):
    """No thread can start, as at the process's limit, or in an ``atexit`` function since Python 3.12."""
    monkeypatch.setattr(THREADS, "inboxes", Inboxes(ThreadInbox))
    with mock.patch.object(threading.Thread, "start", side_effect=RuntimeError("can't start new thread")):
        yield


def prefixing(server, prefix="app:"):
    """Return the client that Celery uses with ``global_keyprefix``."""
    transport = pytest.importorskip("kombu.transport.redis")
    return transport.PrefixedStrictRedis("127.0.0.1", urlsplit(server.url).port, global_keyprefix=prefix)


def test_a_client_that_prefixes_keys_has_one_holder_although_the_server_lacks_the_script(server):
    with prefixing(server) as client, client.lock("x"):
        server.client.script_flush()
        assert not RedisLock(client, "x").acquire(blocking=False)


@pytest.mark.parametrize("name", ["x", "ü", b"x", 17, uuid.UUID(int=1)])
def test_celerys_client_gives_both_classes_the_same_key(server, name):
    with prefixing(server) as client:
        with RedisLock(client, name, timeout=60) as lock:
            assert not client.lock(name).acquire(blocking=False)
            assert lock.fencing_token
            lock.extend(3600)
            assert server.client.ttl(f"app:{name}") > 60
        assert client.lock(name).acquire(blocking=False)


def test_a_waiter_does_not_stand_behind_those_of_a_lock_with_another_prefix(server):
    def start_waiter(client):
        kinds = []
        lock = RedisLock(client, "x", sleep=0.01, hooks=[lambda event: kinds.append(event.kind)])
        acquiring = threads.submit(lock.acquire, blocking_timeout=60)
        eventually(lambda: "waiting" in kinds)
        return acquiring

    with (
        prefixing(server) as client,
        prefixing(server, "other:") as other_client,
        ThreadPoolExecutor() as threads,
        other_client.lock("x"),
    ):
        start_waiter(other_client)
        with client.lock("x"):
            acquiring = start_waiter(client)
        assert acquiring.result(10)


def test_renewals_go_on_after_an_error_of_a_cluster(server):
    kinds = []
    lock = RedisLock(server.client, "x", timeout=0.3, renew=True, hooks=[lambda event: kinds.append(event.kind)])
    lock.acquire()
    server.client.persist("x")
    # This is no `RedisError`.
    with mock.patch.object(server.client, "evalsha", side_effect=SlotNotCoveredError("no node has the slot")):
        eventually(lambda: "unsure" in kinds)
    eventually(lambda: kinds[-1] == "renewed")
    lock.release()


def test_a_waiter_keeps_its_place_although_its_connection_for_signals_was_cut(locks, server):
    def queue():
        return [(claim.id, claim.token) for claim in locks.look().waiting]

    holder = locks.ours()
    locks.run(holder.acquire)
    acquiring = locks.queue_up(locks.ours(sleep=0.01))
    eventually(lambda: server.client.client_list(_type="pubsub"))
    before = queue()
    server.client.client_kill_filter(_type="pubsub")
    eventually(lambda: server.client.client_list(_type="pubsub"))
    eventually(queue)
    after = queue()
    locks.run(holder.release)
    assert acquiring.result(60)
    assert after == before


@pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")
def test_an_event_loop_that_is_dropped_without_being_closed_is_collected(server):
    async def use_lock():
        async with redis.asyncio.from_url(server.url) as client, AsyncRedisLock(client, "x"):
            pass

    asyncio.run(use_lock())  # redis-py's class keeps its first client for ever
    loop = asyncio.new_event_loop()
    loop.run_until_complete(use_lock())
    dropped = weakref.ref(loop)
    del loop
    asyncio.run(use_lock())
    gc.collect()
    assert dropped() is None


def test_a_waiter_polls_if_no_thread_can_start(server, without_new_threads):
    RedisLock(server.client, "x").acquire()
    assert not RedisLock(server.client, "x", sleep=0.01).acquire(blocking_timeout=0.2)


def test_an_interruption_reaches_the_caller_if_no_thread_can_start(server, without_new_threads):
    with mock.patch.object(server.client, "evalsha", side_effect=SystemExit), pytest.raises(SystemExit):
        RedisLock(server.client, "x").acquire()
