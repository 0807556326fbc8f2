"""The console on a Redis whose listing passes a million keys of the application. In virtual time."""

from dataclasses import replace
from typing import Any

import pytest

from holdfast import Unavailable
from holdfast._commands.console.collector import StatusCollector
from holdfast._commands.status.pages import MOST_MARKS
from holdfast._runtime.threads import drive
from holdfast.model import CellNames, Page
from holdfast.testing.threads import FakeClient

STEPS = 200
STEP_S = 0.005


class SharedRedis:
    """A collector whose listings find all names in the first of `STEPS` steps, and what its page would show."""

    def __init__(self, hf: FakeClient, monkeypatch: pytest.MonkeyPatch, round_trip_s: float = 0.0) -> None:
        self.steps = 0
        self.cell_steps = 0
        self.locks: set[str] = set()
        self.last: dict[str, Any] = {}
        self._runtime = hf.session.runtime
        self._call = self._runtime.call
        self._round_trip_s = round_trip_s
        engine = hf.session.engine
        monkeypatch.setattr(engine, "capabilities", replace(engine.capabilities, engine="redis"))
        monkeypatch.setattr(self._runtime, "call", self._call_slowly)
        monkeypatch.setattr(self._runtime, "wall", self._runtime.now)
        self.collector = StatusCollector(hf.session, self._take)

    async def _call_slowly(self, request: Any, timeout_s: float) -> Any:
        if request.op in ("list", "look", "ping"):
            await self._runtime.sleep(self._round_trip_s)
        if request.op != "list":
            return await self._call(request, timeout_s)
        reply = await self._call(request, timeout_s)
        await self._runtime.sleep(STEP_S)
        if isinstance(reply, CellNames):  # the search for deserted elections is a scan with a cursor of its own
            self.cell_steps += 1
            return CellNames(reply.found, "more" if self.cell_steps % STEPS else "")
        found = () if self.steps % STEPS else reply.found
        self.steps += 1
        return Page(found, "more" if self.steps % STEPS else "")

    def _take(self, kind: str, data: Any) -> None:
        self.last[kind] = data
        if kind == "locks":
            self.locks |= {lock["name"] for lock in data["locks"] if lock["holders"]}
            self.locks -= {address.partition(":")[2] for address in data["gone"]}

    def run(self, seconds: float) -> None:
        until = self._runtime.now() + seconds
        while self._runtime.now() < until:
            drive(self.collector.wait())
            drive(self.collector.round())

    def run_into_listing(self) -> None:
        for _ in range(100):
            self.run(STEP_S)
            if self.steps % STEPS:
                return
        pytest.fail("no listing has let the other polls run")


@pytest.mark.parametrize(("round_trip_s", "records"), [(0.0, 0), (0.01, 0), (0.0, MOST_MARKS + 1)])
def test_new_names_show_in_half_a_minute_for_a_twentieth_of_the_time(
    hf: FakeClient, monkeypatch: pytest.MonkeyPatch, round_trip_s: float, records: int
) -> None:
    for number in range(records):
        hf.once(f"order:{number}", keep_s=10_000).call(int)
    redis = SharedRedis(hf, monkeypatch, round_trip_s)
    redis.run(200)
    assert redis.cell_steps == STEPS
    assert (redis.steps + redis.cell_steps) * STEP_S <= 200 / 20
    longest_s = 30 + STEPS * round_trip_s  # the network lengthens a listing, but not the rest after it
    with hf.lock("new"), hf.election("elected").campaign():
        redis.run(longest_s)
        assert "new" in redis.locks
        assert [election["name"] for election in redis.last["fleet"]["elections"]] == ["elected"]
    assert STEPS * STEP_S <= round(hf.session.runtime.wall() - redis.last["listed"]["at"], 3) <= longest_s


def test_new_names_show_soon_after_a_listing_has_waited_for_a_stalled_server(
    hf: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    redis = SharedRedis(hf, monkeypatch)
    runtime = hf.session.runtime
    stalls_s = [5.0]

    async def call(request: Any, timeout_s: float) -> Any:
        if request.op == "list" and stalls_s:
            await runtime.sleep(stalls_s.pop())
        return await redis._call(request, timeout_s)

    monkeypatch.setattr(runtime, "call", call)
    redis.run(6)
    assert not stalls_s
    with hf.lock("new"):
        redis.run(20)
        assert "new" in redis.locks


def test_a_search_is_answered_during_a_listing_which_does_not_take_the_answer_back(
    hf: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    redis = SharedRedis(hf, monkeypatch)
    redis.run_into_listing()
    with hf.lock("new"):
        redis.collector.in_view = ["lock:new"]
        drive(redis.collector.round())
        assert redis.steps % STEPS
        assert "new" in redis.locks
        redis.collector.in_view = []
        redis.run(2 * STEPS * STEP_S)
        assert not redis.steps % STEPS
        assert "new" in redis.locks


@pytest.mark.parametrize(("op", "in_view"), [("page", []), ("look", []), ("look", ["lock:report"])])
def test_a_refused_poll_of_locks_is_reported_until_it_works_and_is_retried_with_pauses(
    hf: FakeClient, monkeypatch: pytest.MonkeyPatch, op: str, in_view: list[str]
) -> None:
    rounds: list[str] = []

    def note_round(kind: str, data: Any) -> None:
        if kind == "polled":
            rounds.append(data["trouble"])

    def refuse(*_: Any, **__: Any) -> None:
        raise Unavailable("no permission")

    def run(count: int) -> float:
        began = hf.session.runtime.now()
        for _ in range(count):
            drive(collector.wait())
            drive(collector.round())
        return hf.session.runtime.now() - began

    collector = StatusCollector(hf.session, note_round)
    collector.in_view = in_view
    with hf.lock("report"):
        run(5)
        assert rounds == [""] * 5
        with monkeypatch.context() as patch:
            patch.setattr(type(hf.session.engine), op, refuse)
            assert run(30) >= 5
        assert set(rounds[-20:]) == {"no permission"}
        run(10)
        assert rounds[-1] == ""
