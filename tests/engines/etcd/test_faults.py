"""Faults with one etcd server: leases that end, late messages, restarts."""

import contextlib
import shutil
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost, Unavailable
from holdfast._runtime.threads import drive
from holdfast.engines.etcd import replies
from holdfast.hooks import Event
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually, free_port
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.model import State, Turnstile
from tests.support.client_control import renew_now
from tests.support.observer import Observer
from tests.support.zookeeper_live import Waiter

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]

TTL_S = 2.0
"""The shortest; its lease lasts three seconds, and half a second more until etcd ends it. For what is to end."""

KEPT_S = 60.0
"""For what is to last, however long a process waits for a processor."""

CLAIM = b"!15.0!"
"""In requests that add a claim of the default length, or give it back, and in no other."""


@pytest.fixture
def proxy(etcd_session: EtcdServer) -> Iterator[TcpProxy]:
    """A network between clients and the server."""
    proxy = TcpProxy(etcd_session.port)
    yield proxy
    proxy.close()


@pytest.fixture
def through(proxy: TcpProxy, etcd_url: str) -> str:
    return f"etcd://127.0.0.1:{proxy.port}"


@pytest.fixture
def look(etcd_url: str, observer: Look) -> Observer:
    return observer(etcd_url)


# -- leases


@pytest.mark.quick_on("aio")
def test_a_lease_that_nobody_renews_ends_though_others_of_its_client_go_on(etcd_url: str, connect: Connect) -> None:
    """They hang on one lease of etcd's."""
    client = connect(etcd_url)
    kept = client.lock("x", ttl_s=6.0).acquire()
    client.lock("y", ttl_s=6.0, renew=False).acquire()
    connect(etcd_url).lock("y").acquire(timeout_s=30).release()
    assert kept.state == "HELD"
    kept.release()


@pytest.mark.quick_on("aio")
def test_many_claims_enter_and_leave_in_few_exchanges_on_one_lease(
    etcd_url: str, connect: Connect, api_name: str
) -> None:
    client = connect(etcd_url)
    session, run = client.session, drive if api_name == "sync" else client._loop.run
    asked: list[int] = []
    exchange = session.runtime.link._calls.exchange

    def counted(requests: Any, *rest: Any, **options: Any) -> Any:
        asked.append(len(requests))
        return exchange(requests, *rest, **options)

    session.runtime.link._calls.exchange = counted
    turnstiles = [Turnstile("partition", f"p/{number}", 1) for number in range(300)]
    claims = [session.new_claim_state(turnstile, 1, 15.0).claim for turnstile in turnstiles]
    enters = [session.engine.enter(*pair, False) for pair in zip(turnstiles, claims, strict=True)]
    statuses = run(session.runtime.call_many(enters, 40.0))
    assert [status.state for status in statuses] == [State.ADMITTED] * 300
    assert sum(asked) == 302  # one lease for all, one read of the mark of a loss, and each claim once
    assert len(asked) <= 6
    leaves = [
        session.engine.leave(turnstile, claim.id, False) for turnstile, claim in zip(turnstiles, claims, strict=True)
    ]
    assert run(session.runtime.call_many(leaves, 20.0)) == [True] * 300
    assert len(asked) <= 11


@pytest.mark.quick_on("aio")
def test_a_detached_lease_outlives_its_client_and_a_forgotten_one_ends(
    etcd_url: str, look: Observer, connect: Connect
) -> None:
    first = holdfast.connect(etcd_url)
    kept = first.lock("x", ttl_s=KEPT_S).acquire()
    text = kept.detach()
    first.lock("y", ttl_s=TTL_S).acquire().detach()
    first.close()
    taken = connect(etcd_url).attach(text)
    assert taken.token == kept.token
    eventually(lambda: look.claims("y") == ())
    assert (taken.state, look.holders("x")) == ("HELD", [taken.token])
    taken.release()
    assert look.claims("x") == ()


# -- requests that fail or come late


@pytest.mark.quick_on("aio")
def test_a_server_that_hangs_up_at_once_is_unavailable(connect: Connect) -> None:
    nothing_behind = TcpProxy(free_port())
    with contextlib.closing(nothing_behind), pytest.raises(Unavailable):
        connect(f"etcd://127.0.0.1:{nothing_behind.port}", patience_s=0.3).ping()


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("late", ["while it is held", "after it was released"])
def test_a_copy_of_an_enter_that_arrives_late_leaves_no_second_claim(
    late: str, through: str, proxy: TcpProxy, connect: Connect, look: Observer
) -> None:
    client = connect(through, patience_s=2.0)
    client.ping()
    proxy.hold_back(CLAIM)
    lease = client.lock("x").acquire()  # by a second copy, over another connection
    if late == "after it was released":
        lease.release()
    proxy.deliver_held()
    for _ in range(30):
        assert look.holders("x") == ([] if late == "after it was released" else [lease.token])
    lease.release()
    assert look.claims("x") == ()


# -- connections


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("beyond", [False, True])
@pytest.mark.parametrize("begun", [False, True])
def test_no_wake_up_is_lost_to_a_break_though_history_was_compacted_meanwhile(
    begun: bool,
    beyond: bool,
    through: str,
    etcd_session: EtcdServer,
    etcd_url: str,
    proxy: TcpProxy,
    connect: Connect,
    look: Observer,
) -> None:
    holder = connect(etcd_url).lock("x", ttl_s=200.0).acquire()
    if not begun:
        proxy.hold_back(b"etcdserverpb.Watch")
    waiter = Waiter(look, connect(through), ttl_s=200.0)  # it does not look of itself while this test lasts
    eventually(
        proxy.happened.is_set
        if not begun
        else lambda: any(connection.carries_signals for connection in proxy.connections)
    )
    proxy.silence()
    holder.release()
    if beyond:
        etcd_session.request("kv/put", {"key": "bW9yZQ=="})
    revision = int(etcd_session.status()["header"]["revision"])
    assert "header" in etcd_session.request("kv/compaction", {"revision": revision})
    proxy.cut()
    proxy.heal()
    assert waiter.entered().token > holder.token
    waiter.lease.release()


# -- the server


def test_leases_outlive_a_restart_and_waiters_get_their_turn(
    etcd_server: EtcdServer, connect: Connect, observer: Look
) -> None:
    client, other = connect(etcd_server.url), connect(etcd_server.url)
    lease = client.lock("x").acquire()
    look = observer(etcd_server.url)
    waiter = Waiter(look, other)
    etcd_server.restart()
    client.ping()
    assert (lease.state, look.holders("x")) == ("HELD", [lease.token])
    lease.release()
    assert waiter.entered().token > lease.token
    waiter.lease.release()


@pytest.mark.quick_on("aio")
def test_a_server_that_lost_its_data_knows_no_lease_and_holders_are_told(
    etcd_server: EtcdServer, connect: Connect
) -> None:
    client = connect(etcd_server.url)
    lease = client.lock("x", ttl_s=TTL_S).acquire()
    etcd_server.kill()
    shutil.rmtree(etcd_server.folder / "data")
    etcd_server.start()
    assert lease.wait_lost(30)
    with pytest.raises(LeaseLost):
        lease.release()
    connect(etcd_server.url).lock("x").acquire(timeout_s=20).release()
    client.lock("x", ttl_s=TTL_S).acquire(timeout_s=20).release()


@pytest.mark.quick_on("aio")
def test_a_revoked_lease_is_lost_with_all_that_hung_on_it_and_the_next_enters_at_once(
    etcd_session: EtcdServer, etcd_url: str, connect: Connect, look: Observer
) -> None:
    client = connect(etcd_url)
    leases = [client.lock(name, ttl_s=KEPT_S).acquire() for name in ("x", "y")]
    waiter = Waiter(look, connect(etcd_url))
    for one in etcd_session.request("lease/leases")["leases"]:
        attached = etcd_session.request("lease/timetolive", {"ID": one["ID"], "keys": True})
        if len(attached.get("keys", [])) == 2:
            etcd_session.request("lease/revoke", {"ID": one["ID"]})
    assert waiter.entered().token > leases[0].token
    renew_now(client)
    assert [lease.wait_lost(30) for lease in leases] == [True, True]
    waiter.lease.release()
    assert client.lock("y", ttl_s=KEPT_S).try_acquire(), "a revocation is no loss of data"


def test_a_full_server_takes_no_new_claims_while_leaving_and_renewing_work(
    etcd_server: EtcdServer, connect: Connect, observer: Look
) -> None:
    steps: list[Event] = []
    client = connect(etcd_server.url, patience_s=4.0, hooks=[steps.append])
    leases = [client.lock(name, ttl_s=KEPT_S).acquire() for name in ("x", "y")]
    member = etcd_server.status()["header"]["member_id"]
    etcd_server.request("maintenance/alarm", {"action": "ACTIVATE", "memberID": member, "alarm": "NOSPACE"})
    with pytest.raises(Unavailable, match="full and accepts no new locks"):
        client.lock("z", ttl_s=KEPT_S).acquire()
    leases[0].release()
    assert observer(etcd_server.url).claims("x") == ()
    renewals = len(steps)
    renew_now(client)
    eventually(lambda: "renewed" in [step.kind for step in steps[renewals:]])
    assert leases[1].state == "HELD"
    etcd_server.request("maintenance/alarm", {"action": "DEACTIVATE", "memberID": member, "alarm": "NOSPACE"})
    leases[1].release()
    client.lock("z", ttl_s=KEPT_S).acquire(timeout_s=20).release()


@pytest.mark.quick_on("aio")
def test_a_full_server_lets_a_holder_go_for_whom_others_wait(
    etcd_server: EtcdServer, connect: Connect, observer: Look
) -> None:
    """A holder that has waited leaves a note for the next one, which takes space."""
    first, client, other = (connect(etcd_server.url) for _ in range(3))
    lease, look = first.lock("x", ttl_s=KEPT_S).acquire(), observer(etcd_server.url)
    waiters = [Waiter(look, one, ttl_s=KEPT_S) for one in (client, other)]
    lease.release()
    entered = waiters[0].entered()
    member = etcd_server.status()["header"]["member_id"]
    etcd_server.request("maintenance/alarm", {"action": "ACTIVATE", "memberID": member, "alarm": "NOSPACE"})
    entered.release()
    assert entered.token not in [claim.token for claim in look.claims("x")]
    following = waiters[1].entered()
    following.release()
    assert look.claims("x") == ()


def test_renewals_write_nothing_though_listings_of_keys_name_no_lease(
    etcd_session: EtcdServer, etcd_url: str, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """etcd 3.7 leaves it out. Older ones are made to."""
    key_value = replies._key_value

    def without_lease(message: bytes) -> Any:
        found = key_value(message)
        return found if found.value else found._replace(lease=0)

    monkeypatch.setattr(replies, "_key_value", without_lease)
    steps: list[Event] = []
    client = connect(etcd_url, hooks=[steps.append])
    leases = [client.lock(f"x{number}", ttl_s=KEPT_S).acquire() for number in range(10)]
    revision = etcd_session.status()["header"]["revision"]
    for _ in range(2):
        renewals = len(steps)
        renew_now(client)
        eventually(lambda start=renewals: [step.kind for step in steps[start:]].count("renewed") == 10)
    assert etcd_session.status()["header"]["revision"] == revision
    for lease in leases:
        lease.release()


@pytest.mark.parametrize("api_name", ["sync"])
@pytest.mark.parametrize("step", ["_confirmed", "_renewed"])
def test_what_is_given_back_while_it_is_renewed_costs_the_others_of_that_round_nothing(
    etcd_url: str, connect: Connect, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    hf = connect(etcd_url)
    kept, left = (hf.lock(name).acquire() for name in ("kept", "left"))
    session = hf.session
    link = session.runtime.link
    if step == "_renewed":  # after a change, the renewal reads the queues
        assert connect(etcd_url).lock("kept").try_acquire() is None
    statuses = getattr(link.turnstiles, step)

    def renewed(*args: Any) -> Any:  # the engine has said how both stand, and nobody has read it yet
        monkeypatch.undo()
        left.release()
        return statuses(*args)

    monkeypatch.setattr(link.turnstiles, step, renewed)
    claim_states = [kept._claim_state, left._claim_state]
    (request,) = session.engine.renew([(claim_state.turnstile, claim_state.claim) for claim_state in claim_states])
    heard = link.call(request, 30.0)
    assert [heard[claim_state.claim.id].state for claim_state in claim_states] == [State.ADMITTED, State.GONE]


@pytest.mark.quick_on("aio")
def test_a_lock_that_is_taken_again_and_again_leaves_no_trail_of_dead_keys(
    etcd_session: EtcdServer, etcd_url: str, connect: Connect
) -> None:
    """etcd visits those at each listing, until its history is compacted."""
    lock = connect(etcd_url).lock("x")
    used: set[bytes] = set()
    for _ in range(20):
        lease = lock.acquire()
        used.update(etcd_session.keys())
        lease.release()
    assert len(used) == 1
    assert etcd_session.keys() == []
