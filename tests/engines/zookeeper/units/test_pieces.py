"""A large cell on ZooKeeper is read in pieces, and still shows one version."""

from typing import Any

import pytest

from holdfast.engines.common.cell_change import PutArguments
from holdfast.engines.zookeeper import pieces
from holdfast.errors import Unavailable
from holdfast.model import Change, Fence
from tests.support.zookeeper_rig import BROKEN, LOCK, Keeper

FENCE = Fence(LOCK.address, 7, "a", 1)
KEYS = [f"k{number}" for number in range(100)]


def put(client: Keeper, version: int, keys: list[str]) -> None:
    changes = [Change(key, b"%d" % version) for key in keys]
    assert client.run(client.cells.put("c", PutArguments(FENCE, version, f"op{version}", None, changes))).accepted


def read(client: Keeper, between: Any) -> tuple[Any, list[int]]:
    """Read the cell, and call ``between`` before each batch. Return the snapshot and the sizes of the batches."""
    operation = client.cells.read("c", None, True)
    sizes: list[int] = []
    replies: Any = None
    try:
        while True:
            requests = operation.send(replies)
            sizes.append(len(requests))
            between(len(sizes))
            replies = client._answer(requests)
    except StopIteration as end:
        return end.value, sizes


@pytest.fixture(autouse=True)
def _cell(me: Keeper, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pieces, "FIRST_PIECE", 10)
    monkeypatch.setattr(pieces, "LARGEST_PIECE", 20)
    me.run(me.cells.open("c", FENCE))
    put(me, 1, KEYS)


@pytest.mark.parametrize("batch", range(1, 8))
def test_a_write_between_two_pieces_restarts_the_read_at_once(me: Keeper, other: Keeper, batch: int) -> None:
    snapshot, sizes = read(me, lambda number: number == batch and put(other, 2, KEYS))
    assert snapshot.entries == dict.fromkeys(KEYS, b"2")
    assert max(sizes) == 21
    assert len(sizes) <= batch + 7


def test_a_busy_writer_in_the_same_session_does_not_starve_a_read(me: Keeper) -> None:
    snapshot, _ = read(me, lambda number: put(me, number + 1, ["k0", "k99"]))
    assert snapshot.entries["k0"] == snapshot.entries["k99"] == b"%d" % (snapshot.version - 1)


def test_large_entries_make_small_pieces(me: Keeper, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pieces, "PIECE_BYTES", 5)
    snapshot, sizes = read(me, lambda number: None)
    assert len(snapshot.entries) == len(KEYS)
    assert max(sizes[2:]) <= 6


def test_no_piece_follows_a_broken_connection(me: Keeper) -> None:
    me.on("GetData", *[BROKEN] * 10)
    with pytest.raises(Unavailable):
        me.run(me.cells.read("c", KEYS, True))
    assert len(me.sent) == 11
