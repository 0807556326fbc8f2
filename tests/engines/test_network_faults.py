"""Replies that are lost, and connections that break or go silent. What only one engine does is in its folder."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from holdfast import LeaseLost, Unavailable
from holdfast.hooks import Event
from holdfast.lab.proxy import TcpProxy, existing, listening
from holdfast.lab.servers import eventually
from holdfast.model import Change
from tests.support.client_control import owes_a_leave
from tests.support.observer import Observer
from tests.support.redis_live import load_scripts, renewed
from tests.support.sites import VALUE, Site, on, site_of
from tests.support.zookeeper_live import Waiter

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]

SERVERS = ("redis", "postgres", "etcd", "zookeeper")

READABLE = ("redis", "postgres")
"""The engines whose reply to an enter is text: the claim's state, and then its token."""


@pytest.fixture
def site(request: pytest.FixtureRequest) -> Site:
    url = request.getfixturevalue(f"{request.param}_url")
    if request.param == "redis":
        load_scripts(url)
    return site_of(request.param, url)


@pytest.fixture
def look(site: Site, observer: Callable[[str], Observer]) -> Observer:
    return observer(site.url)


@pytest.fixture
def proxy(site: Site) -> Iterator[TcpProxy]:
    with contextlib.closing(TcpProxy(site.port)) as proxy:
        yield proxy


@pytest.fixture
def far(site: Site, proxy: TcpProxy) -> Site:
    """The engine, behind the proxy."""
    return site.through(proxy.port)


@pytest.fixture
def client(far: Site, connect: Connect) -> Any:
    """A connected client behind the proxy."""
    client = connect(far.url)
    client.ping()
    return client


def tokens(look: Observer) -> list[int]:
    return [claim.token for claim in look.claims("x")]


# -- replies that are lost, and requests that are late


@pytest.mark.quick_on("aio")
@on(*SERVERS)
def test_an_enter_whose_reply_was_lost_gives_the_lease_of_the_first_try(
    site: Site, look: Observer, proxy: TcpProxy, client: Any
) -> None:
    proxy.swallow_reply_to(site.marks["enter"])
    lease = client.lock("x").acquire()
    assert proxy.happened.is_set()
    if site.engine in READABLE:
        assert b"1 %d " % lease.token in proxy.lost
    assert tokens(look) == look.holders("x") == [lease.token]
    lease.release()
    assert look.claims("x") == ()


@pytest.mark.slow
@on("redis", "postgres")
def test_an_enter_that_arrives_after_a_hang_longer_than_its_lease_is_withdrawn(
    far: Site, look: Observer, proxy: TcpProxy, connect: Connect
) -> None:
    client = connect(far.url, patience_s=1)
    client.lock("x").acquire().release()
    proxy.silence()
    with pytest.raises(Unavailable):
        client.lock("x", ttl_s=3).acquire(timeout_s=1)
    time.sleep(4)
    assert owes_a_leave(client)
    proxy.heal()
    eventually(lambda: not owes_a_leave(client))
    assert look.claims("x") == ()


@on(*READABLE)
def test_a_waiter_whose_reply_was_lost_keeps_the_place_of_the_first_try(
    site: Site, look: Observer, proxy: TcpProxy, client: Any, connect: Connect
) -> None:
    holder = connect(site.url).lock("x").acquire()
    ahead = Waiter(look, connect(site.url))
    proxy.swallow_reply_to(site.marks["enter"])
    waiter = Waiter(look, client)
    behind = Waiter(look, connect(site.url))
    assert proxy.happened.wait(60)
    holder.release()
    ahead.entered().release()
    lease = waiter.entered()
    assert b"2 %d " % lease.token in proxy.lost
    assert look.waiters("x") == 1
    lease.release()
    behind.entered().release()
    assert look.claims("x") == ()


@on("redis", "postgres", "zookeeper")
def test_a_refusal_whose_reply_was_lost_is_a_refusal_and_leaves_nothing(
    site: Site, look: Observer, proxy: TcpProxy, client: Any, connect: Connect
) -> None:
    holder = connect(site.url).lock("x").acquire()
    proxy.swallow_reply_to(site.marks["try"])
    assert client.lock("x").try_acquire() is None
    assert proxy.happened.is_set()
    assert tokens(look) == look.holders("x") == [holder.token]
    holder.release()


@pytest.mark.parametrize("is_wanted", [False, True], ids=["nobody waits", "another waits"])
@on("postgres", "etcd", "zookeeper")  # Redis has three ways to release, and tests each
def test_a_leave_whose_reply_was_lost_is_a_release_and_no_loss(
    site: Site, look: Observer, proxy: TcpProxy, client: Any, connect: Connect, is_wanted: bool
) -> None:
    lease = client.lock("x").acquire()
    waiter = Waiter(look, connect(site.url)) if is_wanted else None
    proxy.swallow_reply_to(site.marks["leave"])
    lease.release()
    assert proxy.happened.is_set()
    assert lease.state == "RELEASED"
    if waiter is not None:
        following = waiter.entered()
        assert look.holders("x") == [following.token]
        following.release()
    if site.engine == "zookeeper":
        eventually(lambda: not look.claims("x"))
    else:
        assert look.claims("x") == ()


@on(*SERVERS)
def test_a_put_whose_reply_was_lost_lands_once_and_tells_what_the_first_try_did(
    site: Site, look: Observer, proxy: TcpProxy, client: Any
) -> None:
    lease = client.lock("x").acquire()
    opened = client.cell("ledger").open(lease)
    for version, entry in ((2, "first"), (3, "second")):
        proxy.swallow_reply_to(site.marks["put"])
        assert opened.put(VALUE, [Change(entry, b"made", create=True)]) == (True,)
        assert proxy.happened.is_set()
        assert opened.version == look.cell("ledger").version == version
    assert opened.put(b"last", [Change("first", b"made again", create=True)]) == (False,)
    cell = look.cell("ledger")
    assert (cell.version, cell.value, cell.entries) == (4, b"last", {"first": b"made", "second": b"made"})
    lease.release()


@on("redis", "postgres")
def test_an_enter_that_comes_after_its_owner_gave_up_leaves_no_orphan(
    site: Site, far: Site, look: Observer, proxy: TcpProxy, connect: Connect
) -> None:
    client = connect(far.url, patience_s=4.0)
    client.ping()
    proxy.hold_back(site.marks["enter"])
    with pytest.raises(Unavailable, match=f"the enter request to {site.engine} failed"):
        client.lock("x").acquire(timeout_s=0.1)
    eventually(lambda: not owes_a_leave(client))  # on a busy machine it is sent in the background
    proxy.deliver_held()
    assert look.claims("x") == ()
    client.lock("x").acquire(timeout_s=20).release()


# -- connections that break or go silent


@on("redis", "postgres", "etcd")  # on ZooKeeper, the lease is unsure in between
def test_a_lease_stays_held_when_its_connections_are_reset(
    far: Site, look: Observer, proxy: TcpProxy, connect: Connect
) -> None:
    events: list[Event] = []
    client = connect(far.url, hooks=[events.append])
    lease = client.lock("x", **far.long).acquire()
    for _ in range(3):
        proxy.cut()
        events.clear()
        renewed(lease, client)
        eventually(lambda: "renewed" in [event.kind for event in events])
    assert lease.state == "HELD"
    proxy.cut()
    lease.release()
    assert look.claims("x") == ()


@pytest.mark.quick_on("aio")
@on("redis", "postgres")
def test_one_dead_connection_costs_no_lease_where_a_new_one_would_do(
    look: Observer, proxy: TcpProxy, client: Any
) -> None:
    lease = client.lock("x", ttl_s=9.0).acquire()
    proxy.silence(existing)
    renewed(lease, client)
    eventually(lambda: lease.state == "HELD")
    lease.release()
    assert look.claims("x") == ()


@pytest.mark.quick_on("aio")
@on(*SERVERS)
def test_a_silence_to_the_deadline_loses_the_lease_on_time_and_before_the_next_enters(
    site: Site, far: Site, look: Observer, proxy: TcpProxy, connect: Connect
) -> None:
    told = threading.Event()
    options = {"patience_s": 1.0} if site.engine in ("etcd", "zookeeper") else {}
    lease = connect(far.short_url, **options).lock("x", **far.short).acquire()
    lease.on_lost(told.set)
    proxy.silence()
    following = Waiter(look, connect(site.url)).entered()
    assert lease.state == "LOST"  # by its own clock; the callback may come a little later
    assert told.wait(30)
    assert following.token > lease.token
    with pytest.raises(LeaseLost):
        lease.release()
    following.release()
    proxy.heal()
    eventually(lambda: not look.claims("x"))


@on("redis", "postgres", "etcd")
def test_a_hand_over_arrives_although_the_connection_for_signals_died_in_silence(
    site: Site, far: Site, look: Observer, proxy: TcpProxy, connect: Connect
) -> None:
    holder = connect(site.url).lock("x").acquire()
    waiter = Waiter(look, connect(far.url), ttl_s=6.0)
    eventually(lambda: any(connection.carries_signals for connection in proxy.connections))
    proxy.silence(listening)
    holder.release()
    assert waiter.entered().token > holder.token
    waiter.lease.release()
    assert look.claims("x") == ()
