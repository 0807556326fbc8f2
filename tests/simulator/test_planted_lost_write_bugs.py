"""The simulator finds a holder that stays stuck after the server has lost its write, but not its lease."""

from collections.abc import Callable

import pytest

from holdfast.core import cell
from holdfast.core.renewal.registry import ClaimRegistry
from holdfast.lab.servers.server import NotInstalled
from simulator.plan import Plan
from simulator.protocols import KINDS, plan_of
from simulator.simulation import run
from simulator.workloads.services import Program, Service, writer_of

type Plant = Callable[[pytest.MonkeyPatch], None]


def blames_a_second_open(patch: pytest.MonkeyPatch) -> None:
    shows_loss = cell._shows_loss
    patch.setattr(
        cell, "_shows_loss", lambda session, opening, reply: not reply.token and shows_loss(session, opening, reply)
    )


def takes_a_lost_open_for_a_drop(patch: pytest.MonkeyPatch) -> None:
    shows_loss = cell._shows_loss
    patch.setattr(
        cell, "_shows_loss", lambda session, opening, reply: reply.token and shows_loss(session, opening, reply)
    )


def keeps_the_claim_for_ever(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ClaimRegistry, "_release_keeper", lambda *_: None)


def failed_checks(plan: Plan) -> set[str]:
    return {verdict.name for verdict in run(plan).verdicts if verdict.violations}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plant", "protocol", "program", "check"),
    [
        # `partition_steps` recovers even with this bug, since `Share.run` replaces any lease that was refused.
        (blames_a_second_open, "services", Service.partition_tasks, "work resumes"),
        (blames_a_second_open, "services", Service.leader_with_cell, "promises"),
        (blames_a_second_open, "services", Service.leader_with_payload, "promises"),
        (blames_a_second_open, "services@redis", Service.partition_tasks, "work resumes"),
        (blames_a_second_open, "services@postgres", Service.partition_tasks, "work resumes"),
        (takes_a_lost_open_for_a_drop, "services", Service.leader_with_payload, "promises"),
        (keeps_the_claim_for_ever, "services", Service.long_lock, "work resumes"),
    ],
    ids=lambda value: getattr(value, "__name__", None),
)
def test_a_holder_that_does_not_recover_from_a_lost_write_is_found(
    plant: Plant, protocol: str, program: Program, check: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    try:
        KINDS[protocol].backend.require()
    except NotInstalled as missing:
        pytest.skip(str(missing))
    drawn = (plan_of(protocol, seed) for seed in range(1, 200))
    plans = (plan for plan in drawn if writer_of(plan).program is program and plan.has("rollback"))
    with monkeypatch.context() as patch:
        plant(patch)
        plan = next((plan for plan in plans if check in failed_checks(plan)), None)
    assert plan is not None
    assert failed_checks(plan) == set(), "without the bug, the same seed is fine"
