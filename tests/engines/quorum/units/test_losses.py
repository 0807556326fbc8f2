"""Which restarts of nodes count as a loss, and from when."""

import math
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast._transport.redis.nodes.group import ServerIdentity
from holdfast.continuity import LONGEST_RECOVERY_DELAY_S, Continuity
from holdfast.engines.quorum.board import QuorumBoard
from holdfast.engines.quorum.losses import ENDED_KEPT_S, FRESH_S, QuorumLosses, Stamped
from holdfast.engines.quorum.nodes import QuorumNodes
from holdfast.errors import OutcomeUnknown
from tests.support.quorum_rig import arguments, play


class Observer:
    """A client that has connected to three nodes at the time 100."""

    def __init__(self, recovery_s: float | None = None) -> None:
        self.now = 100.0
        self.continuity = Continuity(lambda: self.now)
        self.continuity.recovery_s = recovery_s
        self.losses = QuorumLosses(3, self.continuity, lambda: self.now)
        self.nodes = QuorumNodes([Mock()] * 3, losses=self.losses)
        self.board = QuorumBoard(self.losses, "")
        for node in range(3):
            self.nodes.connected(node, ServerIdentity(b"old%d" % node, True, uptime_s=5, history={b"old%d" % node: 5}))

    def restart(self, node: int, stamps: int = 0, **fields: Any) -> None:
        identity = ServerIdentity(b"new%d" % node, True, uptime_s=2, history={b"old%d" % node: stamps})
        self.nodes.connected(node, identity._replace(**fields))

    @property
    def lost_at(self) -> float | None:
        pause = self.continuity.recovery_delay()
        return pause and self.now + pause.left_s - self.continuity.longest_delay_s


@pytest.mark.parametrize(
    ("fields", "loss"),
    [
        ({"stamps": 5}, None),
        ({"history": None}, None),
        ({"stamps": 4}, (198, 198)),
        ({"stamps": 5, "is_synced": False}, (198, 198)),
        ({"stamps": 5, "was_replica": True}, (198, 198)),
        ({"uptime_s": LONGEST_RECOVERY_DELAY_S}, None),
        ({"uptime_s": 100}, None),
        ({"uptime_s": 101}, (200, 100)),
    ],
)
def test_a_loss_counts_from_the_earlier_restart_of_a_majority(fields: dict[str, Any], loss: Any) -> None:
    client = Observer()
    assert client.continuity.is_reached
    client.now = 200
    client.restart(0, **fields)
    assert client.lost_at is None
    client.restart(1, uptime_s=0)
    assert client.losses.unposted == loss
    assert client.lost_at == (loss and loss[0])


def test_a_young_quorum_pauses_only_a_client_with_recovery_s() -> None:
    client = Observer(recovery_s=30)
    assert (client.lost_at, client.losses.unposted, client.nodes.longest_stop_s) == (pytest.approx(95), None, 30)


@pytest.mark.parametrize(("is_synced", "lost_at"), [(True, None), (False, 198)])
def test_synced_nodes_that_serve_between_their_restarts_were_not_restored_together(
    is_synced: bool, lost_at: Any
) -> None:
    client = Observer()
    client.now = 200
    client.restart(0, is_synced=is_synced)
    play(client.nodes.with_readmission(Mock(return_value=[]), lambda: False), "")
    client.restart(1)
    client.now = 205
    for run_id in (b"new0", b"old0"):  # neither is news
        client.restart(0, run_id=run_id, is_synced=False)
    assert client.lost_at == lost_at


def test_nodes_are_stamped_in_intervals_and_their_highest_counts_are_remembered() -> None:
    client = Observer()
    client.restart(2, history=None)
    for client.now, dialogue in [(100, "stamp . . -"), (100.5, ""), (101, "stamp . . -")]:
        play(client.board.stamp(), dialogue)
    client.now = 200
    for reply in (b"S old0 7 150 - inf inf", b"S old0 6 140 - inf inf", b"S old1 7 160 - inf inf"):
        client.nodes.late_reply(reply)
    for node in (0, 1):
        client.restart(node, stamps=6, uptime_s=55)
    assert client.losses.unposted == (200, 150)


@pytest.mark.parametrize(
    ("sent", "loss_age_s", "end_age_s", "lost_at"),
    [(99, 5, math.inf, 95), (100 - FRESH_S, 5, math.inf, None), (99, 5, 4, None), (99, 5, 4.5, 95)],
)
def test_a_posted_loss_counts_unless_the_reply_is_old_or_an_operator_has_ended_it(
    sent: float, loss_age_s: float, end_age_s: float, lost_at: Any
) -> None:
    client = Observer()
    client.losses.stamped(Stamped(b"old0", 6, sent, b"name", loss_age_s, end_age_s))
    assert client.lost_at == lost_at


@pytest.mark.parametrize(("end_age_s", "lost_at"), [(ENDED_KEPT_S - 1, None), (ENDED_KEPT_S, 100)])
def test_an_end_also_counts_for_a_client_that_notices_the_loss_a_little_later(end_age_s: float, lost_at: Any) -> None:
    client = Observer()
    client.continuity.lost("it was replaced")
    client.losses.stamped(Stamped(b"old0", 6, 100, b"-", math.inf, end_age_s))
    assert client.lost_at == lost_at


def test_a_loss_is_posted_until_a_majority_has_it_and_counts_from_their_latest_date() -> None:
    client = Observer()
    client.now = 200
    for node in (0, 1):
        client.restart(node, uptime_s=500)
    client.now = 201
    share: Any = client.board.share().body
    sent: list[Any] = []
    assert play(share.start(client.nodes), "stamp down down .") is OutcomeUnknown
    for ages in ([b"1", b"101.0"], [b"", b""]):
        play(share.start(client.nodes), "stamp S,new0,1,201,a,9,inf S,new1,1,201,a,6,inf .", sent=sent)
        assert (arguments(sent[-1])[-3:], client.lost_at) == ([b"0", *ages], 195)
    end: Any = client.board.end_delay().body
    play(end.start(client.nodes), "stamp S,new0,1,201,a,9,0 S,new1,1,201,a,6,0 . | state down down down", sent=sent)
    assert (arguments(sent[-4])[-3], client.lost_at) == (b"1", None)
