"""The flash sale that the bench of fleets measures."""

import pytest

from bench.fleet import sale_buckets

pytestmark = [pytest.mark.live, pytest.mark.slow]


def test_a_flash_sale_never_oversells_and_loses_no_order_though_workers_are_killed(url: str) -> None:
    found = sale_buckets.run(url, orders=5000, stock=4500, workers=4, at_once=2, kill_every_s=0.7, most_kills=3)
    assert (found["orders"], found["served"], found["wrong"]) == (5000, 4500, [])
    assert found["kills"] > 0
