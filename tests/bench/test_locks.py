"""The benchmarks work: every installed library acquires and releases its lock, and the results make a page."""

import gc
from pathlib import Path

import pytest

from bench.common import pages, shipped
from bench.common.parts import Origin
from bench.locks import new_names, targets
from bench.locks import page as lock_page
from bench.locks.report import Found, section
from bench.locks.workloads import Effort, available, contests, pairs, round_trips
from bench.peers import ENGINES, Engine, engine

pytestmark = [pytest.mark.live]

TINY = Effort(pair_rounds=1, pairs=10, rounds=1, seconds=0.2, counting_s=0.2, contests=((3, 0.0),), queue_contests=())
FSYNC = {"postgres": "fsync = off", "postgres_disk": "fsync = on", "mysql": "commit = 0", "mysql_disk": "commit = 1"}


def in_python(of: Engine, *names: str) -> Engine:
    """Some peers, or all but those whose jars would have to be fetched."""
    chosen = [peer for peer in of.peers if peer.api != "java" and (peer.name in names or not names)]
    return of._replace(peers=tuple(chosen))


@pytest.mark.quick_on("postgres")
@pytest.mark.filterwarnings("default")  # theirs are no concern of ours
@pytest.mark.parametrize("name", ENGINES)
def test_every_peer_takes_its_lock_and_gives_it_back(name: str) -> None:
    of = in_python(engine(name))
    left_out: list[str] = []
    with of.serve() as url:
        found = {peer.name for peer in available(of, {name: url}, left_out.append)}
        version = of.version(url)
    gc.collect()  # what theirs left open is warned of here and not in a later test
    assert {"holdfast", "holdfast.aio"} <= found, left_out
    assert FSYNC.get(name, "") in version
    assert len(found) + len(left_out) == len(of.peers)


@pytest.mark.slow
def test_what_is_measured_makes_a_page() -> None:
    of = in_python(engine("redis"), "floor", "holdfast", "holdfast.aio", "redis-py, 0.1 s")
    left_out: list[str] = []
    with of.serve() as url:
        urls = {of.name: url}
        peers = available(of, urls, left_out.append)
        free, server = pairs(of, url, peers, TINY)
        trips = {peer.name: round_trips(url, peer) for peer in peers}
        queued = [peer for peer in peers if peer.use != "pair"]
        contended = contests(of, urls, queued, TINY, print, left_out.append)
        for _ in range(4):  # on a busy machine connections rest, and are looked at before they are used again
            if contended[3, 0.0]["holdfast"]["commands/acquisition"][0] >= 3.0:
                contended = contests(of, urls, queued, TINY, print, left_out.append)
    assert left_out == []
    assert trips == dict.fromkeys(free, 2.0)
    rows = contended[3, 0.0]
    assert 2.0 <= rows["holdfast"]["commands/acquisition"][0] < 3.0  # and some to look at connections that rested
    assert rows["holdfast"]["hand-overs/s"][0] > 0
    page = section(Found(of.name, "", TINY, free, trips, contended, server, {}))
    assert "| holdfast.aio |" in page
    assert all(row["server CPU µs"][0] > 0 and row["in commands µs"][0] > 0 for row in server.values())
    free_locks, contest = shipped.tables(page)
    assert list(free_locks["rows"]) == list(free)
    assert {"hand-overs/s", "max ms"} <= set(contest["columns"])  # which `holdfast choose` shows


@pytest.mark.slow
def test_new_names_are_measured_alone_and_in_many_tasks() -> None:
    of = engine("redis")
    with of.serve() as url:
        alone, together = shipped.tables("\n".join(new_names.section(of, url, rounds=1)))
    assert list(alone["rows"]) == [peer.name for peer in of.by_name]
    assert list(together["rows"]) == ["redis.asyncio", "holdfast.aio"]
    assert "in commands µs" in together["columns"]


def made_up(name: str) -> Found:
    """Results in which holdfast takes three times as long as GET_LOCK for a free lock, and hands over 0.6 as often."""
    rows = {"holdfast": [540.0], "GET_LOCK": [900.0]}
    contest = {lock: {"hand-overs/s": values, "max ms": [7.0]} for lock, values in rows.items()}
    contests, free = {(8, 0.001): contest, (32, 0.0): contest}, {"holdfast": [300.0], "GET_LOCK": [100.0]}
    named = {"by hand": {"pairs/s": [500.0]}, "holdfast": {"pairs/s": [250.0]}}
    return Found(name, "a server", TINY, free, {}, contests, {}, {1: named})


def test_an_aim_holds_or_falls_short_or_says_that_it_was_not_measured() -> None:
    found = made_up("kubernetes")._replace(pairs={"holdfast": [300.0], "floor": [100.0]})
    assert [[str(cell) for cell in one.cells()[1:]] for one in targets.of_locks(found)][-2:] == [
        ["≤ 1.3 × floor", "3.00", "**falls short**"],
        ["≥ 0.8 × its own among 8", "1.00", "holds"],
    ]
    for name in ENGINES:
        nothing = Found(name, "", TINY, {}, {}, {}, {}, {})
        assert {one.cells()[-1] for one in targets.of_locks(nothing)} <= {"**not measured**"}


def test_a_report_has_no_table_for_many_tasks_if_they_were_not_measured() -> None:
    locks = {peer.name: {"pairs/s": [250.0]} for peer in engine("zookeeper").by_name}
    report = section(made_up("zookeeper")._replace(pairs={}, new_names={1: locks, new_names.TASKS: {}}))
    assert report.count("A new name for each lock") == 1


def test_the_table_of_new_names_has_the_hook_and_kazoo() -> None:
    def found(name: str) -> Found:
        locks = {peer.name: {"pairs/s": [250.0 if peer.ours else 500.0]} for peer in engine(name).by_name}
        return made_up(name)._replace(new_names={1: locks})

    blocks = lock_page.blocks([found("redis"), found("zookeeper")], Origin("make it", "this machine"))
    assert blocks["new-names"].splitlines()[-4:] == [
        "| Redis | redis-py | 0.50 | – |",
        "| Redis, with `fail_fast_s` and the Prometheus hook | redis-py | 0.50 | – |",
        "| ZooKeeper | by hand | 0.50 | – |",
        "| ZooKeeper | kazoo Lock | 0.50 | – |",
    ]


def test_the_page_has_a_place_for_each_engine_and_shows_no_aims(measured: Path) -> None:
    blocks = lock_page.blocks([made_up(name) for name in ENGINES], Origin("make it", "this machine"))
    others = dict.fromkeys(["choose", "distant", "elections", "leases", "rate-limit", "slow-commits"], "")
    pages.write("locks", blocks | others)
    page = (measured / "locks.md").read_text()
    assert "| GET_LOCK | 0.33 | 900 | 900 | – | 7.00 |" in page
    assert "| MySQL | by hand | 0.50 | – |" in page
    assert "falls short" not in page
