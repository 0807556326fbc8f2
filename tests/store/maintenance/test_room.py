"""The early purge of tombstones on full nodes costs no acknowledged write."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast.store.data.record import ABSENT, FENCED, Record, WriteStamp
from holdfast.store.data.requests import DropRecords, NodeRequest, ProbeNode, RaiseFence, ScanRecords, WriteRecords
from holdfast.store.maintenance.room import make_room
from tests.support.store_access import drive, place, put
from tests.support.store_programs import Program, Store


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Store:
    """A store with nearly full nodes, whose key has just been deleted."""
    store = Store()
    do = store.nodes.do

    def tight(name: str, request: NodeRequest) -> Any:
        reply = do(name, request)
        return reply._replace(is_tight=True) if isinstance(request, ProbeNode) else reply

    monkeypatch.setattr(store.nodes, "do", tight)
    store.program.call("set", b"old", None)
    store.program.call("delete")
    return store


def test_a_tombstone_that_all_nodes_have_is_purged(store: Store) -> None:
    drive(make_room(store.program))
    assert [store.nodes.record(name, store.map, "k") for name in "abc"] == [ABSENT] * 3


def test_the_promise_to_a_running_cas_stays(store: Store) -> None:
    nodes, key = store.nodes, place(store.map, "k")
    loser, winner = (WriteStamp(0, nodes.now_ms() * 1000 + more, 7) for more in (5, 6))

    def promise(_: str, request: NodeRequest) -> None:
        if isinstance(request, ScanRecords):
            for name in "ab":
                nodes.do(name, RaiseFence(store.map.origin, key, winner))

    nodes.before = promise
    drive(make_room(store.program))
    late = WriteRecords(store.map.origin, [(key, Record(loser, b"v", 0, loser))])
    assert [nodes.do(name, late).outcomes[0] for name in "ab"] == [FENCED] * 2
    assert nodes.record("c", store.map, "k") != ABSENT


def test_an_import_survives_the_return_of_a_node_that_missed_the_purge(store: Store) -> None:
    nodes = store.nodes
    nodes.before = lambda _, request: isinstance(request, DropRecords) and nodes.down.add(store.first)
    drive(make_room(store.program))
    outcome = store.program.copy_in(b"new")
    nodes.down = set()
    assert Program(nodes, store.map, 2).get() == {"written": b"new", "kept": None}[outcome]


def test_a_tombstone_stays_if_the_next_write_would_get_a_lower_counter(store: Store) -> None:
    now_ms = store.nodes.now_ms()
    put(store.nodes, store.map, "k", None, (now_ms + 60_000) * 1000, expires_ms=now_ms)
    drive(make_room(store.program))
    assert store.nodes.record("a", store.map, "k") != ABSENT
