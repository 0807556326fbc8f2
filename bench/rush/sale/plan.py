"""Offer each load to each shop, and count what becomes of the orders."""

import contextlib
import math
import resource
import secrets
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import redis

from ...common import in_turns
from ...common.parts import say
from ..engines import ENGINES
from ..load import FEW
from ..subjects import MAX_WAITERS
from . import customers
from .customers import Order
from .shop import MOST_CONNECTIONS, Sale, Shop, opened

MUTEX = "redis-py behind a mutex"
HOLDFAST = "holdfast"
BOUNDED = "holdfast, bounded"
WITH_MAX_WAITERS = "holdfast with max_waiters"
BOUNDED_MUTEX = "redis-py behind a mutex, bounded"
SHOPS = {
    "redis-py": Shop("redis-py"),
    MUTEX: Shop("redis-py behind a mutex"),
    HOLDFAST: Shop("lock"),
    BOUNDED_MUTEX: Shop("redis-py behind a mutex", MAX_WAITERS),
    "advisory lock, bounded": Shop("advisory lock behind a pool", MAX_WAITERS, "postgres"),
    BOUNDED: Shop("lock", MAX_WAITERS),
    "holdfast for production, bounded": Shop("lock for production", MAX_WAITERS),
}
PAIRED_SHOPS = {
    BOUNDED: SHOPS[BOUNDED],
    WITH_MAX_WAITERS: Shop("lock with max_waiters"),
    BOUNDED_MUTEX: SHOPS[BOUNDED_MUTEX],
}
"""Noise could hide the differences between these shops, so they get more rounds, and are compared within each."""
MULTIPLES = (1, 2, 3)
ROUNDS = 2
PAIRED_ROUNDS = 6
FIRST_ORDERS_S = 0.3
"""Calm orders come first, so that the shop has its connections and imports when the spike begins."""
WARM_UP_S = 2.0
MEASURED_S = 2.0
POOL_S = 3.0
"""The pool has a connection for each order of so many seconds."""
OPEN_FILES = MOST_CONNECTIONS + 4000
"""Besides the orders' connections, redis-py has one for each of a worker's waiters."""

type Urls = Mapping[str, str]
"""The URL of each engine's server."""


class Trial(NamedTuple):
    """What became of the orders to one shop. Errors and oversold items include the warm-up."""

    sales_per_s: float
    waits_s: list[float]
    """The time from when each order was due until its answer, or infinity."""
    errors: int
    oversold: int


class Record(NamedTuple):
    """The trials of a run, by the shop's title and the multiple of the calm rate."""

    calm_per_s: float
    trials: Mapping[tuple[str, int], Sequence[Trial]]

    def sales_per_s(self, title: str, multiple: int) -> float:
        return statistics.fmean(trial.sales_per_s for trial in self.trials[title, multiple])

    def ratios(self, title: str, other: str, multiple: int) -> list[float]:
        """Return a shop's sales divided by the other's, for each round in which the other sold anything."""
        pairs = zip(self.trials[title, multiple], self.trials[other, multiple], strict=True)
        return [ours.sales_per_s / theirs.sales_per_s for ours, theirs in pairs if theirs.sales_per_s]

    def p99_s(self, title: str, multiple: int) -> float:
        waits_s = sorted(wait_s for trial in self.trials[title, multiple] for wait_s in trial.waits_s)
        return waits_s[math.ceil(0.99 * len(waits_s)) - 1]


def count(orders: Sequence[Order], start: float, end: float, recorded: int) -> Trial:
    """Count the sales that were answered from ``start`` to ``end``, and the waits of the orders that were due then.

    ``recorded`` is the shop's own count of all its sales.
    """
    sales = [order for order in orders if order.status == 200]
    return Trial(
        sales_per_s=sum(start <= order.answered < end for order in sales) / (end - start),
        waits_s=[order.answered - order.due for order in orders if start <= order.due < end],
        errors=sum(order.status not in (200, 503, None) for order in orders),
        oversold=max(0, len(sales) - recorded),
    )


def allow_connections() -> None:
    """Raise the limit of open files, for this process and those that it starts."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(OPEN_FILES, hard)), hard))


def offer(ports: Sequence[int], per_s: float | None, measured_s: float, recorded: Callable[[], int]) -> Trial:
    """Offer a rate of orders to a shop's workers. With None, a few customers order as fast as they are served.

    ``recorded`` returns the shop's own count of its sales.
    """
    connections = FEW if per_s is None else min(MOST_CONNECTIONS, FEW + round(per_s * POOL_S))
    with customers.connected(ports, connections) as buyers:
        buyers.order_in_turn(FEW, time.monotonic() + FIRST_ORDERS_S)
        start = time.monotonic() + WARM_UP_S
        end = start + measured_s
        if per_s is None:
            buyers.order_in_turn(FEW, end)
        else:
            buyers.order_at_random(per_s, end)
        return count(buyers.orders, start, end, recorded())


def measure(shop: Shop, urls: Urls, per_s: float | None) -> Trial:
    """Start new workers, and `offer` them a rate of orders."""
    sale = Sale(f"item-{secrets.token_hex(4)}", lock_url=urls[shop.engine], stock_url=urls["redis"])
    with (
        # This connects at once, before a shop's waiters can take all of Redis's connections.
        redis.Redis.from_url(sale.stock_url, single_connection_client=True) as stock,
        opened(shop, sale) as ports,
    ):
        return offer(ports, per_s, MEASURED_S, lambda: int(stock.get(sale.key) or 0))


@contextlib.contextmanager
def _servers() -> Iterator[Urls]:
    with ENGINES["redis"].serve() as redis_url, ENGINES["postgres"].serve() as postgres_url:
        yield {"redis": redis_url, "postgres": postgres_url}


def run(shops: Mapping[str, Shop], rounds: int) -> Record:
    trials = defaultdict[tuple[str, int], list[Trial]](list)
    with _servers() as urls:
        # All loads follow from this rate, so one disturbed trial must not set it.
        calm_per_s = statistics.median(measure(SHOPS[HOLDFAST], urls, None).sales_per_s for _ in range(3))
        say(f"  the calm rate is {calm_per_s:,.0f}/s")
        for round_number in range(rounds):
            for multiple in MULTIPLES:
                for title, shop in in_turns(shops, round_number):
                    trial = measure(shop, urls, multiple * calm_per_s)
                    say(f"  {title}, {multiple} ×: {trial.sales_per_s:,.0f}/s")
                    trials[title, multiple].append(trial)
    return Record(calm_per_s, dict(trials))
