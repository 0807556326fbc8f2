"""When the shared etcd lease is extended, which claims it keeps alive, and when its end means a loss of data."""

from typing import Any

import pytest

from holdfast.contract import TOMBSTONE_S
from holdfast.engines.etcd import state
from holdfast.engines.etcd.errors import PermissionDenied, RevisionMissing
from holdfast.engines.etcd.replies import KeyValue, LeaseResponse, RangeResponse, ResponseHeader, TxnResponse
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.model import CHECK, GONE, Signal, State
from tests.support.etcd_rig import LOCK, PAIR, PARTY, TTL_S, Etcd, EtcdClient


@pytest.mark.parametrize(
    ("age_s", "labels", "end"), [(2, [], 110), (3, ["keepalive"], 113), (10, ["grant", "mark"], 120)]
)
def test_a_new_claim_gets_a_lease_with_its_whole_ttl_left_from_the_request(
    etcd: Etcd, me: EtcdClient, age_s: float, labels: list[str], end: float
) -> None:
    etcd.after("grant", lambda: etcd.wait(1))
    etcd.after("keepalive", lambda: etcd.wait(1))
    me.enter("a")
    etcd.now = 100 + age_s
    me.enter("b")
    assert etcd.labels == [*labels, "write"]
    assert (me.own("b").lease.end, me.own("b").end) == (end, 110 + age_s)


@pytest.mark.parametrize(("ttl_s", "age_s", "extends"), [(8, 1, False), (8, 1.5, True), (9.5, 1, True)])
def test_a_renewal_extends_the_lease_unless_it_is_fresh(
    etcd: Etcd, me: EtcdClient, ttl_s: float, age_s: float, extends: bool
) -> None:
    me.enter("a")
    etcd.wait(age_s)
    me.renew("a", ttl_s=ttl_s)
    assert etcd.labels == ["keepalive"] * extends + ["read"]
    assert me.own("a").end == etcd.now + 10


def test_threads_that_ask_for_a_lease_together_share_one(etcd: Etcd, me: EtcdClient) -> None:
    etcd.after("grant", lambda: (me.enter("b"), etcd.wait(2)))
    me.enter("a")
    assert me.own("a").lease is me.own("b").lease


def test_a_tombstones_lease_is_replaced_when_it_would_end_too_soon(etcd: Etcd, me: EtcdClient) -> None:
    for after_s, labels in [(0, ["grant"]), (TOMBSTONE_S / 2, []), (1, ["grant"])]:
        etcd.wait(after_s)
        etcd.run(me.state.expiring_lease(TOMBSTONE_S))
        assert etcd.labels == labels


@pytest.mark.parametrize("reply", [[], [LeaseResponse(1, 9, ResponseHeader())]])
def test_a_keep_alive_counts_only_with_the_whole_length(etcd: Etcd, me: EtcdClient, reply: Any) -> None:
    me.enter("a")
    etcd.wait(5)
    etcd.on("keepalive", reply)
    with pytest.raises(Unavailable, match="did not confirm"):
        me.renew("a")


def test_claims_are_scanned_when_the_next_one_ends_but_not_too_often(etcd: Etcd, me: EtcdClient) -> None:
    for id, etcd.now in {"a": 100, "b": 101.5}.items():
        me.enter(id)
    lease = me.own("a").lease
    for etcd.now, overdue in [
        (105, ""),
        (110, ""),
        (110.5, ""),
        (111, "a"),
        (111.75, ""),
        (112, "ab"),
        (121, ""),
        (122, "ab"),
    ]:
        assert "".join(own.id for own in lease.overdue()) == overdue
        assert me.own("a").expired == (etcd.now >= 111)


@pytest.mark.parametrize("fails", [False, True])
def test_a_claim_that_is_not_renewed_is_deleted_before_the_lease_is_extended(
    etcd: Etcd, me: EtcdClient, fails: bool
) -> None:
    me.enter("a")
    etcd.wait(5)
    me.enter("b")
    etcd.wait(6)
    etcd.on("write", OutcomeUnknown("silence") if fails else etcd.do)
    assert me.renew("b").state is (State.WAITING if fails else State.ADMITTED)
    assert bool(me.own("a")) == fails
    assert me.renew("a").state is State.GONE
    if fails:
        assert me.enter("a").state is State.TOMBSTONED
        assert not me.state.unanswered
        assert me.own("a").end == 110


@pytest.mark.parametrize("operation", ["renew", "enter"])
@pytest.mark.parametrize(
    ("age_s", "history", "is_loss"),
    [
        (5, None, False),
        (5, RevisionMissing("future"), True),
        (9.95, RevisionMissing("future"), False),
        (5, TxnResponse(True, [RangeResponse([KeyValue(lease=9)], False)], ResponseHeader()), True),
    ],
)
def test_a_lease_that_ends_early_is_a_loss_unless_history_shows_it(
    etcd: Etcd, me: EtcdClient, operation: str, age_s: float, history: Any, is_loss: bool
) -> None:
    me.enter("a")
    etcd.wait(age_s)
    etcd.revoke(1)
    etcd.on("read", *[etcd.do] * (operation == "renew"), history or etcd.do)
    assert getattr(me, operation)("a").state is (State.GONE if operation == "renew" else State.ADMITTED)
    assert etcd.labels.count("write") <= 1
    assert me.signals == [Signal(GONE, "a")]
    assert bool(me.continuity.recovery_delay()) == is_loss
    assert not me.state.vanished


def test_a_lease_without_a_proof_cannot_be_explained_and_others_stay(etcd: Etcd, me: EtcdClient) -> None:
    me.enter("long", ttl_s=80.0)
    lease = etcd.run(me.state.lease(TTL_S))
    etcd.revoke(lease.id)
    me.enter("a")
    assert etcd.labels == ["write", "grant", "mark", "write"]
    assert me.continuity.recovery_delay()
    me.state.forget_lease(lease)
    me.enter("longer", ttl_s=80.0)
    assert etcd.labels == ["write"]
    assert len(me.continuity.undated()) == 1


def bring_back_a_released_claim(etcd: Etcd, me: EtcdClient) -> KeyValue:
    me.enter("held")
    me.enter("released")
    stray = etcd.claims[1]
    me.leave("released")
    etcd.keys[stray.key] = stray
    etcd.wait(3)
    return stray


def test_after_a_stray_claim_the_lease_is_left_to_expire_and_held_claims_move(etcd: Etcd, me: EtcdClient) -> None:
    bring_back_a_released_claim(etcd, me)
    etcd.on("lease", Unavailable("down"))
    etcd.run(me.state.extend([me.own("held").lease]))
    with pytest.raises(Unavailable, match="restored"):
        etcd.run(me.state.extend([me.own("held").lease]))
    assert etcd.labels == ["lease", "read", "read"]
    assert me.signals == [Signal(CHECK, "held")]
    assert me.continuity.recovery_delay()
    assert me.renew("held").state is State.ADMITTED
    assert [claim.lease for claim in etcd.claims] == [2, 1]


@pytest.mark.parametrize(
    ("after", "change", "reads"),
    [("lease", "entering", 0), ("lease", "moved", 1), ("read", "entering", 1), ("read", "recreated", 2)],
)
def test_a_claim_that_changes_while_it_is_looked_at_is_not_stray(
    etcd: Etcd, me: EtcdClient, after: str, change: str, reads: int
) -> None:
    stray = bring_back_a_released_claim(etcd, me)
    changes = {
        "entering": lambda: me.state.unanswered.update({(LOCK.address, "new"): 1}),
        "moved": lambda: etcd.keys.update({stray.key: stray._replace(lease=9)}),
        "recreated": lambda: etcd.keys.update({stray.key: stray._replace(created=99)}),
    }
    etcd.after(after, changes[change])
    for labels in (["lease", *["read"] * reads], []):
        etcd.run(me.state.extend([me.own("held").lease]))
        assert etcd.labels == [*labels, "keepalive"]
    assert not me.continuity.recovery_delay()


def test_a_renewal_during_which_the_cluster_forgets_does_not_call_its_claim_gone(etcd: Etcd, me: EtcdClient) -> None:
    me.enter("a")
    etcd.after("read", lambda: me.state.cluster.forgot("restored"))
    with pytest.raises(Unavailable, match="restored"):
        me.renew("a")


def test_a_late_removal_spares_the_next_claim_with_that_id(me: EtcdClient) -> None:
    me.enter("a")
    old = me.own("a")
    me.leave("a")
    me.enter("a")
    me.state.remove(old)
    assert me.own("a")


def test_the_cache_of_keys_is_bounded(me: EtcdClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "MAX_KEYS", 2)
    first = me.state.keys_of(LOCK)
    for another, is_kept in [(PAIR, True), (PARTY, False)]:
        me.state.keys_of(another)
        assert (me.state.keys_of(LOCK) is first) == is_kept


def test_no_claim_enters_before_the_mark_of_a_loss_is_read_or_forbidden(etcd: Etcd, me: EtcdClient) -> None:
    etcd.on("mark", Unavailable("no leader"), PermissionDenied("not this key"))
    with pytest.raises(Unavailable):
        me.enter("a")
    assert me.enter("a").state is State.ADMITTED
    assert etcd.labels == ["grant", "mark", "write"]
