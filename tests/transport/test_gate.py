"""Who gets a turn at a shut gate."""

import threading

import pytest

from holdfast._transport import gate
from holdfast.errors import Unavailable


@pytest.fixture
def shut(monkeypatch: pytest.MonkeyPatch) -> gate.Gate:
    """A gate whose only turn a hasty attempt has taken."""
    monkeypatch.setattr(gate, "ATTEMPT_EVERY_S", 3600.0)
    shut = gate.Gate("no turn")
    shut.timed_out()
    shut.wait(0.001)
    with pytest.raises(Unavailable):
        shut.wait(0.001)
    return shut


def test_hasty_attempts_do_not_keep_a_renewal_from_a_slow_server(shut: gate.Gate) -> None:
    assert shut.wait(1.0) > 0


def test_after_one_early_turn_the_others_wait_for_an_answer(shut: gate.Gate) -> None:
    shut.wait(0.01)
    with pytest.raises(Unavailable):
        shut.wait(0.05)
    threading.Timer(0.05, shut.answered).start()
    shut.wait(60.0)
    assert not shut.is_shut
