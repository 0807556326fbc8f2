"""Replies of Redis that are lost after the request was executed, and requests that arrive again much later.

The client repeats each request under the same id, so the request has an effect only once.
"""

from collections.abc import Callable
from typing import Any

import pytest

from holdfast.engines.redis.cell_scripts import OPEN, PUT
from holdfast.engines.redis.lock_scripts import DELETE_LOCK, ENTER_LOCK, LEAVE_LOCK, RENEW_LOCKS
from holdfast.hooks import Event
from holdfast.lab.proxy import TcpProxy
from holdfast.model import Change
from tests.support.client_control import renew_now
from tests.support.redis_live import LiveRedis, Waiter, load_scripts, renewed

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]


@pytest.fixture(autouse=True)
def _scripts_are_known(server: LiveRedis) -> None:
    load_scripts(server.url)


@pytest.fixture
def steps() -> list[Event]:
    return []


@pytest.fixture
def client(proxy: TcpProxy, connect: Connect, steps: list[Event]) -> Any:
    """Behind the proxy. A try has two seconds; what is held back for longer is asked again."""
    return connect(proxy.url, patience_s=4.0, hooks=[steps.append])


def kinds(steps: list[Event]) -> list[str]:
    return [step.kind for step in steps if step.kind != "renewed"]


RELEASES = {"new": DELETE_LOCK.by_sha, "reused": b"HDEL", "wanted": LEAVE_LOCK.by_sha}
"""The command that releases a lock, by how the lock is used."""


def held(client: Any, lock: str, steps: list[Event]) -> Any:
    if lock == "reused":
        client.lock("x", ttl_s=60.0).acquire().release()
        steps.clear()
    return client.lock("x").acquire()


# -- the reply is lost


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("lock", RELEASES)
def test_a_leave_whose_reply_was_lost_is_a_release_and_no_loss(
    server: LiveRedis, proxy: TcpProxy, client: Any, connect: Connect, steps: list[Event], lock: str
) -> None:
    lease = held(client, lock, steps)
    waiter = Waiter(server, connect(server.url), ttl_s=15.0) if lock == "wanted" else None
    proxy.swallow_reply_to(RELEASES[lock])
    lease.release()
    assert proxy.lost.startswith(b":1")
    assert lease.state == "RELEASED"
    if waiter is not None:
        following = waiter.entered()
        assert server.holders("x") == [following.token]
        following.release()
    assert server.claims("x") == ()
    assert [kind for kind in kinds(steps) if kind != "wanted"] == ["held", "released"]


@pytest.mark.quick_on("aio")
def test_a_lease_survives_a_renewal_whose_reply_was_lost(
    server: LiveRedis, proxy: TcpProxy, client: Any, steps: list[Event]
) -> None:
    proxy.swallow_reply_to(RENEW_LOCKS.by_sha)
    lease = client.lock("x", ttl_s=60.0).acquire()
    renew_now(client)
    assert proxy.happened.wait(60)
    assert b"1 %d " % lease.token in proxy.lost
    renewed(lease, client)
    assert lease.state == "HELD"
    assert server.holders("x") == [lease.token]
    lease.release()
    assert server.claims("x") == ()
    assert kinds(steps) == ["held", "unsure", "released"]


@pytest.mark.quick_on("aio")
def test_an_open_whose_reply_was_lost_is_one_opening(server: LiveRedis, proxy: TcpProxy, client: Any) -> None:
    lease = client.lock("x").acquire()
    for version in (1, 3):
        proxy.swallow_reply_to(OPEN.by_sha)
        opened = client.cell("ledger").open(lease)
        assert proxy.lost
        proxy.lost = b""
        assert opened.version == version
        opened.put(b"%d" % version)
    assert (server.cell("ledger").version, server.cell("ledger").value) == (4, b"3")
    lease.release()


# -- the request is late, and a copy of it was answered meanwhile


def test_a_late_copy_of_an_enter_makes_no_second_claim_and_no_orphan(
    server: LiveRedis, proxy: TcpProxy, client: Any
) -> None:
    proxy.hold_back(ENTER_LOCK.by_sha)
    lease = client.lock("x").acquire()
    proxy.deliver_held()
    assert [claim.token for claim in server.claims("x")] == [lease.token]
    lease.release()
    proxy.deliver_held()
    assert server.claims("x") == ()


@pytest.mark.parametrize("lock", ["new", "reused"])
def test_a_late_copy_of_a_leave_harms_no_later_holder(
    server: LiveRedis, proxy: TcpProxy, client: Any, steps: list[Event], lock: str
) -> None:
    lease = held(client, lock, steps)
    proxy.hold_back(RELEASES[lock])
    lease.release()
    assert proxy.happened.is_set()
    assert server.claims("x") == ()
    following = client.lock("x", ttl_s=60.0).acquire()
    proxy.deliver_held()
    assert server.holders("x") == [following.token]
    renewed(following, client)
    following.release()
    assert server.claims("x") == ()


def test_a_late_copy_of_a_renewal_neither_exceeds_the_ttl_nor_revives_a_released_lease(
    server: LiveRedis, proxy: TcpProxy, client: Any, steps: list[Event]
) -> None:
    proxy.hold_back(RENEW_LOCKS.by_sha)
    lease = client.lock("x", ttl_s=60.0).acquire()
    renew_now(client)
    assert proxy.happened.wait(60)
    renewed(lease, client)
    proxy.deliver_held()
    assert server.holders("x") == [lease.token]
    assert server.claims("x")[0].remaining_s <= 60.0
    lease.release()
    proxy.deliver_held()
    assert server.claims("x") == ()
    following = client.lock("x").acquire()
    proxy.deliver_held()
    assert server.holders("x") == [following.token]
    following.release()
    assert kinds(steps) == ["held", "unsure", "released", "held", "released"]


def test_a_late_copy_of_an_open_ends_no_opening(server: LiveRedis, proxy: TcpProxy, client: Any) -> None:
    lease = client.lock("x").acquire()
    proxy.hold_back(OPEN.by_sha)
    opened = client.cell("ledger").open(lease)
    assert proxy.happened.is_set()
    opened.put(b"one")
    proxy.deliver_held()
    opened.put(b"two")
    reopened = client.cell("ledger").open(lease)
    proxy.deliver_held()
    reopened.put(b"three")
    assert (reopened.version, server.cell("ledger").version, server.cell("ledger").value) == (5, 5, b"three")
    lease.release()


def test_a_late_copy_of_a_put_overwrites_no_later_value(
    server: LiveRedis, proxy: TcpProxy, client: Any, connect: Connect
) -> None:
    lease = client.lock("x").acquire()
    opened = client.cell("ledger").open(lease)
    proxy.hold_back(PUT.by_sha)
    opened.put(b"one", [Change("entry", b"made", create=True)])
    assert proxy.happened.is_set()
    proxy.deliver_held()  # as the last put, still
    opened.put(b"two", [Change("entry", None)])
    proxy.deliver_held()
    assert (server.cell("ledger").value, server.cell("ledger").entries) == (b"two", {})
    opened.put(b"three")
    lease.release()
    other = connect(server.url)
    following = other.lock("x").acquire()
    after = other.cell("ledger").open(following)
    proxy.deliver_held()
    after.put(b"four")
    proxy.deliver_held()
    assert (server.cell("ledger").value, server.cell("ledger").entries) == (b"four", {})
    following.release()
