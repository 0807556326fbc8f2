"""Batches of two clients sell from a fenced cell, on every shared engine."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast.lab.servers import eventually
from tests.support.engines import DOCUMENT_STORES, SHARED

pytestmark = pytest.mark.live

BUYERS = 6
STOCK = 9


class SoldOut(Exception):
    pass


@pytest.mark.quick_on("redis")
@pytest.mark.parametrize("engine", [*SHARED, *DOCUMENT_STORES])
def test_batches_sell_each_unit_of_a_fenced_cell_once(request: pytest.FixtureRequest, engine: str) -> None:
    url = str(request.getfixturevalue(f"{engine}_url"))
    sizes = []

    def sell(lease, orders, hf):
        sizes.append(len(orders))
        cell = hf.cell("sold").open(lease)
        sold = int(cell.value or 0)
        cell.put(b"%d" % min(STOCK, sold + len(orders)))
        return [unit if unit < STOCK else SoldOut() for unit in range(sold, sold + len(orders))]

    def waiting(hf):
        return sum(len(local_queue.callers) for local_queue in [*hf.session.local_queues.values()])

    with (
        ThreadPoolExecutor(2 * BUYERS) as pool,
        holdfast.connect(url, patience_s=60) as first,
        holdfast.connect(url, patience_s=60) as second,
        holdfast.connect(url, patience_s=60) as holder,
    ):
        with holder.lock("stock"):
            orders = [pool.submit(hf.batched("stock").call, sell, "order", hf) for hf in (first, second) * BUYERS]
            eventually(lambda: waiting(first) == waiting(second) == BUYERS, 60, "the buyers did not come to wait")
        units = [order.result() for order in orders if not isinstance(order.exception(120), SoldOut)]
        assert sorted(units) == [*range(STOCK)]
        assert sizes == [BUYERS, BUYERS]
        assert first.cell("sold").read().value == b"%d" % STOCK
