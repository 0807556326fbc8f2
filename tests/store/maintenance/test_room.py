"""The early purge of tombstones on full nodes costs no acknowledged write."""

from typing import Any

import pytest

from holdfast.errors import StaleToken, Unavailable
from holdfast.store.data.record import ABSENT
from holdfast.store.data.requests import NodeRequest, ProbeNode, PurgeRecords
from holdfast.store.maintenance.purging import make_room
from tests.support.store_access import drive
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


def test_a_tombstone_with_a_token_keeps_its_grace(store: Store) -> None:
    store.program.call("get", 5)
    drive(make_room(store.program))
    with pytest.raises(StaleToken):
        store.program.call("put", b"late", 4, None)


def test_an_import_survives_the_return_of_a_node_that_missed_the_purge(store: Store) -> None:
    nodes = store.nodes
    nodes.before = lambda _, request: isinstance(request, PurgeRecords) and nodes.down.add(store.first)
    with pytest.raises(Unavailable):
        drive(make_room(store.program))
    outcome = store.program.copy_in(b"new")
    nodes.down = set()
    assert (outcome, Program(nodes, store.map, 2).get()) == ("written", b"new")
