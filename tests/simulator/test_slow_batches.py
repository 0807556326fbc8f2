"""Members of partitions on a document store that cannot renew all their claims within one timeout."""

import pytest

from simulator.simulation import run
from simulator.workloads.partitions import REQUESTS_AT_ONCE, Partitions
from tests.support.saved_plans import saved_plan


@pytest.mark.slow
def test_partitions_keep_their_owner_if_a_whole_batch_of_renewals_times_out() -> None:
    outcome = run(saved_plan("balancing@documents", 317))
    assert [one.text for verdict in outcome.verdicts for one in verdict.violations] == []


def test_no_seed_draws_renewals_that_take_longer_than_their_period() -> None:
    plan = saved_plan("partitions@documents", 9140001)  # eleven requests in a row, of about 0.04 s each
    assert dict(plan.constants)[REQUESTS_AT_ONCE] == 1
    fitted = Partitions.fitted(plan)
    assert REQUESTS_AT_ONCE not in dict(fitted.constants)
    assert run(fitted).violations == []

    longer_leases = plan.but(ttl_s=3.0)
    assert Partitions.fitted(longer_leases) == longer_leases
