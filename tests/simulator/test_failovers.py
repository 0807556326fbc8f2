"""Clients with ``wait_replicas=strict`` are safe in failovers under Sentinel, and do not wait after a plain one."""

import pytest

from simulator.failovers.drawing import draw
from simulator.failovers.run import run

SEEDS = [*range(1, 6), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(6, 21))]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_failover_is_safe(seed: int) -> None:
    assert not run(draw(seed)).failures, f"replay: python -m simulator.failovers --seeds {seed}"


def test_old_and_new_clients_are_served_at_once_after_two_plain_failovers() -> None:
    scene = draw(5)
    assert [failover.is_plain for failover in scene.failovers] == [True, True]
    verdicts = {verdict.name: verdict for verdict in run(scene).verdicts}
    assert verdicts["service"].ok
    assert verdicts["service"].checked == 4


def test_a_seed_repeats_exactly() -> None:
    assert run(draw(4)).events == run(draw(4)).events
