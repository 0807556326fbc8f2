"""A member's loop does each step at once, without waiting for a poll, and leaves nothing behind."""

from dataclasses import replace

import pytest

from holdfast import HoldfastError, LeaseLost, Misuse, model
from holdfast.core.partitions import callbacks
from holdfast.core.partitions import share as shares
from holdfast.core.partitions.membership import MemberInfo, Membership, partition_turnstile
from holdfast.model import Signal
from tests.support.ledger import listed
from tests.support.recipes import ASSIGN_LOCK, MEMBERS, evict, join, late, stored
from tests.support.scripted import done
from tests.support.stage import TTL_S, Cancelled, fails, named, since_start

ALL = {0, 1, 2, 3}
FIRST = partition_turnstile("p", 0)
INFO = MemberInfo("me", 1, "", 0.0, b"")
REVOKE_TIMEOUT_S = 2.5
# A time such as 1.0031 includes the delay from a signal to the read of the assignment.


class Member(shares.ShareBase):
    """Its leases are their claims' states. Its callbacks take ``start_s`` and ``stop_s``, or are missing if None."""

    def __init__(self, stage, start_s=0, stop_s=0, timeout_s=REVOKE_TIMEOUT_S):
        self.started = {partition: [] for partition in ALL}
        self.stopped = {partition: [] for partition in ALL}

        def callback(times, seconds):
            def call(partition, *_):
                times[partition].append(since_start(stage.time))
                return stage.sleep(seconds) if seconds else None

            return None if seconds is None else call

        handlers = callback(self.started, start_s), callback(self.stopped, stop_s)
        super().__init__(stage.session, MEMBERS, TTL_S, INFO, lambda *args: args[-1], *handlers, timeout_s)


def joined(stage, **durations):
    member = Member(stage, **durations)
    stage.run(member.start())
    stage.until(1)
    return member


def lose(stage, claim_id, turnstile=FIRST):
    stage.remove(claim_id, turnstile)
    stage.session.deliver(Signal(model.GONE, claim_id))


def assert_gone(stage):
    stage.until(since_start(stage.time))
    assert not stage.queue(MEMBERS)
    assert not stage.session.turnstile_watchers
    stage.assert_tidy()


def take_errors(caplog):
    errors = [record for record in caplog.records if record.levelname == "ERROR"]
    caplog.clear()
    return len(errors)


@pytest.mark.parametrize(
    ("start_s", "stop_s", "told_at", "left_at"),
    [
        (None, None, [], 1),
        (0, 0, [1], 1),
        (None, 0.5, [1], 1.5),
        (0, None, [], 1),
        (1.5, None, [], 1.5),
        (1.5, 0.25, [1.5], 1.75),
        (0, 9, [1], 3.5),
        (9, None, [], 3.5),
        (9, 0.5, [9], 3.5),
    ],
)
def test_leaving_waits_for_the_application_until_the_timeout(stage, caplog, start_s, stop_s, told_at, left_at):
    member = joined(stage, start_s=start_s, stop_s=stop_s)
    assert member.member_id == stage.queue(MEMBERS)[0].id
    leaving = stage.start(member.leave())
    assert member.member_id == ""
    stage.until(1)
    assert [claim.weight for claim in stage.queue(MEMBERS)] == ([1] if left_at > 1 else [])
    assert stage.finish(leaving).outcome == (None, left_at)
    assert stage.outcome(member.decline(0, None, ""))[0] is LeaseLost
    assert stage.outcome(member.change_weight(2))[0] is LeaseLost
    stage.until(10)
    assert member.stopped == dict.fromkeys(ALL, told_at)
    assert stage.times("leave", FIRST) == [left_at]
    assert take_errors(caplog) == (4 if left_at == 3.5 else 0)
    assert_gone(stage)


@pytest.mark.parametrize(
    ("start_s", "stop_s", "released_at", "back_at"),
    [
        (0, 0, 1.0031, 2.0031),
        (0, 2, 3.0031, 3.0031),
        (0, 20, 3.5031, 3.5031),
        (6, 1, 3.5031, 7),
        (6, None, 3.5031, 3.5031),
    ],
)
def test_a_declined_partition_goes_and_returns_in_order(stage, caplog, start_s, stop_s, released_at, back_at):
    member = joined(stage, start_s=start_s, stop_s=stop_s)
    stage.run(member.decline(0, 1, ""))
    stage.until(8)
    assert stage.times("leave", FIRST) == [released_at]
    assert member.started == {0: [0, back_at], 1: [0], 2: [0], 3: [0]}
    assert ("on_assigned has to wait" in caplog.text) is (back_at == 7)
    assert take_errors(caplog) == (released_at > 3.5)


def warnings_of_a_wait(caplog):
    return [line for line in caplog.messages if "the next owner of" in line]


def test_without_a_timeout_a_partition_stays_until_its_callback_ends_with_a_warning_every_30_s(stage, caplog):
    member = joined(stage, stop_s=100, timeout_s=None)
    stage.run(member.decline(0, None, ""))
    for until, count in [(31, 0), (31.01, 1), (61, 1), (61.01, 2), (200, 3)]:
        stage.until(until)
        assert len(warnings_of_a_wait(caplog)) == count
    assert "partition:p/0 has waited for 90 s" in warnings_of_a_wait(caplog)[-1]
    assert stage.times("leave", FIRST) == [101.0031]
    assert not take_errors(caplog)


@pytest.mark.parametrize("is_awaited", [False, True])
def test_leaving_stops_waiting_after_30_s_and_keeps_unfinished_partitions(stage, caplog, is_awaited):
    member = joined(stage, stop_s=100, timeout_s=None)
    if is_awaited:
        stage.rival(FIRST)
    assert stage.outcome(member.leave()) == (None, 31)
    assert "leave() has stopped waiting" in caplog.text
    stage.until(100)
    assert listed(member).keys() == ALL
    stage.until(102)
    assert stage.times("leave", FIRST) == [101]
    assert len(warnings_of_a_wait(caplog)) == (3 if is_awaited else 0)
    assert_gone(stage)


def test_leaving_waits_beyond_30_s_for_a_longer_timeout(stage):
    member = joined(stage, stop_s=100, timeout_s=120)
    assert stage.outcome(member.leave()) == (None, 101)


def test_many_partitions_are_claimed_in_batches_without_a_pause(stage, monkeypatch):
    monkeypatch.setattr(shares, "ENTER_BATCH", 1)
    stage.hears = False
    joined(stage, start_s=None, stop_s=None)
    assert stage.times("enter", partition_turnstile("p", 3)) == [0]


def test_an_idle_member_only_polls(stage):
    member = joined(stage)
    stage.until(9)
    assert listed(member).keys() == ALL
    assert stage.times("look", MEMBERS) == [0, 0, 5.01]
    assert stage.times("read") == [0, 0.0031, 4.3781, 4.5, 8.7531]  # at 4.5, its only report looks for old ones
    assert not stage.times("look", FIRST)


@pytest.mark.parametrize(("pause_s", "is_unknown", "renews"), [(0, False, False), (7, False, True), (0, True, True)])
def test_an_admission_is_confirmed_only_if_its_signal_may_be_outdated(stage, pause_s, is_unknown, renews):
    stage.rival(FIRST)
    member = joined(stage)
    assert listed(member).keys() == ALL - {0}
    if is_unknown:
        stage.session.claim_states[stage.queue(FIRST)[1].id].unanswered()
    # The renewer sleeps on, so that any renewal is the loop's.
    stage.running("renewer")[0].mailbox = stage.mailbox()
    stage.running("renewer")[0].wake_at = model.NEVER_S
    stage.calls.clear()
    stage.remove("rival", FIRST)
    stage.time += pause_s
    stage.until(1 + pause_s)
    assert member.started[0] == [1 + pause_s]
    assert bool(stage.sent("renew")) is renews


def test_a_nudge_admits_nobody(stage):
    stage.rival(FIRST)
    member = joined(stage)
    claim_id = stage.queue(FIRST)[1].id
    stage.session.deliver(Signal(model.NUDGE, claim_id))
    stage.until(2)
    stage.remove("rival", FIRST)
    stage.until(3)
    assert member.started[0] == [2]
    assert member.owned[0].claim.id == claim_id


@pytest.mark.parametrize(("answer", "again_at"), [(done, 1), (fails(HoldfastError("refused")), 1.35)])
def test_a_lost_place_in_a_partitions_queue_is_taken_again(stage, answer, again_at):
    stage.rival(FIRST)
    member = joined(stage)
    stage.answers["renew"] = [answer]
    lose(stage, stage.queue(FIRST)[1].id)
    stage.until(2)
    assert stage.times("enter", FIRST) == [0, again_at]
    assert stage.told("gave_up") == [1]
    assert not member.started[0]


@pytest.mark.parametrize("leaves", [True, False])
def test_a_member_stops_waiting_for_a_partition_that_it_no_longer_wants(stage, leaves):
    stage.rival(FIRST)
    member = joined(stage)
    stage.run(member.leave() if leaves else member.decline(0, 1, ""))
    stage.until(1.1)
    assert len(stage.queue(FIRST)) == 1
    stage.until(2.1)
    assert len(stage.queue(FIRST)) == (1 if leaves else 2)


def test_a_failed_batch_is_withdrawn_and_repeated_from_a_new_listing(stage, caplog):
    refused = fails(HoldfastError("refused"))
    stage.hears = False
    stage.answers["enter"] = [done, done, done, done, done, refused, refused]
    member = joined(stage)
    assert member.started == {partition: [0.35] for partition in ALL}
    assert stage.times("look", MEMBERS)[-1] == 0.35
    assert "will try again: refused" in caplog.text


def test_a_lost_partition_is_stopped_and_claimed_again(stage):
    member = joined(stage, stop_s=1)
    lease = member.owned[0]
    assert stage.outcome(member.wait_change(None)) == (True, 1)
    assert stage.outcome(member.wait_change(1)) == (False, 2)
    lose(stage, lease.claim.id)
    assert stage.outcome(member.wait_change(None)) == (True, 2)
    assert 0 not in member.owned
    assert member.owned[0] is lease
    assert not lease.watchers
    assert stage.outcome(member.wait_change(None)) == (True, 3)
    stage.until(3)
    assert (member.stopped[0], member.started[0]) == ([2], [0, 3])


def test_a_change_is_reported_even_if_ctrl_c_strikes_before_its_signal(stage, monkeypatch):
    member = joined(stage)
    assert stage.outcome(member.wait_change(None)) == (True, 1)

    def interrupt_once(*_):
        monkeypatch.undo()
        raise KeyboardInterrupt

    monkeypatch.setattr(type(member._changes), "post", interrupt_once)
    with pytest.raises(KeyboardInterrupt):
        member._report_change()
    assert stage.outcome(member.wait_change(1)) == (True, 1)


def test_a_paused_member_owns_nothing_even_before_it_is_told(stage):
    member = joined(stage)
    stage.time += TTL_S
    assert not member.owned


def test_a_released_partition_stays_free_while_its_decline_waits_for_the_lock(stage):
    member = joined(stage)
    stage.rival(ASSIGN_LOCK, ttl_s=0.5)
    stage.release(member.owned[0])
    stage.until(3)
    assert stage.times("enter", ASSIGN_LOCK) == [0, 1, 1.3, 1.6]
    assert stored(stage).declined() == {0: ["me"]}
    assert member.started[0] == [0]


def test_a_decline_ends_and_a_load_is_stored_on_time_without_signals(stage):
    member = joined(stage)
    stage.hears = False
    stage.run(member.decline(0, 0.5, ""))
    stage.until(2)
    member.report_load(1, member.owned[1], 5)
    stage.until(8)
    assert stage.times("enter", ASSIGN_LOCK) == [0, 1, 1.5, 7]


def test_a_member_that_has_dropped_out_is_back_at_once_without_signals(stage):
    member = joined(stage)
    stage.hears = False
    lose(stage, member.member_id, MEMBERS)
    stage.until(1)
    assert stored(stage).of(stage.queue(MEMBERS)[0].id) == ALL


@pytest.mark.parametrize(("start_s", "times"), [(0.25, [0, 0, 0.25, 0.25]), (9, [0, 0, 1, 1])])
def test_callbacks_beyond_the_limit_start_when_one_returns_or_is_slow(stage, monkeypatch, start_s, times):
    monkeypatch.setattr(callbacks, "MAX_RUNNING", 2)
    assert [at for (at,) in joined(stage, start_s=start_s).started.values()] == times


def test_a_loss_is_told_before_all_callbacks_that_wait(stage, monkeypatch):
    monkeypatch.setattr(callbacks, "MAX_RUNNING", 1)
    member = joined(stage, start_s=0.75)
    lose(stage, member.owned[0].claim.id)
    stage.rival(partition_turnstile("p", 3))
    lose(stage, member.owned[3].claim.id, partition_turnstile("p", 3))
    stage.until(5)
    assert member.stopped[0] == [1]
    assert member.started[3] == member.stopped[3] == []


def test_callbacks_are_tried_each_second_while_no_thread_is_free(stage, caplog):
    stage.refused_threads.add("partition")
    member = joined(stage)
    stage.refused_threads.clear()
    stage.until(3)
    assert member.started == {partition: [2] for partition in ALL}
    assert take_errors(caplog) == 2


@pytest.mark.parametrize("durations", [{"start_s": None}, {"stop_s": None}])
def test_either_callback_rules_out_events(stage, durations):
    with pytest.raises(Misuse):
        Member(stage, **durations).start_stream()


@pytest.mark.parametrize(("reads_at", "released_at"), [(2, 2), (4, 3.5031)])
def test_the_next_read_or_the_timeout_releases_a_revoked_partition(stage, caplog, reads_at, released_at):
    member = joined(stage, start_s=None, stop_s=None)
    for partition in sorted(ALL):
        member.start_stream()
        assert stage.run(member.read(None))[:2] == ("ASSIGNED", partition)
    stage.run(member.decline(0, None, ""))
    assert stage.run(member.read(None))[:2] == ("REVOKED", 0)
    stage.until(reads_at)
    assert stage.outcome(member.read(1)) == (None, reads_at + 1)
    assert stage.times("leave", FIRST) == [released_at]
    assert take_errors(caplog) == (reads_at > released_at)
    stage.start(member.leave())
    assert [stage.run(member.read(None)).partition for _ in range(3)] == [1, 2, 3]
    assert stage.outcome(member.read(None)) == (None, reads_at + 1)
    assert_gone(stage)


def test_a_reader_that_leaves_gets_no_further_event(stage):
    async def read_and_leave():
        await member.read(None)
        await member.leave()
        return await member.read(None)

    member = joined(stage, start_s=None, stop_s=None)
    member.start_stream()
    assert stage.outcome(read_and_leave()) == (None, 1)
    assert_gone(stage)


def test_a_member_whose_start_is_interrupted_is_withdrawn(stage, monkeypatch):
    spawn = stage.spawn

    def interrupt_the_loop(protocol, name, context=None):
        if name == "holdfast-partitions":
            protocol.close()
            raise Cancelled
        return spawn(protocol, name, context)

    monkeypatch.setattr(stage, "spawn", interrupt_the_loop)
    member = Member(stage)
    assert stage.outcome(member.start()) == (Cancelled, 0)
    assert member.member_id == ""
    assert_gone(stage)


@pytest.mark.parametrize("leaves", [True, False])
def test_the_application_is_told_to_stop_while_the_loop_hangs_in_a_request(stage, leaves):
    member = joined(stage)
    stage.latency_s = 2
    join(stage, "b")
    stage.until(1.5)
    if leaves:
        stage.start(member.leave())
    else:
        lose(stage, member.owned[0].claim.id)
    stage.until(2)
    assert member.stopped[0] == [1.5]


def test_only_the_reader_of_a_revoked_event_still_lists_its_lost_lease(stage):
    async def read_until_revoked():
        while (await member.read(None)).kind != "REVOKED":
            pass
        return set(listed(member))

    member = joined(stage, start_s=None, stop_s=None)
    member.start_stream()
    reading = stage.start(read_until_revoked())
    stage.until(2)
    lose(stage, member.owned[0].claim.id)
    assert stage.finish(reading).result == ALL
    assert listed(member).keys() == ALL - {0}


def test_a_partition_that_is_revoked_before_its_first_event_is_handled_waits_for_the_second(stage):
    member = joined(stage, start_s=None, stop_s=None)
    member.start_stream()
    stage.run(member.decline(0, None, ""))
    stage.until(2)
    assert [stage.run(member.read(0)).kind for _ in range(5)][-1] == "REVOKED"
    stage.until(3)
    assert 0 in member.owned


def test_a_member_that_cannot_rejoin_has_no_id_and_announces_no_leave(stage):
    member = joined(stage, stop_s=1)
    stage.answers["enter"] = [fails(HoldfastError("refused"))] * 9
    lose(stage, member.member_id, MEMBERS)
    stage.until(1.1)
    assert member.member_id == ""
    assert stage.outcome(member.leave()) == (None, 2.1)
    assert not [call for call in stage.sent("enter", MEMBERS) if call.args[1].weight]
    assert_gone(stage)


def test_closing_the_client_ends_a_leave_that_waits(stage):
    member = joined(stage, stop_s=9)
    leaving = stage.start(member.leave())
    stage.until(1.5)
    stage.run(stage.session.close())
    assert stage.finish(leaving).outcome == (None, 1.5)


@pytest.mark.parametrize(
    ("engine", "stays_s"),
    [({"expiry_lag_s": 1.6}, 4.5), ({"ttl_s": 3.0}, 8.0)],
    ids=["etcd", "zookeeper"],
)
def test_a_former_self_is_awaited_if_it_outlasts_its_listed_time(new_stage, engine, stays_s):
    def with_ttl_left(look):
        snapshot = look()
        return replace(snapshot, claims=tuple(claim._replace(remaining_s=3.0) for claim in snapshot.claims))

    stage = new_stage(**engine)
    join(stage, ["me"], ttl_s=stays_s)
    membership = Membership(stage.session, MEMBERS, 3, INFO, stage.mailbox())
    stage.run(membership.join())
    stage.answers["look"] = [with_ttl_left]
    assert stage.outcome(membership.check_name_is_free()) == (None, pytest.approx(stays_s, abs=0.2))


def test_a_member_in_a_crash_loop_waits_for_the_last_of_its_former_selves(stage):
    for life, ttl_s in enumerate([0.25, 2.25, 1.25]):
        join(stage, ["me"], life=life, ttl_s=ttl_s)
    membership = Membership(stage.session, MEMBERS, 3, INFO, stage.mailbox())
    stage.run(membership.join())
    assert stage.outcome(membership.check_name_is_free()) == (None, 2.26)


@pytest.mark.parametrize(("ttl_s", "outcome"), [(0.25, (None, 0.26)), (9000, (Misuse, 1.25))])
def test_a_namesake_is_awaited_until_it_expires_but_for_two_ttls_at_most(stage, ttl_s, outcome):
    join(stage, ["other"])
    join(stage, ["me"], ttl_s=ttl_s)
    membership = Membership(stage.session, MEMBERS, 0.52, INFO, stage.mailbox())
    stage.run(membership.join())
    assert stage.outcome(membership.check_name_is_free()) == outcome
    assert stage.times("look")[:3] == [0, 0.1, 0.2]


def test_a_late_reply_does_not_make_a_dead_namesake_look_alive(stage):
    join(stage, ["me"], ttl_s=1)
    stage.answers["look"] = [done, late(stage, 2)]
    assert stage.outcome(Member(stage).start()) == (None, 2.11)


@pytest.mark.parametrize("anchors", [True, False])
def test_partitions_are_renewed_with_their_member_where_that_saves_writes(new_stage, anchors):
    stage = new_stage(anchors_partitions=anchors)
    stage.rival(FIRST)
    member = joined(stage)
    evict(stage, FIRST)
    stage.until(3)
    lose(stage, member.owned[0].claim.id)
    stage.until(7)
    assert sorted(set(stage.times("renew"))) == ([4] if anchors else [4, 7])


def test_renewals_stay_apart_for_ten_ttls_after_a_failure(new_stage):
    stage = new_stage(anchors_partitions=True)
    membership = Membership(stage.session, MEMBERS, TTL_S, INFO, stage.mailbox())
    membership.renew_with([])
    stage.run(membership.join())
    stage.session.deliver(Signal(model.UNSURE, membership.id))
    membership.renew_with([])
    for at, is_gathered in [(119, False), (120, True)]:
        stage.until(at)
        lease = stage.hold(named(at), ttl_s=14)
        planned_at = lease.agenda.renew_at
        membership.renew_with([lease])
        assert (lease.agenda.renew_at < planned_at) is is_gathered


def test_a_member_assigns_when_that_is_due_and_not_at_its_next_poll(stage):
    joined(stage)
    join(stage, "b")
    stage.until(2)
    assert stage.times("enter", ASSIGN_LOCK) == [0, 1.1]


def test_the_timeout_of_a_revocation_is_no_claims_ttl(stage):
    member = joined(stage, stop_s=1)
    stage.run(member.change_weight(2))
    stage.run(member.leave())
    ttls = {(call.args[0].kind, call.args[1].ttl_s) for call in stage.sent("enter")}
    assert ttls == {("partitions", TTL_S), ("partition", TTL_S), ("assign", 3)}
    assert stored(stage).preferences[0].weight == 2


def test_a_member_without_work_to_stop_leaves_without_an_announcement(stage):
    stage.run(joined(stage, stop_s=None).leave())
    assert stage.times("enter", MEMBERS) == [0]


def test_a_partition_without_work_to_stop_is_released_as_soon_as_it_is_reassigned(stage):
    member = joined(stage, stop_s=None)
    stage.run(member.decline(0, None, ""))
    stage.until(2)
    assert stage.times("leave", FIRST) == [1.0031]


def test_a_claim_that_has_expired_before_its_reply_is_made_again(stage):
    stage.answers["enter"] = [done, done, late(stage, TTL_S)]
    member = joined(stage)
    stage.until(TTL_S + 1)
    assert member.started == {partition: [TTL_S] for partition in ALL}


def test_a_forked_child_neither_reports_nor_leaves_for_its_parent(stage):
    member = joined(stage)
    lease = member.owned[0]
    stage.session.abandon("forked")
    with pytest.raises(LeaseLost):
        member.report_load(0, lease, 1)
    stage.run(member.leave())
    assert len(stage.queue(MEMBERS)) == 1


@pytest.mark.parametrize("timeout_s", [0, model.NEVER_S])
def test_a_revocation_needs_a_proper_timeout(stage, timeout_s):
    with pytest.raises(Misuse):
        shares.ShareBase(stage.session, MEMBERS, TTL_S, INFO, None, None, None, timeout_s)
