"""Faults with one ZooKeeper server: sessions that are unsure or expired, broken connections, late messages."""

import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost, StaleToken, Unavailable, Unsupported
from holdfast.hooks import Event
from holdfast.lab.proxy import TcpProxy, existing
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from tests.support.client_control import renew_now
from tests.support.observer import Observer
from tests.support.zookeeper_live import LONG, Waiter, expire, expire_session, session_of

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]


@pytest.fixture
def proxy(zookeeper_session: ZooKeeperServer) -> Iterator[TcpProxy]:
    """A network between clients and the server."""
    proxy = TcpProxy(zookeeper_session.port)
    yield proxy
    proxy.close()


@pytest.fixture
def through(proxy: TcpProxy, zookeeper_url: str) -> str:
    """The same tree, through the proxy."""
    return f"zookeeper://127.0.0.1:{proxy.port}/{zookeeper_url.rpartition('/')[2]}"


@pytest.fixture
def look(zookeeper_url: str, observer: Look) -> Observer:
    return observer(zookeeper_url)


# -- sessions


@pytest.mark.quick_on("aio")
def test_a_broken_connection_is_unsure_at_once_and_held_again_with_the_same_token(
    zookeeper_server: ZooKeeperServer, connect: Connect, observer: Look
) -> None:
    steps: list[Event] = []
    client = connect(f"{zookeeper_server.url}?{LONG}", hooks=[steps.append])
    lease = client.lock("x").acquire()
    zookeeper_server.kill()
    eventually(lambda: lease.state == "UNSURE")  # its renewal would have been due in ten seconds
    zookeeper_server.start()
    eventually(lambda: lease.state == "HELD")
    assert observer(zookeeper_server.url).holders("x") == [lease.token]
    lease.release()
    assert [step.kind for step in steps if step.kind != "renewed"] == ["held", "unsure", "released"]


@pytest.mark.quick_on("aio")
def test_an_expired_session_loses_its_leases_at_once_and_the_next_ones_data_stands(
    zookeeper_session: ZooKeeperServer, zookeeper_url: str, connect: Connect
) -> None:
    client, other = connect(f"{zookeeper_url}?{LONG}"), connect(f"{zookeeper_url}?{LONG}")
    lost = threading.Event()
    leases = [client.lock(name).acquire() for name in ("x", "y")]
    leases[0].on_lost(lost.set)
    opened = client.cell("ledger").open(leases[0])
    opened.put(b"first")
    expire(zookeeper_session, client)
    assert lost.wait(30)
    eventually(lambda: [lease.state for lease in leases] == ["LOST", "LOST"])
    following = other.lock("x").acquire(timeout_s=20)
    assert following.token > leases[0].token
    other.cell("ledger").open(following).put(b"second")
    with pytest.raises(StaleToken):
        opened.put(b"late")
    with pytest.raises(LeaseLost):
        leases[0].release()
    client.lock("y").acquire(timeout_s=20).release()  # in a new session
    following.release()


@pytest.mark.quick_on("aio")
def test_a_waiter_whose_session_expired_queues_anew(
    zookeeper_session: ZooKeeperServer, zookeeper_url: str, connect: Connect, look: Observer
) -> None:
    holder, client = connect(f"{zookeeper_url}?{LONG}"), connect(f"{zookeeper_url}?{LONG}")
    lease = holder.lock("x").acquire()
    waiter = Waiter(look, client)
    (first,) = [claim.token for claim in look.claims("x") if not claim.admitted]
    expire(zookeeper_session, client)
    eventually(lambda: [claim.token > first for claim in look.claims("x") if not claim.admitted] == [True])
    lease.release()
    assert waiter.entered().token > first
    waiter.lease.release()
    assert look.claims("x") == ()


def test_what_ended_by_its_time_is_given_back_while_the_session_goes_on(
    zookeeper_url: str, connect: Connect, look: Observer
) -> None:
    client = connect(f"{zookeeper_url}?ttl_s=7")
    lease = client.lock("x", renew=False).acquire()
    kept = client.lock("y").acquire()
    following = connect(f"{zookeeper_url}?{LONG}").lock("x").acquire(timeout_s=30)
    assert (lease.state, kept.state) == ("LOST", "HELD")
    assert following.token > lease.token
    following.release()
    kept.release()
    assert look.claims("x") == ()


def test_each_length_of_leases_has_a_session_and_the_default_one_no_other(
    zookeeper_session: ZooKeeperServer, zookeeper_url: str, connect: Connect, look: Observer
) -> None:
    client, other = connect(f"{zookeeper_url}?ttl_s=30"), connect(f"{zookeeper_url}?ttl_s=30")
    link = client.session.runtime.link
    usual = client.lock("usual").acquire()
    assert client.lock("as usual", ttl_s=30.0).acquire().state == "HELD"
    assert link._others == {}
    leases = [client.lock(name, ttl_s=ttl_s).acquire() for name, ttl_s in (("x", 20.0), ("y", 19.5), ("z", 25.0))]
    assert list(link._others) == [20, 25]
    assert all(0 < lease.remaining_s < 25.0 for lease in leases)
    waiters = [Waiter(look, other, ttl_s=ttl_s) for ttl_s in (20.0, 30.0)]
    renew_now(client)
    eventually(lambda: leases[0].wanted)
    expire_session(zookeeper_session, link._others[20].session)
    eventually(lambda: [lease.state for lease in leases] == ["LOST", "LOST", "HELD"])
    assert usual.state == "HELD"
    for waiter in waiters:
        assert waiter.entered().token > leases[0].token
        waiter.lease.release()
    client.lock("y", ttl_s=20.0).acquire().release()  # in a new session
    usual.release()
    leases[2].release()
    with holdfast.connect(zookeeper_url) as brief:
        for ttl_s in (15.0, 25.0):
            brief.lock(f"left {ttl_s:g}", ttl_s=ttl_s).acquire()
    assert (look.claims("left 15"), look.claims("left 25")) == ((), ())  # closing ends all sessions


@pytest.mark.quick_on("aio")
def test_a_lease_is_bound_to_its_session(zookeeper_url: str, connect: Connect) -> None:
    client = connect(f"{zookeeper_url}?ttl_s=20")
    assert client.capabilities.ttl_s == 20
    lease = client.lock("x").acquire()
    assert 0 < lease.remaining_s < 20
    with pytest.raises(Unsupported, match="cannot be handed to another process"):
        lease.detach()
    assert lease.state == "HELD"
    lease.release()


@pytest.mark.quick_on("aio")
def test_a_restart_of_the_server_keeps_leases_and_waiters(
    zookeeper_server: ZooKeeperServer, connect: Connect, observer: Look
) -> None:
    url = f"{zookeeper_server.url}?{LONG}"
    client, other = connect(url, patience_s=30.0), connect(url, patience_s=30.0)
    lease = client.lock("x").acquire()
    look = observer(zookeeper_server.url)
    waiter = Waiter(look, other)
    tokens = [claim.token for claim in look.claims("x")]
    zookeeper_server.restart()
    eventually(lambda: lease.state == "HELD")
    lease.release()
    entered = waiter.entered()
    assert [lease.token, entered.token] == tokens
    entered.release()


def test_a_server_that_comes_back_without_its_data_ends_all_leases_at_once_and_serves_again(
    zookeeper_server: ZooKeeperServer, connect: Connect, observer: Look
) -> None:
    url = f"{zookeeper_server.url}?{LONG}&recovery_s=0"
    client, other = connect(url, patience_s=30.0), connect(url, patience_s=30.0)
    lease = client.lock("x").acquire()
    client.cell("ledger").open(lease).put(b"gone")
    waiter = Waiter(observer(zookeeper_server.url), other)
    zookeeper_server.kill()
    zookeeper_server.forget()
    zookeeper_server.start()
    eventually(lambda: lease.state == "LOST")  # by its time it would be in 29 seconds
    entered = waiter.entered()
    assert other.cell("ledger").open(entered).value is None
    entered.release()
    client.lock("x").acquire(timeout_s=20).release()


# -- the network


@pytest.mark.quick_on("aio")
def test_a_connection_that_was_reset_is_made_again_and_costs_no_lease(
    proxy: TcpProxy, through: str, connect: Connect, look: Observer
) -> None:
    steps: list[Event] = []
    lease = connect(f"{through}?{LONG}", hooks=[steps.append]).lock("x").acquire()
    proxy.cut()
    eventually(lambda: [step.kind for step in steps][-2:] == ["unsure", "renewed"])
    assert look.holders("x") == [lease.token]
    lease.release()


def test_one_dead_connection_costs_no_lease_where_a_new_one_would_do(
    proxy: TcpProxy, through: str, connect: Connect, look: Observer
) -> None:
    steps: list[Event] = []
    client = connect(f"{through}?ttl_s=12", hooks=[steps.append])
    lease = client.lock("x").acquire()
    proxy.silence(existing)
    eventually(lambda: len(proxy.connections) > 1, 40)
    eventually(lambda: steps[-1].kind == "renewed", 40)
    assert lease.state == "HELD"
    assert look.holders("x") == [lease.token]
    lease.release()
    assert "lost" not in [step.kind for step in steps]


@pytest.mark.quick_on("aio")
def test_a_server_that_takes_a_connection_and_never_answers_on_it_costs_no_lease(
    proxy: TcpProxy, through: str, connect: Connect
) -> None:
    """As one does that is just starting."""
    lease = connect(f"{through}?ttl_s=9").lock("x").acquire()  # the server itself would hang up after ten
    proxy.silence()
    proxy.cut(lambda connection: connection is proxy.connections[0])
    eventually(lambda: lease.state == "UNSURE" and len(proxy.connections) == 2)
    proxy.silence(existing)
    eventually(lambda: lease.state == "HELD")
    lease.release()


def test_a_hand_over_arrives_although_the_waiters_connection_broke(
    proxy: TcpProxy, through: str, zookeeper_url: str, connect: Connect, look: Observer
) -> None:
    holder = connect(f"{zookeeper_url}?{LONG}").lock("x").acquire()
    waiter = Waiter(look, connect(f"{through}?{LONG}"))
    proxy.silence(existing)  # the event comes to nobody
    holder.release()
    proxy.cut(existing)
    assert waiter.entered().token > holder.token
    waiter.lease.release()


# -- replies and requests


@pytest.mark.quick_on("aio")
def test_a_waiter_that_finds_its_predecessor_gone_enters_and_leaves_no_watch_on_it(
    proxy: TcpProxy,
    through: str,
    zookeeper_session: ZooKeeperServer,
    zookeeper_url: str,
    connect: Connect,
    look: Observer,
) -> None:
    holder = connect(f"{zookeeper_url}?{LONG}").lock("x").acquire()
    claim = look.claims("x")[0].id
    proxy.hold_back(claim.encode())  # what asks for the predecessor, to watch it
    waiter = Waiter(look, connect(f"{through}?{LONG}"))
    eventually(proxy.happened.is_set)
    holder.release()
    proxy.deliver_held()
    assert waiter.entered().token > holder.token
    assert claim not in zookeeper_session.command("wchp").decode()
    waiter.lease.release()


def test_an_enter_that_comes_long_after_it_was_given_up_leaves_no_orphan(
    proxy: TcpProxy, through: str, connect: Connect, look: Observer
) -> None:
    client = connect(f"{through}?{LONG}", patience_s=20.0)
    client.ping()
    session = session_of(client)
    proxy.silence()
    with pytest.raises(Unavailable):
        client.lock("x").acquire(timeout_s=1.0)
    assert not session.state.claims
    proxy.heal()  # all that was sent arrives, on connections old and new
    client.ping()
    eventually(lambda: not look.claims("x"))
    client.lock("x").acquire(timeout_s=20).release()
