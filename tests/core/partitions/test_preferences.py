"""A member's declines, weight and loads reach the assignment, on time and whatever happens during the write."""

from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest

from holdfast import LeaseLost, Misuse, Unsupported
from holdfast._runtime.threads import drive
from holdfast.core.partitions.assigner import AssignmentBusy
from holdfast.core.partitions.loads import MAX_LOAD, LoadReporter
from holdfast.core.partitions.preferences import PreferenceWriter
from holdfast.core.partitions.worker import Preference
from holdfast.model import NEVER_S
from tests.support.recipes import ASSIGN_LOCK, MEMBERS, assign, join, new_ops, stored, then, view_of
from tests.support.stage import TTL_S, since_start


@pytest.fixture
def view(stage):
    join(stage, "ab")
    assign(stage)
    return view_of(stage, "a1")


@pytest.fixture
def membership():
    return SimpleNamespace(id="a1", worker="a")


@pytest.fixture
def writer(stage, view, membership):
    return PreferenceWriter(stage.session, MEMBERS, TTL_S, membership, view)


def rejoin(stage, view, membership):
    stage.remove("a1", MEMBERS)
    join(stage, "a", life=2)
    view.member_id = membership.id = "a2"


def test_each_decline_ends_at_its_own_latest_time(stage, writer):
    for partition, for_s in [(0, 1), (0, 7), (1, 3), (2, None)]:
        stage.run(writer.decline(partition, for_s, "busy"))
    assert stored(stage).history[-1].why == "a declined partition 2 (busy)"
    assert not writer.unstored_declines
    for at, declined, due_at in [(2, {0, 1, 2}, 3), (3, {0, 2}, 7), (7, {2}, NEVER_S)]:
        stage.until(at)
        stage.run(writer.accept_due())
        assert stored(stage).declined().keys() == declined
        assert since_start(writer.due_at) == due_at


@pytest.mark.parametrize("for_s", [0, -1, NEVER_S])
def test_a_decline_needs_a_proper_time(stage, writer, for_s):
    assert stage.outcome(writer.decline(0, for_s, "")) == (Misuse, 0)


def test_a_former_member_changes_nothing(stage, writer, membership):
    membership.id = ""
    assert stage.outcome(writer.change_weight(2)) == (LeaseLost, 0)


def test_a_decline_that_is_repeated_while_the_last_one_ends_keeps_its_time(stage, writer):
    stage.run(writer.decline(0, 1, ""))
    stage.until(1)
    stage.answers["leave"] = [then(lambda: drive(writer.decline(0, 5, "")))]
    stage.run(writer.accept_due())
    assert since_start(writer.due_at) == 6


@pytest.mark.parametrize(("for_s", "due_at"), [(5, 6), (None, NEVER_S)])
def test_the_end_of_a_decline_does_not_undo_a_new_one_that_got_the_lock_first(stage, writer, for_s, due_at):
    def decline_first(enter):
        drive(writer.decline(0, for_s, ""))
        return enter()

    for partition in (0, 1):
        stage.run(writer.decline(partition, 1, ""))
    stage.until(1)
    stage.answers["enter"] = [decline_first]
    for _ in range(2):
        with suppress(AssignmentBusy):
            stage.run(writer.accept_due())
    assert stored(stage).declined() == {0: ["a"]}
    assert since_start(writer.due_at) == due_at


def test_a_decline_ends_even_if_its_time_was_up_before_it_was_stored(stage, writer):
    def accept_first(enter):
        stage.time += 1
        with suppress(AssignmentBusy):
            drive(writer.accept_due())
        return enter()

    stage.answers["enter"] = [accept_first]
    stage.run(writer.decline(0, 1, ""))
    assert since_start(writer.due_at) == 1


def test_a_decline_ends_even_if_it_was_stored_during_an_attempt_to_end_it(stage, writer, monkeypatch):
    release = type(stage.session).release_quietly

    async def release_with_late_reply(session, claim_state):
        await release(session, claim_state)
        await session.runtime.sleep(1)

    async def accept():
        with suppress(AssignmentBusy):
            await writer.accept_due()

    def begin_to_accept(enter):
        stage.time += 1
        with monkeypatch.context() as patch:
            patch.setattr(type(stage.session), "release_quietly", release_with_late_reply)
            stage.start(accept())
        return enter()

    stage.answers["enter"] = [begin_to_accept]
    stage.run(writer.decline(0, 1, ""))
    stage.until(3)
    assert stored(stage).declined() == {0: ["a"]}
    stage.run(writer.accept_due())
    assert not stored(stage).declined()


def test_a_release_declines_for_a_minute_but_never_replaces_the_applications_own_decline(stage, writer, view):
    stage.rival(ASSIGN_LOCK)
    declining = stage.start(writer.decline(0, None, ""))
    writer.note_released([0, 1])
    assert writer.unstored_declines == {0, 1}
    assert writer.due_at <= stage.time
    with pytest.raises(AssignmentBusy):
        drive(writer.decline_released())
    stage.remove("rival", ASSIGN_LOCK)
    stage.finish(declining)
    stage.run(writer.decline_released())
    assert view.look_at <= stage.time
    assert since_start(writer.due_at) == 60
    stage.until(60)
    stage.run(writer.accept_due())
    assert stored(stage).declined() == {0: ["a"]}


@pytest.mark.parametrize("expired", [(), ("a1",), ("a1", "b1")])
def test_a_preference_outlives_the_membership_even_if_that_had_expired_unnoticed(
    stage, writer, view, membership, expired
):
    stage.run(writer.change_weight(3))
    for member_id in expired:
        stage.remove(member_id, MEMBERS)
    stage.run(writer.decline(0, None, ""))
    rejoin(stage, view, membership)
    assert writer.unstored_declines == {0}
    assert writer.due_at <= stage.time
    stage.run(writer.restore())
    assert stored(stage).preferences == (Preference("a2", 3, (0,)),)
    assert writer.due_at == NEVER_S
    assert view.look_at <= stage.time


def test_a_decline_ends_although_the_group_has_no_live_member(stage, writer, view, membership):
    stage.run(writer.change_weight(3))
    for member_id in ("a1", "b1"):
        stage.remove(member_id, MEMBERS)
    stage.run(writer.decline(0, 1, ""))
    stage.until(1)
    stage.run(writer.accept_due())  # the outdated assignment lacks the decline, so it only seems to have this change
    rejoin(stage, view, membership)
    stage.run(writer.restore())
    assert stored(stage).preferences == (Preference("a2", 3),)


def test_a_write_is_repeated_for_a_member_that_has_rejoined_meanwhile(stage, writer, view, membership):
    stage.answers["put"] = [then(lambda: rejoin(stage, view, membership))]
    stage.run(writer.change_weight(3))
    assert stored(stage).preferences == (Preference("a2", 3),)


def test_a_member_without_a_preference_restores_nothing(stage, writer, view, membership):
    rejoin(stage, view, membership)
    stage.run(writer.restore())
    assert not stage.calls


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_dropped_preference_is_sent_again_only_once(stage, writer, view, is_kept):
    stage.run(writer.change_weight(3))
    view.remember_preference(assign(stage, lambda known: replace(known, preferences=())))
    if not is_kept:
        stage.remove("a1", MEMBERS)
    for _ in range(2):
        stage.run(writer.restore())
    assert len(stage.sent("put")) == 1


@pytest.fixture
def wakes():
    return []


@pytest.fixture
def reporter(stage, view, wakes):
    return LoadReporter(stage.session, MEMBERS, view, lambda: wakes.append(stage.time))


def writes_at(stage, reporter, at):
    stage.until(at)
    drive(reporter.check())
    return new_ops(stage).count("put")


@pytest.mark.parametrize(
    ("first", "second", "writes"),
    [
        (100, 110, 0),
        (100, 111, 1),
        (100, 89, 1),
        (0, 0, 0),
        (0, None, 1),
        (None, 0, 1),
        (None, None, 0),
        (0, MAX_LOAD, 1),
    ],
)
def test_a_load_is_stored_again_only_after_a_noticeable_change(stage, reporter, wakes, first, second, writes):
    lease = stage.hold()
    reporter.report(0, lease, first)
    assert [writes_at(stage, reporter, at) for at in (0, 4, 5)] == [0, 0, 1]
    reporter.report(0, lease, second)
    assert [writes_at(stage, reporter, at) for at in (9, 10)] == [0, writes]
    assert len(wakes) == 1
    stage.release(lease)
    for at in (15, 16):
        assert writes_at(stage, reporter, at) == 0
        assert reporter.due_at == NEVER_S


def test_the_third_uneven_check_moves_partitions_even_if_the_reporting_lease_has_ended(stage, reporter, view):
    heavy = view.share
    stage.run(view.store_loads({n: 100 if n in heavy else 1 for n in range(4)}))
    lease = stage.hold()
    stage.calls.clear()
    reporter.report(min(heavy), lease, 100)
    assert [writes_at(stage, reporter, at) for at in (0, 5)] == [0, 1]
    stage.release(lease)
    assert [writes_at(stage, reporter, at) for at in (10, 15, 20)] == [1, 2, 0]


def test_loads_stay_due_while_the_lock_is_taken(stage, reporter):
    reporter.report(0, stage.hold(), 1)
    writes_at(stage, reporter, 0)
    stage.rival(ASSIGN_LOCK)
    with pytest.raises(AssignmentBusy):
        writes_at(stage, reporter, 5)
    assert reporter.due_at == stage.time


def test_loads_are_refused_only_if_they_cannot_fit_the_cell(stage, reporter):
    stage.engine.capabilities = replace(stage.engine.capabilities, max_value_bytes=43)
    reporter.report(0, stage.claim(), 1)
    stage.engine.capabilities = replace(stage.engine.capabilities, max_value_bytes=42)
    with pytest.raises(Unsupported):
        reporter.report(0, stage.claim(), 1)


def test_two_changes_that_wait_for_the_lock_together_are_both_stored(stage, writer):
    stage.rival(ASSIGN_LOCK, ttl_s=1)
    for task in [stage.start(writer.decline(0, None, "")), stage.start(writer.change_weight(3))]:
        stage.finish(task)
    assert stored(stage).preferences == (Preference("a1", 3, (0,)),)


def test_a_paused_member_does_not_catch_up_on_its_checks(stage, reporter):
    reporter.report(0, stage.hold(), 1)
    assert [writes_at(stage, reporter, at) for at in (0, 30)] == [0, 1]
    assert since_start(reporter.due_at) == 35


@pytest.mark.parametrize("load", [-1, "1", 2 * MAX_LOAD])
def test_a_load_that_cannot_be_stored_is_refused(stage, reporter, load):
    with pytest.raises(Misuse):
        reporter.report(0, stage.claim(), load)
