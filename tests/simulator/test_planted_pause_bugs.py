"""The simulator finds a pause that is needless, too long or too short. Without the bug, the seed passes."""

from collections.abc import Callable

import pytest

from holdfast.continuity import Continuity
from holdfast.core.renewal.losses import LossWatch
from simulator.backends.memory_lives import MemoryWithLives
from simulator.protocols import plan_of
from simulator.simulation import run
from tests.support.saved_plans import saved_plan

type Plant = Callable[[pytest.MonkeyPatch], None]


def a_harmless_restart_counts_as_a_loss(patch: pytest.MonkeyPatch) -> None:
    def restart(server: MemoryWithLives) -> None:
        server.life += 1

    patch.setattr(MemoryWithLives, "restart", restart)


def a_long_lease_waits_for_longer(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Continuity, "longest_delay_s", 18.0)


def each_client_counts_from_its_own_notice(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Continuity, "undated", lambda self: [])


def a_long_holder_never_looks(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LossWatch, "add", lambda self, claim_state: None)


def nobody_waits(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Continuity, "delay_of", lambda self, turnstile, ttl_s: (0.0, ""))


def failed_checks(seed: int) -> set[str]:
    verdicts = run(plan_of("pauses", seed)).verdicts
    return {f"{verdict.name}: {violation.kind}" for verdict in verdicts for violation in verdict.violations}


@pytest.mark.parametrize(
    ("plant", "check"),
    [
        (a_harmless_restart_counts_as_a_loss, "pauses: no loss"),
        (a_long_lease_waits_for_longer, "pauses: too long"),
        (each_client_counts_from_its_own_notice, "pauses: anew"),
        (a_long_holder_never_looks, "forgotten holders: two at once"),
        (nobody_waits, "forgotten holders: two at once"),
    ],
)
def test_a_planted_bug_is_found(plant: Plant, check: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        plant(patch)
        seed = next((seed for seed in range(1, 200) if check in failed_checks(seed)), None)
    assert seed is not None
    assert failed_checks(seed) == set()


def test_a_client_that_shares_two_losses_at_once_prolongs_no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    plan = saved_plan("pauses", 124)  # h2 notices the first loss in a refused try, which starts no background work
    assert run(plan).violations == []

    monkeypatch.setattr(Continuity, "undated_after", lambda self, loss: [])
    (found,) = run(plan).violations
    assert "was withheld from h0" in found
