"""Only the replies of the true primary count, and with wait_replicas only the grants that a replica has."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

redis = pytest.importorskip("redis")

from holdfast import AcquireTimeout, Unavailable, aio  # noqa: E402
from holdfast.engines import engine_for  # noqa: E402
from holdfast.lab.servers import eventually  # noqa: E402
from holdfast.lab.servers.redis import RedisServer  # noqa: E402
from holdfast.lab.servers.redis_deployments import SERVICE, RedisCluster, SentinelDeployment, ask, info  # noqa: E402
from holdfast.model import Claim, Fence, Turnstile  # noqa: E402
from tests.support.client_control import renew_now  # noqa: E402
from tests.support.observer import Observer  # noqa: E402
from tests.support.redis_live import LiveRedis, Waiter, gone, renewed  # noqa: E402

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]


@pytest.fixture
def service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SentinelDeployment]:
    """Sentinels that act only when told to. Clients count as busy, so they stay on their connections."""
    for module in ("_transport.connection_pool", "engines.redis.sentinel"):
        monkeypatch.setattr(f"holdfast.{module}.IDLE_S", 3600.0)
    with SentinelDeployment(tmp_path, down_after_ms=120_000) as deployment:
        yield deployment


@contextlib.contextmanager
def replica_of(primary: RedisServer, folder: Path) -> Iterator[RedisServer]:
    folder.mkdir()
    ask(primary.port, "CONFIG", "SET", "repl-diskless-sync-delay", "0")
    before = len(ask(primary.port, "ROLE")[2])
    with RedisServer(folder, "--replicaof", "127.0.0.1", str(primary.port)) as replica:
        eventually(lambda: ask(primary.port, "PUBLISH", "any", "") == 0 and is_followed(primary, before + 1))
        yield replica


def is_followed(primary: RedisServer, replicas: int) -> bool:
    return sum(int(offset) > 0 for _, _, offset in ask(primary.port, "ROLE")[2]) == replicas


def calls(server: RedisServer, command: str) -> int:
    return int(info(server.port, "INFO COMMANDSTATS").get(f"cmdstat_{command}", "calls=0,").partition(",")[0][6:])


# -- Sentinel


def test_after_a_planned_failover_the_old_primary_grants_nothing_and_no_confirmed_write_is_lost(
    service: SentinelDeployment, connect: Connect, observer: Look
) -> None:
    writer, taker = connect(service.url, patience_s=60), connect(service.url, patience_s=60)
    opened = writer.cell("count").open(writer.lock("count", ttl_s=120).acquire())
    taker.lock("y").acquire().release()
    old, new = service.primary, service.replica
    service.ask(old, "ACL", "SETUSER", "default", "-slaveof", "-replicaof")  # so it never learns that it was replaced
    eventually(lambda: service.sentinels[0].command("SENTINEL", "FAILOVER", SERVICE).startswith(b"+OK"))

    def is_promoted() -> bool:
        try:
            return service.ask(new, "ROLE")[0] == b"master"
        except redis.ConnectionError:  # Sentinel closes the connections of a server that it promotes
            return False

    count = 0
    while not is_promoted():
        opened.put(b"%d" % (count := count + 1))
    opened.put(b"%d" % (count + 1))
    look = observer(new.url)
    assert look.cell("count").value == b"%d" % (count + 1)
    lease = taker.lock("x", ttl_s=3).acquire(timeout_s=60)
    assert look.holders("x") == [lease.token]


@pytest.mark.slow
def test_a_primary_that_is_cut_off_with_a_client_a_sentinel_and_one_of_its_replicas_confirms_nothing(
    service: SentinelDeployment, connect: Connect, tmp_path: Path
) -> None:
    with replica_of(service.primary, tmp_path / "third"):
        client = connect(service.url, patience_s=3)
        lease = client.lock("held", ttl_s=120).acquire(timeout_s=60)
        beyond = service.servers[1]
        for sentinel in service.sentinels[1:]:
            sentinel.kill()
        service.ask(beyond, "REPLICAOF", "NO", "ONE")
        service.ask(beyond, "ACL", "SETUSER", "default", "-slaveof", "-replicaof")
        with pytest.raises(Unavailable):
            client.lock("x").acquire()
        eventually(lambda: renew_now(client) and lease.state == "UNSURE")


@pytest.mark.slow
def test_without_its_replica_a_primary_serves_by_the_word_of_the_sentinels_over_kept_connections(
    service: SentinelDeployment, connect: Connect
) -> None:
    client = connect(service.url, patience_s=30)
    lease = client.lock("held", ttl_s=120).acquire()
    service.replica.kill()
    service.sentinels[0].kill()
    asked = service.sentinels[1].port
    before = int(info(asked, "INFO STATS")["total_connections_received"])
    with ThreadPoolExecutor(40) as threads:
        list(threads.map(lambda n: client.lock(f"n{n}", ttl_s=120).acquire().release(), range(200)))
    renewed(lease, client)
    assert int(info(asked, "INFO STATS")["total_connections_received"]) - before < 15


def test_tasks_share_their_waits_for_the_replicas_and_wait_replicas_0_sends_none(
    sentinel_url: str, sentinel_session: SentinelDeployment
) -> None:
    async def waits_for_200_locks(url: str) -> int:
        async with aio.connect(url, patience_s=60) as client:
            before = calls(sentinel_session.primary, "wait")
            leases = await asyncio.gather(*(client.lock(f"n{n}", ttl_s=120).acquire() for n in range(200)))
            assert len({lease.token for lease in leases}) == 200
            return calls(sentinel_session.primary, "wait") - before

    assert 0 < asyncio.run(waits_for_200_locks(sentinel_url)) < 100
    assert asyncio.run(waits_for_200_locks(f"{sentinel_url}?wait_replicas=0")) == 0


@pytest.mark.slow
def test_a_client_that_connects_while_there_is_no_primary_uses_its_whole_timeout(
    service: SentinelDeployment, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.core.patience.PATIENCE_S", 1.0)
    service.primary.kill()
    with pytest.raises(Unavailable, match=r"times in ([3-9]|\d\d+)\."):
        connect(service.url).lock("x").acquire(timeout_s=3)


# -- a cluster


@pytest.mark.slow
def test_a_primary_of_a_cluster_that_has_not_heard_of_its_replacement_grants_nothing(
    tmp_path: Path, connect: Connect
) -> None:
    with RedisCluster(tmp_path, timeout_ms=120_000) as cluster:
        client = connect(cluster.url, patience_s=60)
        old = cluster.owner(cluster.servers[0].ask("CLUSTER", "KEYSLOT", ":lock:x"))
        new = cluster.servers[cluster.servers.index(old) + 3]
        eventually(lambda: client.lock("x").acquire().release() or is_followed(old, 1))
        old.ask("CLUSTER", "FORGET", new.id)
        new.ask("CLUSTER", "FAILOVER", "TAKEOVER")
        others = [node for node in cluster.servers[:3] if node is not old]
        eventually(lambda: all(new.port in [one[2][1] for one in node.ask("CLUSTER", "SLOTS")] for node in others))
        lease = client.lock("x", ttl_s=3).acquire(timeout_s=60)
        assert new.ask("HGET", "holdfast:{:lock:x}:h", "t") == b"%d" % lease.token


@pytest.mark.slow
def test_a_client_that_connects_while_a_slot_has_no_primary_uses_its_whole_timeout(
    tmp_path: Path, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.core.patience.PATIENCE_S", 1.0)
    with RedisCluster(tmp_path, replicas=False) as cluster:
        cluster.owner(cluster.servers[0].ask("CLUSTER", "KEYSLOT", ":lock:x")).kill()
        with pytest.raises(Unavailable, match=r"times in ([3-9]|\d\d+)\."):
            connect(cluster.url).lock("x").acquire(timeout_s=3)


# -- wait_replicas


@pytest.mark.parametrize("kind", ["lock", "semaphore", "open", "put"])
def test_a_repeated_request_writes_again_so_that_a_wait_on_its_new_connection_covers_it(
    server: LiveRedis, kind: str
) -> None:
    """From Redis 7.2 on, WAIT returns at once on a connection that has written nothing."""
    engine, fence = engine_for(server.url), Fence("lock:x", 1, "a", 1)
    with contextlib.closing(engine.blocking_link()) as link:
        if kind in ("lock", "semaphore"):
            request: Any = engine.enter(Turnstile(kind, "x", 1), Claim("a", 1, 60.0, "", "", b""), False)
        else:
            version = link.call(request := engine.open("cell", fence), 30).version
            if kind == "put":
                request = engine.put("cell", fence, version, "op", b"value", ())
        first = link.call(request, 30)
        assert link.call(request, 30) == first
        server.client.config_set("notify-keyspace-events", "Kh")
        with server.client.pubsub() as writes:
            writes.psubscribe("__keyspace@0__:holdfast:{:*:[hc]*")
            assert writes.get_message(timeout=30)["type"] == "psubscribe"
            link.call(request, 30)
            assert writes.get_message(timeout=30)["data"] == b"hset"


@pytest.mark.parametrize("way", ["a signal", "a renewal"])
def test_with_wait_replicas_a_waiter_gets_the_lock_only_once_a_replica_has_its_admission(
    server: LiveRedis, connect: Connect, tmp_path: Path, way: str
) -> None:
    with replica_of(server, tmp_path / "replica") as replica:
        lease = connect(server.url).lock("x", ttl_s=120).acquire()
        client = connect(f"{server.url}?wait_replicas=1&wait_timeout_s=0.05", patience_s=60)
        waiter = Waiter(server, client, ttl_s=120, timeout_s=60)
        eventually(lambda: client.session.listening and calls(server, "wait") >= 3)
        replica.pause()
        if way == "a renewal":
            server.client.execute_command("ACL", "SETUSER", "default", "-publish")
        lease.release()
        before = calls(server, "wait")
        eventually(lambda: waiter.lease or (renew_now(client) and calls(server, "wait") > before + 2))
        assert waiter.lease is None
        replica.resume()
        eventually(lambda: renew_now(client) and waiter.lease)
        waiter.entered().release()


@pytest.mark.slow
def test_with_wait_replicas_a_holder_keeps_its_lease_while_only_the_sentinels_answer(
    service: SentinelDeployment, connect: Connect, observer: Look
) -> None:
    client = connect(f"{service.url}?wait_replicas=1&wait_timeout_s=0.2", patience_s=30)
    first = connect(service.url).lock("x").acquire()
    waiter = Waiter(observer(service.url), client, ttl_s=120)
    first.release()
    lease = waiter.entered()
    service.replica.kill()
    with pytest.raises((Unavailable, AcquireTimeout)):
        client.lock("y").acquire(timeout_s=1)
    gone(observer(service.url), "y")
    renewed(lease, client)


@pytest.mark.slow
def test_waits_that_tasks_have_given_up_do_not_pile_up_on_the_server(server: LiveRedis) -> None:
    async def main() -> None:
        async with aio.connect(f"{server.url}?wait_replicas=1&wait_timeout_s=0.2", patience_s=2) as client:
            tries = (client.lock(f"n{n}").acquire() for n in range(60))
            assert all(isinstance(one, Unavailable) for one in await asyncio.gather(*tries, return_exceptions=True))
            await asyncio.to_thread(eventually, lambda: server.client.info()["blocked_clients"] == 0)
            assert calls(server, "wait") < 60

    asyncio.run(main())
