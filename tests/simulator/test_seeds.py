"""The seeds that CI runs for each push. They are tests, so that `make mutants` can tell which of them reach a line."""

import gc

import pytest

from holdfast.lab.servers.server import NotInstalled
from simulator.protocols import KINDS, PROTOCOLS, plan_of
from simulator.simulation import run
from simulator.story import story
from tests.support.saved_plans import saved_plan

MODELS = ("memory", "store")
"""The engines that are quick enough for 50 seeds of each workload. The others get 5."""

LONG = {
    "store-progress": 15,
    "store-hours": 15,
    "store-days": 15,
    "store-fills": 15,
    "store-edits": 15,
    "rush": 25,
    "batches": 25,
}
"""The seeds of workloads with long runs. Twelve reach each chore of a store, by command and in the background."""

BATCH = 5

BATCHES = [
    pytest.param(protocol, first, id=f"{engine}-{KINDS[protocol].workload.protocol}-{first}")
    for protocol in PROTOCOLS
    for engine in [KINDS[protocol].backend.name]
    for first in range(1, 1 + LONG.get(protocol, 50 if engine in MODELS else 5), BATCH)
]


@pytest.mark.parametrize(("protocol", "first"), BATCHES)
def test_no_seed_breaks_a_guarantee(protocol: str, first: int) -> None:
    try:
        KINDS[protocol].backend.require()
    except NotInstalled as missing:
        pytest.skip(str(missing))
    for seed in range(first, first + BATCH):
        outcome = run(plan_of(protocol, seed))
        if not outcome.ok:
            pytest.fail(story(outcome), pytrace=False)
    gc.collect()  # a run leaves its cycles behind, and may not collect them while the next one runs


def test_a_late_retry_with_a_short_timeout_gets_its_write_through_a_slow_store() -> None:
    assert run(saved_plan("rwlock@documents", 9500006)).violations == []


def test_a_weight_that_is_stored_just_before_its_member_expires_is_restored() -> None:
    plan = saved_plan("balancing@postgres", 700449)
    try:
        KINDS[plan.protocol].backend.require()
    except NotInstalled as missing:
        pytest.skip(str(missing))
    assert run(plan).violations == []


def test_a_restarted_member_that_is_paused_after_a_look_gets_its_name() -> None:
    plan = saved_plan("balancing@redis", 896425)
    try:
        KINDS[plan.protocol].backend.require()
    except NotInstalled as missing:
        pytest.skip(str(missing))
    assert run(plan).violations == []
