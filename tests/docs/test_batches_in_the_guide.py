"""The batch in the guide to waiting sells out exactly."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from tests.support.bursts import without_timeouts
from tests.support.pages import ROOT, blocks

pytestmark = pytest.mark.live


def test_a_burst_of_many_times_the_threads_gets_exactly_the_stock(redis_url):
    (program,) = [block.text for block in blocks(ROOT / "docs/waiting.md") if "@hf.batched" in block.text]
    with holdfast.connect(redis_url) as hf, ThreadPoolExecutor(30) as pool:
        page = {"hf": hf}
        exec(without_timeouts(program), page)
        orders = {buyer: pool.submit(page["sell"], buyer, "coffee") for buyer in range(240)}
        refused = [buyer for buyer, order in orders.items() if isinstance(order.exception(), page["SoldOut"])]
        assert len(refused) == 140
        assert all(order.result() == f"coffee for {buyer}" for buyer, order in orders.items() if buyer not in refused)
        assert hf.cell("stock:coffee").read().value == b"0"
