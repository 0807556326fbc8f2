"""A client that has had to open a connection replaces its subscriptions if they are dead, and only then."""

import contextlib
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from holdfast.lab.proxy import TcpProxy, existing
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis_deployments import ClusterNode, info
from tests.support.observer import Observer
from tests.support.redis_live import LiveRedis, lock_hastily, subscribed_waiter

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
TTL_S = 900.0  # so that no renewal finds the admission


@pytest.fixture(autouse=True)
def _no_regular_pings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.engines.redis.signals.Channels.ping_s", 3600.0)


@pytest.fixture
def cluster_proxy(tmp_path: Path) -> Iterator[TcpProxy]:
    """A proxy before a cluster of one node, which announces the proxy's address."""
    with ClusterNode(tmp_path, 20_000) as node, contextlib.closing(TcpProxy(node.port)) as proxy:
        node.ask("CONFIG", "SET", "cluster-announce-ip", "127.0.0.1")
        node.ask("CONFIG", "SET", "cluster-announce-port", proxy.port)
        node.ask("CLUSTER", "ADDSLOTS", *range(16384))
        eventually(lambda: info(node.port, "CLUSTER INFO")["cluster_state"] == "ok")
        yield proxy


def hand_over_after_a_drop(url: str, proxy: TcpProxy, connect: Connect) -> None:
    holder, client = connect(url), connect(url)
    with contextlib.closing(Observer(url)) as observer:
        lease, waiter = subscribed_waiter(observer, holder, client, TTL_S)
    client.lock("before").acquire().release()
    proxy.silence(existing)
    lock_hastily(client, "after")
    lease.release()
    eventually(lambda: waiter.lease is not None, 30)
    waiter.lease.release()


def test_a_waiter_hears_its_admission_after_all_connections_were_dropped(proxy: TcpProxy, connect: Connect) -> None:
    hand_over_after_a_drop(proxy.url, proxy, connect)


@pytest.mark.slow
def test_a_waiter_on_a_cluster_hears_its_admission_after_a_drop(cluster_proxy: TcpProxy, connect: Connect) -> None:
    hand_over_after_a_drop(f"redis+cluster://127.0.0.1:{cluster_proxy.port}", cluster_proxy, connect)


@pytest.mark.slow
def test_a_slow_reply_costs_the_subscription_only_a_ping(
    server: LiveRedis, proxy: TcpProxy, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_s = 2.0  # enough for a busy machine
    monkeypatch.setattr("holdfast.engines.redis.signals.Channels.check_s", check_s)

    def subscribers() -> list[tuple[str, str]]:
        return [(client["id"], client["cmd"]) for client in server.client.client_list("pubsub")]

    client = connect(proxy.url)
    lease, waiter = subscribed_waiter(server, connect(server.url), client, TTL_S)
    ((subscriber, _),) = subscribers()
    proxy.hold_back(b"slow")
    lock_hastily(client, "slow")
    eventually(lambda: subscribers() == [(subscriber, "ping")])
    time.sleep(check_s + 1)
    lease.release()
    waiter.entered().release()
    assert sum(connection.carries_signals for connection in proxy.connections) == 1
