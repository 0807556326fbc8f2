"""`RedisLock` on the clients of redis-py for Sentinel and for a cluster."""

import contextlib

import pytest

from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis_deployments import SERVICE, ask
from tests.support.blocking import APIS
from tests.support.redis_locks import Locks

HOUR_S = 3600


@pytest.fixture(params=APIS)
def api(request, monkeypatch):
    """The API of a test in which only a signal makes a waiter ask again."""
    monkeypatch.setattr("holdfast._redis_lock.acquisition.CHECK_S", HOUR_S)
    return request.param


def hand_over(locks, name, servers):
    holder = locks.ours(name, timeout=HOUR_S)
    waiter = locks.ours(name, timeout=HOUR_S, sleep=HOUR_S)
    assert locks.run(holder.acquire)
    token = holder.fencing_token
    assert not locks.run(locks.theirs(name).acquire, blocking=False)
    acquiring = locks.queue_up(waiter, blocking_timeout=2 * HOUR_S)
    eventually(lambda: any(ask(server.port, "PUBSUB", "CHANNELS", "holdfast:*") for server in servers))
    assert locks.run(holder.extend, 5)
    locks.run(holder.release)
    assert acquiring.result(60)
    assert waiter.fencing_token > token
    locks.run(waiter.release)


def test_a_lock_is_handed_over_behind_sentinel(api, sentinel_url, sentinel_session):
    with contextlib.closing(Locks(api, sentinel_url)) as locks:
        sentinel = locks.module.Sentinel([("127.0.0.1", sentinel_session.sentinels[0].port)])
        locks.use(sentinel.sentinels[0])
        primary = sentinel.master_for(SERVICE)
        locks.use(primary)
        hand_over(locks, "x", [sentinel_session.primary])


def test_a_lock_of_any_name_is_handed_over_in_a_cluster(api, cluster_url, cluster_session):
    with contextlib.closing(Locks(api, cluster_url)) as locks:
        locks.use(locks.module.RedisCluster(host="127.0.0.1", port=cluster_session.servers[0].port))
        for name in ("x", "user:{7}:cart", "a{}b}", "a{b", "ü"):
            hand_over(locks, name, cluster_session.servers)
