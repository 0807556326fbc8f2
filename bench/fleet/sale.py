"""Benchmark `sale_buckets`, a simulated shop that gets more orders than it has stock.

One of the shop's worker processes is killed every second. The benchmark counts orders and errors.
"""

from typing import NamedTuple

from . import sale_buckets

ORDERS, WORKERS, AT_ONCE, KILL_EVERY_S = 200_000, 10, 20, 1.0


class Sale(NamedTuple):
    """The results of a simulated flash sale: orders and errors."""

    orders: int
    served: int
    stock: int
    kills: int
    seconds: float
    wrong: list[str]


def measure(url: str, orders: int = ORDERS, workers: int = WORKERS) -> Sale:
    """Run the sale with stock for only 80% of the orders, and return the results."""
    stock = orders * 4 // 5
    found = sale_buckets.run(url, orders, stock, workers, AT_ONCE, KILL_EVERY_S)
    return Sale(found["orders"], found["served"], stock, found["kills"], found["seconds"], found["wrong"])
