"""`status.follow` reports each change of locks on an engine. In virtual time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from holdfast._commands.status import follow
from holdfast._commands.status.follow import StatusEvent, StatusFollower
from holdfast._commands.status.overview import Failover, Overview, gather
from holdfast._commands.status.partitions import PartitionsStatus, PartitionStatus
from holdfast._runtime.threads import drive
from holdfast.core.changes import ChangeStep, FailoverChange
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
    assert look() == [("left", f"{who} left")]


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
    hf.clock.advance(10)
    ((kind, text),) = look()
    assert (kind, text.endswith("is gone: its lease ran out")) == ("left", True)
    assert lease is not None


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
    assert told == [StatusEvent(0.0, "election:x", "failover", "b leads (why), took 1.5 s once noticed")]


def test_a_failover_that_went_on_is_told_by_its_last_step() -> None:
    begun = FailoverChange("b leads", "why", "b:1", (ChangeStep("admitted", 1.0), ChangeStep("leads", 1.5)))
    later = begun._replace(steps=(*begun.steps, ChangeStep("CMD started", 3.0)))
    was, now = (Overview(0.0, failovers=(Failover("election", "x", change),)) for change in (begun, later))
    assert follow.changes(was, now) == [
        StatusEvent(0.0, "election:x", "failover", "b leads: CMD started, took 2 s once noticed")
    ]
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
