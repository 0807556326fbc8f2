"""Clients of a ZooKeeper agree on when a loss was noticed, and on an operator's end of the pause."""

from typing import Any

import pytest

from holdfast.continuity import Continuity
from holdfast.core.recovery import ENDED_KEPT_S
from holdfast.engines.zookeeper.losses import ZooKeeperLossBoard
from holdfast.engines.zookeeper.requests import NoAuthError
from holdfast.errors import Misuse, Unavailable
from tests.support.zookeeper_rig import BROKEN, Keeper, ZooKeeper


class Reporter(Keeper):
    def __init__(self, server: ZooKeeper) -> None:
        super().__init__(server)
        self.continuity = Continuity(lambda: server.now)
        self.board = ZooKeeperLossBoard(self.continuity)

    def send(self, request: Any) -> None:
        self.run(request.body(self))

    def share(self) -> float:
        """Return when the loss was that this client then waits for, or 0."""
        self.send(self.board.share())
        pause = self.continuity.recovery_delay()
        return round(self.server.now + pause.left_s - self.continuity.longest_delay_s, 3) if pause else 0

    def notice(self, life: str = "new", heard_at: float = 0.0) -> float:
        self.continuity.heard_at = heard_at
        self.continuity.lost("it was restored", life=life)
        return self.share()

    def delay_clock(self) -> None:
        self.after("SetData", lambda: setattr(self.server, "now", self.server.now + 1))


@pytest.mark.parametrize(("life", "heard_at", "lost_at"), [("new", 100, 100), ("new", 101, 105), ("newer", 99, 105)])
def test_a_loss_counts_from_its_first_notice(me: Keeper, life: str, heard_at: float, lost_at: float) -> None:
    first, second, bystander = (Reporter(me.server) for _ in range(3))
    assert first.notice() == 100
    me.server.now = 105
    assert second.notice(life, heard_at) == lost_at
    assert not second.continuity.undated()
    for writes in (1, 0):
        assert bystander.share() == lost_at
        assert bystander.sent.count("SetData") == writes


@pytest.mark.parametrize(("is_posted", "lost_at"), [(True, 102), (False, 105)])
def test_only_the_later_of_two_losses_is_posted(me: Keeper, is_posted: bool, lost_at: float) -> None:
    first, second, bystander = (Reporter(me.server) for _ in range(3))
    second.continuity.lost("it was restored", life="older")
    me.server.now = 102
    if is_posted:
        first.notice()
    me.server.now = 105
    assert second.notice(heard_at=100) == lost_at
    assert not second.continuity.undated()
    assert bystander.share() == lost_at


@pytest.mark.parametrize(
    ("after_s", "heard_at", "is_ended"),
    [(5, 100, True), (5, 100.5, False), (ENDED_KEPT_S - 1, 0, True), (ENDED_KEPT_S, 0, False)],
)
def test_an_operator_ends_the_losses_that_may_have_been_before(
    me: Keeper, after_s: float, heard_at: float, is_ended: bool
) -> None:
    operator, client = (Reporter(me.server) for _ in range(2))
    operator.notice()
    operator.send(operator.board.end_delay())
    me.server.now += after_s
    client.delay_clock()
    assert (client.notice("newer", heard_at) == 0) == is_ended
    assert (operator.share() == 0) == is_ended


def test_a_client_that_may_only_read_keeps_its_own_pause_and_cannot_end_one(me: Keeper) -> None:
    client = Reporter(me.server)
    client.on("SetData", NoAuthError(), NoAuthError())
    assert client.notice() == 100
    with pytest.raises(Misuse):
        client.send(client.board.end_delay())
    client.on("Sync", BROKEN)
    with pytest.raises(Unavailable):
        client.share()
