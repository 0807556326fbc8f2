"""Locks on a Redis cluster while slots move and primaries die."""

import asyncio
import itertools
import os
import re
import threading
from binascii import crc_hqx
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

redis = pytest.importorskip("redis")

from redis.asyncio.cluster import RedisCluster as AsyncRedisCluster  # noqa: E402
from redis.cluster import RedisCluster as BlockingRedisCluster  # noqa: E402

import holdfast  # noqa: E402
from holdfast import Misuse, OutcomeUnknown, StaleToken, Unavailable, Unsupported, aio, fence  # noqa: E402
from holdfast.engines import resolve  # noqa: E402
from holdfast.lab.servers import eventually, free_port  # noqa: E402
from holdfast.lab.servers.redis import RedisServer  # noqa: E402
from holdfast.lab.servers.redis_deployments import ClusterNode, RedisCluster, ask, info  # noqa: E402
from holdfast.model import Claim, Signal, Turnstile  # noqa: E402
from tests.support.client_control import set_patience  # noqa: E402
from tests.support.least_privilege import as_user, can_do_everything, make_redis_user  # noqa: E402
from tests.support.listing import listed  # noqa: E402
from tests.support.observer import Observer  # noqa: E402
from tests.support.redis_live import LiveRedis, Waiter, renewed  # noqa: E402

pytestmark = [pytest.mark.live]

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[RedisCluster]:
    """One of the test's own, to be harmed, which is quick to fail over."""
    folder = tmp_path / "cluster"
    folder.mkdir()
    with RedisCluster(folder, timeout_ms=2000) as cluster:
        yield cluster


@pytest.fixture
def bare(tmp_path: Path) -> Iterator[RedisCluster]:
    """Three primaries without replicas, who go on serving what they can."""
    folder = tmp_path / "bare"
    folder.mkdir()
    arguments = ("--cluster-require-full-coverage", "no")
    with RedisCluster(folder, *arguments, replicas=False, timeout_ms=2000) as cluster:
        yield cluster


def slot_of(tag: str) -> int:
    return crc_hqx(tag.encode(), 0) % 16384


def lock_slot(name: str) -> int:
    return slot_of(f":lock:{name}")


def name_on(cluster: RedisCluster, node: ClusterNode, stem: str = "n") -> str:
    """A lock's name that this node serves."""
    return next(name for n in range(1000) if cluster.owner(lock_slot(name := f"{stem}{n}")) is node)


def name_in(slot: int) -> str:
    """Another lock's name in this slot."""
    return next(name for n in itertools.count() if lock_slot(name := f"n{n}") == slot)


def has_caught_up(node: ClusterNode) -> bool:
    """Its replica has taken in all that it has."""
    said = info(node.port, "INFO REPLICATION")
    return f"offset={said['master_repl_offset']}," in said.get("slave0", "")


def ports(url: str) -> list[int]:
    return [int(host.rpartition(":")[2]) for host in url.partition("://")[2].split(",")]


class Move:
    """A slot on its way from its node to the next primary, step by step."""

    def __init__(self, cluster: RedisCluster, slot: int) -> None:
        self.slot = slot
        self.old = cluster.owner(slot)
        self.new = next(node for node in cluster.servers[:3] if node is not self.old)
        self.nodes = cluster.servers
        self.new.ask("CLUSTER", "SETSLOT", slot, "IMPORTING", self.old.id)
        self.old.ask("CLUSTER", "SETSLOT", slot, "MIGRATING", self.new.id)

    def keys(self) -> None:
        """Hand the keys over that there are."""
        while keys := self.old.ask("CLUSTER", "GETKEYSINSLOT", self.slot, 100):
            self.old.ask("MIGRATE", "127.0.0.1", self.new.port, "", 0, 5000, "KEYS", *keys)

    def end(self) -> None:
        self.keys()
        for node in (self.new, self.old):
            node.ask("CLUSTER", "SETSLOT", self.slot, "NODE", self.new.id)


# -- slots that move


def test_scripts_touch_only_the_keys_that_they_declare(server: LiveRedis) -> None:
    """While a slot moves, a script could create any other key on both nodes, and MIGRATE then fails with BUSYKEY."""
    with server.client.monitor() as monitor:
        can_do_everything(server.url)
        with holdfast.connect(server.url) as client:
            for ttl_s in (20, 30, 40):
                with client.lock("reused", ttl_s=ttl_s) as lease, client.semaphore("permits", 2):
                    renewed(lease, client)
        server.client.echo("the end")
        declared, touched = set[str](), 0
        for seen in iter(lambda: monitor.connection.read_response().decode(errors="replace"), None):
            if '"the end"' in seen:
                break
            keys = set(re.findall(r'"(holdfast:\{.*?)"', seen))
            if " lua] " not in seen:
                declared = keys
            elif "PUBLISH" not in seen:
                assert keys <= declared, seen
                touched += len(keys)
    assert touched > 100


def test_the_user_of_the_guide_to_least_privilege_can_do_everything(
    cluster_url: str, cluster_session: RedisCluster
) -> None:
    make_redis_user(cluster_session.servers, "a cluster", "a cluster of Redis 7 or Valkey, in addition")
    can_do_everything(as_user(cluster_url, "app:s3cret"))


def test_a_slot_that_moves_again_and_again_causes_no_second_holder(
    cluster_url: str, cluster_session: RedisCluster, connect: Connect
) -> None:
    turns: list[int] = []
    inside: list[int] = []
    over = threading.Event()
    troubles: list[object] = []

    def work(client: Any, number: int) -> None:
        lock = client.lock("x", ttl_s=20)
        try:
            while not over.is_set():
                with_lease = lock.acquire(timeout_s=40)
                inside.append(number)
                if inside != [number]:
                    troubles.append(list(inside))
                turns.append(with_lease.token)
                inside.remove(number)
                with_lease.release()
        except Exception as trouble:
            troubles.append(trouble)

    threads = [threading.Thread(target=work, args=(connect(cluster_url), n)) for n in range(3)]
    for thread in threads:
        thread.start()
    for _ in range(4):
        before = len(turns)
        eventually(lambda before=before: len(turns) > before + 5)
        Move(cluster_session, lock_slot("x")).end()
    over.set()
    for thread in threads:
        thread.join(60)
    assert troubles == []
    assert turns == sorted(set(turns))


def test_a_lease_and_its_waiter_outlive_a_slot_that_is_half_moved_for_a_while(
    cluster_url: str, cluster_session: RedisCluster, connect: Connect, observer: Look
) -> None:
    look = observer(cluster_url)
    lease = connect(cluster_url).lock("x", ttl_s=20).acquire()
    waiter = Waiter(look, connect(cluster_url), ttl_s=20, timeout_s=40)
    move = Move(cluster_session, lock_slot("x"))
    move.keys()  # from here on its keys are asked for at the new node, the slot is still the old one's
    assert look.holders("x") == [lease.token]
    assert connect(cluster_url).lock("x").try_acquire() is None
    with pytest.raises(Unavailable, match="is moving the hash slot"):  # a key that does not exist may be at either
        connect(cluster_url, patience_s=2.0).lock(name_in(lock_slot("x"))).try_acquire()
    lease.release()  # by a plain command, after whose reply another one has to follow the redirection, too
    assert waiter.entered().token > lease.token
    move.end()
    waiter.lease.release()


def test_watchers_hear_of_changes_after_the_slot_has_moved(cluster_url: str, cluster_session: RedisCluster) -> None:
    engine = resolve(cluster_url, "", None)
    link, signals, numbers = engine.blocking_link(), list[Signal](), itertools.count()
    group = Turnstile("group", "workers", 1 << 30, announces=True)
    link.listen(signals.append, lambda: None)
    link.watch(group)
    Move(cluster_session, slot_of(":group:workers")).end()

    def hears() -> bool:  # a change while it connects anew is made up for by looking again
        link.call(engine.enter(group, Claim(f"m{next(numbers)}", 0, 30.0), False), 30.0)
        return bool(signals)

    eventually(hears)
    link.close()


def test_announcements_stay_within_their_shard_and_inboxes_reach_every_node(cluster_url: str) -> None:
    engine = resolve(cluster_url, "", None)
    link = engine.blocking_link()
    link.listen(lambda signal: None, lambda: None)
    group = Turnstile("group", "workers", 1 << 30, announces=True)
    link.watch(group)
    (node,) = [port for port in ports(cluster_url) if ask(port, "PUBSUB", "SHARDCHANNELS")]
    assert ask(node, "PUBSUB", "SHARDCHANNELS") == [engine.changed_channel(group)]  # type: ignore[attr-defined]
    link.close()


# -- nodes that die


@pytest.mark.slow
def test_a_primary_that_dies_in_the_middle_of_a_wait_is_replaced_and_the_queue_goes_on(
    cluster: RedisCluster, connect: Connect, observer: Look
) -> None:
    look = observer(cluster.url)
    holder = connect(cluster.url)
    lease = holder.lock("x", ttl_s=40).acquire()
    opened = holder.cell("x").open(lease)
    opened.put(b"before")
    waiter = Waiter(look, connect(cluster.url), ttl_s=9, timeout_s=60)
    old = cluster.owner(lock_slot("x"))
    eventually(lambda: has_caught_up(old))
    old.kill()
    renewed(lease, holder)  # on the next primary
    assert look.holders("x") == [lease.token]
    lease.release()
    assert waiter.entered().token > lease.token
    waiter.lease.release()


@pytest.mark.slow
def test_without_a_replica_a_dead_primarys_names_are_unavailable_and_the_others_go_on(
    bare: RedisCluster, connect: Connect
) -> None:
    dead, alive = bare.servers[0], bare.servers[1]
    lost, kept = name_on(bare, dead), name_on(bare, alive)
    client = connect(bare.url)
    lease = client.lock(kept, ttl_s=60).acquire()
    gone = client.lock(lost, ttl_s=3).acquire()
    set_patience(client, 2.0)
    dead.kill()
    with pytest.raises(Unavailable, match=f"no node of the cluster serves hash slot {lock_slot(lost)} "):
        client.lock(lost).try_acquire()
    assert gone.wait_lost(60)  # by its time
    renewed(lease, client)
    renewed(lease, client)
    assert lease.state == "HELD"
    lease.release()


@pytest.mark.slow
def test_a_silent_primary_does_not_delay_renewals_on_other_primaries(bare: RedisCluster, connect: Connect) -> None:
    silent, alive = bare.servers[0], bare.servers[1]
    client = connect(bare.url)
    leases = [client.lock(name_on(bare, node), ttl_s=9).acquire() for node in (silent, alive)]
    silent.pause()
    assert leases[0].wait_lost(60)
    assert leases[1].state == "HELD"
    renewed(leases[1], client)
    leases[1].release()
    silent.resume()


# -- who is asked, and how


def test_every_node_is_listed_and_any_seed_will_do(
    cluster_url: str, cluster_session: RedisCluster, connect: Connect
) -> None:
    names = sorted(name_on(cluster_session, node, "l") for node in cluster_session.servers[:3])
    client = connect(f"redis+cluster://127.0.0.1:{free_port()},127.0.0.1:{cluster_session.servers[4].port}")
    leases = [client.lock(name).acquire() for name in names]
    engine = resolve(cluster_url, "", None)
    link = engine.blocking_link()
    assert [turnstile.name for turnstile in listed(link.call, engine, "lock:l", 30.0)] == names
    link.close()
    for lease in leases:
        lease.release()


def test_a_plain_url_at_a_node_and_a_cluster_url_at_a_plain_server_say_what_to_write(
    cluster_url: str, cluster_session: RedisCluster, redis_session: RedisServer, connect: Connect
) -> None:
    node = cluster_session.servers[0]
    elsewhere = name_on(cluster_session, cluster_session.servers[1])
    with pytest.raises(Unsupported, match=r"redis\+cluster://"):
        connect(f"redis://127.0.0.1:{node.port}").lock(elsewhere).acquire()
    with pytest.raises(Misuse, match=f"redis://127.0.0.1:{redis_session.port}"):
        connect(f"redis+cluster://127.0.0.1:{redis_session.port}").lock("x").acquire()
    with pytest.raises(Unavailable, match="no node of the cluster answers"):
        connect(f"redis+cluster://127.0.0.1:{free_port()}", patience_s=0.5).lock("x").acquire()


def test_a_wrong_password_is_misuse(cluster_url: str, connect: Connect) -> None:
    with pytest.raises(Misuse, match="refused the user or password") as refused:
        connect(cluster_url.replace("://", "://nobody:wr0ng@")).lock("x").acquire()
    assert "wr0ng" not in str(refused.value)


@pytest.mark.slow
def test_with_wait_replicas_no_lock_is_granted_while_the_replica_is_away(
    cluster: RedisCluster, connect: Connect
) -> None:
    client = connect(f"{cluster.url}?wait_replicas=1&wait_timeout_s=0.2", patience_s=20)
    client.lock("x").acquire().release()
    set_patience(client, 2.0)
    number = cluster.servers.index(cluster.owner(lock_slot("x")))
    cluster.servers[number + 3].pause()
    with pytest.raises((Unavailable, OutcomeUnknown), match="replicas"):
        client.lock("x").acquire(timeout_s=60)
    set_patience(client, 20.0)
    cluster.servers[number + 3].resume()
    client.lock("x").acquire(timeout_s=60).release()


# -- clients of the user's own


def test_the_users_own_cluster_client_is_accepted(
    cluster_url: str, cluster_session: RedisCluster, observer: Look
) -> None:
    own = BlockingRedisCluster(host="127.0.0.1", port=cluster_session.servers[0].port)
    with holdfast.connect(own) as client, client.lock("x") as lease:
        assert observer(cluster_url).holders("x") == [lease.token]
    own.close()


def test_the_users_own_asyncio_cluster_client_is_accepted(
    cluster_url: str, cluster_session: RedisCluster, observer: Look
) -> None:
    look = observer(cluster_url)

    async def main() -> None:
        own = AsyncRedisCluster(host="127.0.0.1", port=cluster_session.servers[0].port)
        async with aio.connect(own) as client, client.lock("x") as lease:
            assert await asyncio.to_thread(look.holders, "x") == [lease.token]
        await own.aclose()

    asyncio.run(main())


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_has_connections_of_its_own(cluster_url: str, observer: Look) -> None:
    look = observer(cluster_url)
    with holdfast.connect(cluster_url) as client, client.lock("x", ttl_s=30) as lease:
        child = os.fork()
        if child == 0:
            code = 1
            try:
                with client.lock("y"):
                    code = 0 if client.lock("x").try_acquire() is None else 2
            finally:
                os._exit(code)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert look.holders("x") == [lease.token]


def test_a_fence_for_an_applications_key_is_stored_on_the_node_of_that_key(cluster_url: str) -> None:
    async def use() -> None:
        address = cluster_url.partition("://")[2].partition(",")[0].partition("/")[0]
        async with AsyncRedisCluster.from_url(f"redis://{address}") as client:
            for key in ("stock:42", "{shop}:stock", "a:{shop}", "a:{}:{shop}", "a}b", "open{brace", "{}", "x:{}}"):
                assert await fence.redis(client, 2, "SET", key, "x") == b"OK"
                with pytest.raises(StaleToken):
                    await fence.redis(client, 1, "DEL", key)

    asyncio.run(use())
