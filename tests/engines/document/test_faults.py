"""What a dead holder, a dead server and lost data do to locks on each of the six document stores."""

import itertools
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast.engines.document import links, timing
from holdfast.errors import StaleToken, Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.consul import ConsulServer
from holdfast.lab.servers.dynamodb import DynamoServer
from holdfast.lab.servers.kubernetes import KubernetesServer
from holdfast.lab.servers.mysql import MySqlServer
from holdfast.lab.servers.s3 import S3Server
from tests.support.client_control import renew_now
from tests.support.engines import DOCUMENT_STORES
from tests.support.observer import Observer
from tests.support.peer import Peer
from tests.support.zookeeper_live import Waiter

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.timeout(600)]  # some servers take long to start

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]

SHORT_S = 4.0
KEPT_S = 300.0
"""The length of leases that last, however long a server takes to start."""

SERVERS = {
    "mysql": MySqlServer,
    "kubernetes": KubernetesServer,
    "dynamodb": DynamoServer,
    "minio": S3Server,
    "consul": ConsulServer,
}
COUNT_VERSIONS = ("kubernetes", "consul")
"""Stores whose versions are a counter, which goes back with their data. The first holder's renewal may then find the
version that it expects, and replace the second holder's claim.
"""


@pytest.fixture(params=["mysql", "kubernetes", *DOCUMENT_STORES])
def store(request: pytest.FixtureRequest) -> str:
    request.getfixturevalue(f"{request.param}_url")  # skips the test if the server or its library is missing
    return request.param


@pytest.fixture
def api_name() -> str:
    """One API is enough: the contract suite holds both to the same answers on each store."""
    return "sync"


@pytest.fixture
def url(store: str, request: pytest.FixtureRequest) -> str:
    return request.getfixturevalue(f"{store}_url")


@pytest.fixture
def server(store: str, tmp_path: Path) -> Iterator[Any]:
    """A server of the test's own, to be harmed."""
    kind = SERVERS.get(store) or pytest.importorskip("holdfast.lab.servers.mongodb").MongoServer
    (tmp_path / "server").mkdir()
    with kind(tmp_path / "server") as server:
        yield server


def restart(server: Any, change_data: Callable[[Path], object] = lambda data: None) -> None:
    """Kill the server, call ``change_data`` with the folder of its data, and start it again."""
    processes = [server.etcd, server] if isinstance(server, KubernetesServer) else [server]
    for one in reversed(processes):
        one.kill()
    change_data(processes[0].folder / "data")
    for one in processes:
        one.start()


def copy(source: Path, target: Path) -> None:
    """Make the folder ``target`` a copy of ``source``, which a server may not have created yet."""
    shutil.rmtree(target, ignore_errors=True)
    if source.exists():
        shutil.copytree(source, target, ignore=shutil.ignore_patterns("*.sock"))


def test_a_new_machine_gets_a_killed_holders_lock_at_its_first_try(
    url: str, connect: Connect, start_peer: Callable[..., Peer], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(timing, "SKEW_S", 1.0)  # one server has one clock
    machines = map(str, itertools.count())
    monkeypatch.setattr(links, "machine_id", lambda: next(machines))
    holder = start_peer(url)
    token = holder.do("acquire", "x", SHORT_S)
    holder.signal(signal.SIGKILL)

    def is_acquired() -> bool:
        with holdfast.connect(url, patience_s=60) as client:
            lease = client.lock("x").try_acquire()
            return lease is not None and lease.token > token

    eventually(is_acquired, 60)


def test_an_outage_ends_short_leases_and_a_restart_keeps_long_ones_with_their_queues_and_cells(
    server: Any, connect: Connect, observer: Look
) -> None:
    url = server.new_url()
    one, other, look = connect(url, patience_s=60), connect(url, patience_s=60), observer(url)
    lease, short = one.lock("x", ttl_s=KEPT_S).acquire(), one.lock("short", ttl_s=SHORT_S).acquire()
    opened = one.cell("ledger").open(lease)
    opened.put(b"before")
    waiter = Waiter(look, other, ttl_s=KEPT_S)
    queue = [claim.token for claim in look.claims("x")]
    server.kill()
    with pytest.raises(Unavailable):
        connect(url, patience_s=0.5).lock("y").try_acquire()
    assert short.wait_lost(60)
    restart(server)
    eventually(lambda: renew_now(one) and lease.state == "HELD")
    assert [claim.token for claim in look.claims("x")] == queue
    assert look.cell("ledger").value == b"before"
    opened.put(b"after")
    lease.release()
    assert waiter.entered().token == queue[1]


def test_a_client_from_before_a_restart_without_data_is_no_second_holder(
    server: Any, connect: Connect, tmp_path: Path
) -> None:
    url, backup = server.new_url(), tmp_path / "backup"
    restart(server, lambda folder: copy(folder, backup))
    one, other = connect(url, patience_s=60), connect(url, patience_s=60)
    first = one.lock("x", ttl_s=KEPT_S).acquire()
    other.ping()
    restart(server, lambda folder: copy(backup, folder))
    assert other.lock("x", ttl_s=KEPT_S).try_acquire() is None
    assert first.wait_lost(60), "the holder of a long lease looks for it, long before its next renewal"


@pytest.mark.parametrize("data", ["none", "older"])
def test_a_server_that_forgot_a_claim_has_two_holders_until_they_renew_and_tokens_rise(
    data: str, store: str, server: Any, connect: Connect, tmp_path: Path
) -> None:
    """Older data is also what a replica that lagged has after a failover."""
    url, backup = server.new_url(), tmp_path / "backup"
    one = connect(url, patience_s=60)
    if data == "older":
        one.lock("x").acquire().release()
    restart(server, lambda folder: copy(folder, backup))
    first = one.lock("x", ttl_s=KEPT_S).acquire()
    opened = one.cell("ledger").open(first)
    restart(server, lambda folder: copy(backup, folder))
    other = connect(url, patience_s=60)
    second = other.lock("x", ttl_s=KEPT_S).acquire(timeout_s=60)
    assert second.token > first.token
    other.cell("ledger").open(second)
    eventually(lambda: renew_now(one) and renew_now(other) and "LOST" in (first.state, second.state))
    if store not in COUNT_VERSIONS:
        assert first.state == "LOST"
        with pytest.raises(StaleToken):
            opened.put(b"late")
        second.release()
