"""Faults in an etcd cluster of three: holders keep their locks only while two of the members work."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from holdfast import LeaseLost, Unavailable
from holdfast.hooks import Event
from holdfast.lab.servers import eventually, free_port
from holdfast.lab.servers.etcd import EtcdEnsemble, EtcdServer
from tests.support.client_control import renew_now, set_patience
from tests.support.observer import Observer
from tests.support.redis_live import renewed
from tests.support.zookeeper_live import Waiter

pytestmark = [pytest.mark.live]

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]


def first(ensemble: EtcdEnsemble, server: Any) -> str:
    """The URL of all, this one before the others: it is the one that is asked."""
    others = [one for one in ensemble.servers if one is not server]
    return "etcd://" + ",".join(one.address for one in (server, *others))


def test_leases_and_waiters_outlive_the_leader(etcd_ensemble: EtcdEnsemble, connect: Connect, observer: Look) -> None:
    leader = etcd_ensemble.leader()
    url = first(etcd_ensemble, leader)
    client, others = connect(url, patience_s=30.0), [connect(url, patience_s=30.0) for _ in range(2)]
    look = observer(next(etcd_ensemble.followers()).url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    opened = client.cell("ledger").open(lease)
    waiters = [Waiter(look, other) for other in others]
    leader.kill()
    opened.put(b"written after the election")
    renewed(lease, client)
    lease.release()
    entered = waiters[0].entered()
    assert entered.token > lease.token
    assert others[0].cell("ledger").open(entered).value == b"written after the election"
    entered.release()
    assert waiters[1].entered().token > entered.token
    waiters[1].lease.release()
    assert look.claims("x") == ()


@pytest.mark.slow
@pytest.mark.parametrize(("who", "api_name"), [("leader", "sync"), ("leader", "aio"), ("follower", "sync")])
def test_a_paused_member_costs_no_lease_and_no_turn(
    who: str, etcd_ensemble: EtcdEnsemble, connect: Connect, observer: Look
) -> None:
    member = etcd_ensemble.leader() if who == "leader" else next(etcd_ensemble.followers())
    url = first(etcd_ensemble, member)
    client, other = connect(url), connect(url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    look = observer(next(server for server in etcd_ensemble.servers if server is not member).url)
    waiter = Waiter(look, other, ttl_s=60.0)
    member.pause()
    for _ in range(2):
        renewed(lease, client)
    assert (lease.state, look.holders("x")) == ("HELD", [lease.token])
    lease.release()
    entered = waiter.entered()
    assert entered.token > lease.token
    member.resume()
    eventually(lambda: look.holders("x") == [entered.token])
    assert entered.state == "HELD"
    entered.release()
    assert look.claims("x") == ()


@pytest.mark.slow
@pytest.mark.parametrize("api_name", ["sync"])
def test_a_leader_that_wakes_up_extends_no_lease_for_others_have_led_since(
    etcd_ensemble: EtcdEnsemble, connect: Connect, observer: Look
) -> None:
    """A client that knows only the paused one loses its lease in time; then another holds it."""
    member = etcd_ensemble.leader()
    client = connect(member.url)
    lease = client.lock("x", ttl_s=3.0).acquire()
    set_patience(client, 1.0)
    member.pause()
    assert lease.wait_lost(60)
    others = "etcd://" + ",".join(server.address for server in etcd_ensemble.servers if server is not member)
    following = connect(others, patience_s=30.0).lock("x", ttl_s=60.0).acquire(timeout_s=60)
    member.resume()
    with pytest.raises(LeaseLost):
        lease.release()
    assert lease.state == "LOST"
    assert following.token > lease.token
    assert observer(others).holders("x") == [following.token]
    following.release()


@pytest.mark.slow
def test_without_a_quorum_the_lease_ends_on_time_and_with_one_again_nothing_of_it_is_left(
    etcd_ensemble: EtcdEnsemble, connect: Connect, observer: Look
) -> None:
    steps: list[Event] = []
    client = connect(etcd_ensemble.url, hooks=[steps.append])
    lease = client.lock("x", ttl_s=3.0).acquire()
    set_patience(client, 2.0)
    for server in etcd_ensemble.servers[:2]:
        server.kill()
    assert lease.wait_lost(60)
    assert "unsure" in [step.kind for step in steps]
    with pytest.raises(Unavailable):
        client.lock("y").acquire()
    with pytest.raises(LeaseLost):
        lease.release()
    etcd_ensemble.start()
    following = connect(etcd_ensemble.url, patience_s=30.0).lock("x").acquire(timeout_s=60)
    assert following.token > lease.token
    following.release()
    set_patience(client, 30.0)
    client.ping()
    eventually(lambda: not observer(etcd_ensemble.url).claims("x"))


@pytest.mark.slow
@pytest.mark.parametrize("api_name", ["aio"])
def test_a_quorum_that_is_back_in_time_costs_no_lease(
    etcd_ensemble: EtcdEnsemble, connect: Connect, observer: Look
) -> None:
    client = connect(etcd_ensemble.url, patience_s=30.0)
    lease = client.lock("x", ttl_s=60.0).acquire()
    for server in etcd_ensemble.servers[:2]:
        server.kill()
    eventually(lambda: renew_now(client) and lease.state == "UNSURE")
    etcd_ensemble.start()
    renewed(lease, client)
    assert lease.state == "HELD"
    assert observer(etcd_ensemble.url).holders("x") == [lease.token]
    lease.release()


@pytest.mark.parametrize("api_name", ["sync"])
def test_one_wrong_host_of_three_is_passed_over(etcd_ensemble: EtcdEnsemble, connect: Connect) -> None:
    good = ",".join(server.address for server in etcd_ensemble.servers[:2])
    client = connect(f"etcd://127.0.0.1:{free_port()},{good}")
    client.lock("x").acquire().release()
    with pytest.raises(Unavailable, match=r"no connection to etcd at 127.0.0.1:\d+.*; no connection to etcd at"):
        connect(f"etcd://127.0.0.1:{free_port()},127.0.0.1:{free_port()}", patience_s=0.5).lock("x").acquire()


# -- members that are up and cannot serve


class Learner(EtcdServer):
    """A member without a vote, which answers only reads that may be old."""

    def answers(self) -> bool:
        return "header" in self.request("kv/range", {"key": "AA==", "serializable": True}, timeout_s=2)


def test_a_learner_is_passed_over(etcd_server: EtcdServer, tmp_path: Path, connect: Connect, observer: Look) -> None:
    peers = {"one": etcd_server.peer_port, "learner": free_port()}
    members = ",".join(f"{name}=http://127.0.0.1:{port}" for name, port in peers.items())
    new = {"peerURLs": [f"http://127.0.0.1:{peers['learner']}"], "isLearner": True}
    assert "member" in etcd_server.request("cluster/member/add", new)
    joins = "--initial-cluster-state", "existing"
    with Learner(tmp_path, *joins, name="learner", peer_port=peers["learner"], members=members) as learner:
        with pytest.raises(Unavailable, match="list the voting members in the URL"):
            connect(learner.url, patience_s=2.0).lock("x").acquire()
        url = f"etcd://{learner.address},{etcd_server.address}"
        client, other = connect(url), connect(url)
        lease = client.lock("x").acquire()
        waiter = Waiter(observer(etcd_server.url), other)
        lease.release()
        assert waiter.entered().token > lease.token
        waiter.lease.release()


@pytest.mark.slow
def test_a_waiter_for_a_rate_limit_does_not_wait_for_the_etcd_lease_that_a_new_leader_restarted(
    etcd_ensemble: EtcdEnsemble, connect: Connect
) -> None:
    period_s = 8
    limit = connect(etcd_ensemble.url, patience_s=30.0).rate_limit("mails", calls=1, per_s=period_s)
    began = time.monotonic()
    assert limit.take()
    leader = etcd_ensemble.leader()
    (permit,) = leader.request("kv/range", {"key": "AA==", "range_end": "AA=="})["kvs"]
    successor = next(etcd_ensemble.followers())
    leader.request("maintenance/transfer-leadership", {"targetID": successor.status()["header"]["member_id"]})
    eventually(successor.leads)
    with ThreadPoolExecutor(1) as pool:
        waiter = pool.submit(limit.wait, 60)
        # Each keep-alive restarts the etcd lease as a new leader does, so the lease cannot be what ends the call.
        while not waiter.done():
            successor.request("lease/keepalive", {"ID": permit["lease"]})
            time.sleep(0.2)
        waiter.result()
    assert time.monotonic() - began >= period_s
