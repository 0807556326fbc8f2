"""A console that is started after the last member has gone shows the elections and partitions without members."""

from __future__ import annotations

import contextlib
import signal
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast._commands.console.collector import StatusCollector
from holdfast._commands.status.follow import MOST_DESERTED
from holdfast._runtime.threads import drive
from holdfast.lab.servers import eventually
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


@pytest.mark.live
@pytest.mark.slow
def test_a_finished_job_is_no_outage(sqlite_url: str, tmp_path: Path) -> None:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as on:
        assert on.run("each", "thumbnails", "--", "true", "{}", lines="a\nb\n").code == 0
    with holdfast.connect(sqlite_url) as hf:
        assert first_fleet(hf)["partitions"] == []
