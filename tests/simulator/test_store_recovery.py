"""A store whose nodes have queues comes back after a trigger. A planted bug shows that a run can fail."""

import pytest

from holdfast.store.transport.round_progress import RoundProgress
from simulator.recovery.store import draw, failures


@pytest.mark.parametrize("seed", range(1, 11))
def test_a_store_comes_back(seed: int) -> None:
    assert not failures(draw(seed)), f"replay: python -m simulator.recovery.store {seed} {seed}"


@pytest.mark.slow
def test_a_store_that_repeats_slow_requests_does_not_come_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RoundProgress, "overtime", lambda progress: None)
    (failure,) = failures(draw(6))
    assert "it comes back: VIOLATED" in failure
