"""A ZooKeeper whose hard quota of znodes or bytes is full."""

import asyncio
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast import Unavailable, aio
from holdfast.engines.zookeeper.errors import exceptions
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer, classpath
from holdfast.model import Turnstile
from tests.support.observer import Observer
from tests.support.zookeeper_live import Waiter

pytestmark = pytest.mark.live

NAMED = "quota of znodes or bytes is full"


class Quota:
    """The quota of a new chroot."""

    def __init__(self, server: ZooKeeperServer, kazoo: Any, unit: str) -> None:
        self.url = server.new_url()
        self.chroot = self.url.removeprefix(server.url)
        self.unit = unit
        self.kazoo = kazoo
        self._path = f"/zookeeper/quota{self.chroot}"
        kazoo.create(f"{self._path}/zookeeper_limits", b"count=-1,bytes=-1", makepath=True)
        kazoo.create(f"{self._path}/zookeeper_stats", b"count=0,bytes=0")

    def used(self) -> int:
        stats = self.kazoo.get(f"{self._path}/zookeeper_stats")[0].decode()
        return int(dict(field.split("=") for field in stats.split(","))[self.unit])

    def leave_free(self, room: int) -> None:
        name = "countHardLimit" if self.unit == "count" else "byteHardLimit"
        self.kazoo.set(f"{self._path}/zookeeper_limits", f"count=-1,bytes=-1=;{name}={self.used() + room}".encode())


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ZooKeeperServer]:
    # The server must not make room by itself while a test lasts.
    options = "-Dzookeeper.enforceQuota=true", "-Dznode.container.checkIntervalMs=3600000"
    with ZooKeeperServer(tmp_path_factory.mktemp("quotas"), "", *options) as server:
        yield server


@pytest.fixture(params=["count", "bytes"])
def quota(server: ZooKeeperServer, request: pytest.FixtureRequest) -> Iterator[Quota]:
    kazoo = server.client()
    yield Quota(server, kazoo, request.param)
    kazoo.stop()
    kazoo.close()


@pytest.fixture
def client(quota: Quota) -> Iterator[holdfast.Client]:
    with holdfast.connect(quota.url, patience_s=2) as client:
        client.once("live").call(int)
        yield client


@pytest.fixture
def observer(quota: Quota) -> Iterator[Observer]:
    observer = Observer(quota.url)
    yield observer
    observer.close()


CALLS: dict[str, Callable[[holdfast.Client], object]] = {
    "lock": lambda client: client.lock("new").acquire().release(),
    "once": lambda client: client.once("new").call(int),
    "rate limit": lambda client: client.rate_limit("new", 5).take(),
    "group": lambda client: client.group("new").join().release(),
    "partitions": lambda client: client.partitions("new", 2).join(),
}


@pytest.mark.parametrize("call", CALLS)
def test_a_full_quota_is_named(quota: Quota, client: holdfast.Client, call: str) -> None:
    quota.leave_free(0)
    with pytest.raises(Unavailable, match=NAMED):
        CALLS[call](client)
    assert client.once("live").call(lambda: 1) == 0


def test_a_full_quota_is_named_for_a_cell(quota: Quota, client: holdfast.Client) -> None:
    with client.lock("x") as lease:
        cell = client.cell("x").open(lease)
        quota.leave_free(0 if quota.unit == "count" else 100)
        with pytest.raises(Unavailable, match=NAMED):
            cell.put(b"x" * 1000)


@pytest.mark.parametrize("quota", ["count"], indirect=True)
def test_a_full_quota_is_named_to_the_first_client(quota: Quota) -> None:
    quota.leave_free(0)
    with holdfast.connect(quota.url, patience_s=2) as client, pytest.raises(Unavailable, match=NAMED):
        client.lock("x").acquire()


@pytest.mark.parametrize("quota", ["bytes"], indirect=True)
@pytest.mark.parametrize("call", ["lock", "rate limit"])
def test_a_refused_call_leaves_no_container_that_the_server_would_keep(
    quota: Quota, client: holdfast.Client, call: str
) -> None:
    quota.leave_free(0)  # an empty container still fits
    assert not succeeds(lambda: CALLS[call](client))
    for kind in "tr":
        parent = f"{quota.chroot}/holdfast/n:/{kind}"
        for name in quota.kazoo.get_children(parent):
            assert quota.kazoo.exists(f"{parent}/{name}").cversion > 0


def test_a_lock_is_refused_released_and_handed_over_above_the_quota(
    quota: Quota, client: holdfast.Client, observer: Observer
) -> None:
    first = client.lock("x").acquire()
    second = Waiter(observer, client)
    with holdfast.connect(quota.url) as other:
        third = Waiter(observer, other)
        quota.leave_free(-quota.used())
        with pytest.raises(holdfast.AcquireTimeout):
            other.lock("x", timeout_s=0).acquire()
        first.release()
        second.entered().release()
        third.entered().release()


@pytest.mark.parametrize("quota", ["count"], indirect=True)
def test_a_release_that_needs_a_tombstone_frees_the_lock(
    quota: Quota, client: holdfast.Client, observer: Observer
) -> None:
    client.lock("x").acquire()
    (claim,) = observer.claims("x")
    quota.leave_free(0)
    leave = client.session.engine.leave(Turnstile("lock", "x", 1), claim.id, True)
    assert client.session.runtime.link.call(leave, 60)
    assert not observer.claims("x")


def test_an_error_code_that_kazoo_lacks_costs_no_lock(
    quota: Quota, client: holdfast.Client, observer: Observer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(exceptions.EXCEPTIONS, exceptions.QuotaExceededError.code)
    with client.lock("x") as lease:
        quota.leave_free(0)
        with pytest.raises(Unavailable, match="unexpected error"):
            client.lock("x2").acquire()
        assert observer.holders("x") == [lease.token]


def fill_with_short_records(quota: Quota) -> None:
    with holdfast.connect(quota.url) as writer:
        for number in range(10):
            writer.once(f"old{number}", keep_s=2).call(int)
    quota.leave_free(0)


def succeeds(call: Callable[[], object]) -> bool:
    try:
        call()
    except Unavailable:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("call", ["lock", "once", "rate limit", "group"])
def test_expired_records_give_way_and_live_ones_stay(quota: Quota, client: holdfast.Client, call: str) -> None:
    fill_with_short_records(quota)
    with holdfast.connect(quota.url) as later:
        eventually(lambda: succeeds(lambda: CALLS[call](later)))
        assert later.once("live").call(lambda: 1) == 0


@pytest.mark.slow
def test_expired_records_give_way_to_a_task_with_its_own_ttl(quota: Quota, client: holdfast.Client) -> None:
    async def lock() -> None:
        async with aio.connect(quota.url) as later, later.lock("new", ttl_s=7):
            pass

    fill_with_short_records(quota)
    eventually(lambda: succeeds(lambda: asyncio.run(lock())))


@pytest.mark.slow
def test_setquota_cures_a_full_quota(server: ZooKeeperServer, quota: Quota, client: holdfast.Client) -> None:
    quota.leave_free(0)
    assert not succeeds(lambda: CALLS["once"](client))
    limit = ["-N", "200000"] if quota.unit == "count" else ["-B", "500000000"]
    zk_cli = ["java", "-cp", classpath("commons-cli"), "org.apache.zookeeper.ZooKeeperMain", "-server", server.address]
    subprocess.run([*zk_cli, "setquota", *limit, quota.chroot], check=True, capture_output=True, timeout=60)
    eventually(lambda: succeeds(lambda: CALLS["once"](client)))


def test_dropping_a_cell_cures_a_full_quota(quota: Quota, client: holdfast.Client) -> None:
    with client.lock("x") as lease:
        client.cell("x").open(lease).put(b"x" * 1000)
    quota.leave_free(0)
    assert not succeeds(lambda: CALLS["lock"](client))
    eventually(lambda: succeeds(client.cell("x").drop))
    eventually(lambda: succeeds(lambda: CALLS["lock"](client)))
