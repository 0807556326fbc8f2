"""The benchmark of scale measures its costs, and derives the table of bench/results/choosing.md from them."""

import pytest

from bench.scale import page, runs
from bench.scale.costs import Costs, measure
from bench.scale.model import Limit, capacity, members

COSTS = Costs(
    acquisition_s=1 / 512, renewal_s=1 / 1024, batched_renewal_s=1 / 8192, lock_bytes=1e6, client_bytes=0, connections=2
)


def test_the_scarcest_resource_sets_each_limit() -> None:
    assert capacity("postgres", COSTS) == (Limit(50, "connections"), Limit(8000, "memory"), Limit(512, "processor"))
    assert capacity("etcd", COSTS).clients == Limit(5120, "processor")
    assert capacity("s3", COSTS).held_locks == Limit(40960, "write quota")


def test_members_are_limited_by_the_square_of_their_number_or_as_clients() -> None:
    costs = COSTS._replace(listed_member_s=2 / 600**2)
    assert [members(name, costs) for name in ("redis", "zookeeper", "postgres")] == pytest.approx(
        [600, 600 / 2**0.5, 50]
    )
    assert members("s3", COSTS) is None


def test_the_page_has_a_row_for_each_engine_and_only_its_figures_are_replaced() -> None:
    before = page.PAGE.read_text()
    after = page.written(before, "table: scale", page.capacities(dict.fromkeys(page.TITLES, COSTS)))
    after = page.written(after, "shares", page.shares({1: 1.0, 2: 0.5}, 0.4))
    assert "| PostgreSQL | connections, memory, processor | 50 | 8,000 | 510 |" in after
    changed = [old for old, new in zip(before.splitlines(), after.splitlines(), strict=True) if old != new]
    assert len(changed) == len(page.TITLES) + 1


@pytest.mark.live
@pytest.mark.slow
def test_redis_has_each_cost() -> None:
    costs = measure("redis", rounds=1, round_s=0.01)
    assert min(costs[:4]) > 0
    assert "| Redis | " in page.details({"redis": costs})


@pytest.mark.live
@pytest.mark.slow
def test_a_ring_shares_the_work_between_servers() -> None:
    assert 0.5 <= runs.busiest_on_ring(2, locks=500) < 0.9
