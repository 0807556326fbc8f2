"""A console that is started after the last member has gone shows the elections and partitions without members."""

import contextlib
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast._commands.console import deserted
from holdfast._commands.console.collector import StatusCollector
from holdfast._commands.status.follow import MOST_DESERTED
from holdfast._runtime.threads import drive
from holdfast.contract import Request
from holdfast.engines.memory import MemoryEngine
from holdfast.lab.servers import eventually
from holdfast.model import CellNames
from holdfast.testing.threads import FakeClient
from tests.support.commands import Commands
from tests.support.console import open_console
from tests.support.peer import Peer
from tools.browser import Browser

ODD_NAME = "night: {100%} */é"


def first_fleet(client: holdfast.sync.Client) -> dict[str, Any]:
    """Return the elections, groups and partitions that a new console publishes first."""
    published: dict[str, Any] = {}
    drive(StatusCollector(client.session, published.__setitem__).round())
    fleet: dict[str, Any] = published["fleet"]
    return fleet


@pytest.mark.live
@pytest.mark.slow
def test_the_page_shows_that_all_members_were_killed(browser: Browser, redis_url: str, tmp_path: Path) -> None:
    with contextlib.closing(Commands(tmp_path, redis_url)) as on:
        with contextlib.closing(Peer("sync", redis_url)) as peer:
            peer.do("campaign", "scheduler", "", 4.0)
            peer.do("share", "orders", 12, 4.0)
            eventually(lambda: any(shared["epoch"] for shared in on.overview()["partitions"]))
            peer.signal(signal.SIGKILL)
        eventually(lambda: not any(map(on.overview().get, ("elections", "partitions", "locks"))))
        open_console(browser, on)
        browser.until("document.querySelector('#status').textContent == 'live'")
        shown = browser.run("document.querySelector('#right').innerText")
    assert "no leader" in shown
    assert "0 of 12 owned" in shown
    assert "No elections" not in shown


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", "redis", "sentinel", "cluster", "postgres", "zookeeper", "etcd"])
def test_they_are_found_in_their_own_namespace(engine: str, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue(f"{engine}_url")
    with holdfast.connect(url, namespace="shop") as hf:
        hf.election(ODD_NAME).campaign().resign()
        with hf.partitions("orders", 12).join() as share:
            eventually(lambda: len(share.owned) == 12)
    with holdfast.connect(url, namespace="shop") as hf:
        fleet = first_fleet(hf)
    assert [(election["name"], election["leader"]) for election in fleet["elections"]] == [(ODD_NAME, None)]
    assert [(shared["name"], len(shared["unowned"])) for shared in fleet["partitions"]] == [("orders", 12)]
    with holdfast.connect(url, namespace="sho") as hf:
        fleet = first_fleet(hf)
    assert fleet["elections"] == fleet["partitions"] == []


def test_only_so_many_are_shown(hf: FakeClient) -> None:
    for number in range(MOST_DESERTED + 5):
        hf.election(f"tenant-{number}").campaign().resign()
    with hf.election("with a leader").campaign():
        leaders = [election["leader"] for election in first_fleet(hf)["elections"]]
    assert (len(leaders), leaders.count(None)) == (MOST_DESERTED + 1, MOST_DESERTED)


def test_a_programs_own_cells_are_not_shown(hf: FakeClient) -> None:
    hf.election("scheduler").campaign().resign()
    for name in ("election:2028", "partitions:disk"):
        with hf.lock(name) as lease:
            hf.cell(name).open(lease).put(b'{"votes": 3}')
    fleet = first_fleet(hf)
    assert [election["name"] for election in fleet["elections"]] == ["scheduler"]
    assert fleet["partitions"] == []


def test_the_rest_is_shown_if_cells_cannot_be_listed(hf: FakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> CellNames:
        raise holdfast.Misuse("permission denied")

    monkeypatch.setattr(MemoryEngine, "cell_names", lambda *_: Request("list", refuse))
    with hf.election("scheduler").campaign():
        assert [election["name"] for election in first_fleet(hf)["elections"]] == ["scheduler"]


def test_a_long_search_does_not_hold_up_the_page(hf: FakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    starts: list[str] = []

    def cell_names(engine: MemoryEngine, prefixes: Sequence[str], start: str = "") -> Request[CellNames]:
        starts.append(start)
        is_last = len(start) == deserted.PAGES_AT_ONCE
        return Request("list", lambda: CellNames(("election:scheduler",)) if is_last else CellNames((), start + "."))

    monkeypatch.setattr(MemoryEngine, "cell_names", cell_names)
    hf.election("scheduler").campaign().resign()
    search = deserted.DesertedSearch(hf.session)
    assert [drive(search.step(())) for _ in range(3)] == [[], ["election:scheduler"], []]
    assert len(starts) == deserted.PAGES_AT_ONCE + 1


@pytest.mark.live
@pytest.mark.slow
def test_a_finished_job_is_no_outage(sqlite_url: str, tmp_path: Path) -> None:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as on:
        assert on.run("each", "thumbnails", "--", "true", "{}", lines="a\nb\n").code == 0
    with holdfast.connect(sqlite_url) as hf:
        assert first_fleet(hf)["partitions"] == []
