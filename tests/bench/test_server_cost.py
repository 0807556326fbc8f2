"""The benchmark of what operations cost a server works on every engine."""

import pytest

from bench.locks.targets import of_server
from bench.server_cost.costs import BYTES, OPERATION, TIME, measure
from bench.server_cost.page import details, ratios
from bench.server_cost.servers import KINDS

pytestmark = pytest.mark.live


@pytest.mark.quick_on("sqlite")
@pytest.mark.parametrize("name", KINDS)
def test_each_operation_has_its_costs(name: str) -> None:
    costs = measure(name, rounds=1, count=5)
    assert all(costs[operation][TIME].ours[0] > 0 for operation in OPERATION)
    assert next(iter(costs.values()))[BYTES].ours[0] > 0  # a free lock is written to the log
    assert all(aim.reached is not None for aim in of_server(name, costs))
    assert all(f"\n| {operation} | " in details(costs) for operation in OPERATION)
    assert ratios({"the only server": costs}).startswith("| time, bytes | the only server |")
