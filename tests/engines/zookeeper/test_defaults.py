"""A ZooKeeper with stock settings grants sessions of 40 s at most, and refuses none of holdfast's defaults."""

import gc
import re
import time
from collections.abc import Iterator

import pytest

import holdfast
from holdfast import DistributedLock, Misuse
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer

pytestmark = pytest.mark.live

STOCK = "tickTime=2000\nminSessionTimeout=4000\nmaxSessionTimeout=40000\nmaxClientCnxns=60\n"
YEAR_S = 365 * 86_400


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ZooKeeperServer]:
    with ZooKeeperServer(tmp_path_factory.mktemp("stock"), STOCK) as server:
        yield server
        DistributedLock("x", "memory://")  # the latest lock's client stays open


@pytest.fixture
def url(server: ZooKeeperServer) -> str:
    return server.new_url()


@pytest.mark.parametrize("timeout", [(), (26,), (YEAR_S,)])
def test_a_distributed_lock_takes_any_timeout(url: str, timeout: tuple[float, ...]) -> None:
    ours, theirs = DistributedLock("x", url), DistributedLock("x", url)
    assert ours.acquire(*timeout)
    assert not theirs.acquire(*timeout)
    assert ours.release()
    assert theirs.acquire(*timeout)
    assert not ours.release()
    assert theirs.release()


def test_a_distributed_lock_ends_at_its_timeout_although_its_session_lives(url: str) -> None:
    ours, theirs = DistributedLock("x", url), DistributedLock("x", url)
    began = time.monotonic()
    assert ours.acquire(1)
    eventually(lambda: theirs.acquire(20))
    assert time.monotonic() - began >= 1
    assert not ours.release()
    assert theirs.release()


def test_a_distributed_lock_outlasts_its_object_and_the_length_of_a_lease(url: str) -> None:
    assert DistributedLock("x", f"{url}?ttl_s=1").acquire()
    theirs = DistributedLock("x", url)
    gc.collect()
    time.sleep(1.5)
    assert not theirs.acquire()
    holdfast.compat._holding.clear()


def test_a_distributed_lock_gets_a_session_for_its_whole_timeout_if_the_server_allows(
    server: ZooKeeperServer, url: str
) -> None:
    lock = DistributedLock("x", url)
    for timeout in (60, 23):
        assert lock.acquire(timeout)
        assert lock.release()
    assert b"36000" in re.findall(rb"to=(\d+)", server.command("cons"))


@pytest.mark.parametrize("ttl_s", [26, YEAR_S])
def test_an_explicit_ttl_beyond_the_longest_session_is_refused(url: str, ttl_s: float) -> None:
    with holdfast.connect(url) as hf, pytest.raises(Misuse, match="use a ttl_s of 25 or less"):
        hf.lock("x", ttl_s=ttl_s).acquire()


def test_a_release_after_the_timeout_fails_although_the_renewer_is_late(url: str) -> None:
    lock = DistributedLock("x", url)
    assert lock.acquire(2)
    session, claim_state, _ = lock._taken
    session.registry.drop(claim_state, after_s=3600)  # this puts the renewer's leave off
    time.sleep(2)
    assert not lock.release()
    session.registry.drop(claim_state)
    eventually(lambda: not claim_state.owes_leave)
