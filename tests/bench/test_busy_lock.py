"""`python -m bench busy-lock` runs each subject, fails on a fault, compares within rounds, and fills its page."""

from collections import Counter
from pathlib import Path

import pytest

import holdfast
from bench.busy_lock import crew, page, plan
from bench.busy_lock.__main__ import BENCH, main
from bench.busy_lock.crew import Round, Subject
from bench.busy_lock.job import Api, Setting
from bench.busy_lock.plan import LIMIT, LOCK, STICKY, Choice, Comparison
from bench.common.parts import Origin
from tools import summary_tables

USUAL = Round(sales_per_s=100, longest_s=0.5, in_a_row=2, cpu_s=1e-4, has_tokens=True, faults=Counter())
ONE_CELL = ["--part", "contention-redis", "--delay", "0", "--callers", "4", "--rounds", "1", "--seconds", "0.1"]

WITH_ONE_TOKEN = f"""
import contextlib, pathlib, types

__path__ = {holdfast.__path__!r}
__file__ = {holdfast.__file__!r}
exec(pathlib.Path(__file__).read_text("utf-8"))
from holdfast import connect as real_connect

@contextlib.contextmanager
def connect(url):
    @contextlib.contextmanager
    def lock(name, **options):
        with client.lock(name, **options):
            yield types.SimpleNamespace(token=1)

    with real_connect(url) as client:
        yield types.SimpleNamespace(lock=lock)
"""
"""The package holdfast, except that all holders get the same token."""


def selling(*rates: float) -> list[Round]:
    return [USUAL._replace(sales_per_s=rate) for rate in rates]


def missed(part: str, comparison: Comparison) -> list[str]:
    return [aim.limit for aim in page.judge({part: [comparison]}) if not aim.holds]


@pytest.mark.parametrize(
    ("ours", "limit", "expected"),
    [
        ([85, 10, 85], [100, 100, 100], []),  # one disturbed round
        ([80, 160, 300], [100, 200, 50], ["≥ 0.85 × limit"]),  # the medians of the two would give 1.6
        ([100, 100, 100], [0, 0, 0], ["≥ 0.85 × limit"]),
    ],
)
def test_contention_is_judged_by_the_median_of_pairs(
    ours: list[float], limit: list[float], expected: list[str]
) -> None:
    rounds = {LOCK: selling(*ours), LIMIT: selling(*limit)}
    assert missed("contention-redis", Comparison("redis", "far", rounds, delay_ms=0.5)) == expected


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, []),
        ({"sales_per_s": 799}, ["≥ 8 × redis-py"]),
        ({"has_tokens": False}, ["yes"]),
        ({"longest_s": 0.5}, ["< 500"]),
    ],
)
def test_a_sticky_lock_needs_its_rate_its_tokens_and_a_shorter_wait(change: dict, expected: list[str]) -> None:
    sticky = USUAL._replace(sales_per_s=800, longest_s=0.2)._replace(**change)
    assert missed("loop-redis", Comparison("redis", "loop", {"redis-py": [USUAL], STICKY: [sticky]})) == expected


def test_the_page_has_a_table_for_each_part(measured: Path) -> None:
    comparison = Comparison("redis", "near", {"redis-py": selling(100, 200), LOCK: selling(150, 500)})
    page.publish({part: [comparison] for part in BENCH.parts}, Origin("make it", "this machine"))
    row = "| near | holdfast | 325 | 2.00 (1.50–2.50) | 500 | 2 | 100 | yes | 0 |"
    assert (measured / "busy_lock.md").read_text().count(row) == len(BENCH.parts)


def test_the_readme_quotes_the_summary_with_a_delay_and_names_its_python(measured: Path) -> None:
    def on_redis(condition: str, sales_per_s: int) -> Comparison:
        rounds = {"redis-py": selling(100), LOCK: selling(sales_per_s), STICKY: selling(2 * sales_per_s)}
        return Comparison("redis", condition, rounds)

    origin = Origin("make it", "Python 3.99.1, Linux x86_64, 8 cores of Z80, 2030-01-02")
    page.publish({"summary": [on_redis("Redis, 0 ms", 400), on_redis("Redis, 0.5 ms", 150)]}, origin)
    readme = summary_tables.page("README.md")
    assert "(longest wait) | redis-py | 150/s (500 ms) | 100/s (500 ms) |" in readme
    assert "`sticky=True` | redis-py | 300/s (500 ms) | 100/s (500 ms) |" in readme
    assert ", 3.99." in readme
    performance = summary_tables.page("docs/performance.md")
    assert "| Redis, loopback | 400/s (500 ms) | 800/s (500 ms) | 100/s (500 ms) |" in performance
    assert "| busy locks | Python 3.99.1, 8 cores of Z80 |" in performance


@pytest.mark.parametrize("words", [["--tree", "old=no-such-folder"], ["--mixed"], ["--rounds", "1", "--publish"]])
def test_options_that_would_give_misleading_figures_are_refused(words: list[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(words)


@pytest.mark.slow
@pytest.mark.parametrize("api", ["threads", "asyncio"])
@pytest.mark.parametrize("engine", ["redis", "zookeeper", "postgres"])
def test_each_subject_sells_without_a_fault(
    request: pytest.FixtureRequest, redis_url: str, engine: str, api: Api
) -> None:
    lock_url = request.getfixturevalue(f"{engine}_url")
    setting = Setting(engine=engine, lock_url=lock_url, stock_url=redis_url, api=api, callers=2, timeout_s=30)
    for title, subject in plan.subjects(engine, ["peer", "lock", "sticky", "limit"], Choice()).items():
        with crew.started(subject, setting) as running:
            running.wait_until_ready()
            while not (measured := running.call_in_loops(0.1)).sales_per_s:
                assert not measured.faults, title
        assert not measured.faults, title
        if subject.kind != "sticky":
            assert measured.has_tokens == (subject.kind == "lock"), title


@pytest.mark.slow
def test_a_shop_sells_over_http(redis_url: str) -> None:
    setting = Setting(engine="redis", lock_url=redis_url, stock_url=redis_url, api="http")
    with crew.started(Subject("lock", (plan.OWN_SOURCE,)), setting) as running:
        measured = running.take_orders(50, 0.2)
    assert measured.has_tokens
    assert not measured.faults


@pytest.mark.usefixtures("redis_url")  # which skips the test if Redis is not installed
def test_second_holders_and_missing_sales_fail_the_run(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*ONE_CELL, "--api", "asyncio", "--subject", "none"]) == 1
    printed = capsys.readouterr().err
    assert "× second holder" in printed
    assert "× missing sale" in printed


@pytest.mark.slow
@pytest.mark.usefixtures("redis_url")
def test_a_tree_whose_tokens_do_not_rise_fails_the_run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "holdfast").mkdir()
    (tmp_path / "holdfast" / "__init__.py").write_text(WITH_ONE_TOKEN, "utf-8")
    assert main([*ONE_CELL, "--api", "threads", "--subject", "lock", "--tree", f"broken={tmp_path}", "--mixed"]) == 1
    rows = [line.split(" | ") for line in capsys.readouterr().err.splitlines() if "| holdfast" in line]
    faulty = {row[1]: "token that did not rise" in row[-1] for row in rows}
    assert faulty == {"holdfast": False, "holdfast (broken)": True, "holdfast (mixed with broken)": True}
