"""The bench counts the second holders and stale writes that happen, and no others."""

import contextlib
from pathlib import Path

import psycopg
import pytest

import holdfast
from bench.availability import page, safety, stock
from bench.availability.__main__ import BENCH
from bench.availability.contenders import SAFETY_CONTENDERS, Guard, Held
from bench.availability.service import running
from bench.availability.tally import Downtime, Step, second_holders
from bench.availability.worker import Kind, Notice
from bench.common import machine
from bench.common.pages import PLACE
from bench.common.parts import Origin, named
from holdfast.lab.servers import eventually
from tools import summary_tables

BY_TITLE = {contender.title: contender for contender in SAFETY_CONTENDERS}


@pytest.mark.parametrize(
    ("times", "count"),
    [([(2, 3), (0, 1), (1, 2)], 0), ([(1, 2), (3, 4), (0, 9)], 1), ([(0, 2), (1, 3), (4, 6), (5, 7)], 2)],
)
def test_each_step_that_others_join_counts_once(times: list[tuple[int, int]], count: int) -> None:
    assert second_holders([Step(*pair) for pair in times]) == count


@pytest.mark.parametrize(("guard", "stale"), [(Guard.NOTHING, 1), (Guard.TOKEN, 0), (Guard.OWN_TOKEN, 0)])
def test_a_late_write_is_counted_unless_a_token_refuses_it(guard: Guard, stale: int, tmp_path: Path) -> None:
    with stock.for_holder(Guard.NOTHING, Held(list), tmp_path) as audit:
        audit.create()
        with stock.for_holder(guard, Held(list, token=1), tmp_path) as former:
            version = former.read()
            with stock.for_holder(guard, Held(list, token=2), tmp_path) as later:
                later.write(later.read())
            with contextlib.suppress(holdfast.StaleToken):
                former.write(version)
        assert audit.stale_writes() == stale
        assert audit.read() == 1 + stale


@pytest.mark.live
def test_the_row_also_counts_in_postgresql(postgres_url: str) -> None:
    with psycopg.connect(postgres_url.partition("?")[0]) as database, database.transaction(force_rollback=True):
        row = stock.Stock(database)
        row.create()
        version = row.read()
        row.write(version)
        row.write(version)
        assert row.stale_writes() == 1


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.parametrize(
    ("title", "stale"),
    [
        ("Redis: holdfast", 0),
        ("Redis: holdfast, token unchecked", 1),
        ("PostgreSQL: advisory lock", 1),
        ("PostgreSQL: advisory lock, same connection", 0),
    ],
)
def test_a_holder_that_is_replaced_within_a_step_is_counted(title: str, stale: int) -> None:
    with running(BY_TITLE[title]) as service:
        holder, successor = service.workers[:2]
        service.request(Kind.JOB, [holder])
        holder.wait_for(Notice.HOLDING)
        with holder.paused():
            assert service.proxy is not None
            service.proxy.cut()
            if "holdfast" in title:  # its lock outlives the connection, so wait for the lease to end
                with holdfast.connect(service.server.url) as client, client.lock("stock", timeout_s=60):
                    pass
            number = service.request(Kind.LOCKING, [successor])
            eventually(lambda: number in service.answered_at)
        assert safety.counts(service) == (1, stale)


def test_safety_is_published_without_touching_the_other_figures(measured: Path) -> None:
    def places() -> dict[str, str]:
        return {place[2]: place[0] for place in PLACE.finditer((measured / "availability.md").read_text())}

    before = places()
    harms = dict.fromkeys(BY_TITLE, safety.Harm(3, 7, Downtime(0, 1, 2, is_back=True)))
    page.publish({"locks-safety-cut": harms}, Origin("command", "machine"))
    after = places()
    assert {name for name in after if after[name] != before[name]} == {"safety", "safety-seconds", "locks-safety-run"}
    assert "| ZooKeeper: kazoo | 3/7 |" in after["safety"]


def test_the_readme_compares_unfenced_writes_with_unfenced_ones_and_fenced_with_fenced(measured: Path) -> None:
    counts = {
        "Redis: holdfast, token unchecked": 1,
        "Redis: redis-py": 2,
        "Redis: holdfast": 3,
        "Redis: redis-py, own token": 4,
    }
    harms = {title: safety.Harm(0, counts.get(title, 9), Downtime(0, 0, 0, is_back=True)) for title in BY_TITLE}
    page.publish({"locks-safety-forgets": harms}, Origin("command", machine()))
    readme = summary_tables.page("README.md")
    assert "without / with fencing | redis-py / with hand-written tokens | 1 / 3 | 2 / 4 |" in readme
    assert summary_tables.SECOND_HOLDER["en"] not in readme


@pytest.mark.parametrize(("stale_writes", "cell"), [(0, "no service"), (1, "0/1")])
def test_a_service_that_stays_down_does_not_count_as_safe(stale_writes: int, cell: str) -> None:
    harms = dict.fromkeys(BY_TITLE, safety.Harm(0, stale_writes, Downtime(0, 1, 25, is_back=False)))
    assert f"| ZooKeeper: kazoo | {cell} |" in page.report({"locks-safety-forgets": harms})


def test_a_part_is_published_with_its_whole_section_and_no_other() -> None:
    section = BENCH.section_of("locks-safety-paused")
    in_section = [part for part in BENCH.parts if BENCH.section_of(part) == section]
    assert in_section == [f"locks-safety-{name}" for name in safety.FAULTS]
    assert set(map(BENCH.section_of, named(BENCH, ["locks"]))) == {"locks", "locks-safety"}
