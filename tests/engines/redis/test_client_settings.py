"""Settings of redis-py's Sentinel and cluster clients that decide which server is reached, and how."""

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

redis = pytest.importorskip("redis")

import holdfast  # noqa: E402
from holdfast import Unavailable, aio  # noqa: E402
from holdfast.engines.redis.deployments import ClusterAddresses, deployment_of  # noqa: E402
from holdfast.lab.servers import eventually  # noqa: E402
from holdfast.lab.servers.redis import RedisServer  # noqa: E402
from holdfast.lab.servers.redis_deployments import (  # noqa: E402
    SERVICE,
    RedisCluster,
    Sentinel,
    SentinelDeployment,
    ask,
)

pytestmark = [pytest.mark.live, pytest.mark.slow]


class SecondHost(RedisServer):
    """A replica at 127.0.0.2, on the port of its primary."""

    def __init__(self, folder: Path, port: int) -> None:
        announce = ("--replica-announce-ip", "127.0.0.2")
        super().__init__(folder, "--bind", "127.0.0.2", "--replicaof", "127.0.0.3", str(port), *announce)
        self.port = port
        self.client = redis.Redis("127.0.0.2", port)

    def answers(self) -> bool:
        with contextlib.suppress(redis.RedisError):
            return bool(self.client.ping())
        return False


@pytest.fixture
def on_one_port(tmp_path: Path) -> Iterator[tuple[RedisServer, SecondHost, Sentinel]]:
    """A primary that is announced at 127.0.0.3 and also listens at 127.0.0.1, its replica, and a sentinel."""
    for name in ("first", "second", "sentinel"):
        (tmp_path / name).mkdir()
    options = ("--bind", "127.0.0.1", "127.0.0.3", "--repl-diskless-sync-delay", "0")
    with RedisServer(tmp_path / "first", *options) as first, SecondHost(tmp_path / "second", first.port) as second:
        eventually(lambda: second.client.info()["master_link_status"] == "up", 30)
        sentinel = Sentinel(tmp_path / "sentinel", first.port, 60_000)
        config = sentinel.folder / "sentinel.conf"
        config.write_text(config.read_text().replace(f"{SERVICE} 127.0.0.1", f"{SERVICE} 127.0.0.3"))
        with sentinel:
            eventually(lambda: any(b"ok" in state for state in ask(sentinel.port, "SENTINEL", "SLAVES", SERVICE)), 30)
            yield first, second, sentinel


def forced(sentinels: list[Sentinel], host: str, module: Any = redis) -> Any:
    addresses = [("127.0.0.1", sentinel.port) for sentinel in sentinels]
    return module.Sentinel(addresses, force_master_ip=host).master_for(SERVICE)


@pytest.mark.parametrize(
    "hidden",
    [(), ("-sentinel|slaves",), ("-sentinel|master",)],
    ids=["all allowed", "replicas hidden", "only the list of primaries"],
)
def test_a_forced_host_grants_nothing_until_it_leads_to_the_new_primary(
    on_one_port: tuple[RedisServer, SecondHost, Sentinel], hidden: tuple[str, ...]
) -> None:
    first, second, sentinel = on_one_port
    ask(sentinel.port, "ACL", "SETUSER", "default", *hidden)
    with holdfast.connect(forced([sentinel], "127.0.0.1"), patience_s=2) as hf:
        hf.lock("before").acquire().release()
        # The first server never learns that it was replaced, as if it were cut off from the sentinel.
        ask(first.port, "ACL", "SETUSER", "default", "-slaveof", "-replicaof")
        ask(sentinel.port, "SENTINEL", "FAILOVER", SERVICE)
        eventually(lambda: b"127.0.0.2" in ask(sentinel.port, "SENTINEL", "MASTERS")[0], 30)
        with pytest.raises(Unavailable):
            hf.lock("x").acquire()

        async def acquire() -> None:
            async with aio.connect(forced([sentinel], "127.0.0.1", redis.asyncio), patience_s=2) as other:
                await other.lock("x").acquire()

        with pytest.raises(Unavailable):
            asyncio.run(acquire())
        assert ask(first.port, "ROLE")[0] == b"master"

        ask(first.port, "CONFIG", "SET", "bind", "127.0.0.3")
        second.client.config_set("bind", "127.0.0.1 127.0.0.2")

        def locks() -> bool:
            with contextlib.suppress(Unavailable), hf.lock("after"):
                return bool(second.client.keys("*lock*after*"))
            return False

        eventually(locks, 50)


def test_a_lease_at_a_forced_host_outlasts_a_planned_failover_to_another_port(tmp_path: Path) -> None:
    with SentinelDeployment(tmp_path) as deployment:
        for server in deployment.servers:
            deployment.ask(server, "CONFIG", "SET", "bind", "127.0.0.1 127.0.0.2")
        with holdfast.connect(forced(deployment.sentinels, "127.0.0.2")) as hf, hf.lock("held", ttl_s=60):
            eventually(deployment.has_caught_up, 30)
            before = deployment.primary
            deployment.ask(deployment.sentinels[0], "SENTINEL", "FAILOVER", SERVICE)
            deployment.fails_over(before)
            with hf.lock("next", timeout_s=40):
                assert b"laddr=127.0.0.2:" in deployment.ask(deployment.primary, "CLIENT", "LIST")


def test_a_clusters_connection_class_means_tls_whatever_its_name(cluster_session: RedisCluster) -> None:
    class Encrypted(redis.SSLConnection):  # type: ignore[misc, name-defined]
        pass

    with redis.RedisCluster("127.0.0.1", cluster_session.servers[0].port) as client:
        client.get_connection_kwargs().update(connection_class=Encrypted, ssl_ca_certs="ca.pem")
        _, cluster = deployment_of(client)
    assert isinstance(cluster, ClusterAddresses)
    assert cluster.node.verified
    assert cluster.node.options["ssl_ca_certs"] == "ca.pem"
