"""Members of partitions on a document store that cannot renew all their claims within one timeout."""

from __future__ import annotations

import pytest

from simulator.simulation import run
from tests.support.saved_plans import saved_plan


@pytest.mark.slow
def test_partitions_keep_their_owner_if_a_whole_batch_of_renewals_times_out() -> None:
    outcome = run(saved_plan("balancing@documents", 317))
    assert [one.text for verdict in outcome.verdicts for one in verdict.violations] == []
