"""Who makes an assignment when, from which listing, and what its history says."""

from dataclasses import replace

import pytest

from holdfast import Misuse
from holdfast._commands.status.overview import Failover
from holdfast.core.partitions import assigner, stored_shares
from holdfast.core.partitions.membership import partition_turnstile
from holdfast.core.partitions.worker import Preference
from holdfast.model import NEVER_S
from tests.support.recipes import ASSIGN_LOCK, MEMBERS, assign, join, late, new_ops, stored, then, view_of
from tests.support.stage import since_start

ASSIGNS = "enter open put leave"


def look(stage, view, at):
    stage.until(at)
    view.invalidate()
    stage.run(view.look())
    stage.calls.clear()


def act(stage, view):
    stage.time = max(stage.time, view.act_at())
    stage.run(view.act())
    return since_start(stage.time), new_ops(stage)


def steps(stage):
    return [since_start(step.at) for step in stored(stage).history[-1].steps]


def pair(stage, **second):
    join(stage, "a")
    join(stage, "b", **second)
    assign(stage)
    return view_of(stage, "a1")


@pytest.mark.parametrize(("name", "at"), [("a", 0), ("b", 0.3), ("f", 1.5), ("g", 1.6)])
def test_members_step_in_by_seniority_and_list_again_before_they_lock(stage, name, at):
    join(stage, "abcdefg")
    assert act(stage, view_of(stage, f"{name}1")) == (at, f"look {ASSIGNS}" if at else ASSIGNS)
    assert steps(stage) == [0, at]
    assert stored(stage).history[-1].why.endswith("e (host) joined, and 2 more")
    stage.assert_tidy()


def test_a_burst_of_joins_delays_the_assignment_by_half_a_second_at_most(stage):
    view = pair(stage)
    for name, at, acts_at in [("c", 1, 1.1), ("d", 1.05, 1.15), ("", 1.1, 1.15), ("e", 1.45, 1.5)]:
        join(stage, name)
        look(stage, view, at)
        assert since_start(view.act_at()) == acts_at
        stage.run(view.act())
        assert not stage.calls


def test_no_lock_is_taken_if_the_reason_has_passed(stage):
    view = pair(stage)
    join(stage, "c")
    look(stage, view, 1)
    stage.remove("c1", MEMBERS)
    assert act(stage, view) == (1.1, "look")
    assert view.act_at() == NEVER_S


@pytest.mark.parametrize(("name", "times"), [("a", [0, 0.6, 1.2]), ("b", [0.3, 1.2, 2.1])])
def test_a_member_that_finds_the_lock_taken_pauses(stage, name, times):
    join(stage, "ab")
    stage.rival(ASSIGN_LOCK)
    view = view_of(stage, f"{name}1")
    assert [act(stage, view)[0] for _ in times] == times
    assert stored(stage).epoch == 0


def test_a_slower_member_does_not_undo_an_assignment_with_its_older_listing(stage):
    join(stage, "a")
    view = view_of(stage, "a1")
    join(stage, "b")
    assign(stage)
    assert act(stage, view) == (0, "enter open look leave")
    assert len(view.share) == 2


def test_a_member_that_was_paused_under_the_lock_lists_again(stage):
    join(stage, "a")
    view = view_of(stage, "a1")
    join(stage, "b")
    stage.answers["open"] = [late(stage, 0.06)]
    act(stage, view)
    assert len(view.share) == 2


@pytest.mark.parametrize(
    ("engine", "ttl_s", "lock_ttl_s"), [({}, 12, 3), ({}, 1, 1), ({"min_ttl_s": 5}, 12, 5), ({"ttl_s": 12}, 12, 12)]
)
def test_a_dead_assigner_blocks_the_others_as_briefly_as_the_engine_allows(new_stage, engine, ttl_s, lock_ttl_s):
    stage = new_stage(**engine)
    assert stage.run(assigner.rebalance(stage.session, MEMBERS, ttl_s)).epoch == 0
    assert stage.sent("enter")[0].args[1].ttl_s == lock_ttl_s


@pytest.mark.parametrize("grace_s", [0, 10])
@pytest.mark.parametrize(
    ("at", "retires", "how"),
    [(1, False, "stopped before its lease expired"), (2, False, "was lost: its lease expired"), (1, True, "left")],
)
def test_the_history_says_how_a_member_has_gone(stage, grace_s, at, retires, how):
    view = pair(stage, ttl_s=2, grace_s=grace_s)
    stage.remove("b1", MEMBERS)
    if retires:
        join(stage, "b", life=2, weight=1)
        look(stage, view, at)
        stage.remove("b2", MEMBERS)
    look(stage, view, at)
    assert act(stage, view) == (at, ASSIGNS)
    assert stored(stage).history[-1].why == f"b (host) {how}" + (" and may be back" if grace_s else "")


@pytest.mark.parametrize("at", [1, 2])
def test_the_history_guesses_no_cause_on_an_engine_with_sessions(stage, at):
    view = pair(stage, ttl_s=2)
    engine = stage.session.engine
    engine.capabilities = replace(engine.capabilities, ttl_s=2.0)
    stage.remove("b1", MEMBERS)
    look(stage, view, at)
    act(stage, view)
    assert stored(stage).history[-1].why == "b (host) is gone"


@pytest.fixture
def waits_for_b(stage):
    """The view of a member that keeps the partitions of "b" for it until second 11."""
    view = pair(stage, grace_s=10)
    stage.remove("b1", MEMBERS)
    look(stage, view, 1)
    act(stage, view)
    return view


def test_a_grace_ends_on_time_whatever_is_assigned_meanwhile(stage, waits_for_b):
    join(stage, "c")
    look(stage, waits_for_b, 5)
    act(stage, waits_for_b)
    assert stored(stage).history[-1].why == "c (host) joined"
    assign(stage)
    look(stage, waits_for_b, 9)
    assert act(stage, waits_for_b) == (11, f"look {ASSIGNS}")
    assert stored(stage).history[-1].why == "b (host) did not come back in time"
    assert steps(stage) == [11, 11]


@pytest.mark.parametrize("reply_s", [0, 0.02])
def test_a_member_that_returns_at_the_last_moment_keeps_its_partitions(stage, waits_for_b, reply_s):
    before = stored(stage)
    stage.answers["look"] = [late(stage, reply_s)]
    look(stage, waits_for_b, 10.99)
    join(stage, "b", life=2)
    act(stage, waits_for_b)
    assert not stored(stage).moved(before)
    assert stored(stage).history[-1].why == "b (host) is back"


def test_a_listing_under_the_lock_is_repeated_if_a_grace_ends_before_its_reply(stage, waits_for_b):
    def come_back():
        join(stage, "b", life=2)
        stage.time += 1

    stage.until(10.5)
    stage.answers["look"] = [then(come_back)]
    stage.run(waits_for_b.change(lambda known: known, "a test"))
    assert stored(stage).history[-1].why == "a test, b (host) is back"


def test_a_partition_that_all_decline_is_warned_of_once(stage, caplog):
    join(stage, "a")
    assign(stage)
    assign(stage, lambda known: known.preferring(Preference("a1", None, (2,))))
    assign(stage)
    assert [record.args[1] for record in caplog.records] == ["2"]


@pytest.mark.parametrize("call", [assigner.read, assigner.owners, assigner.rebalance])
def test_a_caller_with_another_count_is_refused(stage, call):
    join(stage, "abcd")
    with pytest.raises(Misuse, match=r"a \(host\), b \(host\), c \(host\) and 1 more$"):
        stage.run(call(stage.session, replace(MEMBERS, capacity=5), 12))


@pytest.mark.parametrize("member_id", ["a1", "gone", ""])
def test_only_a_member_stores_loads(stage, waits_for_b, member_id):
    view = view_of(stage, member_id)
    stage.run(view.store_loads({0: 7}))
    assert stored(stage).load_of(0) == view.known.load_of(0) == (7 if member_id == "a1" else None)
    stage.assert_tidy()


@pytest.mark.parametrize(("names", "has_shares"), [("abcdefgh", False), ("abcdefghi", True)])
def test_the_history_says_when_the_last_partition_has_reached_its_owner(stage, names, has_shares):
    def can_read_share():
        return stored_shares.share_in(stage.ask(stage.engine.read(MEMBERS.address, None)), "a1") is not None

    join(stage, names)
    view = view_of(stage, "a1")
    act(stage, view)
    assert can_read_share() is has_shares
    view.transfers.arrived(0)
    assert act(stage, view) == (0.05, "look look look")
    stage.rival(partition_turnstile("p", 3), payload=b"the former owner")
    for name, partitions in view.known.by_name().items():
        for partition in partitions:
            stage.rival(partition_turnstile("p", partition), name, payload=name.encode())
    assert act(stage, view) == (0.1, "look look look")
    stage.remove("rival", partition_turnstile("p", 3))
    assert act(stage, view) == (0.15, "look put")
    assert steps(stage) == [0, 0, 0.15]
    assert view.act_at() == NEVER_S
    stage.run(view_of(stage, "gone").store_loads({}))  # only opens the cell
    assert can_read_share() is has_shares
    stage.run(view_of(stage, "gone").store_loads({}))
    assert not can_read_share()


def test_a_move_is_not_complete_while_a_partition_of_an_earlier_move_is_kept(stage):
    view = pair(stage)
    kept, *_ = view.known.by_name()["b"]
    stage.rival(partition_turnstile("p", kept), payload=b"a")
    for partition in range(4):
        stage.rival(partition_turnstile("p", partition), "b", payload=b"b")
    stage.remove("a1", MEMBERS)
    view = view_of(stage, "b1")
    act(stage, view)
    act(stage, view)
    assert stored(stage).history[-1].steps[-1].what == "assigned"
    stage.remove("rival", partition_turnstile("p", kept))
    act(stage, view)
    assert stored(stage).history[-1].steps[-1].what == "every partition is with its owner"


def test_transfers_are_checked_ever_more_rarely_and_for_a_minute(stage):
    join(stage, "a")
    view = view_of(stage, "a1")
    act(stage, view)
    for at, next_at in [(2, 3), (40, 60), (60, NEVER_S)]:
        stage.until(at)
        act(stage, view)
        assert since_start(view.act_at()) == next_at


def test_the_transfers_of_an_outdated_assignment_are_not_checked(stage):
    join(stage, "a")
    view = view_of(stage, "a1")
    act(stage, view)
    join(stage, "b")
    look(stage, view, 1)
    assert since_start(view.act_at()) == 1.1


def test_the_first_of_two_graces_ends_first(stage):
    join(stage, "c", grace_s=20)
    view = pair(stage, grace_s=10)
    for member_id in ("b1", "c1"):
        stage.remove(member_id, MEMBERS)
    assign(stage)
    look(stage, view, 1)
    assert act(stage, view)[0] == 11
    assert [worker.name for worker in stored(stage).away()] == ["c"]


def test_an_assignment_that_the_engine_has_lost_is_made_again_under_a_short_lock(stage):
    view = pair(stage)
    stage.ask(stage.engine.drop(MEMBERS.address))
    look(stage, view, 1)
    assert since_start(view.act_at()) == 1
    stage.run(view.act())
    assert stage.sent("enter")[0].args[1].ttl_s == assigner.LOCK_TTL_S
    assert len(view.share) == 2


def test_an_assignment_for_another_count_is_ignored_once_its_members_are_gone(stage):
    join(stage, "a", ttl_s=1)
    assign(stage)
    stage.until(2)
    assert stage.run(assigner.read(stage.session, replace(MEMBERS, capacity=5), None)).epoch == 0


def test_two_assignments_are_a_pause_apart_that_grows_with_the_group(stage):
    view = pair(stage)
    assign(stage)
    stage.remove("b1", MEMBERS)
    look(stage, view, 1)
    assert act(stage, view) == (1.001, ASSIGNS)


def test_members_that_join_are_a_start_unless_one_has_gone(stage):
    join(stage, "abcdefg")
    assert Failover("partitions", "p", assign(stage).history[-1]).is_start
    join(stage, "hijklmn")
    stage.remove("a1", MEMBERS)
    assert not Failover("partitions", "p", assign(stage).history[-1]).is_start
