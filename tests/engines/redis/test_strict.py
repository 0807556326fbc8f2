"""With ``wait_replicas=strict``, real servers prove that a failover has lost nothing, and prove nothing if it has."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("redis")

import holdfast
from holdfast import Unavailable, aio
from holdfast.engines import engine_for
from holdfast.engines.redis import roll
from holdfast.errors import Misuse
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import ask
from tests.support.client_control import renew_now
from tests.support.redis_strict import StrictService, cut_off, is_proven, reconnect

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]

TTL_S = 600


@pytest.fixture
def service(tmp_path: Path) -> Iterator[StrictService]:
    with StrictService(tmp_path) as deployment:
        yield deployment


def test_a_quorum_refuses_the_option() -> None:
    with pytest.raises(Misuse, match="has no option wait_replicas"):
        engine_for("redis+quorum://h1,h2,h3?wait_replicas=strict")


def test_after_a_crash_a_new_client_gets_free_locks_at_once_and_held_ones_stay_held(
    service: StrictService, connect: Connect
) -> None:
    _, successor, other = service.servers
    holder = connect(service.strict_url, patience_s=60)
    holder.ping()
    cut_off(other)
    lease = holder.lock("held", ttl_s=TTL_S).acquire()
    service.crash()
    newcomer = connect(service.strict_url, patience_s=60)
    eventually(lambda: newcomer.lock("free").holders() == [] and is_proven(successor))
    assert newcomer.lock("free", ttl_s=TTL_S).try_acquire() is not None
    assert newcomer.lock("held", ttl_s=TTL_S).try_acquire() is None
    lease.release()


@pytest.mark.slow
def test_an_idle_asyncio_client_has_no_delay_after_either_of_two_crashes(service: StrictService) -> None:
    async def main() -> None:
        async with aio.connect(service.strict_url, patience_s=60) as client:
            for _ in range(2):
                while not service.is_roll_current():
                    await client.cell("any").read()
                    await asyncio.sleep(0.1)
                dead = await asyncio.to_thread(service.crash)
                lease = await client.lock("free", ttl_s=TTL_S).acquire()
                assert is_proven(service.primary)
                await lease.release()
                await asyncio.to_thread(service.rejoin, dead)

    asyncio.run(main())


@pytest.mark.slow
def test_the_promotion_of_a_replica_that_lacks_a_grant_is_not_proven(service: StrictService, connect: Connect) -> None:
    _, successor, _ = service.servers
    holder = connect(service.strict_url, patience_s=60)
    holder.ping()
    eventually(service.has_caught_up)
    cut_off(successor)
    holder.lock("held", ttl_s=TTL_S).acquire()
    service.crash()
    connect(service.strict_url, patience_s=60).ping()
    assert not ask(successor.port, "EXISTS", "holdfast:{:lock:held}:h")
    assert not is_proven(successor)


@pytest.mark.slow
def test_a_client_without_the_option_counts_no_grant_until_a_replica_knows_of_it(
    service: StrictService, connect: Connect
) -> None:
    primary, successor, other = service.servers
    connect(service.strict_url, patience_s=60).ping()
    eventually(service.has_caught_up)
    cut_off(successor)
    cut_off(other)
    for url in (service.url, f"{service.url}?wait_replicas=0", primary.url):
        with pytest.raises(Unavailable):
            connect(url, patience_s=3).lock("unknown").acquire()
    lax = connect(service.url, patience_s=60)
    assert lax.cell("any").read().value is None
    reconnect(successor)
    lax.lock("announced").acquire().release()
    cut_off(successor)
    lax.lock("vouched").acquire().release()  # from now on, the word of the Sentinels is enough


@pytest.mark.slow
def test_a_client_without_the_option_rules_out_the_proof(service: StrictService) -> None:
    _, successor, _ = service.servers
    for url in (service.strict_url, service.url, service.strict_url):
        with holdfast.connect(url, patience_s=60) as client:
            client.lock("x").acquire().release()
    eventually(service.has_caught_up)
    service.crash()
    with holdfast.connect(service.strict_url, patience_s=60) as client:
        client.ping()
    assert not is_proven(successor)


@pytest.mark.slow
def test_no_grant_renewal_or_write_counts_without_a_replica_on_the_roll(
    service: StrictService, connect: Connect, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    primary, *replicas = service.servers
    client = connect(service.strict_url, patience_s=3)
    lease = client.lock("held", ttl_s=TTL_S).acquire(timeout_s=60)
    monkeypatch.setattr(roll, "ROLL_S", 3600.0)  # as if the Sentinels had not found the stranger yet
    for replica in replicas:
        cut_off(replica)
    (tmp_path / "stranger").mkdir()
    with RedisServer(tmp_path / "stranger", "--replicaof", "127.0.0.1", str(primary.port)):
        eventually(lambda: [int(offset) > 0 for _, _, offset in ask(primary.port, "ROLE")[2]] == [True], 60)
        for write in (client.lock("x").acquire, client.semaphore("y", 2).acquire, client.cell("z").drop):
            with pytest.raises(Unavailable):
                write()
        with pytest.raises(Unavailable):
            client.cell("z").open(lease)
        eventually(lambda: renew_now(client) and lease.state == "UNSURE")
        reconnect(replicas[0])
        eventually(lambda: renew_now(client) and lease.state == "HELD")
