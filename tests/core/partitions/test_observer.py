"""When a member looks at the others and at the assignment, and what that costs, by its rank."""

import pytest

from holdfast.core.partitions import intervals
from holdfast.core.partitions.worker import Preference
from holdfast.model import NEVER_S
from tests.support.recipes import ASSIGN_LOCK, MEMBERS, assign, join, late, new_ops, view_of
from tests.support.stage import since_start

TEN = "abcdefghij"


def one_of_ten(stage, name, **claim):
    join(stage, TEN, **claim)
    assign(stage)
    return view_of(stage, f"{name}1")


def next_look(stage, view):
    """Return the time and the requests of the next look."""
    stage.time = max(stage.time, view.look_at)
    stage.run(view.look())
    return since_start(stage.time), new_ops(stage)


def read_news(stage, view):
    view.on_signal(ASSIGN_LOCK.address)
    return next_look(stage, view)


@pytest.mark.parametrize(
    ("name", "ttl_s", "looks"),
    [
        ("a", 60, [(4.375, "read"), (5.01, "look"), (8.75, "read")]),
        ("h", 2, [(2.015, "look"), (4.375, "read"), (7.025, "look")]),
        ("i", 2, [(4.375, "look read")]),
    ],
)
def test_all_members_poll_but_only_the_oldest_eight_watch_for_expiries(stage, name, ttl_s, looks):
    view = one_of_ten(stage, name, ttl_s=ttl_s)
    assert [next_look(stage, view) for _ in looks] == looks


@pytest.mark.parametrize(("name", "at"), [("a", 1), ("b", 1), ("c", 1.3), ("d", 1.32), ("j", 1.44), ("z", 1.46)])
def test_members_list_by_seniority_after_a_join_and_later_signals_do_not_delay_that(stage, name, at):
    view = one_of_ten(stage, name)
    for signalled_at in (1, 1.2):
        stage.until(signalled_at)
        view.on_signal(MEMBERS.address)
        assert since_start(view.look_at) == at
    assert next_look(stage, view)[1] == "look"
    assert since_start(view.look_at) == 4.375


def test_a_flood_of_signals_causes_no_flood_of_requests(stage):
    view = one_of_ten(stage, "a")
    view.on_signal(MEMBERS.address)
    view.on_signal(ASSIGN_LOCK.address)
    stage.until(0.002)
    assert read_news(stage, view) == (0.004, "read")
    assert next_look(stage, view) == (0.005, "look")


@pytest.mark.parametrize("name", "cij")
@pytest.mark.parametrize("is_answered", [True, False])
def test_only_a_new_assignment_spares_a_junior_the_listing(stage, name, is_answered):
    view = one_of_ten(stage, name)
    join(stage, "k")
    view.on_signal(MEMBERS.address)
    if is_answered:
        assign(stage)
    assert read_news(stage, view) == (0.004, "read")
    assert (since_start(view.look_at) > 4) is is_answered
    assert view.act_at() == NEVER_S


@pytest.mark.parametrize(("name", "reads_all"), [("h", True), ("i", False)])
def test_a_junior_of_a_large_group_reads_only_its_share(stage, name, reads_all):
    view = one_of_ten(stage, name)
    assign(stage, lambda known: known.preferring(Preference(view.member_id, 27)))
    assert read_news(stage, view) == (0.004, "read")
    assert len(view.share) == 3
    assert view.known.epoch == (2 if reads_all else 1)
    view.on_signal(MEMBERS.address)
    assert next_look(stage, view)[1] == ("look" if reads_all else "look read")


def test_a_junior_that_becomes_a_watcher_looks_at_once(stage):
    view = one_of_ten(stage, "i")
    stage.remove("a1", MEMBERS)
    assign(stage)
    read_news(stage, view)
    assert next_look(stage, view) == (0.004, "look read")


def test_a_member_that_becomes_a_senior_lists_at_once(stage):
    view = one_of_ten(stage, "c")
    stage.remove("a1", MEMBERS)
    assign(stage)
    read_news(stage, view)
    assert next_look(stage, view) == (0.004, "look")


def test_a_junior_that_an_assignment_leaves_out_steps_in(stage):
    view = one_of_ten(stage, "j")
    stage.remove("j1", MEMBERS)
    assign(stage)
    read_news(stage, view)
    assert next_look(stage, view) == (0.444, "look read")


def test_a_junior_stops_planning_an_assignment_when_it_finds_its_share(stage):
    one_of_ten(stage, "a")
    join(stage, "k")
    view = view_of(stage, "k1")
    assert since_start(view.act_at()) == 2.1
    assign(stage)
    read_news(stage, view)
    assert view.act_at() == NEVER_S


@pytest.mark.parametrize("name", "bc")
def test_neither_a_senior_nor_a_member_that_is_left_out_takes_its_list_from_the_assignment(stage, name):
    join(stage, "ab")
    assign(stage)
    join(stage, "c")
    assert view_of(stage, f"{name}1").act_at() < NEVER_S


@pytest.mark.parametrize(("signals", "acts_at"), [((2, 2.1), 2.6), ((), 3.6)])
@pytest.mark.parametrize("is_answered", [True, False])
def test_the_wait_of_a_backup_counts_from_the_first_unanswered_signal(stage, signals, acts_at, is_answered):
    view = one_of_ten(stage, "c")
    view.on_signal(MEMBERS.address)
    if is_answered:
        assign(stage)
        read_news(stage, view)
    else:
        next_look(stage, view)
    stage.remove("j1", MEMBERS)
    for at in signals:
        stage.until(at)
        view.on_signal(MEMBERS.address)
        read_news(stage, view)
    stage.until(3)
    view.invalidate()
    next_look(stage, view)
    assert since_start(view.act_at()) == acts_at


def test_the_next_looks_count_from_the_reply(stage):
    view = one_of_ten(stage, "a")
    view.invalidate()
    stage.answers["look"] = [late(stage, 1)]
    assert [next_look(stage, view)[0] for _ in range(3)] == [1, 5.375, 6.01]


def test_a_member_subscribes_once_and_until_it_stops(stage):
    view = one_of_ten(stage, "a")
    for _ in range(2):
        stage.run(view.look())
        assert set(stage.session.turnstile_watchers) == {MEMBERS.address, ASSIGN_LOCK.address}
        stage.run(view.stop())
        assert not stage.session.turnstile_watchers
    assert len(stage.sent("watch")) == 2


def test_a_slow_read_does_not_bring_back_an_older_preference(stage):
    view = one_of_ten(stage, "a")
    old = assign(stage, lambda known: known.preferring(Preference("a1", 2)))
    new = assign(stage, lambda known: known.preferring(Preference("a1", 3)))
    view.remember_preference(new)
    view.remember_preference(old)
    assert view.preference.weight == 3
    view.keep_preference(Preference("a1", 4), new.epoch)
    view.remember_preference(new)
    assert view.preference.weight == 4
    view.remember_preference(assign(stage))
    assert view.preference.weight == 3


def test_a_huge_group_keeps_to_its_budget_of_requests_and_still_reacts():
    members = 10_000
    assert members / intervals.report_s(members) == intervals.REPORTS_PER_S
    assert members / intervals.retry_s(members, 0.5) == intervals.RETRIES_PER_S
    assert members / intervals.rest_s(members, intervals.READS_PER_S, 0) == intervals.READS_PER_S
    assert intervals.pause_s(members) == intervals.PAUSE_MOST_S
    assert intervals.read_delay_s(members) == intervals.READ_MOST_S
