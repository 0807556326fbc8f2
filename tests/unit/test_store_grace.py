"""What a store does after its tombstones are purged, and what a read with a token leaves unchanged."""

from __future__ import annotations

import random
from typing import Any

import pytest
from store_access import MemoryAccess, Nodes, drive, place, put, serving

from holdfast.errors import StaleToken, Unavailable
from holdfast.store.client.operations import StoreOperations
from holdfast.store.client.scan import KeyScan
from holdfast.store.client.state import DEFAULTS, StoreClientState
from holdfast.store.data.map import StoreMap
from holdfast.store.data.record import GRACE_MS, Record, WriteStamp
from holdfast.store.data.requests import ChangeState, StoreHints, WriteRecords
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.node_states import accept_loss
from holdfast.store.maintenance.repair import deliver_page
from holdfast.store.maintenance.status import unready_nodes
from holdfast.store.protocol.copies import CopyRules
from holdfast.store.protocol.register import RegisterProtocol

GRACE_S = GRACE_MS / 1000


class Program(MemoryAccess):
    """A client that does no maintenance."""

    def __init__(self, nodes: Nodes, map: StoreMap, seed: int = 1, ahead_ms: int = 0) -> None:
        super().__init__(nodes, map, seed)
        self.now_ms = lambda: nodes.now_ms() + ahead_ms
        self.registers = RegisterProtocol(map, self.health, wall_ms=self.now_ms, random=self.random)
        self._operations = StoreOperations(self.registers, self.health, spread=False)

    def call(self, verb: str, *args: Any) -> Any:
        return self.nodes.run(getattr(self._operations, verb)(self.now() + 2, "k", *args))

    def get(self) -> Any:
        return self.call("get", None)

    def copy_in(self, value: bytes | None) -> str:
        return self.nodes.run(self.registers.copy_in([(b"k", value, 0)], CopyRules(), self.now() + 2))[0]

    def listed(self) -> list[bytes]:
        scan, found = KeyScan(self, b""), list[bytes]()
        while not scan.done:
            found += [key.key for key in self.nodes.run(scan.next_page()).keys]
        return found


class Store:
    """Three nodes, named in the order in which clients ask them for the key ``k``."""

    def __init__(self, replicas: int = 3, quorum: int = 2) -> None:
        self.nodes = Nodes(())
        self.map = StoreMap("s", "id", self.nodes.add(*"abc"[:replicas]), replicas, quorum, quorum, 4)
        serving(self.nodes, self.map)
        self.first, *_, self.last = self.map.sets(self.map.partition("k"))[0]
        self.program = Program(self.nodes, self.map)

    def repair(self) -> StoreMaintainer:
        maintainer = StoreMaintainer(MemoryAccess(self.nodes, self.map))
        drive(maintainer.round())
        drive(maintainer.fill_all(30))
        drive(maintainer.repair())
        return maintainer

    def live(self, graces: float) -> None:
        """Let time pass, with the routine repairs."""
        for _ in range(round(graces * 10)):
            self.nodes.now_s += GRACE_S / 10
            self.repair()


def with_a_late_tombstone(store: Store, token: int) -> None:
    """Leave a tombstone on the first node only: it got its copy late, and the others have purged theirs."""
    store.nodes.down = {store.first}
    if token:
        store.program.call("put", b"old", token, None)
    else:
        store.program.call("set", b"old", None)
    store.program.call("delete")
    store.live(0.3)
    store.nodes.down = set()
    store.live(0.8)
    stamps = {name: store.nodes.record(name, store.map, "k").stamp for name in store.map.servers}
    assert [name for name, stamp in stamps.items() if stamp.counter] == [store.first]


@pytest.mark.parametrize("token", [0, 7])
@pytest.mark.parametrize("verb", ["set", "cas", "incr", "import"])
def test_a_tombstone_that_outlasts_the_others_loses_against_a_later_write(verb: str, token: int) -> None:
    store = Store()
    with_a_late_tombstone(store, token)
    store.nodes.down = {store.first}
    if verb == "import":
        assert store.program.copy_in(b"1") == "written"
    else:
        assert store.program.call(verb, *{"set": (b"1", None), "cas": (b"1", None, None), "incr": (1, None)}[verb])
    store.nodes.down = set()
    assert Program(store.nodes, store.map, 2).listed() == [b"k"]
    if verb in ("set", "import"):
        store.repair()
    assert Program(store.nodes, store.map, 2).get() == b"1"
    store.live(0.2)
    assert store.nodes.holders(store.map, "k") == dict.fromkeys("abc", b"1")


def test_a_new_counter_in_a_cache_wins_against_a_tombstone_on_a_silent_node() -> None:
    store = Store(replicas=2, quorum=1)
    with_a_late_tombstone(store, 0)
    store.nodes.down = {store.first}
    store.program.health.failed(store.first, Unavailable("connection refused"))
    assert [store.program.call("incr", 1, None) for _ in range(2)] == [1, 2]
    store.nodes.down = set()
    store.repair()
    assert store.nodes.holders(store.map, "k") == dict.fromkeys("ab", b"2")


def test_a_key_is_created_again_after_a_client_whose_clock_is_ahead_has_deleted_it() -> None:
    store = Store()
    Program(store.nodes, store.map, 2, ahead_ms=5 * GRACE_MS).call("delete")
    tombstone = store.nodes.record(store.first, store.map, "k")
    assert store.program.call("cas", b"new", None, None)
    store.nodes.do(store.first, WriteRecords(store.map.origin, [(place(store.map, "k"), tombstone)]))
    assert store.program.get() == b"new"


def test_a_hint_does_not_bring_back_a_value_whose_tombstone_is_purged() -> None:
    store = Store()
    store.program.call("set", b"old", None)
    hint = (place(store.map, "k"), store.nodes.record(store.first, store.map, "k"))
    store.program.call("delete")
    store.live(1.1)
    store.nodes.do(store.last, StoreHints(store.map.origin, store.first, [hint]))  # Redis renews all hints with each
    store.nodes.run(deliver_page(store.map, store.last, store.first, 0))
    assert store.nodes.holders(store.map, "k") == {}


def with_an_outdated_node(store: Store) -> None:
    """Let the first node miss a deletion, and return after the tombstones are gone."""
    store.program.call("set", b"5", None)
    store.nodes.down = {store.first}
    store.program.call("delete")
    store.live(2)
    store.nodes.down = set()
    assert store.nodes.holders(store.map, "k") == {store.first: b"5"}


@pytest.mark.parametrize("verb", ["get", "get with a token", "incr", "keys"])
def test_a_node_that_returns_after_the_grace_is_not_believed_before_any_probe(verb: str) -> None:
    store = Store()
    with_an_outdated_node(store)
    program = Program(store.nodes, store.map, 2)
    if verb == "incr":
        assert program.call("incr", 1, None) == 1
    elif verb == "keys":
        assert program.listed() == []
    else:
        assert program.call("get", None if verb == "get" else 3) is None


def test_a_cache_does_not_believe_a_node_that_returns_after_the_grace() -> None:
    store = Store(replicas=2, quorum=1)
    with_an_outdated_node(store)
    store.nodes.down = {store.first}
    assert store.program.get() is None
    store.nodes.down = set()
    store.nodes.now_s += 10
    assert store.program.get() is None


@pytest.mark.parametrize("returns", [True, False])
def test_an_outdated_node_waits_for_a_silent_one_or_for_the_operator(returns: bool) -> None:
    store = Store()
    with_an_outdated_node(store)
    store.nodes.down = {store.last}
    assert "out of touch" in unready_nodes(store.repair(), store.map)[store.first]
    with pytest.raises(Unavailable, match=f"node {store.first} was out of touch"):
        store.program.get()
    if returns:
        store.nodes.down = set()
    else:
        assert drive(accept_loss(store.program)) == [store.first]
    store.repair()
    assert store.program.get() == (None if returns else b"5")


def test_a_node_whose_clock_is_wrong_is_not_taken_for_outdated() -> None:
    store = Store()
    store.program.call("set", b"v", None)
    node_at = store.nodes.node_at

    def with_clock_behind(name: str) -> Any:
        node = node_at(name)
        if name == store.first:
            node._now_ms = lambda: store.nodes.now_ms() - 3 * GRACE_MS  # pyright: ignore[reportPrivateUsage]
        return node

    store.nodes.node_at = with_clock_behind  # type: ignore[method-assign]
    marker = store.nodes.marker(store.first)
    assert marker is not None
    store.nodes.do(store.first, ChangeState(store.map.origin, marker.incarnation, marker.state, age_ms=0))
    store.nodes.down = {store.last}
    assert store.program.get() == b"v"


def test_an_expired_value_is_freed_but_not_early_by_a_node_whose_clock_is_ahead() -> None:
    store = Store()
    Program(store.nodes, store.map, ahead_ms=-600_000).call("set", bytes(1000), 60.0)
    for after_s, left in ((59, 3), (3, 0)):
        store.nodes.now_s += after_s
        for name in store.map.servers:
            store.nodes.node_at(name).free_expired()
        assert len(store.nodes.holders(store.map, "k")) == left
    assert store.nodes.record("a", store.map, "k").stamp.counter, "the tombstone stays"


def test_reads_with_tokens_keep_the_version_and_shut_out_earlier_holders() -> None:
    store = Store()
    program = store.program
    program.call("set", b"v", None)
    entry = program.call("entry", None)
    for token, down in ((3, store.first), (3, store.last), (4, store.last), (9, "")):
        store.nodes.down = {down}
        assert program.call("entry", token) == program.call("entry", None) == entry
        with pytest.raises(StaleToken):
            program.call("put", b"late", token - 1, None)
    assert program.call("cas", b"w", entry.version, None)
    assert not program.call("cas", b"x", entry.version, None)


def test_an_import_replaces_and_deletes_what_was_only_read_with_a_token() -> None:
    program = Store().program
    for token, value in enumerate((b"1", b"2", None), 1):
        program.call("get", token)
        assert (program.copy_in(value), program.get()) == ("written", value)


def test_a_write_wins_against_the_small_counters_of_earlier_releases_and_they_against_it() -> None:
    store = Store()
    put(store.nodes, store.map, "k", b"old", 3)
    assert store.program.call("cas", b"new", (0, 3, 7), None)
    stamp = store.nodes.record("a", store.map, "k").stamp
    for name in "ab":
        record = Record(WriteStamp(0, stamp.counter + 1, 2**20), b"old again")
        store.nodes.do(name, WriteRecords(store.map.origin, [(place(store.map, "k"), record)]))
    assert store.program.get() == b"old again"


def test_a_client_neither_follows_nor_disturbs_the_seeded_generator_of_the_program(tmp_path: Any) -> None:
    map = StoreMap.static([f"sqlite:///{tmp_path}/{name}.db" for name in "abc"])
    before, drawn = random.getstate(), set[float]()
    try:
        for _ in range(2):
            random.seed(42)
            seeded = random.getstate()
            client = StoreClientState(map, DEFAULTS, asynchronous=False)
            drawn |= {client.random(), client.registers._context.new_writer()}  # pyright: ignore[reportPrivateUsage]
            assert random.getstate() == seeded
    finally:
        random.setstate(before)
    assert len(drawn) == 4
