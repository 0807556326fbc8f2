"""`python -m bench batched-sale` finds saturation, runs each subject, notices wrong stock, and fills its page."""

import asyncio
import threading
from collections import Counter
from pathlib import Path

import pytest
import redis

from bench.batched_sale import page, plan
from bench.batched_sale.__main__ import main
from bench.batched_sale.plan import Cell, Ramp
from bench.busy_lock import by_hand, crew
from bench.busy_lock import plan as busy_lock
from bench.busy_lock.crew import Round, Subject
from bench.busy_lock.job import Api, Setting
from bench.busy_lock.peers import AsyncPeer, Peer
from bench.busy_lock.plan import BATCHED, LOCK, Comparison
from bench.common import machine
from bench.common.parts import Origin
from bench.rush.tally import Refused
from tools import summary_tables


def selling(per_s: float, cpu_s: float = 1e-4) -> Round:
    return Round(sales_per_s=per_s, longest_s=0.5, in_a_row=2, cpu_s=cpu_s, has_tokens=True, faults=Counter())


def ramp_of(*rates: float) -> Ramp:
    """Raise the load on a subject with these rates. A step beyond them raises `IndexError`."""
    return plan.raise_load(lambda callers: selling(rates[plan.LOADS.index(callers)]))


def sale(batched: float, by_hand: float, commit_ms: float = 0.0) -> Cell:
    rates = {"redis-py": 100, LOCK: 90, "redis-py, batched by hand": by_hand, BATCHED: batched}
    comparison = Comparison("redis", "HTTP", {title: [selling(rate)] for title, rate in rates.items()})
    return Cell("http", comparison, commit_ms=commit_ms, callers=64, ramp=ramp_of(100, 200, 210, 190))


def lone(api: Api, batched: Round) -> Cell:
    return Cell(api, Comparison("redis", api, {LOCK: [selling(1000)], BATCHED: [batched]}))


@pytest.mark.parametrize(
    ("rates", "expected"),
    [
        ([100, 200, 210, 190], 64),
        ([100, 90, 300, 310, 320], 128),  # one disturbed step
        ([1, 2, 4, 8, 16, 32, 33], None),
        ([0] * 7, None),
    ],
)
def test_the_load_rises_until_two_doublings_gain_little(rates: list[float], expected: int | None) -> None:
    ramp = ramp_of(*rates)
    assert ramp.saturating == expected
    assert len(ramp.steps) == len(rates)


@pytest.mark.parametrize(
    ("part", "cell", "expected"),
    [
        ("sale", sale(400, 440), []),
        ("sale", sale(399, 450), ["≥ 4 × redis-py", "≥ 0.9 × redis-py, batched by hand"]),
        ("sale", sale(999, 999, commit_ms=2), ["≥ 10 × redis-py"]),
        ("sale", sale(400, 400)._replace(ramp=ramp_of(1, 2, 4, 8, 16, 32, 64)), ["saturates batching"]),
        ("lone", lone("threads", selling(700, cpu_s=1.5e-4)), []),
        ("lone", lone("asyncio", selling(700)), ["≤ 1.3 × lock"]),
        ("lone", lone("threads", selling(1000, cpu_s=1.7e-4)), ["≤ 1.6 × lock"]),
    ],
)
def test_each_aim_can_be_missed(part: str, cell: Cell, expected: list[str]) -> None:
    assert [aim.limit for aim in page.judge({f"{part}-redis": [cell]}) if not aim.holds] == expected


def test_the_page_gets_all_its_tables(measured: Path) -> None:
    results = {"sale-redis": [sale(400, 500)], "lone-redis": [lone("threads", selling(800, cpu_s=1.5e-4))]}
    page.publish(results, Origin("make it", machine()))
    text = (measured / "batched_sale.md").read_text("utf-8")
    assert "| Redis | 0 ms | 90 | 400 | 100 | 500 |" in summary_tables.page("docs/performance.md")
    assert "| Redis, HTTP | 100 | **200** | 210 | 190 | – |" in text
    assert "| holdfast, batched | 2 × 64 | 400 | 4.00 (4.00–4.00) | 0.80 (0.80–0.80) |" in text
    assert "| Redis, threads | 1,000 | 1,250 | 1.25 (1.25–1.25) | 100 | 150 | 1.50 (1.50–1.50) |" in text


def test_a_chosen_cell_is_not_published() -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["--callers", "8", "--publish"])


def test_a_task_that_timed_out_is_not_sold_to_by_hand() -> None:
    events = []

    async def scene() -> None:
        is_free = asyncio.Event()
        is_released = asyncio.Event()

        async def sell(token: None, orders: int) -> None:
            events.append(orders)

        async def release() -> None:
            is_released.set()

        batcher = by_hand.TaskBatcher(AsyncPeer(lambda left_s: is_free.wait(), release), sell, 0.01)
        with pytest.raises(Refused):
            await batcher.buy()
        is_free.set()
        await is_released.wait()

    asyncio.run(scene())
    assert events == []


def test_a_thread_that_timed_out_is_not_sold_to_by_hand() -> None:
    events = []
    is_free = threading.Event()
    is_released = threading.Event()
    batcher = by_hand.ThreadBatcher(Peer(is_free.wait, is_released.set), lambda _, orders: events.append(orders), 0.01)
    with pytest.raises(Refused):
        batcher.buy()
    is_free.set()
    assert is_released.wait(60)
    assert events == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("engine", "api"), [("redis", "http"), ("redis", "threads"), ("zookeeper", "asyncio"), ("zookeeper", "threads")]
)
def test_both_kinds_of_batch_sell_to_several_callers_at_once(
    request: pytest.FixtureRequest, redis_url: str, engine: str, api: Api
) -> None:
    lock_url = request.getfixturevalue(f"{engine}_url")
    setting = Setting(engine=engine, lock_url=lock_url, stock_url=redis_url, api=api, timeout_s=30)
    for title, subject in busy_lock.subjects(engine, ["by-hand", "batched"], busy_lock.Choice()).items():
        with crew.started(subject, setting) as running:
            running.wait_until_ready()
            running.set_commit(0.02)
            rounds = []
            while not any(one.batch_size > 1 for one in rounds):
                assert len(rounds) < 50, title
                rounds.append(running.call_in_loops(0.1, callers=8))
        assert not any(one.faults for one in rounds), title
        assert rounds[-1].has_tokens == (title == BATCHED)


@pytest.mark.slow
@pytest.mark.parametrize(("change", "fault"), [(-1, "oversold item"), (1, "sale without a buyer")])
def test_a_stock_that_differs_from_the_answers_is_a_fault(redis_url: str, change: int, fault: str) -> None:
    setting = Setting(engine="redis", lock_url=redis_url, stock_url=redis_url, api="asyncio", timeout_s=30)
    with (
        redis.Redis.from_url(redis_url) as stock,
        crew.started(Subject("batched", (busy_lock.OWN_SOURCE,)), setting) as running,
    ):
        running.wait_until_ready()
        stock.incrby(running.stock_key, change)
        assert running.call_in_loops(0.1).faults[fault] == 1


@pytest.mark.slow
@pytest.mark.usefixtures("redis_url")  # which skips the test if Redis is not installed
def test_one_cell_prints_its_ratios_beside_the_aims(capsys: pytest.CaptureFixture[str]) -> None:
    cell = ["--api", "asyncio", "--commit", "2", "--callers", "8", "--rounds", "1", "--seconds", "0.1"]
    assert main(["--part", "redis", *cell]) == 0
    printed = capsys.readouterr().out
    assert "| Redis, asyncio, 2 ms: holdfast, batched | ≥ 10 × redis-py |" in printed
    assert "| Redis, asyncio: a lone caller's CPU | ≤ 1.3 × lock |" in printed
