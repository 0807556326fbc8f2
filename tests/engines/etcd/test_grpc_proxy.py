"""Clients behind etcd's own gRPC proxy, which answers some calls itself and outlasts the cluster behind it."""

import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from holdfast import Unavailable
from holdfast.continuity import Continuity
from holdfast.engines.etcd.cluster import JoinedCluster
from holdfast.engines.etcd.replies import LeaseResponse, ResponseHeader
from holdfast.engines.etcd.state import EtcdLease, LinkState
from holdfast.lab.servers import eventually
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.server import ServerProcess
from tests.support.client_control import renew_now
from tests.support.observer import Observer
from tests.support.zookeeper_live import Waiter

type Connect = Callable[..., Any]

KEPT_S = 1200.0
"""So long that no renewal wakes a waiter whose watch has failed."""


class GrpcProxy(ServerProcess):
    def __init__(self, folder: Path, server: EtcdServer) -> None:
        super().__init__(folder)
        self.server = server

    @property
    def url(self) -> str:
        return f"etcd://127.0.0.1:{self.port}"

    def argv(self) -> list[str]:
        address = f"127.0.0.1:{self.port}"
        return [
            self.server.argv()[0], "grpc-proxy", "start", f"--endpoints={self.server.address}",
            f"--listen-addr={address}", f"--advertise-client-url={address}", f"--data-dir={self.folder / 'data'}",
        ]  # fmt: skip

    def answers(self) -> bool:
        with socket.create_connection(("127.0.0.1", self.port), 1):
            return True


@pytest.fixture
def proxied(etcd_url: str, etcd_session: EtcdServer, tmp_path: Path) -> Iterator[str]:
    with GrpcProxy(tmp_path, etcd_session) as proxy:
        yield proxy.url


def is_watching(client: Any) -> bool:
    watcher = client.session.runtime.link.watcher
    return watcher is not None and any(watch.started.done() for watch in list(watcher._watches._watches.values()))


@pytest.mark.live
def test_leases_are_renewed_through_the_proxy(proxied: str, connect: Connect) -> None:
    client = connect(proxied, patience_s=30.0)
    lease = client.lock("x", ttl_s=KEPT_S).acquire()
    (shared,) = client.session.runtime.link.state.leases.values()
    for _ in range(2):
        shared.end -= KEPT_S / 2
        eventually(lambda: renew_now(client) and shared.is_fresh(KEPT_S))
    assert lease.is_held


@pytest.mark.live
def test_waiters_are_woken_through_the_proxy(
    proxied: str, connect: Connect, observer: Callable[[str], Observer]
) -> None:
    """The proxy numbers the watches of a stream itself, whichever ids the client asks for."""
    holder, other = (connect(proxied, patience_s=30.0) for _ in range(2))
    for _ in range(3):
        lease = holder.lock("x", ttl_s=KEPT_S).acquire()
        waiter = Waiter(observer(proxied), other, ttl_s=KEPT_S)
        eventually(lambda: is_watching(other))
        lease.release()
        waiter.entered().release()


@pytest.mark.live
def test_a_client_knows_the_cluster_behind_the_proxy(proxied: str, etcd_session: EtcdServer, connect: Connect) -> None:
    client = connect(proxied, patience_s=30.0)
    client.ping()
    assert client.session.runtime.link._members.cluster.id == int(etcd_session.status()["header"]["cluster_id"])


def test_the_time_that_is_left_of_a_lease_is_no_renewal() -> None:
    """The proxy answers with that time if its own keep-alive has failed."""
    extension = LinkState(b"", JoinedCluster(1, Continuity())).extend([EtcdLease(7, 20, 0.0, 1)])
    next(extension)
    with pytest.raises(Unavailable, match="did not confirm the renewal"):
        extension.send([[LeaseResponse(7, 9, ResponseHeader())]])
