"""When a client connects to nodes, waits for them and readmits them. `quorum_rig` explains the dialogues."""

import contextlib
from typing import Any
from unittest.mock import Mock, call

import pytest

from holdfast._runtime.threads import drive
from holdfast._transport.redis.connections import SERVER_FULL
from holdfast._transport.redis.nodes.group import ServerIdentity
from holdfast.continuity import DRIFT
from holdfast.contract import LongLeasesLost, UnfitServer
from holdfast.engines.quorum.async_calls import AsyncQuorumCalls
from holdfast.engines.quorum.nodes import (
    FIRST_GRACE_S,
    GRACE_S,
    NOT_ASKED,
    READMIT_EVERY_S,
    RECONNECT_PAUSE,
    DuplicateNode,
    QuorumNodes,
    RoundReplies,
)
from holdfast.engines.quorum.rounds import SITTING_OUT, Operation, QuorumRound, answered_by, majority_error
from holdfast.engines.quorum.signals import QuorumSubscription
from holdfast.errors import Misuse, OutcomeUnknown, Unavailable
from holdfast.model import CellReply
from tests.support.quorum_rig import arguments, play


def start() -> tuple[Mock, QuorumNodes]:
    clock = Mock(return_value=100.0)
    return clock, QuorumNodes([Mock()] * 3, clock, lambda: 1.0)


def state(_: str, word: str) -> Any:
    """``in,TOKEN,TTL`` counts. ``out,TOKEN,TIME`` has sat out for as long as a lease of TIME seconds can last."""
    if "," not in word:
        return None
    kind, token, seconds = word.split(",")
    return [1, token, int(seconds) * 1000, b"", 0] if kind == "in" else [0, token, 0, b"t", int(seconds) * 1000 * DRIFT]


@pytest.mark.parametrize(
    ("known_s", "dialogue", "told"),
    [
        (0, "state in,5,9 in,7,30 out,9,30 | admit - - 1", b"7 30000.0 0"),
        (0, "state in,5,9 in,7,30 out,0,29", None),
        (31, "state in,5,9 in,7,30 out,0,30", None),
        (0, "state in,5,9 out,0,99 ?", None),
        (0, "state in,5,9 in,5,9 ?", None),
        (0, "state down down down", None),
        (0, "state out,0,0 out,0,0 ? | admit 1 1 -", b"0 0.0 1"),
        (0, "state in,5,30 out,9,15 out,0,15 | admit - 1 1", b"9 30000.0 0"),
        (0, "state in,5,30 out,0,15 out,0,14", None),
        (0, "state out,0,9 in,5,9 in,5,9 in,5,9 . | admit 1 - - - -", b"5 9000.0 0"),
        (0, "state out,0,9 out,0,9 down down", None),
    ],
)
def test_a_node_returns_with_the_highest_token_once_its_leases_are_over(
    known_s: float, dialogue: str, told: bytes | None
) -> None:
    _, group = start()
    group.size = len(dialogue.partition("|")[0].split()) - 1
    group.announced_ms = known_s * 1000.0
    sent: list[Any] = []
    assert play(group.readmit(), dialogue, state, sent) is None
    if told:
        assert arguments(sent[-1])[-3:] == told.split()


@pytest.mark.parametrize(("ttl_s", "are_lost"), [(15, False), (16, True)])
def test_leases_that_end_within_the_longest_stop_are_not_lost(ttl_s: int, are_lost: bool) -> None:
    _, group = start()
    assert play(group.has_lost_long_leases(), "") is False
    group.parse(SITTING_OUT)
    assert play(group.has_lost_long_leases(), f"state in,5,{ttl_s} out,0,0 out,0,0", state) is are_lost


NOBODY = "state down down down"


def test_readmission_is_tried_in_intervals_while_a_node_sits_out() -> None:
    clock, group = start()
    for clock.return_value, reply, dialogue in [
        (100, b"Q", NOBODY),
        (100.2, b"Q", ""),
        (100 + READMIT_EVERY_S, 1, NOBODY),
        (200, 1, ""),
    ]:
        group.parse(reply)
        assert play(group.with_readmission(Mock(return_value=[]), lambda: False), dialogue) is None


@pytest.mark.parametrize(
    ("error", "reply", "is_late", "second", "outcome"),
    [
        (OutcomeUnknown, b"Q", False, CellReply(False), CellReply(False, unsure=True)),
        (Unavailable, b"Q", False, CellReply(False), CellReply(False)),
        (OutcomeUnknown, b"Q", False, CellReply(True), CellReply(True)),
        (OutcomeUnknown, b"Q", False, True, True),
        (OutcomeUnknown, b"Q", False, Unavailable("down"), OutcomeUnknown),
        (Unavailable, b"Q", False, Unavailable("down"), Unavailable),
        (OutcomeUnknown, b"Q", False, LongLeasesLost("lost"), LongLeasesLost),
        (OutcomeUnknown, b"Q", False, UnfitServer("unfit"), UnfitServer),
        (Unavailable, b"Q", True, None, Unavailable),
        (Unavailable, 1, False, None, Unavailable),
    ],
)
def test_an_operation_that_met_a_node_without_data_is_repeated_once(
    error: Any, reply: Any, is_late: bool, second: Any, outcome: Any
) -> None:
    attempts = Mock(side_effect=[error("failed"), second])

    def operate(group: QuorumNodes) -> Operation[Any]:
        group.late_reply(reply)
        yield from ()
        return attempts()

    assert play(start()[1].with_readmission(operate, lambda: is_late), "" if second is None else NOBODY) == outcome


def test_a_node_that_is_down_is_tried_after_growing_pauses() -> None:
    clock, group = start()
    connect = Mock()
    for failures in (1, 2):
        group.timed_out(0, error := Unavailable("down"))
        due_at = clock() + RECONNECT_PAUSE.plain_s(failures)
        for clock.return_value in (due_at - 0.001, due_at):
            group.start_connecting([0], connect, failures - 1)
        assert group.all[0].error is error
    assert connect.mock_calls == [call(0, GRACE_S), call(0, 1)]
    group.timed_out(0, error)
    group.connected(0, ServerIdentity(b"a", True))
    assert (group.all[0].may_connect(), group.all[0].is_down) == (True, False)


@pytest.mark.parametrize(
    ("has_served", "connected", "is_down", "wait_s"),
    [(True, 1, True, 9), (True, 2, True, 0), (True, 2, False, GRACE_S), (False, 2, True, FIRST_GRACE_S)],
)
def test_a_request_waits_briefly_for_more_connections_than_a_majority(
    has_served: bool, connected: int, is_down: bool, wait_s: float
) -> None:
    _, group = start()
    group.has_served = has_served
    if is_down:
        group.connect_failed(2, Unavailable("down"))
    assert group.connect_until(connected, [2], 100, 109) == 100 + wait_s


@pytest.mark.parametrize(
    ("has_served", "error", "raises"), [(False, Misuse, True), (True, Misuse, False), (True, DuplicateNode, True)]
)
def test_a_misconfigured_node_only_counts_as_down_once_the_quorum_has_served(
    has_served: bool, error: Any, raises: bool
) -> None:
    _, group = start()
    group.has_served = has_served
    with pytest.raises(error) if raises else contextlib.nullcontext():
        group.connect_failed(0, error("wrong"))


def test_the_wait_for_the_last_minority_begins_when_the_others_have_answered() -> None:
    clock, group = start()
    replies = RoundReplies(group, QuorumRound({0: "", 1: ""}, answered_by([0, 1]), 2), clock, 109)
    assert replies.until == 109
    for clock.return_value, node, reply in [(103, 0, 1), (104, 0, 0), (104, 1, b"L 99")]:
        assert not replies.is_enough
        replies.add(node, reply)
    assert (replies.is_enough, replies.until, replies.replies[::2]) == (True, 105, [1, NOT_ASKED])
    assert isinstance(replies.replies[1], Misuse)


def test_a_task_waits_only_briefly_for_a_silent_minority() -> None:
    clock, group = start()
    connections = {node: Mock() for node in range(3)}
    replies_at = [(101, 0), (103, 1)]

    class Wakeup:
        is_woken = False

        def wake(self) -> None:
            self.is_woken = True

        async def wait(self, until: float) -> None:
            while replies_at and not self.is_woken:
                clock.return_value, node = replies_at.pop(0)
                _, receive, _ = connections[node].send.call_args.args
                receive(1)
            if not self.is_woken:
                clock.return_value = until

    calls = AsyncQuorumCalls(group, Mock(get=connections.get), Mock(now=clock, wakeup=Wakeup))
    to_all = QuorumRound(dict.fromkeys(connections, ""), answered_by(connections), within_s=2)
    assert drive(calls._exchange(to_all, until=200)) == [1, 1, None]
    assert clock() == 105


def test_the_error_of_a_round_is_a_refusal_only_if_refusals_leave_no_majority() -> None:
    refused = Misuse("wrong password")
    assert majority_error("enter", [refused, refused, 1]) is refused
    error = majority_error("enter", [refused, SITTING_OUT, None])
    assert "needed: wrong password; 1 lost their data" in str(error)
    assert str(error).endswith("1 did not answer in time")


def test_a_subscription_begins_with_a_majority_and_asks_for_room_until_then() -> None:

    hooks = Mock()
    subscription = QuorumSubscription(3, "inbox", hooks.changed)
    subscription.resync = hooks.resync
    subscription.make_room = hooks.make_room
    subscription.started(0)
    for error in (Unavailable("down"), Unavailable(SERVER_FULL), Misuse("no permission")):
        assert not subscription.is_decided()
        subscription.stopped(2, error)
        with pytest.raises(type(error)):
            subscription.begin()
    assert subscription.is_decided()
    subscription.started(1)
    subscription.stopped(2, Unavailable(SERVER_FULL))
    assert [subscription.begin(), subscription.begin()] == [True, False]
    assert [made[0] for made in hooks.mock_calls] == ["changed", "resync", "make_room", "changed", "changed", "resync"]
