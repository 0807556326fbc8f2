"""Whose word counts: only the cluster that a client has joined, and no cluster that has just forgotten its holders."""

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast import Unavailable
from holdfast._transport.operations import run
from holdfast._util.clock import now
from holdfast.continuity import Continuity
from holdfast.engines import engine_for
from holdfast.engines.etcd.cluster import JoinedCluster
from holdfast.engines.etcd.connection import EtcdConnection
from holdfast.engines.etcd.errors import RevisionMissing
from holdfast.engines.etcd.members import ClusterMembers
from holdfast.engines.etcd.replies import ResponseHeader
from holdfast.engines.etcd.requests import KeyRange, keepalive
from holdfast.engines.etcd.state import EtcdLease, LinkState
from holdfast.engines.etcd.target import target_at
from holdfast.engines.etcd.watches import KeyWatch
from holdfast.hooks import Event
from holdfast.lab.servers import eventually, free_port
from holdfast.lab.servers.etcd import EtcdEnsemble, EtcdServer
from holdfast.model import Claim, Turnstile
from tests.support.client_control import renew_now
from tests.support.observer import Observer
from tests.support.redis_live import renewed
from tests.support.zookeeper_live import Waiter, is_in_doubt

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]

live = pytest.mark.live
KEPT_S = 120.0


def url_of(*servers: EtcdServer | None) -> str:
    """Return a URL with these servers, and for each None an address at which nothing listens."""
    return "etcd://" + ",".join(f"127.0.0.1:{server.port if server else free_port()}" for server in servers)


def ping(engine: Any) -> None:
    """Ask once, without the retries of a client."""
    link = engine.blocking_link()
    try:
        link.call(engine.ping(), 60)
    finally:
        link.close()


# -- members of another cluster


@live
@pytest.mark.parametrize("place", range(3))
def test_new_clients_pass_over_a_stray_member_wherever_the_url_has_it(
    place: int, etcd_three_url: str, etcd_three_session: EtcdEnsemble, etcd_session: EtcdServer, connect: Connect
) -> None:
    servers = etcd_three_session.servers[:2]
    servers.insert(place, etcd_session)
    lease = connect(etcd_three_url).lock("x", ttl_s=KEPT_S).acquire()
    client = connect(url_of(*servers), patience_s=30.0)
    assert client.lock("x").try_acquire() is None
    lease.release()
    client.lock("x").acquire().release()


@live
def test_a_client_that_reaches_one_address_of_three_joins_a_cluster_and_not_a_stray_member(
    etcd_three_url: str, etcd_three_session: EtcdEnsemble, etcd_session: EtcdServer, connect: Connect
) -> None:
    connect(url_of(None, etcd_three_session.servers[0], None), patience_s=30.0).lock("x").acquire().release()
    for url in (url_of(etcd_session, None, None), url_of(etcd_session, etcd_three_session.servers[0])):
        with pytest.raises(Unavailable, match="list the members of one cluster only"):
            ping(engine_for(url))


@live
def test_a_single_server_is_used_if_all_addresses_of_the_url_reach_it(
    etcd_session: EtcdServer, connect: Connect
) -> None:
    connect(url_of(etcd_session, etcd_session, etcd_session), patience_s=30.0).lock("x").acquire().release()


def test_a_cluster_that_answers_first_is_not_joined_before_the_other_addresses_were_tried() -> None:
    cluster = JoinedCluster(3, Continuity())
    for turn in (7, 7, 9):
        cluster.vote(0, 0xA, 3, turn)
    assert cluster.id is None
    cluster.vote(1, 0xB, 3, 9)
    cluster.vote(0, 0xA, 3, 99)
    assert cluster.id is None
    cluster.vote(2, 0xB, 3, 99)
    assert (cluster.id, cluster.life) == (0xB, 0)


def test_a_client_follows_a_rebuilt_cluster_of_which_it_reaches_one_member_but_no_stray_one() -> None:
    cluster = JoinedCluster(3, Continuity())
    for member in range(3):
        cluster.vote(member, 0xA, 3, 0)
    for turn in (1, 9):
        cluster.vote(0, 0xB, 1, turn)
    assert cluster.id == 0xA
    for turn in (10, 13):
        cluster.vote(0, 0xC, 3, turn)
    assert (cluster.id, cluster.life) == (0xC, 1)


@pytest.mark.parametrize(("revisions", "is_trusted"), [([10], True), ([7], False), ([10, 10], False), ([10, 7], False)])
def test_a_watch_that_may_be_on_a_restored_cluster_has_the_claim_checked(
    revisions: list[int], is_trusted: bool
) -> None:
    """Such a cluster can report the deletion of a blocker, and not have the waiter's claim."""
    callback = Mock()
    watch = KeyWatch(1, KeyRange(b"blocker"), 11, callback, True, Mock())
    for revision in revisions:
        watch.start_request()
        watch.on_started(revision)
    assert (watch.complete_from <= 10, callback.called) == (is_trusted, not is_trusted)


@live
@pytest.mark.slow
def test_a_holder_leaves_a_member_that_returns_as_a_cluster_of_its_own(
    etcd_ensemble: EtcdEnsemble, connect: Connect
) -> None:
    stray, *rest = etcd_ensemble.servers
    client = connect(etcd_ensemble.url, patience_s=30.0)
    lease = client.lock("x", ttl_s=KEPT_S).acquire()
    stray.kill()
    shutil.rmtree(stray.folder / "data")
    stray.members = ""
    stray.start()
    renewed(lease, client)
    lease.release()
    lease = client.lock("x", ttl_s=KEPT_S).acquire(60)
    assert connect(url_of(*rest)).lock("x").try_acquire() is None
    assert not stray.keys()
    assert not is_in_doubt(client)


# -- members that do not lead, or hang


@live
@pytest.mark.slow
def test_a_keep_alive_of_a_leader_without_followers_renews_no_lease(tmp_path: Path) -> None:
    with EtcdEnsemble(tmp_path, "--election-timeout", "5000") as ensemble:
        leader, followers = ensemble.leader(), list(ensemble.followers())
        engine = engine_for(leader.url)
        link: Any = engine.blocking_link()
        item = Turnstile("lock", "x", 1), Claim("mine", 1, KEPT_S, link.inbox, "me", b"")
        link.call(engine.enter(*item, nowait=True), 30)
        (lease,) = link.state.leases.values()
        lease.end -= KEPT_S / 2
        for follower in followers:
            follower.pause()
        bare = EtcdConnection(ClusterMembers(target_at(leader.url)), 5)
        (reply,) = bare.exchange([keepalive([lease.id])], 5)
        bare.close()
        with pytest.raises(Unavailable):
            link.call(next(iter(engine.renew([item]))), 1)
        link.close()
        # etcd does confirm it, unless a busy machine has let the leader step down first.
        assert isinstance(reply, Unavailable) or reply[0].ttl_s > 0


@live
@pytest.mark.slow
def test_a_renewal_leaves_a_hung_follower_without_failing(etcd_ensemble: EtcdEnsemble, connect: Connect) -> None:
    hung, steps = next(etcd_ensemble.followers()), list[Event]()
    url = url_of(hung, *(server for server in etcd_ensemble.servers if server is not hung))
    client = connect(url, patience_s=12.0, hooks=[steps.append])
    lease = client.lock("x", ttl_s=KEPT_S).acquire()
    hung.pause()
    renewed(lease, client)
    assert "unsure" not in [step.kind for step in steps]


@live
@pytest.mark.slow
def test_a_new_client_waits_for_a_cluster_that_has_no_leader(etcd_ensemble: EtcdEnsemble) -> None:
    for server in etcd_ensemble.servers[1:]:
        server.kill()
    eventually(lambda: not etcd_ensemble.servers[0].status().get("leader"))
    engine: Any = engine_for(etcd_ensemble.url)
    with pytest.raises(Unavailable, match="has no leader"):
        ping(engine)
    assert engine.continuity.is_reached


@live
def test_no_renewal_fails_for_a_login_that_has_ended(etcd_server: EtcdServer, connect: Connect) -> None:
    etcd_server.require_login("ann", "pw")
    steps: list[Event] = []
    client = connect(f"etcd://ann:pw@{etcd_server.address}", patience_s=30.0, hooks=[steps.append])
    lease = client.lock("x", ttl_s=KEPT_S).acquire()
    etcd_server.login("root", "pw")
    assert "header" in etcd_server.request("auth/user/changepw", {"name": "ann", "password": "pw"})
    for shared in client.session.runtime.link.state.leases.values():
        shared.end -= KEPT_S / 2  # so that a keep-alive, which needs no login, goes with the renewal
    renewed(lease, client)
    assert "unsure" not in [step.kind for step in steps]


# -- clusters that forget


def back_up(server: EtcdServer) -> None:
    server.pause()
    shutil.copytree(server.folder / "data", server.folder / "backup")
    server.resume()


def restore(server: EtcdServer) -> None:
    """Start with the backup, or without data if there is none. The cluster keeps its id."""
    server.kill()
    shutil.rmtree(server.folder / "data")
    if (server.folder / "backup").exists():
        (server.folder / "backup").rename(server.folder / "data")
    server.start()


@live
@pytest.mark.slow
@pytest.mark.parametrize("how", ["empty", "restored", "another id"])
def test_after_etcd_forgot_a_holder_nobody_is_admitted_until_its_lease_has_run_out(
    how: str, etcd_server: EtcdServer, connect: Connect
) -> None:
    holder, other = (connect(etcd_server.url, patience_s=30.0) for _ in range(2))
    if how == "restored":
        back_up(etcd_server)
    lease = holder.lock("x", ttl_s=KEPT_S).acquire()
    assert not other.lock("x", ttl_s=KEPT_S).try_acquire()
    other.session.runtime.link.state.forget_all()  # as if its etcd lease had ended long ago
    if how == "another id":
        etcd_server.options = ("--initial-cluster-token", "new")
    restore(etcd_server)
    if how == "another id":
        for _ in range(9):
            etcd_server.request("kv/put", {"key": "AQ=="})
    assert other.lock("x", ttl_s=KEPT_S).try_acquire() is None
    eventually(lambda: renew_now(holder) and lease.state == "LOST")
    other.lock("x", ttl_s=2.0).acquire(timeout_s=60).release()


@live
def test_a_lease_that_has_vanished_reveals_a_loss_of_data_though_the_revision_has_caught_up(
    etcd_server: EtcdServer, connect: Connect
) -> None:
    client = connect(etcd_server.url, patience_s=30.0)
    client.lock("x", ttl_s=KEPT_S).acquire().release()
    restore(etcd_server)
    for _ in range(9):
        etcd_server.request("kv/put", {"key": "AQ=="})
    assert client.lock("x", ttl_s=KEPT_S).try_acquire() is None


def test_a_vanished_lease_is_asked_about_until_etcd_can_tell() -> None:
    continuity = Continuity()
    state = LinkState(b"", JoinedCluster(1, continuity))
    lease = state.leases[7] = EtcdLease(7, 1000, now(), 1)
    lease.proof = b"claim", 5
    state.forget_lease(lease)

    with pytest.raises(Unavailable):
        run(state.explain_vanished(), lambda _: [Unavailable("no reply")])
    assert (state.vanished, continuity.recovery_delay()) == ({lease}, None)

    run(state.explain_vanished(), lambda _: [RevisionMissing("a future revision")])
    assert not state.vanished
    assert continuity.recovery_delay() is not None


def test_a_term_that_went_back_reveals_a_restore_that_raised_the_revision() -> None:
    cluster = JoinedCluster(1, Continuity())
    cluster.check(ResponseHeader(100, 5), cluster.latest, wrote=True)
    cluster.check(ResponseHeader(100, 0), cluster.latest, wrote=False)  # a member that has just got a snapshot
    cluster.check(ResponseHeader(99, 5), ResponseHeader(98, 5), wrote=True)  # an earlier request's reply
    assert cluster.life == 0
    cluster.check(ResponseHeader(10**9, 2), cluster.latest, wrote=True)
    assert cluster.life == 1


@live
@pytest.mark.slow
@pytest.mark.parametrize("api_name", ["aio"])
def test_a_released_claim_that_a_restore_brings_back_goes_and_a_held_one_stays(
    etcd_server: EtcdServer, connect: Connect, observer: Look
) -> None:
    client = connect(etcd_server.url, patience_s=30.0)
    kept, released = (client.lock(name, ttl_s=20.0).acquire() for name in ("kept", "x"))
    back_up(etcd_server)
    released.release()
    restore(etcd_server)
    look = observer(etcd_server.url)
    assert look.holders("x") == [released.token]
    eventually(lambda: not look.claims("x"), 90)
    assert (kept.is_held, look.holders("kept")) == (True, [kept.token])


@live
@pytest.mark.slow
@pytest.mark.parametrize("api_name", ["sync"])
def test_a_released_claim_reveals_a_restore_though_revision_and_term_have_caught_up(
    etcd_server: EtcdServer, connect: Connect, observer: Look, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(JoinedCluster, "check", lambda *_, **__: None)
    client = connect(etcd_server.url, patience_s=30.0)
    kept, released = (client.lock(name, ttl_s=20.0).acquire() for name in ("kept", "x"))
    back_up(etcd_server)
    released.release()
    restore(etcd_server)
    look = observer(etcd_server.url)
    assert look.holders("x") == [released.token]
    eventually(lambda: is_in_doubt(client))
    assert look.holders("x") == [released.token], "a holder that etcd has forgotten may still be at work"
    eventually(lambda: not look.claims("x"), 90)
    assert (kept.is_held, look.holders("kept")) == (True, [kept.token])


@live
def test_a_ping_that_a_lagging_member_answers_is_no_loss(etcd_url: str, connect: Connect) -> None:
    client = connect(etcd_url, patience_s=30.0)
    client.lock("x").acquire().release()
    cluster = client.session.runtime.link._members.cluster
    cluster.latest = cluster.latest._replace(revision=10**9)  # as another member has confirmed it
    client.ping()
    assert not is_in_doubt(client)


@live
@pytest.mark.slow
def test_a_waiter_is_woken_again_after_a_restore(etcd_server: EtcdServer, connect: Connect, observer: Look) -> None:
    """Its watch waits for a revision that the restored cluster does not have."""
    holder, other = (connect(f"{etcd_server.url}?recovery_s=0", patience_s=30.0) for _ in range(2))
    back_up(etcd_server)
    for _ in range(50):
        etcd_server.request("kv/put", {"key": "AQ=="})
    lease = holder.lock("x", ttl_s=1200.0).acquire()
    waiter = Waiter(observer(etcd_server.url), other, ttl_s=1200.0)  # no renewal comes to its help
    restore(etcd_server)
    waiter.entered().release()
    eventually(lambda: renew_now(holder) and lease.state == "LOST")


@live
@pytest.mark.slow
def test_a_client_with_a_login_from_after_the_backup_works_again(etcd_server: EtcdServer, connect: Connect) -> None:
    """etcd does not refuse such a login. It waits for its log to reach the login's index."""
    etcd_server.require_login("ann", "pw")
    back_up(etcd_server)
    etcd_server.login("root", "pw")
    for _ in range(200):
        etcd_server.request("kv/put", {"key": "AQ=="})
    client = connect(f"etcd://ann:pw@{etcd_server.address}")
    client.lock("x", ttl_s=2.0).acquire(timeout_s=60).release()
    etcd_server.kill()
    shutil.rmtree(etcd_server.folder / "data")
    (etcd_server.folder / "backup").rename(etcd_server.folder / "data")
    etcd_server.launch()
    client.lock("x", ttl_s=2.0).acquire(timeout_s=90).release()


@live
@pytest.mark.slow
def test_restarts_with_data_and_elections_hold_nobody_back(
    etcd_ensemble: EtcdEnsemble, connect: Connect, observer: Look
) -> None:
    client, other = (connect(etcd_ensemble.url, patience_s=30.0) for _ in range(2))
    lease = client.lock("x", ttl_s=KEPT_S).acquire()
    waiter = Waiter(observer(etcd_ensemble.url), other, ttl_s=KEPT_S)
    for server in etcd_ensemble.servers:
        server.restart()
        renewed(lease, client)
        client.lock("y", ttl_s=KEPT_S).acquire(timeout_s=60).release()
    lease.release()
    waiter.entered().release()
    assert [is_in_doubt(client), is_in_doubt(other)] == [False, False]
