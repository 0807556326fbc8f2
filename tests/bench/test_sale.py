"""`python -m bench flash-sale` counts sales and waits, judges the bounded service, and fills its table."""

import math
import time
from pathlib import Path

import pytest

import holdfast
from bench.common import machine
from bench.common.parts import Origin
from bench.rush.sale import customers, page, plan, shop
from bench.rush.sale.customers import Order
from bench.rush.sale.plan import Record, Trial
from bench.rush.subjects import MAX_WAITERS
from tools import summary_tables

USUAL = Trial(sales_per_s=100, waits_s=[0.5], errors=0, oversold=0)


def record(bounded_at_twice: Trial) -> Record:
    trials = {(title, multiple): [USUAL] for title in plan.SHOPS for multiple in plan.MULTIPLES}
    return Record(100, trials | {(plan.BOUNDED, 2): [bounded_at_twice]})


def pairs(ours_at_twice: list[float], by_hand_at_twice: list[float]) -> Record:
    trials = {(title, multiple): [USUAL] * 3 for title in plan.PAIRED_SHOPS for multiple in plan.MULTIPLES}
    trials[plan.WITH_MAX_WAITERS, 2] = [USUAL._replace(sales_per_s=sales) for sales in ours_at_twice]
    trials[plan.BOUNDED, 2] = [USUAL._replace(sales_per_s=sales) for sales in by_hand_at_twice]
    return Record(100, trials)


def test_sales_count_when_they_are_answered_and_waits_when_they_were_due() -> None:
    orders = [
        Order(due=0, answered=0.5, response=b"HTTP/1.1 200 OK"),
        Order(due=0, answered=2, response=b"HTTP/1.1 200 OK"),
        Order(due=0, answered=2, response=b"HTTP/1.1 500 Internal Server Error"),
        Order(due=1, answered=2, response=b"HTTP/1.1 503 Service Unavailable"),
        Order(due=2, answered=4, response=b"HTTP/1.1 200 OK"),
        Order(due=2),
    ]
    trial = plan.count(orders, start=1, end=3, recorded=2)
    assert trial == Trial(sales_per_s=0.5, waits_s=[1, 2, math.inf], errors=1, oversold=1)


@pytest.mark.parametrize(
    ("trial", "missed"),
    [
        (USUAL._replace(sales_per_s=75), []),
        (USUAL._replace(sales_per_s=74), ["holdfast, bounded: sales at 2 ×"]),
        (USUAL._replace(oversold=1), ["holdfast: errors and oversold items"]),
    ],
)
def test_the_bounded_service_is_judged_at_each_load(trial: Trial, missed: list[str]) -> None:
    assert [aim.what for aim in page.judge(record(trial)) if not aim.holds] == missed


@pytest.mark.parametrize(
    ("ours", "by_hand", "is_kept"),
    [
        ([95, 10, 95], [100, 100, 100], True),  # one disturbed round
        ([94, 900, 94], [100, 100, 100], False),
        ([90, 180, 300], [100, 200, 50], False),  # the medians of the two shops would give 1.8
        ([100, 100, 100], [0, 0, 0], False),
    ],
)
def test_max_waiters_is_judged_by_the_median_of_pairs(ours: list[float], by_hand: list[float], is_kept: bool) -> None:
    missed = [aim.what for aim in page.judge_pairs(pairs(ours, by_hand)) if not aim.holds]
    assert missed == ([] if is_kept else ["holdfast with max_waiters: sales at 2 ×"])


def test_the_pairs_are_reported_with_their_range() -> None:
    report = page.report({page.PAIRS: pairs([90, 120, 50], [100, 100, 50])})
    assert "| holdfast, bounded | 1.00 (1.00–1.00) | 1.00 (0.90–1.20) | 1.00 (1.00–1.00) |" in report


def test_the_page_and_the_readme_show_the_record(measured: Path) -> None:
    trial = USUAL._replace(sales_per_s=80, waits_s=[0.1] * 98 + [math.inf] * 2)
    page.publish({page.PART: record(trial)}, Origin("make it", machine()))
    written = (measured / "rush.md").read_text()
    assert "| holdfast, bounded | 100 | 80 | 100 | 0.50 | unanswered | 0.50 | 0/0 |" in written
    assert "1.00, 0.80, 1.00 times" in written
    assert "`asyncio.Lock` | 80/s | 100/s |" in summary_tables.page("README.md")


@pytest.mark.slow
@pytest.mark.parametrize("title", [plan.BOUNDED, plan.WITH_MAX_WAITERS])
def test_a_shop_refuses_beyond_its_bound_and_sells_once_its_lock_is_free(redis_url: str, title: str) -> None:
    item = f"tea of {title}"  # the killed workers of another case may have left claims
    sale = shop.Sale(item, lock_url=redis_url, stock_url=redis_url)
    callers = shop.WORKERS * (MAX_WAITERS + 4)
    with shop.opened(plan.PAIRED_SHOPS[title], sale) as ports, customers.connected(ports, callers) as buyers:
        with holdfast.connect(redis_url) as client, client.lock(item):
            buyers.order_in_turn(callers, time.monotonic() + 0.2)
        assert {order.status for order in buyers.orders} <= {503, None}
        assert min(order.answered - order.due for order in buyers.orders) < shop.TIMEOUT_S  # refused, not timed out
        buyers.order_at_random(200, time.monotonic() + 0.3)
    assert 200 in {order.status for order in buyers.orders}
