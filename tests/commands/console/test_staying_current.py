"""The console stays current after an outage and on a distant engine, or says that it is not."""

import contextlib
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import holdfast
from holdfast._commands.console.collector import EVERY_S, StatusCollector
from holdfast._commands.console.pacing import ENOUGH, REMEMBERED
from holdfast._commands.status.follow import StatusFollower
from holdfast._runtime.threads import drive
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import SERVICE, Sentinel
from holdfast.testing.threads import FakeClient
from tests.support.commands import Commands
from tests.support.console import open_console
from tools.browser import Browser

STATUS = "document.querySelector('#status').textContent"
ELECTIONS = "document.querySelector('#elections').innerText"

SOON_S = 12.0
"""Long enough for a poll on a busy machine. Pacing by the network's time would take longer."""


class Console:
    """A collector, and the last update of each kind."""

    def __init__(self, client: holdfast.sync.Client) -> None:
        self.last: dict[str, Any] = {}
        self.collector = StatusCollector(client.session, self.last.__setitem__)
        self._now = client.session.runtime.now

    def poll(self) -> None:
        drive(self.collector.wait())
        drive(self.collector.round())

    def run(self, seconds: float) -> None:
        until = self._now() + seconds
        while self._now() < until:
            self.poll()

    def poll_until(self, condition: Callable[[], object], most_s: float) -> None:
        until = self._now() + most_s
        while not condition():
            self.poll()
            assert self._now() <= until, self.last

    def leaders(self) -> dict[str, int | None]:
        """Return the fencing token of each election's leader."""
        elections = self.last["fleet"]["elections"]
        return {election["name"]: election["leader"] and election["leader"]["token"] for election in elections}


class Network:
    """Makes the requests of a fake client take virtual time, or fail."""

    def __init__(self, hf: FakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
        self.round_trip_s = 0.0
        self.work_s = 0.0
        self.is_down = False
        self._runtime = hf.session.runtime
        self._call = self._runtime.call
        monkeypatch.setattr(self._runtime, "call", self._call_one)
        monkeypatch.setattr(self._runtime, "call_many", self._call_many)
        monkeypatch.setattr(self._runtime, "wall", self._runtime.now)

    async def _call_one(self, request: Any, timeout_s: float) -> Any:
        (reply,) = await self._call_many([request], timeout_s)
        if isinstance(reply, Exception):
            raise reply
        return reply

    async def _call_many(self, requests: Any, timeout_s: float) -> list[Any]:
        if self.is_down:
            await self._runtime.sleep(timeout_s)
            return [holdfast.Unavailable("timed out")] * len(requests)
        trips = 3 if requests[0].op == "list" else 1  # as on Redis
        work_s = self.work_s * sum(request.op == "look" for request in requests)
        await self._runtime.sleep(trips * self.round_trip_s + work_s)
        return [await self._call(request, timeout_s) for request in requests]


def test_failed_polls_do_not_put_off_the_next_one(hf: FakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    network = Network(hf, monkeypatch)
    console = Console(hf)
    console.run(5)
    network.is_down = True
    console.run(60)
    assert console.last["engine"]["out_since"] is not None
    network.is_down = False
    console.poll_until(lambda: console.last["engine"]["out_since"] is None, 2 * EVERY_S)


def test_one_stalled_poll_does_not_put_off_the_next_of_watch(hf: FakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    network = Network(hf, monkeypatch)
    follower = StatusFollower(hf.session)
    drive(follower.look())
    network.round_trip_s = 0.3
    drive(follower.look())
    assert follower.out_since is None
    stalled_until = hf.clock.now()
    drive(follower.wait())
    assert hf.clock.now() - stalled_until <= EVERY_S


@pytest.mark.parametrize("round_trip_s", [0.01, 0.05])
def test_distance_puts_off_no_kind_of_poll(
    hf: FakeClient, monkeypatch: pytest.MonkeyPatch, round_trip_s: float
) -> None:
    Network(hf, monkeypatch).round_trip_s = round_trip_s
    read_at: dict[str, float] = {}

    def note(kind: str, data: Any) -> None:
        if kind in ("fleet", "listed"):
            read_at[kind] = data["at"]
        elif kind == "locks":
            read_at.update({lock["name"]: lock["at"] for lock in data["locks"] if lock["at"]})

    console = Console(hf)
    console.collector = StatusCollector(hf.session, note)
    console.collector.in_view = ["lock:visible"]
    with hf.election("scheduler").campaign(), hf.lock("visible"), hf.lock("hidden"):
        console.run(60)
        for _ in range(30):
            console.poll()
            assert read_at.keys() == {"fleet", "listed", "visible", "hidden"}
            assert hf.session.runtime.now() - min(read_at.values()) < 3 * EVERY_S, read_at


@pytest.mark.parametrize(("work_s", "is_current"), [(0.05, True), (0.9, False)])
def test_a_costly_fleet_is_current_or_reported_as_old(
    hf: FakeClient, monkeypatch: pytest.MonkeyPatch, work_s: float, is_current: bool
) -> None:
    network = Network(hf, monkeypatch)
    console = Console(hf)
    with hf.election("scheduler").campaign():
        network.work_s = work_s
        console.run(60)
        ages_s: list[float] = []
        for _ in range(30):
            console.poll()
            ages_s.append(console.last["polled"]["age_s"])
            assert ages_s[-1] == pytest.approx(hf.session.runtime.now() - console.last["fleet"]["at"], abs=0.01)
    assert (max(ages_s) < 3) == is_current


class Remote(NamedTuple):
    """An engine's own URL, and its URL through a proxy."""

    url: str
    proxied_url: str
    proxy: TcpProxy


@pytest.fixture(params=["postgres", "zookeeper", "sentinel"])
def remote(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Remote]:
    engine = "redis" if request.param == "sentinel" else request.param
    url: str = request.getfixturevalue(f"{engine}_url")
    port: int = request.getfixturevalue(f"{engine}_session").port
    with contextlib.closing(TcpProxy(port)) as proxy:
        if request.param == "sentinel":
            with Sentinel(tmp_path, proxy.port, 600_000) as sentinel:
                yield Remote(url, f"redis+sentinel://127.0.0.1:{sentinel.port}/{SERVICE}", proxy)
        else:
            yield Remote(url, url.replace(f":{port}", f":{proxy.port}"), proxy)


@pytest.mark.live
@pytest.mark.slow
def test_a_real_engine_is_current_at_a_distance_and_after_an_outage(remote: Remote) -> None:
    remote.proxy.slow(0.01)
    with holdfast.connect(remote.url) as hf, holdfast.connect(remote.proxied_url) as distant:
        console = Console(distant)

        def is_out() -> bool:
            return console.last["engine"]["out_since"] is not None

        def await_fleet() -> None:
            before = console.last.get("fleet")
            console.poll_until(lambda: console.last.get("fleet") is not before, SOON_S)

        with hf.election("scheduler").campaign() as first:
            for _ in range(ENOUGH + 2):
                await_fleet()
            assert console.leaders() == {"scheduler": first.token}
        remote.proxy.silence()
        console.poll_until(is_out, 60)
        console.run(REMEMBERED * EVERY_S)
        with hf.election("scheduler").campaign() as second:
            remote.proxy.heal()
            await_fleet()
            assert not is_out()
            assert console.leaders() == {"scheduler": second.token}


@pytest.mark.live
@pytest.mark.slow
def test_the_recovery_delay_is_shown_soon_after_a_long_outage(
    browser: Browser, redis_server: RedisServer, tmp_path: Path
) -> None:
    with contextlib.closing(Commands(tmp_path, redis_server.url)) as on:
        open_console(browser, on)
        browser.until(f"{STATUS} == 'live'")
        redis_server.kill()
        browser.until(f"{STATUS} == 'the engine does not answer'")
        time.sleep(REMEMBERED * EVERY_S)
        redis_server.start()
        seconds_left = "document.querySelector('#pause').innerText.match(/([0-9]+) s left/)?.[1]"
        browser.until(f"{STATUS} == 'live' && !document.querySelector('#pause').hidden")
        first = browser.until(seconds_left)
        browser.until(f"{seconds_left} < {first}")


@pytest.mark.live
@pytest.mark.slow
def test_a_distant_engine_is_read_every_second(
    browser: Browser, redis_session: RedisServer, redis_url: str, tmp_path: Path
) -> None:
    with (
        contextlib.closing(TcpProxy(redis_session.port)) as proxy,
        contextlib.closing(Commands(tmp_path, proxy.url)) as on,
        holdfast.connect(redis_url, owner="old:1") as old,
        holdfast.connect(redis_url, owner="new:2") as new,
    ):
        proxy.slow(0.02)
        with old.election("scheduler").campaign():
            open_console(browser, on)
            browser.until(f"{ELECTIONS}.includes('old:1')")
            # Paced by its distance, the engine would be read once a minute from the fifth poll on.
            read_at = "document.querySelector('#status-time').textContent"
            for _ in range(ENOUGH + 2):
                browser.until(f"{read_at} != '{browser.run(read_at)}'", SOON_S)
        with new.election("scheduler").campaign():
            browser.until(f"{ELECTIONS}.includes('new:2') && {STATUS} == 'live'")


@pytest.mark.live
@pytest.mark.slow
def test_the_page_is_not_live_while_rounds_go_on_without_reading_the_fleet(browser: Browser, tmp_path: Path) -> None:
    prelude = """
from holdfast._commands.console.collector import StatusCollector

async def read_once(collector, read=StatusCollector._read_fleet):
    await read(collector)
    collector._fleet_at = collector._signalled_at = float("inf")

StatusCollector._read_fleet = read_once
"""
    with contextlib.closing(Commands(tmp_path, f"sqlite:///{tmp_path / 'engine.db'}")) as on:
        open_console(browser, on, prelude=prelude)
        browser.until(f"{STATUS} == 'updates are late'")
