"""A link's calls, background loops and closing, step by step."""

import dataclasses
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.contract import LostRacesUnsure, LostRacesUnwritten
from holdfast.engines.document.blocking_inbox import UNHEARD_S, sweep
from holdfast.engines.document.client import DocumentClient
from holdfast.engines.document.link_operations import CLOSE_S, HELP_STEPS, WAIT_S
from holdfast.engines.document.observed_queues import HELD_S
from holdfast.engines.document.requests import Deadline
from holdfast.engines.document.steps import Call, Sleep, Steps, Wait
from holdfast.engines.document.store import Document, Throttled
from holdfast.engines.document.sweeper import MOST_OWED
from holdfast.errors import Misuse, OutcomeUnknown, Unavailable
from holdfast.model import NEVER_S, WANTED, Request, Signal
from tests.support.document_rig import KEY, LOCK, START, Rig, RigClient, has_rung, near


def with_empty_queues(count: int, **options: Any) -> RigClient:
    me = RigClient(Rig(**options))
    for number in range(count):
        me.enter("a", dataclasses.replace(LOCK, name=str(number)))
        me.leave("a", dataclasses.replace(LOCK, name=str(number)))
    me.rig.now += 2
    return me


@pytest.mark.parametrize(
    ("op", "give_up_at", "most_s", "resends"),
    [("renew", 0, 16, False), ("renew", START + 50, 50, True), ("enter", 0, 8, True)],
)
def test_a_background_renewal_gets_two_timeouts_and_reports_silence_at_once(
    op: str, give_up_at: float, most_s: float, resends: bool
) -> None:
    body = Mock(return_value=[])
    RigClient(Rig()).call(Request(op, body, give_up_at=give_up_at))
    until = body.call_args.args[1]
    until.extend(99)
    assert (until.left_s, until.resends) == (near(most_s), resends)


@pytest.mark.parametrize(
    ("error", "has_lost", "after_s", "reported"),
    [
        (Unavailable, True, 4, LostRacesUnwritten),
        (OutcomeUnknown, True, 4, LostRacesUnsure),
        (Unavailable, True, 3, Unavailable),
        (Unavailable, False, 8, Unavailable),
    ],
)
def test_only_a_late_failure_after_a_conflict_is_blamed_on_races(
    error: type[Exception], has_lost: bool, after_s: float, reported: type[Exception]
) -> None:
    def body(_: DocumentClient, until: Deadline) -> Steps[None]:
        until.has_lost_race = has_lost
        yield Sleep(after_s)
        raise error("failed")

    with pytest.raises(error) as raised:
        RigClient(Rig()).call(Request("enter", body))
    assert raised.type is reported


@pytest.mark.parametrize(
    ("listens", "is_behind", "delete_s", "deleted"),
    [(False, False, 0, 1), (True, False, 0, 0), (True, True, 0, HELP_STEPS), (True, True, 4, 2)],
)
def test_a_release_deletes_queues_if_no_loop_keeps_up(
    listens: bool, is_behind: bool, delete_s: float, deleted: int
) -> None:
    me = with_empty_queues(HELP_STEPS + 1)
    me.rig.takes_s["delete"] = delete_s
    if listens:
        me.listen()
    for _ in range(MOST_OWED * is_behind):
        me.client.sweeper.owe(KEY, is_left=True)
    me.enter("a")
    assert "delete queue" not in me.rig.labels
    me.leave("a")
    assert me.rig.labels.count("delete queue") == deleted


def test_releases_delete_nothing_soon_after_a_deletion_has_failed() -> None:
    me = with_empty_queues(2)
    me.rig.on("delete queue", Unavailable("down"))
    for id, deletions in [("a", 1), ("b", 0)]:
        me.enter(id)
        assert me.leave(id)
        assert me.rig.labels.count("delete queue") == deletions


def test_closing_cleans_up_once_and_for_a_limited_time() -> None:
    me = with_empty_queues(3, waits=True)
    rig = me.rig
    rig.takes_s["delete"] = CLOSE_S / 2
    rig.replace("bell.me", "id 1\n")
    rig.run(me.link.close())
    assert (len(rig.keys("queue")), rig.keys("bell")) == (1, [])
    rig.run(me.link.close())
    assert rig.steps == []
    with pytest.raises(Misuse, match="closed"):
        me.enter("a")


@pytest.mark.parametrize(("queues", "waits", "last"), [(0, True, []), (1, False, ["list queue"])])
def test_closing_sweeps_only_after_a_new_queue(queues: int, waits: bool, last: list[str]) -> None:
    me = with_empty_queues(queues, waits=waits)
    me.rig.run(me.link.close())
    assert me.rig.labels[-1:] == last


def until_wait(rig: Rig, loop: Steps[None], reply: Any = None) -> tuple[list[Any], Any]:
    """Run a loop up to its next wait. Return the methods and pauses before that, and the wait."""
    done: list[Any] = []
    while not isinstance(step := loop.send(reply), Wait) and step[0] != "wait":
        done.append(step[0])
        reply = rig.do(step)
    return done, step


def test_the_loop_sleeps_until_its_next_work_and_is_woken_only_for_earlier_work() -> None:
    me = RigClient(rig := Rig())
    (loop,) = me.listen()
    assert me.listen() == []
    _, wait = until_wait(rig, loop)
    assert wait.timeout_s == NEVER_S
    me.enter("a")
    assert has_rung(wait.alarm)
    done, wait = until_wait(rig, loop)
    assert (done, wait.timeout_s) == ([], HELD_S)
    me.renew("a")
    assert not has_rung(wait.alarm)
    rig.now += HELD_S
    done, wait = until_wait(rig, loop)
    assert done == ["read"]
    me.leave("a")
    assert has_rung(wait.alarm)
    _, wait = until_wait(rig, loop)
    assert wait.timeout_s == me.client.unused.next_at() - rig.now
    rig.now = me.client.unused.next_at()
    _, wait = until_wait(rig, loop)
    assert rig.keys("queue") == []
    rig.run(me.link.close())
    assert has_rung(wait.alarm)


@pytest.mark.parametrize("has_begun", [False, True])
def test_the_loop_of_a_closed_client_sends_nothing(has_begun: bool) -> None:
    me = RigClient(rig := Rig())
    me.enter("a")
    (loop,) = me.listen()
    if has_begun:
        next(loop)
    rig.run(me.link.close())
    rig.now += 60
    assert list(loop) == []


@pytest.mark.parametrize(
    ("reply", "after_s", "pause_s"),
    [(None, 1, 0), (None, 0.5, 1), (Unavailable("down"), 5, 1), (Throttled(pause_s=3), 0, 3.5)],
)
def test_after_a_failed_wait_for_the_inbox_the_client_pauses_and_asks_what_it_missed(
    reply: Any, after_s: float, pause_s: float
) -> None:
    me = RigClient(rig := Rig(waits=True))
    me.enter("a")
    _, loop = me.listen()
    assert until_wait(rig, loop) == (["list"], Call("wait", ("bell.me", None), WAIT_S))
    rig.now += after_s
    assert until_wait(rig, loop, reply)[0] == [pause_s] * bool(pause_s)
    assert me.signals == [Signal("resync")] * bool(pause_s)
    rig.run(me.link.close())
    rig.run(loop, reply)
    assert rig.steps == []


def test_an_inbox_is_delivered_and_deleted_and_others_are_swept_in_intervals() -> None:
    me = RigClient(rig := Rig(waits=True))
    me.enter("a")
    _, loop = me.listen()
    until_wait(rig, loop)
    inbox = Document("id 1\nwanted a\n", 1)
    assert until_wait(rig, loop, inbox)[0] == ["delete"]
    assert me.signals == [Signal(WANTED, "a")]
    assert until_wait(rig, loop, inbox)[0] == ["delete", 1]
    rig.now += UNHEARD_S - 1
    assert until_wait(rig, loop)[0] == ["list"]


@pytest.mark.parametrize("waker", ["a claim", "a watch", "closing"])
def test_an_idle_client_does_not_wait_for_its_inbox(waker: str) -> None:
    me = RigClient(rig := Rig(waits=True))
    me.enter("a")
    _, loop = me.listen()
    until_wait(rig, loop)
    me.leave("a")
    rig.now += WAIT_S
    sleep = loop.send(None)
    assert isinstance(sleep, Wait)
    assert sleep.timeout_s == NEVER_S
    assert not has_rung(sleep.alarm)
    if waker == "a claim":
        me.enter("b")
    else:
        rig.run(me.link.close() if waker == "closing" else me.link.watch(LOCK, 8))
    assert has_rung(sleep.alarm)
    assert next(loop, None) == (None if waker == "closing" else Call("wait", ("bell.me", None), WAIT_S))


def test_a_sweep_deletes_the_old_inboxes_of_others_until_a_request_fails() -> None:
    rig = Rig()
    for name, date in {"me": 0, "new": 40, "old": 39, "ahead": 161, "undated": ""}.items():
        rig.replace(f"bell.{name}", f"id {date}\n")
    for failing in ("list bell", "read bell", "delete bell"):
        rig.on(failing, Unavailable("down"))
        rig.run(sweep("bell.me", 1, 100))
        assert len(rig.keys("bell")) == 5
    rig.run(sweep("bell.me", 1, 100))
    assert rig.keys("bell") == ["bell.me", "bell.new"]


def test_a_poll_reports_only_unexpected_errors() -> None:
    me = RigClient(rig := Rig())
    bug = ValueError("bug")
    for error in (Unavailable("down"), bug):
        rig.on("read queue", error)
        rig.run(me.link.look(LOCK))
        assert not me.link.look_by(LOCK, Mock(side_effect=error))
    assert not me.link.look_by(LOCK, lambda key: None)
    assert me.errors == [bug, bug]
