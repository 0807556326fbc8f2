"""Maintenance ends beside busy keys, and a program goes on where an earlier one was ended."""

import contextlib
import threading
from collections import Counter
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast.errors import Unavailable
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.data.map import Server, StoreMap
from holdfast.store.data.marker import BEHIND, SERVING
from holdfast.store.data.record import GRACE_MS, Record, WriteStamp
from holdfast.store.data.requests import (
    NodeRequest,
    PurgeRecords,
    RaiseFence,
    ReadBookmark,
    ReadRecords,
    ScanRecords,
    StoreHints,
    SumRecords,
    WriteRecords,
)
from holdfast.store.maintenance import changes, comparing, purging, repair
from holdfast.store.maintenance.diagnosis import REPAIR_MS
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.mover import DataMover
from holdfast.store.maintenance.node_states import fall_behind
from holdfast.store.maintenance.readiness import Readiness
from holdfast.store.maintenance.repair import CopyJob, copy_page
from tests.support.store_access import MemoryAccess, MemoryMapCell, Nodes, drive, place, put, serving

KEYS = [f"key-{number}" for number in range(200)]
REQUEST_S = 0.1
LIFE_S = 60.0

type Program = Callable[[MemoryAccess], Coroutine[Any, Any, object]]


class Ended(Exception):
    """The program's process was killed."""


class DistantStore:
    """A store whose nodes take `REQUEST_S` for each request of a program."""

    def __init__(self, names: str = "abc") -> None:
        self.nodes = Nodes(names)
        servers = {name: Server(f"redis://{name}") for name in names}
        self.cell = MemoryMapCell(StoreMap("store", "id", servers, 3, 2, 2, partitions=8))
        self.lives = 0
        serving(self.nodes, self.map)

    @property
    def map(self) -> StoreMap:
        return self.cell.map

    def live(self, program: Program, until: Callable[[NodeRequest], bool] = lambda _: False) -> bool:
        """Run a new program for `LIFE_S`, or ``until`` some request. Return whether it has ended by itself."""
        nodes = self.nodes
        ends_at = nodes.now_s + LIFE_S

        def before(_: str, request: NodeRequest) -> None:
            nodes.now_s += REQUEST_S
            if nodes.now_s > ends_at or until(request):
                raise Ended

        self.lives += 1
        nodes.before = before
        try:
            drive(program(MemoryAccess(nodes, self.map, self.lives)))
        except Ended:
            return False
        finally:
            nodes.before = lambda name, request: None
        return True

    def live_until(self, is_done: Callable[[], bool], program: Program) -> None:
        """Run one program after the other. The work must need several, and no more than twelve."""
        first = self.lives
        while not is_done():
            assert self.lives - first < 12, "it does not end"
            self.live(program)
        assert self.lives - first > 1

    def fall_behind(self, name: str) -> None:
        marker = self.nodes.marker(name)
        assert marker is not None
        drive(fall_behind(MemoryAccess(self.nodes, self.map), self.map, name, marker.incarnation))

    def has_each_key_on_its_nodes(self) -> bool:
        map = self.map
        return all(set(self.nodes.holders(map, key)) == set(map.sets(map.partition(key))[0]) for key in KEYS)

    async def move(self, access: MemoryAccess) -> None:
        """Add the node "d", or go on with that."""
        mover = DataMover(access, self.cell, wall=access.now)
        if "d" not in self.map.servers:
            await mover.begin(changes.add_node(self.map.nodes, "d", Server("redis://d")))
        await mover.carry_out()


async def in_background(access: MemoryAccess) -> None:
    await StoreMaintainer(access).run()


async def by_command(access: MemoryAccess) -> None:
    maintainer = StoreMaintainer(access, founds=False)
    await maintainer.probe()
    await maintainer.repair()


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> DistantStore:
    for module in (repair, comparing, purging):
        monkeypatch.setattr(module, "PAGE", 4)
    return DistantStore()


def lagging(store: DistantStore) -> None:
    for key in KEYS:
        put(store.nodes, store.map, key, b"x", 1, "a", "b")
    store.fall_behind("c")


def copies_late_page(request: NodeRequest) -> bool:
    return isinstance(request, ScanRecords) and request.cursor > 100


def interrupt_a_repair(store: DistantStore) -> None:
    """Leave a comparison that has passed the first keys of each node."""
    lagging(store)

    def is_at_last_node(_: object = None) -> bool:
        return b"copy c" in store.nodes.node_at("a").do(ReadBookmark("repair"))

    while not is_at_last_node():
        assert store.lives < 12
        store.live(in_background, until=is_at_last_node)


@pytest.mark.parametrize("program", [in_background, by_command])
def test_programs_that_live_for_a_minute_finish_a_long_repair(store: DistantStore, program: Program) -> None:
    lagging(store)
    store.live_until(lambda: store.nodes.state("c") == SERVING, program)
    assert store.has_each_key_on_its_nodes()


@pytest.mark.parametrize("program", [in_background, by_command])
def test_programs_that_live_for_a_minute_finish_a_routine_repair_and_its_purge(
    store: DistantStore, program: Program
) -> None:
    for key in KEYS[:80]:
        put(store.nodes, store.map, key, None, 1, expires_ms=store.nodes.now_ms() - 2 * GRACE_MS)
    store.nodes.now_s += 2 * REPAIR_MS / 1000
    store.live_until(lambda: not any(box.count("records") for box in store.nodes.boxes.values()), program)


async def without_e(access: MemoryAccess) -> None:
    maintainer = StoreMaintainer(access, founds=False)
    await maintainer.probe()
    await maintainer.repair(without=["e"])


@pytest.mark.parametrize(("interrupted", "task"), [(by_command, "purge"), (without_e, "purge-without")])
def test_a_purge_without_a_node_also_covers_the_keys_that_an_interrupted_purge_has_passed(
    interrupted: Program, task: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(purging, "PAGE", 4)
    store = DistantStore("abcde")
    nodes = store.nodes
    for key in KEYS[:100]:
        put(nodes, store.map, key, None, 1, expires_ms=nodes.now_ms() - 2 * GRACE_MS)
    for key in KEYS[100:]:
        put(nodes, store.map, key, None, 1, expires_ms=nodes.now_ms())
    nodes.down.add("e")

    def is_at_last_node(_: object = None) -> bool:
        return b'"d":' in nodes.node_at("a").do(ReadBookmark(task))

    while not is_at_last_node():
        assert store.lives < 12
        store.live(interrupted, until=is_at_last_node)
    nodes.now_s += GRACE_MS / 1000
    drive(without_e(MemoryAccess(nodes, store.map)))
    assert [nodes.boxes[name].count("records") for name in "abcd"] == [0, 0, 0, 0]


def test_a_purge_of_long_keys_holds_a_bounded_number_of_bytes_at_a_time(
    store: DistantStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    key_bytes = 1000
    monkeypatch.setattr(purging, "BATCH_BYTES", 10 * key_bytes)
    nodes = store.nodes
    for key in KEYS:
        put(nodes, store.map, key.ljust(key_bytes), None, 1, expires_ms=nodes.now_ms() - 2 * GRACE_MS)
    drive(by_command(MemoryAccess(nodes, store.map)))
    # Each step of a batch has a generation of its own.
    step_bytes: Counter[int] = Counter()
    for name, request in nodes.done:
        if name == "a" and isinstance(request, PurgeRecords):
            step_bytes[request.generation] += sum(len(key.key) for key, _, _ in request.records)
    assert purging.BATCH_BYTES <= max(step_bytes.values()) < purging.BATCH_BYTES + purging.PAGE * key_bytes
    assert not any(box.count("records") for box in nodes.boxes.values())


def test_programs_that_live_for_a_minute_finish_a_move_and_any_client_deletes_the_old_copies(
    store: DistantStore,
) -> None:
    for key in KEYS:
        put(store.nodes, store.map, key, b"x", 1)
    store.nodes.add("d")
    while not store.map.moving:
        store.live(store.move)
    while store.map.moving:
        assert store.lives < 12
        store.live(store.move, until=lambda _: not store.map.moving)
    assert store.lives > 1
    assert not store.has_each_key_on_its_nodes()
    for _ in range(3):
        store.live(in_background)
    assert store.has_each_key_on_its_nodes()


@pytest.mark.parametrize("node", "ad")
def test_a_move_starts_its_scans_again_after_a_restart_of_a_node(store: DistantStore, node: str) -> None:
    store.nodes.add("d")
    store.nodes.synced = set("abcd")
    for name in "abc":
        store.nodes.boxes[name].clear()
    serving(store.nodes, store.map)
    for key in KEYS:
        put(store.nodes, store.map, key, b"x", 1)

    def first_cursor() -> int:
        store.nodes.done.clear()
        store.live(store.move, until=lambda _: any(isinstance(done, ScanRecords) for _, done in store.nodes.done))
        return next(request.cursor for _, request in store.nodes.done if isinstance(request, ScanRecords))

    store.live(store.move, until=copies_late_page)
    assert first_cursor() > 0
    store.nodes.restart_with_snapshot(node)
    assert first_cursor() == 0


def test_a_move_that_keeps_advancing_outlasts_its_patience(store: DistantStore) -> None:
    for key in KEYS:
        put(store.nodes, store.map, key, b"x", 1)
    nodes = store.nodes
    nodes.add("d")
    mover = DataMover(MemoryAccess(nodes, store.map), store.cell, wall=lambda: nodes.now_s, patience_s=2.0)
    drive(mover.begin(changes.add_node(store.map.nodes, "d", Server("redis://d"))))
    scans = iter(range(1, 10_000))

    def fail_each_fifth_scan(_: str, request: NodeRequest) -> None:
        if store.map.moving and isinstance(request, ScanRecords) and next(scans) % 5 == 0:
            raise Unavailable("connection reset")

    nodes.before = fail_each_fifth_scan
    drive(mover.carry_out())
    assert store.has_each_key_on_its_nodes()


def test_a_wait_does_not_trust_what_an_earlier_program_has_compared(store: DistantStore) -> None:
    interrupt_a_repair(store)
    put(store.nodes, store.map, KEYS[0], b"later", 2, "a", "b")
    readiness = Readiness(access := MemoryAccess(store.nodes, store.map))
    while drive(readiness.advance()):
        drive(access.sleep(0.5))
    assert store.nodes.record("c", store.map, KEYS[0]).value == b"later"


def test_a_repair_by_command_also_covers_the_keys_that_an_earlier_program_has_passed(store: DistantStore) -> None:
    interrupt_a_repair(store)
    put(store.nodes, store.map, KEYS[0], b"later", 2, "a", "b")
    drive(by_command(MemoryAccess(store.nodes, store.map)))
    assert store.nodes.record("c", store.map, KEYS[0]).value == b"later"


@pytest.mark.parametrize("name", "bc")
def test_a_node_that_misses_writes_between_two_programs_is_compared_again(store: DistantStore, name: str) -> None:
    interrupt_a_repair(store)
    put(store.nodes, store.map, KEYS[0], b"later", 2, *(set("abc") - {name}))
    hint = place(store.map, KEYS[1]), Record(WriteStamp(0, 1, 7), b"")
    store.nodes.do("a", StoreHints(store.map.origin, name, [hint]))
    store.fall_behind(name)
    store.live(in_background, until=lambda request: isinstance(request, SumRecords))
    assert store.nodes.state(name) == BEHIND
    store.live_until(lambda: store.nodes.state(name) == SERVING, in_background)
    assert store.nodes.record(name, store.map, KEYS[0]).value == b"later"


@pytest.mark.parametrize(
    ("writes_to", "fences"),
    [("abc", "abc"), ("ab", "ab"), ("a", "a"), ("", "abc")],
    ids=["updates", "updates that miss the target", "updates seen on one source", "failing conditions"],
)
def test_a_busy_key_is_copied_without_a_race_against_its_clients(writes_to: str, fences: str) -> None:
    store = DistantStore()
    nodes, map = store.nodes, store.map
    key = place(map, "k")
    put(nodes, map, "k", b"old", 1, "a", "b")
    counters = iter(range(2, 1000))
    last = [WriteStamp(0, 1, 7)]

    def finish_one_update_and_begin_the_next(name: str, request: NodeRequest) -> None:
        assert not isinstance(request, RaiseFence)
        if name == "a" and isinstance(request, ReadRecords | ScanRecords):
            for other in writes_to:
                nodes.node_at(other).do(WriteRecords(map.origin, [(key, Record(last[0], b"new", 0, last[0]))]))
            last[0] = WriteStamp(0, next(counters), 7)
            for other in fences:
                nodes.node_at(other).do(RaiseFence(map.origin, key, last[0]))

    nodes.before = finish_one_update_and_begin_the_next
    job = CopyJob(map, {key.partition: "ab"}, {key.partition: "c"}, MemoryAccess(nodes, map))
    nodes.run(copy_page(job, "a", 0))
    copied = nodes.record("c", map, "k")
    assert copied.value == (b"new" if writes_to else b"old")
    assert copied.fence >= (0, 3, 7)


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.parametrize("chore", ["repair", "clear"])
def test_a_distant_client_finishes_beside_counters_that_never_pause(tmp_path: Path, chore: str) -> None:
    with contextlib.ExitStack() as stack:
        for name in "abc":
            (tmp_path / name).mkdir()
        servers = {name: stack.enter_context(RedisServer(tmp_path / name)) for name in "abc"}
        proxies = {name: stack.enter_context(contextlib.closing(TcpProxy(servers[name].port))) for name in servers}
        near = stack.enter_context(holdfast.ShardedStore({name: server.url for name, server in servers.items()}))
        near.set("first", b"1")
        urls = {name: f"redis://127.0.0.1:{proxy.port}/0" for name, proxy in proxies.items()}
        far = stack.enter_context(holdfast.ShardedStore(urls, keep=False))
        admin = holdfast.StoreAdmin(None, "store", map=far.map())
        for proxy in proxies.values():
            proxy.slow(0.01)
        start = 10**9
        counted = {f"counter {number}": near.incr(f"counter {number}", start) for number in range(4)}
        unknown = dict.fromkeys(counted, 0)
        stop = threading.Event()

        def count(key: str) -> None:
            while not stop.is_set():
                try:
                    near.incr(key)
                    counted[key] += 1
                except holdfast.OutcomeUnknown:
                    unknown[key] += 1
                except holdfast.Unavailable:
                    pass

        threads = [threading.Thread(target=count, args=(key,)) for key in counted]
        for thread in threads:
            thread.start()
        try:
            for _ in range(6):
                admin.repair() if chore == "repair" else far.clear()
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        for key, sure in counted.items():
            value = int(near.get(key) or 0)
            assert sure <= value <= sure + unknown[key] if chore == "repair" else value < start
