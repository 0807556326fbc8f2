"""A Redis cluster behind one address, where no script may use keys of several slots."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("redis")

from redis import Redis
from redis.asyncio import Redis as AsyncRedis

import holdfast
from holdfast import fence
from holdfast._commands.status.overview import gather
from holdfast._runtime.threads import drive
from holdfast.engines import engine_for
from holdfast.lab.servers import eventually, free_port
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Claim, State, Turnstile
from tests.support.client_control import renew_now
from tests.support.redis_live import renewed

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]


@contextlib.contextmanager
def whole_cluster(folder: Path, *arguments: str) -> Iterator[RedisServer]:
    """A cluster of one node, which serves all slots."""
    with RedisServer(folder, "--cluster-enabled", "yes", "--cluster-port", str(free_port()), *arguments) as server:
        assert server.command("CLUSTER", "ADDSLOTSRANGE", "0", "16383").startswith(b"+OK")
        eventually(lambda: b"cluster_state:ok" in server.command("CLUSTER", "INFO"))
        yield server


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    with whole_cluster(tmp_path_factory.mktemp("endpoint")) as server:
        yield server


@pytest.fixture
def url(endpoint: RedisServer) -> str:
    assert endpoint.command("FLUSHALL").startswith(b"+OK")
    return endpoint.url


def test_several_locks_are_held_and_renewed(url: str, connect: Connect) -> None:
    client, other = connect(url), connect(url)
    leases = [client.lock(name, ttl_s=60).acquire() for name in ("a", "b", "c")]
    for lease in leases:
        renewed(lease, client)
    assert renew_now(client)
    assert [lease.state for lease in leases] == ["HELD"] * 3
    assert other.lock("b").try_acquire() is None
    for lease in leases:
        lease.release()
    other.lock("b").acquire().release()


def test_a_process_that_only_renews_detects_the_cluster_by_itself(url: str) -> None:
    first, second = (engine_for(url) for _ in range(2))
    link = first.blocking_link()
    claims = [(Turnstile("lock", name, 1), Claim(name, 1, 60.0)) for name in ("a", "b", "c")]
    for turnstile, claim in claims:
        assert link.call(first.enter(turnstile, claim, True), 30).state is State.ADMITTED
    found: dict[str, Any] = {}
    for _ in range(2):  # before and after the engine knows it
        for reply in link.call_many(list(second.renew(claims)), 30):
            assert not isinstance(reply, Exception), reply
            found |= {name: status.state for name, status in reply.items()}
        assert found == dict.fromkeys("abc", State.ADMITTED)
        found.clear()
    link.close()


@pytest.mark.quick_on("aio")
def test_all_locks_are_listed(url: str, connect: Connect) -> None:
    holder = connect(url)
    leases = [holder.lock(name, ttl_s=60).acquire() for name in ("a", "b", "c")]
    with holdfast.connect(url) as observer:
        assert [one.name for one in drive(gather(observer.session)).locks] == ["a", "b", "c"]
    for lease in leases:
        lease.release()


@pytest.mark.parametrize("key", ["stock:42", "stock:{}:{7}", "a}b", "open{brace"])
def test_a_key_and_its_fence_have_one_slot(url: str, key: str) -> None:
    async def use() -> Any:
        async with AsyncRedis.from_url(url) as client:
            return await fence.redis(client, 5, "GET", key)

    with Redis.from_url(url) as client:
        assert fence.redis(client, 5, "SET", key, 17) == b"OK"
        assert asyncio.run(use()) == b"17"
        with pytest.raises(holdfast.StaleToken):
            fence.redis(client, 4, "SET", key, 16)


def test_databases_of_a_cluster_are_apart_or_refused(
    url: str, endpoint: RedisServer, tmp_path: Path, connect: Connect
) -> None:
    """Valkey 9 may have several, as many as it was told to."""
    address = endpoint.url.partition("://")[2].partition("/")[0]
    with pytest.raises(holdfast.Misuse, match="database"):
        connect(f"redis+cluster://{address}/2").lock("x").acquire()
    if endpoint.command("CONFIG", "GET", "cluster-databases") == b"*0\r\n":
        return
    with whole_cluster(tmp_path, "--cluster-databases", "4") as server:
        clients = [connect(f"redis+cluster://127.0.0.1:{server.port}/{db}") for db in (0, 2, 2)]
        leases = [client.lock("x", ttl_s=60).try_acquire() for client in clients]
        assert [lease is not None for lease in leases] == [True, True, False]
        for lease in leases[:2]:
            lease.release()


def test_a_search_for_a_worker_id_can_be_the_first_request(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.core.worker_ids.REST_S", 0)
    with holdfast.connect(url, patience_s=50) as first, holdfast.connect(url, patience_s=50) as second:
        assert [client.worker_id("ids").number for client in (first, second, first)] == [0, 1, 2]
