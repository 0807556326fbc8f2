"""`status.follow` reports each change of locks on an engine. In virtual time."""

from collections.abc import Callable
from typing import Any

import pytest

from holdfast._commands.status import follow
from holdfast._commands.status.events import StatusEvent
from holdfast._commands.status.follow import StatusFollower
from holdfast._commands.status.members import MemberStatus
from holdfast._commands.status.overview import ElectionStatus, Failover, Overview, gather
from holdfast._commands.status.partitions import PartitionsStatus, PartitionStatus
from holdfast._runtime.threads import drive
from holdfast.core.changes import ChangeStep, FailoverChange
from holdfast.model import ClaimView
from holdfast.testing.threads import FakeClient


def follower(hf: FakeClient, prefix: str = "") -> Callable[[], list[tuple[str, str]]]:
    """Looks again at each call, and gives what is different."""
    made = StatusFollower(hf.session, prefix)
    return lambda: [(event.kind, event.text) for event in drive(made.look())]


def test_members_that_come_and_go_are_told_once(hf: FakeClient) -> None:
    look = follower(hf)
    assert look() == []
    lease = hf.group("workers").join()
    who = hf.session.owner
    assert look() == [("joined", f"{who} joined")]
    assert look() == []
    lease.release()
    assert look() == [("left", f"{who} is no longer listed")]


def test_a_member_that_died_is_suspect_first_and_then_gone(hf: FakeClient) -> None:
    look = follower(hf)
    dead = hf.other()
    lease = dead.group("workers").join()
    assert [kind for kind, _ in look()] == ["joined"]
    hf.clock.advance(6)
    assert look() == []
    dead.session.abandon("it died")
    hf.clock.advance(9)
    ((kind, text),) = look()
    assert (kind, "of its lease left" in text) == ("suspect", True)
    while not (told := look()):
        hf.clock.advance(1)
    ((kind, text),) = told
    assert (kind, text.endswith("is gone: its lease ran out")) == ("left", True)
    assert lease is not None


def test_a_departure_between_distant_polls_has_bounds_and_no_cause(hf: FakeClient) -> None:
    made = StatusFollower(hf.session)
    with hf.group("workers").join():
        drive(made.look())
        seen_at = made.view.at
        hf.clock.advance(60)
    (event,) = drive(made.look())
    assert (event.not_before, event.text) == (seen_at, f"{hf.session.owner} is no longer listed")


def test_a_member_that_has_joined_again_by_the_next_poll_has_not_left(hf: FakeClient) -> None:
    look = follower(hf)
    with hf.group("workers").join(), hf.group("workers").join():
        look()
    with hf.group("workers").join():
        assert [kind for kind, _ in look()] == ["left"], "only one of the two is back"
    with hf.group("workers").join():
        assert look() == []


def test_a_winner_leads_only_once_it_has_recorded_that() -> None:
    def view(owner: str, since_s: float | None) -> Overview:
        claim = ClaimView(
            id=owner, owner=owner, weight=1, token=7, admitted=True, remaining_s=9.0, age_s=0.0, payload=b""
        )
        return Overview(0.0, elections=(ElectionStatus("x", MemberStatus(claim), (), since_s),))

    def told(was: Overview, now: Overview) -> list[str]:
        return [event.text for event in follow.changes(was, now) if event.kind == "leader"]

    assert told(view("a", 1.0), view("b", None)) == ["b is elected (token 7) but has not taken over, after a"]
    assert told(view("b", None), view("b", None)) == []
    assert told(view("b", None), view("b", 0.0)) == ["b leads (token 7)"]
    assert told(view("b", None), view("c", 0.0)) == ["c leads (token 7)"]


@pytest.mark.parametrize("name", [None, "web.1"])
def test_a_member_keeps_its_name_while_it_leaves(hf: FakeClient, name: str | None) -> None:
    look = follower(hf)
    slow = hf.other()
    who = name or slow.session.owner
    share = slow.partitions("orders", 2).join(name=name)
    assert next(share.events(timeout_s=5))  # the next event stays unread, so the member keeps its partitions
    hf.clock.advance(1)
    assert ("joined", f"{who} joined") in look()
    with hf.partitions("orders", 2).join(name="next"):
        share.stop()
        hf.clock.advance(1)
        assert ("left", f"{who} is leaving") in look()
        (orders,) = drive(gather(hf.session)).partitions
        assert [portion.name for portion in orders.portions] == ["next", who]


def test_only_the_latest_deserted_elections_stay(hf: FakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "MOST_DESERTED", 2)
    made = StatusFollower(hf.session)
    for name in "cba":
        with hf.election(name).campaign():
            drive(made.look())
    drive(made.look())
    drive(made.look())
    assert [(election.name, election.leader) for election in made.view.elections] == [("a", None), ("b", None)]


def test_a_leader_that_publishes_its_state_again_has_not_restarted(hf: FakeClient) -> None:
    look = follower(hf)
    with hf.election("x").campaign() as leadership:
        leadership.note(state="running")
        leadership.update()
        look()
        hf.clock.advance(1)
        leadership.update(b"news")
        assert look() == []


@pytest.mark.parametrize(
    ("why", "took_s"),
    [
        ("a left, b joined", 2.0),
        ("a joined, and 3 more", 2.0),
        ("a left, and 3 more", None),
        ("a was lost: its lease expired", None),
        ("a stopped before its lease expired", None),
        ("a did not come back in time", None),
        ("a is back", None),
    ],
)
def test_partitions_are_timed_only_if_no_owner_may_have_died(why: str, took_s: float | None) -> None:
    steps = (
        ChangeStep("noticed", 1.0),
        ChangeStep("assigned", 2.0),
        ChangeStep("every partition is with its owner", 3.0),
    )
    assert Failover("partitions", "x", FailoverChange("moved", why, "b", steps)).took_s == took_s


def test_a_member_that_left_unseen_is_not_said_to_have_lost_its_lease(hf: FakeClient) -> None:
    with hf.partitions("orders", 4).join(name="a"):
        hf.clock.advance(5)
    with hf.other().partitions("orders", 4).join(name="b"):
        hf.clock.advance(5)
        latest = drive(gather(hf.session)).failovers[0]
    assert ("is gone" in latest.change.why, latest.took_s) == (True, None), latest


def test_partitions_that_move_are_told_by_owners_not_one_by_one() -> None:
    def view(*owners: str) -> Overview:
        places = tuple(PartitionStatus(number, owner, "", False, None) for number, owner in enumerate(owners))
        return Overview(0.0, partitions=(PartitionsStatus("orders", len(owners), (), places, 0),))

    told = [event.text for event in follow.changes(view("a", "a", "a", "", "b"), view("b", "b", "", "a", "b"))]
    assert told == ["2 partitions from a to b", "1 partition from a without an owner", "1 partition to a"]
    assert follow.changes(view("a"), view("a")) == []


def test_a_failover_is_told_when_it_is_new() -> None:
    old, new = (
        Failover(
            "election",
            "x",
            FailoverChange(f"{who} leads", "why", who, (ChangeStep("admitted", 1.0), ChangeStep("ready", 2.5))),
        )
        for who in ("a", "b")
    )
    assert follow.changes(None, Overview(0.0, failovers=(old,))) == []
    told = follow.changes(Overview(0.0, failovers=(old,)), Overview(0.0, failovers=(new, old)))
    assert told == [StatusEvent(0.0, "election:x", "failover", "b leads (why)")]


def test_a_failover_that_went_on_is_told_by_its_last_step() -> None:
    begun = FailoverChange("b leads", "why", "b:1", (ChangeStep("admitted", 1.0), ChangeStep("leads", 1.5)))
    later = begun._replace(steps=(*begun.steps, ChangeStep("CMD started", 3.0)))
    was, now = (Overview(0.0, failovers=(Failover("election", "x", change),)) for change in (begun, later))
    assert follow.changes(was, now) == [StatusEvent(0.0, "election:x", "failover", "b leads: CMD started")]
    assert follow.changes(now, now) == []


def test_an_outage_is_told_once_and_so_is_its_end(hf: FakeClient) -> None:
    look = follower(hf)
    lease = hf.group("workers").join()
    look()
    with hf.engine.unavailable():
        ((kind, text),) = look()
        assert (kind, "simulated failure" in text) == ("out", True)
        assert look() == []
    assert [kind for kind, _ in look()] == ["back"], "and what is as it was is not told again"
    lease.release()
    assert [kind for kind, _ in look()] == ["left"]


def test_the_follower_polls_after_each_signal_and_otherwise_at_the_interval(hf: FakeClient) -> None:
    made = StatusFollower(hf.session, every_s=60)
    began = hf.clock.now()
    with hf.group("workers").join():
        drive(made.look())
        other = hf.other().group("workers").join()
        drive(made.wait())
        assert hf.clock.now() - began < 1
        assert [event.kind for event in drive(made.look())] == ["joined"]
        drive(made.wait())
        assert 60 <= hf.clock.now() - began < 62
        other.release()


def test_a_look_that_takes_long_is_followed_by_a_longer_rest(hf: FakeClient) -> None:
    async def slow(*args: Any) -> Overview:
        hf.clock.advance(2)
        return await gather(hf.session, "", *args)

    made = StatusFollower(hf.session, every_s=0.1, see=slow)
    began = hf.clock.now()
    drive(made.look())
    drive(made.wait())
    assert hf.clock.now() - began >= 2 / follow.BUSY_SHARE
