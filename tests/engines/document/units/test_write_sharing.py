"""Whose turn it is among a client's updates, how long each waits, and which ride on another's write."""

import contextlib
import math
from typing import Any

import pytest

from holdfast.contract import LostRacesUnwritten
from holdfast.engines.document.steps import Call, Sleep, Steps, Wait
from holdfast.engines.document.write_sharing import STUCK_S, Update, WriteSharing
from holdfast.errors import Unavailable
from tests.support.document_rig import LOCK, START, Rig, has_rung


class Line:
    def __init__(self) -> None:
        self.rig = Rig()
        self.sharing = WriteSharing(self.rig.clock)
        self.runs: dict[Update[Any], Steps[Any]] = {}
        self.first = self.join()

    def update(self, patience_s: float = 0.0, **fields: Any) -> Update[Any]:
        update = Update(LOCK, lambda change, _: None, self.rig.until(8, patience_s), **fields)
        self.runs[update] = self.sharing.in_turn(update, self.rig.ask("read", "k"))
        return update

    def join(self, **fields: Any) -> Update[Any]:
        update = self.update(**fields)
        next(self.runs[update])
        return update


@pytest.mark.parametrize(
    ("expected_s", "is_failing", "patience_s", "rides", "waited_s", "error"),
    [
        (-5, False, 0, False, STUCK_S, None),
        (2, False, 0, False, 2 + STUCK_S, None),
        (99, False, 0, False, 4, LostRacesUnwritten),
        (99, False, 20, False, 16, LostRacesUnwritten),
        (99, True, 20, False, 4, Unavailable),
        (99, True, 20, True, 4, None),
    ],
)
def test_an_update_waits_until_the_first_is_stuck_or_half_a_timeout_is_left(
    expected_s: float, is_failing: bool, patience_s: float, rides: bool, waited_s: float, error: type[Exception] | None
) -> None:
    line = Line()
    line.first.until.expected_at = START + expected_s
    line.first.until.is_failing = is_failing
    with pytest.raises(Unavailable) if error else contextlib.nullcontext() as raised:
        line.rig.run(line.runs[line.update(patience_s, rides=rides)])
    assert (raised and raised.type) is error
    assert line.rig.now == START + waited_s
    assert line.rig.labels.count("Wait") == math.ceil(waited_s / 4)


def test_the_next_update_is_woken_when_the_first_ends_and_gets_its_own_time() -> None:
    line = Line()
    second, third, fourth = (line.join() for _ in range(3))
    line.runs[fourth].close()
    assert not has_rung(line.first.alarm)
    line.rig.now += 2
    line.rig.run(line.runs[line.first])
    assert (has_rung(second.alarm), has_rung(third.alarm)) == (True, False)
    assert isinstance(line.runs[second].send(True), Call)
    assert line.runs[third].send(True) == Wait(third.alarm, STUCK_S)


def test_only_waiting_riders_that_began_before_the_write_ride_on_it() -> None:
    line = Line()
    rider, done, gone_ahead = (line.join(rides=True) for _ in range(3))
    done.done = ("reply",)
    assert isinstance(line.runs[gone_ahead].send(False), Call)
    line.rig.now += 0.5
    line.join(rides=True)
    for _ in range(2):
        assert line.sharing.riders(line.first, START) == [rider]
        assert rider.carrier is line.first
    line.sharing.riders(gone_ahead, START)
    assert rider.carrier not in (None, line.first, gone_ahead)
    assert line.rig.run(line.runs[done], True) == "reply"
    assert line.rig.steps == []


@pytest.mark.parametrize(("may_wait", "labels"), [(True, ["Wait"]), (False, ["Wait", "Sleep"])])
def test_a_holders_release_ends_one_pause_of_the_first(may_wait: bool, labels: list[str]) -> None:
    line = Line()
    line.join(rides=True)
    assert not has_rung(line.first.hurry)
    line.join(rides=True, hands_over=True)
    assert has_rung(line.first.hurry)
    line.rig.on("Wait", may_wait)
    line.rig.run(line.first.back_off(Sleep(1)))
    assert line.rig.labels == labels
    assert not has_rung(line.first.hurry)
