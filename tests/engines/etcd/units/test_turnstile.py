"""Entering, renewing and leaving on etcd: against the engine in memory, and in each race."""

import random
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.engines.common.queue_change import QueueChange, QueueTime
from holdfast.engines.etcd.errors import EtcdFull, EtcdLeaseExpired
from holdfast.engines.etcd.listing import look
from holdfast.engines.etcd.replies import ResponseHeader, TxnResponse
from holdfast.engines.etcd.requests import put, txn
from holdfast.errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from holdfast.model import ClaimStatus, State, Turnstile, WaitedClaim
from tests.support.etcd_rig import LOCK, PAIR, PARTY, Etcd, EtcdClient

SILENCE = OutcomeUnknown("silence")


@pytest.mark.parametrize("seed", range(6))
def test_replies_equal_those_of_the_common_rule(etcd: Etcd, seed: int) -> None:
    chance = random.Random(seed)
    clients = [EtcdClient(etcd, Turnstile("semaphore", "x", 2 + number * (seed % 3))) for number in range(2)]
    live: dict[str, tuple[EtcdClient, int]] = {}
    expected = None
    for number in range(40):
        id = chance.choice([*live, *[str(number)] * 3])
        is_new = id not in live
        client, weight = live.setdefault(id, (chance.choice(clients), chance.choice([1, 1, 2])))
        rule = QueueChange(expected, client.turnstile, QueueTime(0, 0))
        option = chance.random() < 0.3
        if is_new:
            assert (
                client.enter(id, nowait=option, weight=weight).state
                is rule.enter(client.claim(id, weight=weight), option).state
            )
        else:
            assert client.leave(id, tombstone=option) == rule.leave(id, option)
        expected = rule.after
        live = {id: live[id] for id in rule.claims}
        for id, (client, weight) in live.items():
            status = client.renew(id, weight=weight)
            assert (status.state, status.wanted) == (rule.status(id).state, rule.status(id).wanted)
    for id, (client, _) in live.items():
        client.leave(id)
    for client in clients:
        client.assert_nothing_is_left()


@pytest.mark.parametrize("has_arrived", [False, True])
@pytest.mark.parametrize("then", ["enter", "leave", "tombstone"])
def test_an_enter_without_a_reply_leaves_no_second_claim(
    etcd: Etcd, me: EtcdClient, has_arrived: bool, then: str
) -> None:
    (etcd.lose_reply if has_arrived else etcd.on)("write", SILENCE)
    with pytest.raises(OutcomeUnknown):
        me.enter("a")
    if then == "enter":
        for _ in range(2):
            etcd.wait(1)
            assert me.enter("a") == ClaimStatus(State.ADMITTED, 2)
            assert me.own("a").end == etcd.now + 10
        assert etcd.labels == ["write"]
    assert me.leave("a", tombstone=then == "tombstone") == (has_arrived or then == "enter")
    assert etcd.claims == []
    me.assert_nothing_is_left()


@pytest.mark.parametrize("is_resent", [False, True])
def test_a_claim_whose_slot_is_taken_tries_another_unless_its_first_request_may_still_arrive(
    etcd: Etcd, me: EtcdClient, other: EtcdClient, is_resent: bool
) -> None:
    other.enter("o")
    me.state.keys_of(LOCK).free_slot(other.own("o").slot)
    if is_resent:
        etcd.on("write", SILENCE)
        with pytest.raises(OutcomeUnknown):
            me.enter("a")
    for _ in range(2):
        assert me.enter("a").state is (State.TOMBSTONED if is_resent else State.WAITING)
    assert me.leave("a") != is_resent
    me.assert_nothing_is_left()


@pytest.mark.parametrize("capacity", [1, 3])
def test_another_capacity_is_refused(etcd: Etcd, capacity: int) -> None:
    EtcdClient(etcd, Turnstile("lock", "x", 2)).enter("o")
    with pytest.raises(Misuse):
        EtcdClient(etcd, Turnstile("lock", "x", capacity)).enter("a")


@pytest.mark.parametrize("name", [b"9!1!8.0!-!2", b"9"])
def test_a_claim_beside_another_layout_is_taken_back(etcd: Etcd, me: EtcdClient, name: bytes) -> None:
    etcd.do(txn([], [put(me.state.keys_of(LOCK).claims.key + b"1/" + name, b"")]))
    with pytest.raises(Misuse):
        me.enter("a")
    assert len(etcd.claims) == 1
    me.assert_nothing_is_left()


def test_failed_tries_leave_one_want_note(etcd: Etcd, me: EtcdClient, other: EtcdClient) -> None:
    other.enter("o")
    etcd.on("write", etcd.do, SILENCE)
    with pytest.raises(OutcomeUnknown):
        me.enter("a", nowait=True)
    for writes in (2, 1):
        assert me.enter("a", nowait=True).state is State.BUSY
        assert etcd.labels == ["write"] * writes


@pytest.mark.parametrize(
    ("operation", "labels"), [("enter", ["write", "keepalive"]), ("renew", ["read", "keepalive", "read"])]
)
def test_a_new_leader_must_confirm_the_lease(etcd: Etcd, me: EtcdClient, operation: str, labels: list[str]) -> None:
    me.enter("renew")
    etcd.term += 1
    getattr(me, operation)(operation)
    assert etcd.labels == labels


def test_a_claim_whose_lease_the_new_leader_lacks_enters_again(etcd: Etcd, me: EtcdClient) -> None:
    etcd.before("write", lambda: setattr(etcd, "term", 3))
    etcd.before("keepalive", lambda: etcd.revoke(1))
    assert me.enter("a").token == etcd.claims[0].created


def test_an_enter_reads_the_tail_of_the_queue_and_all_of_it_only_if_that_proves_nothing(
    etcd: Etcd, me: EtcdClient, other: EtcdClient
) -> None:
    for id in "opq":
        other.enter(id)
    assert (etcd.labels, etcd.keys_read) == (["write"], 2)
    other.enter("r", weight=0)
    etcd.before("read", lambda: other.leave("a"))
    assert me.enter("a")[:2] == (State.WAITING, etcd.claims[-1].created)
    assert etcd.labels == ["grant", "mark", "write", "read", "write", "read"]


@pytest.mark.parametrize(("error", "is_held"), [(Unavailable("refused"), True), (SILENCE, False)])
@pytest.mark.parametrize("is_wanted", [False, True])
def test_a_claim_is_not_confirmed_while_its_deletion_may_arrive(
    etcd: Etcd, me: EtcdClient, other: EtcdClient, error: Exception, is_held: bool, is_wanted: bool
) -> None:
    me.enter("a")
    if is_wanted:
        other.enter("o")
    for reply in (error, Unavailable("refused")):
        etcd.on("write", reply)
        with pytest.raises(HoldfastError):
            me.leave("a")
        assert (me.renew("a").state is State.ADMITTED) == is_held
    assert me.leave("a")
    assert etcd.labels == ["write"]


@pytest.mark.parametrize("was_released", [False, True])
def test_a_release_tells_a_lost_reply_from_an_eviction(
    etcd: Etcd, me: EtcdClient, other: EtcdClient, was_released: bool
) -> None:
    me.enter("a")
    if was_released:
        etcd.lose_reply("write", SILENCE)
        with pytest.raises(OutcomeUnknown):
            me.leave("a")
    else:
        assert other.leave("a")
    assert [me.leave("a"), me.leave("a")] == [was_released] * 2
    me.assert_nothing_is_left()


@pytest.mark.parametrize("is_full", [False, True])
def test_only_a_holder_that_has_waited_notes_its_release(etcd: Etcd, me: EtcdClient, is_full: bool) -> None:
    token = [me.enter(id).token for id in "abc"][1]
    me.leave("c")
    me.leave("a")
    assert len(etcd.keys) == 1
    me.renew("b")
    etcd.on("write", EtcdFull("full") if is_full else etcd.do)
    assert me.leave("b")
    assert [key.value for key in etcd.keys.values()] == ([] if is_full else [b"%d" % token])


@pytest.mark.parametrize(("label", "error"), [("grant", EtcdFull("full")), ("write", EtcdLeaseExpired("revoked"))])
def test_a_release_needs_no_etcd_lease_for_its_note(etcd: Etcd, me: EtcdClient, label: str, error: Exception) -> None:
    for id in "abc":
        me.enter(id)
    me.leave("a")
    me.renew("b")
    etcd.on(label, error)
    assert me.leave("b")
    assert list(etcd.keys) == [me.own("c").key]
    assert not me.signals
    assert me.renew("c").state is State.ADMITTED
    assert me.leave("c")
    assert len(etcd.keys) == 1  # the next note is written


def test_a_want_note_lasts_until_the_slowest_holder_renews(etcd: Etcd) -> None:
    holders, me = EtcdClient(etcd, PAIR), EtcdClient(etcd, PAIR)
    holders.enter("slow", ttl_s=600.0)
    holders.enter("quick")
    assert me.enter("a", nowait=True).state is State.BUSY
    note = etcd.keys[me.state.keys_of(PAIR).wanted]
    assert etcd.leases[note.lease] == 900


def test_a_full_etcd_still_lets_a_claim_go_that_wants_a_tombstone(etcd: Etcd, me: EtcdClient) -> None:
    me.enter("a")
    etcd.on("write", EtcdFull("full"))
    with pytest.raises(EtcdFull):
        me.leave("a", tombstone=True)
    assert etcd.keys == {}


def test_a_tombstone_outlasts_its_expired_lease_and_removes_a_claim_that_arrives_meanwhile(
    etcd: Etcd, me: EtcdClient, other: EtcdClient
) -> None:
    etcd.before("write", lambda: etcd.revoke(1))
    etcd.before("write", lambda: other.enter("a"))
    assert me.leave("a", tombstone=True)
    assert other.renew("a").state is State.GONE
    other.assert_nothing_is_left()


@pytest.mark.parametrize(("id", "found"), [("a", State.ADMITTED), ("b", State.WAITING)])
def test_a_claim_that_is_handed_over_is_always_on_a_lease_of_its_ttl(
    etcd: Etcd, me: EtcdClient, other: EtcdClient, id: str, found: State
) -> None:
    tokens = {id: me.enter(id).token for id in "ab"}
    key = me.own(id).key
    for client, inbox, ttl_s, length_s in [
        (me, "", 30.5, 31),
        (me, "", 20, 20),
        (other, "inbox", 40, 50),
        (other, "inbox", 4, 5),
    ]:
        assert client.renew(id, inbox=inbox, ttl_s=ttl_s)[:2] == (found, tokens[id])
        assert etcd.leases[etcd.keys[key].lease] == length_s
        assert me.own(id) is None
    other.renew(id, ttl_s=4)
    assert etcd.labels == ["read"]
    other.leave(id)
    other.assert_nothing_is_left()


@pytest.mark.parametrize(("inbox", "mishap"), [("", "released"), ("inbox", "released"), ("inbox", "revoked")])
def test_a_claim_that_cannot_be_moved_is_gone(
    etcd: Etcd, me: EtcdClient, other: EtcdClient, inbox: str, mishap: str
) -> None:
    other.enter("a")
    etcd.before("write", lambda: other.leave("a") if mishap == "released" else etcd.revoke(2))
    assert me.renew("a", inbox=inbox).state is State.GONE
    me.assert_nothing_is_left()


def test_a_move_without_a_reply_is_repeated_and_is_no_proof_before_it_is_read(
    etcd: Etcd, me: EtcdClient, other: EtcdClient
) -> None:
    other.enter("a")
    etcd.on("write", SILENCE)
    with pytest.raises(OutcomeUnknown):
        me.renew("a")
    me.renew("a")
    own = me.own("a")
    assert (etcd.claims[0].lease, own.lease.proof) == (own.lease.id, None)
    me.renew("a")
    assert own.lease.proof == (own.key, etcd.header.revision)


@pytest.mark.parametrize(("queue", "keys_read"), [(LOCK, [2, 0, 1]), (PAIR, [2, 3, 3]), (PARTY, [0, 0, 1])])
def test_a_renewal_reads_only_what_can_change_its_status(etcd: Etcd, queue: Turnstile, keys_read: list[int]) -> None:
    me, other = (EtcdClient(etcd, queue) for _ in range(2))
    me.enter("a")
    for change, count in zip(
        [lambda: other.enter("o"), lambda: other.enter("p"), lambda: other.renew("a")], keys_read, strict=True
    ):
        me.renew("a")
        assert etcd.keys_read == 0
        change()
        assert me.renew("a").state is State.ADMITTED
        assert etcd.keys_read == count


def test_a_claim_that_is_found_gone_during_its_renewal_stays_gone(etcd: Etcd, me: EtcdClient) -> None:
    me.enter("a")
    etcd.after("read", lambda: me.state.remove(me.own("a")))
    assert me.renew("a").state is State.GONE


def test_a_renewal_starts_the_watches_that_its_claim_needs(etcd: Etcd, me: EtcdClient) -> None:
    me.enter("a")
    me.enter("b")
    for id, methods in [("a", "watch_admitted follow_member watch_admitted"), ("b", "watch_waiting follow_member")]:
        me.operations.watcher = watcher = Mock()
        assert me.renew(id) == me.renew(id)
        assert [made[0] for made in watcher.mock_calls] == methods.split()
    etcd.after("read", lambda: setattr(me.own("b"), "admitted", True))
    assert me.renew("b").state is State.ADMITTED


@pytest.mark.parametrize(
    ("label", "failure"), [("read", SILENCE), ("write", SILENCE), ("write", TxnResponse(False, [], ResponseHeader()))]
)
def test_a_wait_is_noted_once_and_a_failure_costs_no_renewal(
    etcd: Etcd, me: EtcdClient, label: str, failure: Any
) -> None:
    me.enter("a")
    claim = WaitedClaim(*me.claim("a"))
    etcd.run(me.operations.renew([(LOCK, claim)]))
    claim.waited_s = 3.0
    etcd.on(label, failure)
    for shown_s, requests in [(0, 2 + (label == "write")), (3, 3), (3, 1)]:
        assert etcd.run(me.operations.renew([(LOCK, claim)]))["a"].state is State.ADMITTED
        assert len(etcd.labels) == requests
        assert etcd.run(look(me.state, LOCK)).claims[0].waited_s == shown_s


def test_the_first_waiter_looks_after_all_holders_and_others_after_the_one_ahead(etcd: Etcd) -> None:
    me = EtcdClient(etcd, PAIR)
    for id, ttl_s in zip("abcd", [4, 8, 12, 16], strict=True):
        me.enter(id, ttl_s=ttl_s)
    assert [EtcdClient(etcd, PAIR).renew(id).check_in_s for id in "cd"] == [4, 12]


def test_a_renewal_without_news_keeps_the_proof_ahead_of_compaction(etcd: Etcd, me: EtcdClient) -> None:
    me.enter("a")
    EtcdClient(etcd, PAIR).enter("elsewhere")
    me.renew("a")
    assert me.own("a").lease.proof == (me.own("a").key, etcd.header.revision)


@pytest.mark.parametrize(("ttl_s", "labels"), [(8, ["read"]), (4, ["read", "grant", "mark", "write"])])
def test_a_claim_that_is_found_on_its_clients_lease_moves_only_if_that_is_too_long(
    etcd: Etcd, me: EtcdClient, ttl_s: float, labels: list[str]
) -> None:
    etcd.lose_reply("write", SILENCE)
    with pytest.raises(OutcomeUnknown):
        me.enter("a")
    etcd.after("grant", lambda: etcd.wait(1))
    me.renew("a", ttl_s=ttl_s)
    assert (etcd.labels, me.own("a").end) == (labels, 100 + 1.25 * ttl_s)


def test_a_holder_stays_wanted_when_the_waiter_has_left(me: EtcdClient, other: EtcdClient) -> None:
    me.enter("a")
    other.enter("o")
    me.renew("a")
    other.leave("o")
    assert me.enter("a").wanted


def test_a_waiter_in_a_queue_that_announces_is_not_taken_for_a_member(etcd: Etcd) -> None:
    me = EtcdClient(etcd, Turnstile("election", "x", 1, announces=True))
    for id in "abc":
        me.enter(id)
    me.leave("b")
    assert me.renew("c").state is State.WAITING


def test_a_renewal_finds_the_status_of_a_claim_whose_enter_broke_off_at_a_new_leader(
    etcd: Etcd, me: EtcdClient
) -> None:
    me.enter("a")
    etcd.term += 1
    etcd.on("keepalive", SILENCE)
    with pytest.raises(OutcomeUnknown):
        me.enter("b")
    assert me.renew("b").state is State.WAITING
