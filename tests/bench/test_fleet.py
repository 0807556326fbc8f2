"""The fleet benchmark works: its members use what is measured, and its page shows the results of a storm."""

from pathlib import Path

import pytest

from bench.common import pages
from bench.common.parts import Origin
from bench.fleet import elections, page, sharing, storm
from bench.fleet.engines import ENGINES

pytestmark = pytest.mark.live


@pytest.mark.slow
def test_what_is_measured_of_a_fleet_makes_a_page(measured: Path) -> None:
    engine = ENGINES["sqlite"]
    with engine.serve() as url:
        election = elections.measure(engine, url, members=2, kills=1, resignations=1)
    with engine.serve() as url:
        one = sharing.measure(engine, url, "owner", members=2, count=10, ttl_s=6.0)
    assert (one.start.load, one.joined.load) == (1.0, 1.0)
    assert one.killed.moved == one.killed.least == 5
    assert one.joined.moved == one.joined.least == 5
    assert [change.twice for change in one] == [0, 0, 0]
    found = page.Found({"sqlite": election}, {"sqlite": {"owner": [one]}}, {}, {})
    assert "| SQLite: partitions: one joins, moves | ≤ 1.1 × the least | 1.00 | holds |" in page.report(found)
    pages.write("fleet", page.blocks(found, Origin("make it", "this machine")))
    written = (measured / "fleet.md").read_text()
    assert "| 5 | 0 |" in written.partition("| SQLite, holdfast |")[2]
    assert "Leaders killed: 1." in written


@pytest.mark.slow
@pytest.mark.timeout(240)
@pytest.mark.parametrize("name", ["redis", "sqlite"])
def test_no_two_own_one_thing_at_once_in_a_minute_of_storm(name: str) -> None:
    found = storm.measure(name, minutes=1, members=6)
    assert found.outcome.faults.total() > 10
    assert found.gaps_s["partitions"]
    assert found.gaps_s["election"]
    assert found.wrong == [0, 0, 0], found
    assert found.outcome.ok, str([one.verdict.violations for one in found.outcome.judged if one.promised])
    shown = page.Found({}, {}, {}, {name: found})
    assert "checkpoints lost or stale | 0, 0, 0 | 0, 0, 0 | holds |" in page.report(shown)
    assert "without an owner: a partition" in page.report(shown)
