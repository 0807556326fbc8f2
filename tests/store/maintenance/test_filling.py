"""A fill goes on where it stopped, sends only what the node lacks, and neither loses a write nor brings one back."""

from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from itertools import count

import pytest

from holdfast.store.data.map import StoreMap
from holdfast.store.data.marker import EMPTY, SERVING, STALE
from holdfast.store.data.record import GRACE_MS, NONE, Record, WriteStamp
from holdfast.store.data.requests import (
    NodeRequest,
    ProbeNode,
    RaiseFence,
    RaiseFloor,
    ScanRecords,
    WriteRecords,
)
from holdfast.store.maintenance import filling, repair
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.node_states import begin_again, distrust
from holdfast.store.maintenance.repair import drop_page
from holdfast.store.node.node import ITSELF
from tests.support.store_access import MemoryAccess, Nodes, drive, place, put, serving
from tests.support.store_programs import Program

KEYS = [f"key-{number}" for number in range(60)]
PAGE = 4
PAGES = len(KEYS) // PAGE


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(repair, "PAGE", PAGE)
    monkeypatch.setattr(filling, "PAGE", PAGE)


class Killed(BaseException):
    """Ends a program between two requests."""


class Site:
    """A store with `KEYS`, whose node c is to be filled. Each scan takes a second."""

    def __init__(self, names: str = "abc", replicas: int = 3, quorum: int = 2, synced: str = "") -> None:
        self.nodes = Nodes(())
        self.map = StoreMap("s", "id", self.nodes.add(*names), replicas, quorum, quorum, 4)
        self.nodes.synced.update(synced)
        serving(self.nodes, self.map)
        self._seeds = count(1)
        for key in KEYS:
            put(self.nodes, self.map, key, b"old", 1)
        self.nodes.done.clear()

    def program(self) -> Program:
        return Program(self.nodes, self.map, next(self._seeds))

    def work(self, for_s: float = 200, until: Callable[[str, NodeRequest], object] = lambda *_: False) -> None:
        """Run a new program until c serves. Kill it after ``for_s``, or before the request that ``until`` chooses."""
        nodes, maintainer = self.nodes, StoreMaintainer(self.program(), effort=1)
        killed_at = nodes.now_s + for_s
        outer = nodes.before

        def before(name: str, request: NodeRequest) -> None:
            if nodes.now_s > killed_at or until(name, request):
                raise Killed
            nodes.now_s += isinstance(request, ScanRecords)

        nodes.before = before
        with suppress(Killed):
            drive(maintainer.round())
            while nodes.state("c") == EMPTY:
                nodes.now_s += 1
                drive(maintainer.round())
        nodes.before = outer

    def work_until_half_of(self, scanned: str) -> None:
        before = self.scans(scanned)
        self.work(until=lambda *_: self.scans(scanned) - before > PAGES // 2)
        assert self.nodes.state("c") == EMPTY

    def scans(self, name: str) -> int:
        return self.requests(name, ScanRecords)

    def requests(self, name: str, kind: type) -> int:
        return sum(node == name and isinstance(request, kind) for node, request in self.nodes.done)

    def copied(self) -> list[str]:
        writes = [request for node, request in self.nodes.done if node == "c" and isinstance(request, WriteRecords)]
        return sorted(key.key.decode() for write in writes for key, _ in write.records)

    def values(self) -> dict[str, bytes | None]:
        assert self.nodes.state("c") == SERVING
        return {key: self.nodes.record("c", self.map, key).value for key in KEYS}

    def purge(self, key: str, without: str = "") -> None:
        """Delete a key on a and b, and purge it."""
        put(self.nodes, self.map, key, None, 2, "a", "b", expires_ms=self.nodes.now_ms())
        self.nodes.now_s += GRACE_MS / 1000 + 1
        maintainer = StoreMaintainer(self.program())
        drive(maintainer.probe())
        drive(maintainer.repair(without=without))
        assert self.nodes.record("a", self.map, key) == Record(NONE, None)

    def snapshot(self) -> Callable[[], None]:
        """Return the function that puts c back to its present data."""
        box = self.nodes.boxes["c"]
        saved = deepcopy(box._spaces)
        return lambda: setattr(box, "_spaces", saved)


ALL_OLD = dict.fromkeys(KEYS, b"old")


@pytest.mark.parametrize("quorum", [2, 1], ids=["strict", "cache"])
def test_programs_that_each_live_shorter_than_a_fill_finish_it_together(quorum: int) -> None:
    site = Site(quorum=quorum)
    site.nodes.lose_memory("c")
    site.work(15)
    assert site.nodes.state("c") == EMPTY
    for _ in range(7):
        site.work(15)
    assert site.values() == ALL_OLD
    assert site.copied() == sorted(KEYS), "no value is sent twice"
    assert site.requests("c", RaiseFloor) == (2 if site.map.strict else 0), "there is one barrier"
    assert site.nodes.boxes["c"].get(ITSELF, b"fill") is None


@pytest.mark.parametrize("scanned", "cab")
def test_the_next_program_repeats_at_most_two_pages(scanned: str) -> None:
    site = Site()
    site.nodes.restart_with_snapshot("c")
    site.work_until_half_of(scanned)
    site.work()
    assert site.values() == ALL_OLD
    assert sum(map(site.scans, "abc")) <= 3 * PAGES + 2


def test_a_fill_that_is_killed_at_any_request_is_finished_by_the_next_program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(filling, "PAGE", 40)
    monkeypatch.setattr(repair, "PAGE", 40)
    for survived in count():
        site = Site()
        put(site.nodes, site.map, KEYS[50], b"new", 2, "b")
        site.nodes.boxes["a"].drop("records", b"%04x:%b" % place(site.map, KEYS[55]))
        site.nodes.boxes["b"].drop("records", b"%04x:%b" % place(site.map, KEYS[55]))
        site.nodes.restart_with_snapshot("c")
        left = count(survived, -1)
        site.work(until=lambda _, request, left=left: not isinstance(request, ProbeNode) and next(left) <= 0)  # type: ignore[misc]
        was_finished = site.nodes.state("c") == SERVING
        site.work()
        assert site.values() == ALL_OLD | {KEYS[50]: b"new", KEYS[55]: None}
        if was_finished:
            break


def test_a_node_that_restarts_with_nearly_all_its_data_gets_only_what_it_lacks() -> None:
    site = Site()
    put(site.nodes, site.map, KEYS[7], b"new", 2, "a", "b")
    put(site.nodes, site.map, "added", b"new", 2, "a", "b")
    site.nodes.restart_with_snapshot("c")
    site.work()
    assert site.values() == ALL_OLD | {KEYS[7]: b"new"}
    assert site.copied() == ["added", KEYS[7]]


def test_a_restarted_node_keeps_no_record_that_a_copy_would_not_write() -> None:
    site = Site()
    promised, cut_off, unconfirmed = KEYS[:3]
    site.nodes.do("c", RaiseFence(site.map.origin, place(site.map, promised), WriteStamp(9, 9, 9)))
    site.nodes.boxes["c"].put(
        "records", b"%04x:%b" % place(site.map, cut_off), Record(WriteStamp(0, 1, 7), None).pack(), 0
    )
    put(site.nodes, site.map, unconfirmed, b"never acknowledged", 5, "c")
    site.nodes.restart_with_snapshot("c")
    site.work()
    for key in KEYS:
        assert site.nodes.record("c", site.map, key) == site.nodes.record("a", site.map, key)


@pytest.mark.parametrize("scanned", "cab")
def test_a_key_that_is_purged_without_the_node_during_its_fill_does_not_return(scanned: str) -> None:
    site = Site()
    site.nodes.restart_with_snapshot("c")
    site.work_until_half_of(scanned)
    site.purge(KEYS[0], without="c")
    site.work()
    assert site.values() == ALL_OLD | {KEYS[0]: None}


@pytest.mark.parametrize("synced", ["", "abc"])
@pytest.mark.parametrize("restarted", "ac")
def test_a_restart_during_a_fill_makes_it_begin_anew_but_sends_no_value_twice(restarted: str, synced: str) -> None:
    site = Site("abcd", replicas=4, quorum=3, synced=synced)
    site.nodes.lose_memory("c")
    site.work_until_half_of("a")
    site.nodes.restart_with_snapshot(restarted)
    site.work()
    assert site.values() == ALL_OLD
    assert site.requests("c", RaiseFloor) >= 4, "there is a second barrier"
    assert site.copied() == sorted(KEYS)


def test_a_fill_stays_with_its_sources_when_another_node_returns() -> None:
    site = Site("abcd", replicas=4, quorum=3)
    site.nodes.lose_memory("c")
    site.nodes.down = {site.map.sets(0)[0][0] if site.map.sets(0)[0][0] != "c" else site.map.sets(0)[0][1]}
    site.work(20)
    assert site.nodes.state("c") == EMPTY
    site.nodes.down = set()
    site.work()
    assert (site.values(), site.requests("c", RaiseFloor)) == (ALL_OLD, 2)


def test_a_fill_waits_for_a_silent_source_and_then_goes_on() -> None:
    site = Site()
    site.nodes.lose_memory("c")
    site.work_until_half_of("b")
    site.nodes.down = {"a"}
    site.work(60)
    site.nodes.down = set()
    site.work()
    assert (site.values(), site.scans("a")) == (ALL_OLD, PAGES)


def test_a_fill_does_not_go_on_after_an_earlier_release_has_emptied_the_node() -> None:
    site = Site()
    site.nodes.lose_memory("c")
    site.work_until_half_of("b")
    marker = site.nodes.marker("c")
    assert marker is not None
    incarnation = drive(begin_again(site.program(), site.map, "c", marker.incarnation, STALE))
    while site.nodes.boxes["c"].count("records"):
        site.nodes.run(drop_page(site.map, "c", lambda _: False, 0, incarnation))
    site.work()
    assert site.values() == ALL_OLD


def test_a_file_that_is_put_back_to_the_middle_of_a_fill_loses_no_later_write() -> None:
    site = Site(synced="abc")
    site.nodes.lose_memory("c")
    site.work_until_half_of("b")
    put_back = site.snapshot()
    site.work()
    site.work()  # this one gives the other nodes a beat of c
    put(site.nodes, site.map, KEYS[0], b"new", 2, "a", "c")
    put_back()  # like a file, the node shows no restart
    site.work()
    assert site.values() == ALL_OLD | {KEYS[0]: b"new"}


def test_a_client_that_wakes_after_another_has_finished_its_fill_leaves_the_vote_alone() -> None:
    site = Site()
    site.nodes.lose_memory("c")
    states: list[str] = []

    def sleep_once(name: str, request: NodeRequest) -> None:
        if not states and site.scans("a") == 3:
            states.append(SERVING)
            site.nodes.now_s += 10
            site.work()
        if states:
            states.append(site.nodes.state("c"))

    site.work(until=sleep_once)
    assert (set(states), site.values()) == ({SERVING}, ALL_OLD)


def test_a_late_copy_does_not_write_back_what_a_later_fill_has_sifted_out() -> None:
    site = Site()
    key = KEYS[0]
    put(site.nodes, site.map, key, b"purged", 9, "c")
    put_back = site.snapshot()
    for name in "ab":
        site.nodes.do(name, RaiseFence(site.map.origin, place(site.map, key), WriteStamp(0, 2, 7)))
        put(site.nodes, site.map, key, b"new", 2, name)
    site.nodes.lose_memory("c")
    steps: list[str] = []

    def meanwhile(name: str, request: NodeRequest) -> None:
        if not steps and name == "a" and isinstance(request, ScanRecords):
            steps.append("put back")
            put_back()
            site.nodes.restart_with_snapshot("c")
            site.work(until=lambda name, request: isinstance(request, ScanRecords))
        elif steps == ["put back"] and name == "c" and isinstance(request, WriteRecords):
            steps.append("filled")
            site.work()

    site.work(until=meanwhile)
    site.work()
    assert site.values() == ALL_OLD | {key: b"new"}


def test_a_cache_whose_fill_has_rested_for_a_grace_brings_nothing_back() -> None:
    site = Site(quorum=1)
    site.nodes.lose_memory("c")
    site.work_until_half_of("b")
    put(site.nodes, site.map, KEYS[0], None, 2, "a", "b", expires_ms=site.nodes.now_ms())
    site.nodes.now_s += 2 * GRACE_MS / 1000
    site.work()
    assert site.values() == ALL_OLD | {KEYS[0]: None}


def test_a_node_that_is_declared_restored_during_its_fill_is_sifted_again() -> None:
    site = Site(synced="c")
    site.nodes.lose_memory("c")
    site.work_until_half_of("b")
    put(site.nodes, site.map, KEYS[0], b"from a snapshot", 9, "c")
    drive(distrust(MemoryAccess(site.nodes, site.map, 99), site.map, "c"))
    site.work()
    assert site.values() == ALL_OLD


def test_the_log_does_not_say_that_a_restarted_node_has_no_data(caplog: pytest.LogCaptureFixture) -> None:
    site = Site()
    site.nodes.restart_with_snapshot("c")
    with caplog.at_level("INFO", "holdfast.store"):
        site.work()
    assert site.copied() == []
    assert "node c joins the store again, and may lack some or all of its data" in caplog.text
    assert "no data" not in caplog.text
