"""Calls stop counting against a rate limit on time, although a new etcd leader restarts their etcd leases."""

import pytest

from holdfast import Unavailable
from holdfast.engines.etcd.listing import look
from holdfast.engines.etcd.queue import TurnstileKeys
from holdfast.model import MARK, State, Turnstile
from tests.support.etcd_rig import LOCK, Etcd, EtcdClient

LIMIT = Turnstile("semaphore", "rate:x", 1)
DAY_S = 86_400.0


@pytest.fixture(autouse=True)
def on_a_rate_limit(etcd: Etcd, me: EtcdClient, other: EtcdClient) -> None:
    me.turnstile = other.turnstile = LIMIT
    me.state.cluster.latest = etcd.header


def call(client: EtcdClient, id: str, period_s: float = DAY_S) -> bool:
    if client.enter(id, nowait=True, ttl_s=period_s).state is State.BUSY:
        return False
    return client.renew(id, inbox="", ttl_s=period_s).state is State.ADMITTED


def elect(etcd: Etcd, client: EtcdClient) -> None:
    etcd.term += 1
    client.state.cluster.latest = etcd.header


@pytest.mark.parametrize(("period_s", "lag_s"), [(2, 2), (40, 10), (DAY_S, 30)])
def test_a_call_counts_for_its_period_and_little_longer(
    etcd: Etcd, me: EtcdClient, other: EtcdClient, period_s: float, lag_s: float
) -> None:
    assert call(other, "first", period_s)
    assert not call(me, "before the election", period_s)
    elect(etcd, me)
    etcd.wait(period_s)
    assert not call(me, "early", period_s)
    (view,) = etcd.run(look(me.state, LIMIT)).claims
    assert view.id == "first"
    assert 0 < view.remaining_s < lag_s
    etcd.wait(lag_s)
    assert not etcd.run(look(me.state, LIMIT)).claims
    assert call(me, "second", period_s)
    assert not call(me, "third", period_s)


def test_no_clock_ends_a_call_that_was_made_under_the_present_leader(
    etcd: Etcd, me: EtcdClient, other: EtcdClient
) -> None:
    elect(etcd, me)
    assert call(other, "first")
    etcd.wait(2 * DAY_S)
    assert not call(me, "second")
    assert etcd.run(look(me.state, LIMIT)).claims


@pytest.mark.parametrize("turnstile", [LOCK, Turnstile(MARK, "done:x", 1), Turnstile("semaphore", "x", 1)])
def test_no_clock_ends_any_other_claim(etcd: Etcd, me: EtcdClient, other: EtcdClient, turnstile: Turnstile) -> None:
    me.turnstile = other.turnstile = turnstile
    assert call(other, "first")
    elect(etcd, me)
    etcd.wait(2 * DAY_S)
    assert not call(me, "second")
    assert etcd.run(look(me.state, turnstile)).claims


def test_no_clock_ends_a_permit_that_a_client_renews_again(etcd: Etcd, me: EtcdClient, other: EtcdClient) -> None:
    assert call(other, "first")
    other.renew("first", ttl_s=DAY_S)
    elect(etcd, me)
    etcd.wait(2 * DAY_S)
    assert not call(me, "second")


def test_a_waiter_asks_often_enough_to_be_admitted_on_time(etcd: Etcd, me: EtcdClient, other: EtcdClient) -> None:
    assert call(other, "first", 400)
    called_at = etcd.now
    status = me.enter("waiter", ttl_s=400)
    elect(etcd, me)
    while status.state is State.WAITING and etcd.now < called_at + 500:
        etcd.wait(status.check_in_s)
        status = me.renew("waiter", ttl_s=400)
    assert status.state is State.ADMITTED
    assert 400 < etcd.now - called_at < 430


@pytest.mark.parametrize("fails", [False, True])
def test_a_new_waiter_deletes_ended_permits_and_keeps_its_place_if_that_fails(
    etcd: Etcd, me: EtcdClient, other: EtcdClient, fails: bool
) -> None:
    assert call(other, "first")
    elect(etcd, me)
    etcd.wait(DAY_S + 30)
    if fails:
        etcd.on("read", Unavailable("no leader"))
    assert me.enter("waiter").state is State.WAITING
    assert len(etcd.claims) == 1 + fails
    assert me.renew("waiter").state is State.ADMITTED


def test_a_late_deletion_spares_a_new_call_with_the_same_key(
    etcd: Etcd, me: EtcdClient, other: EtcdClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert call(other, "first")
    (first,) = etcd.claims
    elect(etcd, me)
    other.state.cluster.latest = etcd.header
    monkeypatch.setattr(TurnstileKeys, "take_slot", lambda keys, taken: int(bool(etcd.claims)))
    etcd.wait(DAY_S + 30)
    etcd.after("read", lambda: call(other, "faster"))
    assert not call(me, "slower")
    (faster,) = etcd.claims
    assert faster.key == first.key
    assert b"faster" in faster.value


def test_only_the_first_refusal_of_a_term_reads_the_permits(etcd: Etcd, me: EtcdClient, other: EtcdClient) -> None:
    assert call(other, "first")
    assert not call(me, "second")
    assert "read" in etcd.labels
    assert not call(me, "third")
    assert etcd.labels == ["write"]
