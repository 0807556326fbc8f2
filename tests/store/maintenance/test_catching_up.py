"""Nodes that return, or were put back from a snapshot, are caught up at once, and by one client."""

from collections.abc import Callable
from copy import deepcopy

import pytest

from holdfast.errors import Misuse
from holdfast.store.data.map import StoreMap
from holdfast.store.data.marker import BEHIND, EMPTY, SERVING
from holdfast.store.data.requests import KeepBeats, NodeRequest, ProbeNode, ScanRecords, SumRecords, WriteRecords
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.node_states import distrust
from holdfast.store.maintenance.readiness import Readiness
from holdfast.store.maintenance.status import status_of
from holdfast.store.protocol.register import RegisterProtocol, WriteItem
from tests.support.store_access import MemoryAccess, Nodes, drive, put, serving

MAP = StoreMap.static({name: f"redis://{name}" for name in "abc"}, partitions=4)
KEYS = [f"key-{number}" for number in range(20)]


class Fleet:
    """Three nodes that sync every write, and clients. While one client scans a node, the others go on."""

    def __init__(self, clients: int = 1) -> None:
        self.nodes = Nodes("abc")
        self.nodes.synced.update("abc")
        serving(self.nodes, MAP)
        self.accesses = [MemoryAccess(self.nodes, MAP, seed) for seed in range(clients)]
        self.idle = [StoreMaintainer(access) for access in self.accesses]
        self.nodes.before = self.meanwhile
        self.write(b"old", 1, "abc")
        self.run(3)

    def meanwhile(self, name: str, request: NodeRequest) -> None:
        if isinstance(request, SumRecords | ScanRecords):
            self.run(1)

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            self.nodes.now_s += 1
            for maintainer in list(self.idle):
                self.idle.remove(maintainer)
                drive(maintainer.round())
                self.idle.append(maintainer)

    def write(self, value: bytes, counter: int, names: str) -> None:
        for key in KEYS:
            put(self.nodes, MAP, key, value, counter, *names)

    def values(self, name: str) -> set[bytes | None]:
        return {self.nodes.record(name, MAP, key).value for key in KEYS}

    def scans(self, name: str) -> int:
        return sum(node == name and isinstance(request, SumRecords) for node, request in self.nodes.done)

    def snapshot(self, name: str) -> Callable[[], None]:
        """Return the function that puts the node back to its present data."""
        box = self.nodes.boxes[name]
        saved = deepcopy(box._spaces)

        def put_back() -> None:
            box._spaces = saved
            self.nodes.restart_with_snapshot(name)

        return put_back

    def states(self) -> list[str]:
        """Return what the status shows to a new client that changes nothing."""
        monitor = StoreMaintainer(MemoryAccess(self.nodes, MAP, 99))
        drive(monitor.probe())
        return [node.state for node in status_of(monitor, MAP, None).nodes]


def test_a_restarted_node_is_behind_until_it_is_caught_up_within_seconds() -> None:
    fleet = Fleet()
    fleet.write(b"new", 2, "ab")
    fleet.nodes.restart_with_snapshot("c")
    assert fleet.states() == [SERVING, SERVING, BEHIND]
    fleet.run(5)
    assert (fleet.values("c"), fleet.states(), fleet.scans("a")) == ({b"new"}, [SERVING] * 3, 1)


@pytest.mark.parametrize("writer_stays", [True, False])
def test_a_node_that_writes_skipped_is_caught_up_though_no_node_is_spare(writer_stays: bool) -> None:
    fleet = Fleet()
    writer = fleet.accesses[0] if writer_stays else MemoryAccess(fleet.nodes, MAP, 99)
    registers = RegisterProtocol(MAP, writer.health, wall_ms=fleet.nodes.now_ms, random=writer.random)
    writer.health.failed("c")
    fleet.nodes.run(registers.set_many([WriteItem(key.encode(), b"new") for key in KEYS], writer.now() + 5))
    assert (fleet.values("c"), fleet.states()[2]) == ({b"old"}, BEHIND)
    fleet.run(10)
    assert (fleet.values("c"), fleet.states()) == ({b"new"}, [SERVING] * 3)


def test_a_write_that_is_missed_during_a_comparison_is_not_forgotten() -> None:
    fleet = Fleet()

    def miss(name: str, request: NodeRequest) -> None:
        if name == "c" and isinstance(request, SumRecords):
            fleet.nodes.before = lambda name, request: None
            fleet.nodes.now_s += 1
            fleet.accesses[0].health.missed_write("c")
            fleet.nodes.now_s += 1

    fleet.nodes.before = miss
    drive(fleet.idle[0].repair())
    fleet.run(1)
    assert fleet.nodes.state("c") == BEHIND


def test_a_wait_finds_the_missed_writes_that_nobody_reported() -> None:
    fleet = Fleet(clients=0)
    readiness = Readiness(MemoryAccess(fleet.nodes, MAP))
    fleet.write(b"new", 2, "ab")
    assert (drive(readiness.advance()), fleet.values("c")) == ({}, {b"new"})
    fleet.nodes.down.add("c")
    assert list(drive(readiness.advance())) == ["c"]
    fleet.write(b"newer", 3, "ab")
    fleet.run(1)
    fleet.nodes.down.clear()
    assert (drive(readiness.advance()), fleet.values("c")) == ({}, {b"newer"})


def test_a_node_that_was_put_back_has_no_vote_until_it_is_filled() -> None:
    fleet = Fleet()
    put_back = fleet.snapshot("a")
    fleet.write(b"new", 2, "ab")
    fleet.run(3)
    put_back()
    fleet.idle = [StoreMaintainer(MemoryAccess(fleet.nodes, MAP, 5))]
    fleet.nodes.down.add("b")
    fleet.run(10)
    assert fleet.nodes.state("a") == EMPTY
    fleet.nodes.down.clear()
    fleet.run(10)
    assert (fleet.values("a"), fleet.states()) == ({b"new"}, [SERVING] * 3)


def test_a_node_that_was_put_back_is_found_out_also_if_the_copies_of_its_beat_come_late() -> None:
    fleet = Fleet()
    put_back = fleet.snapshot("a")
    fleet.run(3)
    put_back()
    fleet.nodes.down.update("bc")
    fleet.run(10)
    fleet.nodes.down.clear()
    fleet.run(1)
    assert fleet.nodes.state("a") == EMPTY


def test_a_delayed_beat_does_not_hide_a_snapshot() -> None:
    fleet = Fleet()
    put_back = fleet.snapshot("a")
    fleet.run(3)

    def delay(name: str, request: NodeRequest) -> None:
        if name == "a" and isinstance(request, KeepBeats):
            fleet.nodes.before = fleet.meanwhile
            put_back()

    fleet.nodes.before = delay
    fleet.run(3)
    assert fleet.nodes.state("a") == EMPTY


def test_a_beat_between_the_replies_to_one_probe_is_no_sign_of_a_snapshot() -> None:
    fleet = Fleet()

    def beat(name: str, request: NodeRequest) -> None:
        if name == "b" and isinstance(request, ProbeNode):
            fleet.nodes.before = fleet.meanwhile
            fleet.run(3)

    fleet.nodes.before = beat
    assert fleet.states() == [SERVING] * 3


@pytest.mark.parametrize("syncs", [True, False])
def test_a_node_that_is_declared_restored_has_no_vote_and_keeps_its_records(syncs: bool) -> None:
    fleet = Fleet()
    if not syncs:
        fleet.nodes.synced.remove("a")
    drive(distrust(fleet.accesses[0], MAP, "a"))
    assert (fleet.nodes.state("a"), fleet.values("a")) == (EMPTY, {b"old"})
    fleet.nodes.boxes["b"] = fleet.nodes.boxes["c"]
    with pytest.raises(Misuse, match="does not have the data of the node b"):
        drive(distrust(fleet.accesses[0], MAP, "b"))


def test_an_old_snapshot_does_not_bring_purged_keys_back() -> None:
    fleet = Fleet()
    put_back = fleet.snapshot("a")
    for key in KEYS:
        put(fleet.nodes, MAP, key, None, 2, expires_ms=fleet.nodes.now_ms())
    for _ in range(8):
        fleet.nodes.now_s += 600
        drive(fleet.idle[0].repair())
    put_back()
    drive(distrust(fleet.accesses[0], MAP, "a"))
    fleet.run(30)
    assert (fleet.values("a"), fleet.states()) == ({None}, [SERVING] * 3)


def test_one_of_many_clients_repairs() -> None:
    fleet = Fleet(clients=12)
    fleet.write(b"new", 2, "ab")
    for access in fleet.accesses:
        access.health.missed_write("c")
    fleet.run(20)
    assert (fleet.values("c"), fleet.states(), fleet.scans("a")) == ({b"new"}, [SERVING] * 3, 1)


def test_another_client_takes_over_from_one_that_died() -> None:
    fleet = Fleet(clients=2)
    fleet.write(b"new", 2, "ab")
    fleet.nodes.restart_with_snapshot("c")

    def die(name: str, request: NodeRequest) -> None:
        if isinstance(request, WriteRecords):
            raise SystemExit

    fleet.nodes.before = die
    with pytest.raises(SystemExit):
        fleet.run(10)
    fleet.nodes.before = fleet.meanwhile
    fleet.run(12)
    assert (len(fleet.idle), fleet.values("c")) == (1, {b"new"})


def test_a_repair_that_cannot_help_costs_no_more_with_many_clients() -> None:
    def scans(clients: int) -> int:
        fleet = Fleet(clients)
        fleet.nodes.restart_with_snapshot("c")
        fleet.nodes.down.update("ab")
        fleet.run(200)
        return fleet.scans("c")

    assert scans(12) <= 1.5 * scans(1)
