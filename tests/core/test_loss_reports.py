"""What a client makes of the losses that its engine reports: which locks are held back, and for how long."""

import weakref

import pytest

from holdfast.continuity import RECENT_S, Continuity
from tests.support.scripted import LOCK


class Clock:
    at = 1000.0

    def __call__(self):
        return self.at


class Follower:
    calls = 0

    def note(self):
        self.calls += 1


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def continuity(clock):
    """A client that has last heard from its server a minute ago, at 940 s."""
    clock.at -= 60
    continuity = Continuity(clock)
    continuity.saw("first")
    clock.at += 60
    return continuity


def held_back_s(continuity, ttl_s=3600):
    return continuity.delay_of(LOCK, ttl_s)[0]


def test_a_second_loss_begins_the_delay_anew(continuity, clock):
    continuity.lost("first")
    clock.at += 10
    continuity.lost("second")
    assert continuity.recovery_delay() == (15, "second")


def test_a_second_report_of_a_named_loss_changes_nothing(continuity, clock):
    follower = Follower()
    continuity.on_loss(follower.note)
    continuity.lost("restart", name="run 2")
    clock.at += 10
    continuity.lost("restart", name="run 2")
    assert held_back_s(continuity) == 5
    assert (follower.calls, continuity.noticed_at) == (1, 1000)


def test_a_report_of_an_old_loss_neither_ends_a_delay_nor_alarms_anybody(continuity, clock):
    continuity.lost("recent")
    clock.at += 1
    continuity.lost("old", 16)
    assert continuity.recovery_delay() == (14, "recent")
    assert continuity.noticed_at == 1000


def test_losses_whose_delay_has_passed_do_not_pile_up(continuity, clock):
    continuity.lost("first")
    clock.at += 15
    assert continuity.recovery_delay() is None
    continuity.lost("second")
    assert [loss.why for loss in continuity.undated()] == ["second"]


@pytest.mark.parametrize(
    ("recovery_s", "most_s", "ttl_s", "delay_s"),
    [(None, 99, 3600, 15), (None, 99, 10, 10.2), (None, 3, 10, 3), (50, 99, 10, 51), (50, 3, 10, 3), (5, 99, 10, 5.1)],
)
def test_a_delay_lasts_as_long_as_a_lost_lease_can(continuity, recovery_s, most_s, ttl_s, delay_s):
    continuity.recovery_s = recovery_s
    continuity.lost("the clock jumped", most_s=most_s)
    assert held_back_s(continuity, ttl_s) == pytest.approx(delay_s)


def test_a_connection_to_the_same_server_does_not_count_as_a_reply(continuity):
    continuity.saw("first")
    continuity.saw("second")
    assert [loss.heard_at for loss in continuity.undated()] == [940]


@pytest.mark.parametrize(
    ("report", "is_undated"), [({}, True), ({"least_age_s": 2}, True), ({"age_s": 2}, False), ({"name": "run"}, False)]
)
def test_other_clients_can_date_a_loss_only_if_the_server_has_not(continuity, report, is_undated):
    continuity.lost("restart", **report)
    assert bool(continuity.undated()) is is_undated


@pytest.mark.parametrize(
    ("asked", "idle_s", "binds"), [(True, RECENT_S - 1, True), (True, RECENT_S, False), (False, 1, False)]
)
def test_a_client_that_was_idle_does_not_make_others_wait(continuity, clock, asked, idle_s, binds):
    continuity.heard_at = clock.at - idle_s
    continuity.lost("restart", binds=asked)
    assert [loss.binds for loss in continuity.undated()] == [binds]


@pytest.mark.parametrize(("heard_s_ago", "least_age_s"), [(4, 0), (5, 5), (6, 5)])
def test_the_age_of_a_failover_counts_only_if_no_server_has_answered_since(continuity, clock, heard_s_ago, least_age_s):
    continuity.heard_at = clock.at - heard_s_ago
    continuity.lost("failover", least_age_s=5)
    assert [loss.least_age_s for loss in continuity.undated()] == [least_age_s]


def test_dating_one_loss_does_not_shorten_the_delay_of_another(continuity, clock):
    continuity.lost("first")
    continuity.lost("second")
    first, second = continuity.undated()
    clock.at += 1
    continuity.date(first, 10)
    assert continuity.recovery_delay() == (14, "second")
    continuity.date(second, 5)
    assert continuity.recovery_delay() == (10, "second")
    assert not continuity.undated()
    assert continuity.shortened_at == clock.at


def test_a_refuted_loss_holds_nothing_back_but_other_losses_still_do(continuity, clock):
    continuity.lost("promotion", name="promoted", part="a")
    continuity.lost("restart", 5, name="restarted", part="a")
    continuity.refute("promoted", part="b")
    assert held_back_s(continuity) == 15
    assert continuity.shortened_at < clock.at
    continuity.refute("promoted", part="a")
    assert continuity.recovery_delay() == (10, "restart")
    assert continuity.shortened_at == clock.at


@pytest.mark.parametrize("is_reported_late", [False, True])
@pytest.mark.parametrize(
    ("ended_part", "ended_s_ago", "delay_s"),
    [(None, 4, 0), (None, 5, 0), (None, 6, 10), ("a", 4, 0), ("a", 6, 10), ("b", 4, 10)],
)
def test_an_operator_ends_only_earlier_losses_of_the_chosen_part(
    continuity, clock, is_reported_late, ended_part, ended_s_ago, delay_s
):
    if not is_reported_late:
        continuity.lost("restart", 5, part="a")
    continuity.end(clock.at - ended_s_ago, part=ended_part)
    if is_reported_late:
        continuity.lost("restart", 5, part="a")
    assert held_back_s(continuity) == delay_s


@pytest.mark.parametrize(("ended_at", "delay_s"), [(939, 15), (941, 0)])
def test_an_operator_ends_an_undated_loss_unless_the_server_has_answered_since(continuity, clock, ended_at, delay_s):
    continuity.lost("restart")
    continuity.end(ended_at)
    assert held_back_s(continuity) == delay_s
    assert (continuity.shortened_at == clock.at) is (delay_s == 0)


@pytest.mark.parametrize("ends_s_ago", [(2, 9), (9, 2)])
def test_the_latest_end_counts_in_whatever_order_the_client_learns_of_them(continuity, clock, ends_s_ago):
    for ended_s_ago in ends_s_ago:
        continuity.end(clock.at - ended_s_ago)
    continuity.lost("restart", 5)
    assert continuity.recovery_delay() is None


def test_a_late_report_of_progress_does_not_make_a_busy_engine_seem_silent(continuity):
    continuity.note_progress(1002)
    continuity.note_progress(1001)
    assert continuity.progress_at == 1002


def test_each_follower_is_told_of_what_it_follows(continuity):
    first, second, of_changes = Follower(), Follower(), Follower()
    continuity.on_loss(first.note)
    continuity.on_loss(second.note)
    continuity.on_change(of_changes.note)
    continuity.lost("restart")
    continuity.primary_changed()
    assert (first.calls, second.calls, of_changes.calls) == (1, 1, 2)


def test_followers_that_are_gone_do_not_pile_up(continuity):
    before = weakref.getweakrefcount(Follower.note)
    for _ in range(20):
        continuity.on_loss(Follower().note)
    continuity.lost("restart")
    assert weakref.getweakrefcount(Follower.note) <= before + 1
