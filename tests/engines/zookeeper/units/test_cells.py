"""Cells on ZooKeeper when another client writes between two requests, or the server lags."""

from typing import Any

import pytest

from holdfast.engines.common.cell_change import PutArguments
from holdfast.engines.zookeeper.cells import CHANGE_BYTES, check_size
from holdfast.engines.zookeeper.requests import NoNodeError, SetData
from holdfast.errors import Misuse
from holdfast.model import CellReply, CellSnapshot, Change, Fence
from tests.support.zookeeper_rig import LOCK, Keeper

FENCE = Fence(LOCK.address, 7, "a", 1)


def put(client: Keeper, version: int, value: bytes | None = None, **entries: bytes | None) -> CellReply:
    changes = [Change(*item) for item in entries.items()]
    return client.run(client.cells.put("c", PutArguments(FENCE, version, f"op{version}", value, changes)))


@pytest.fixture(autouse=True)
def cell(me: Keeper) -> None:
    me.run(me.cells.open("c", FENCE))
    put(me, 1, b"old", a=b"old", b=b"old")


@pytest.mark.parametrize("operation", ["open", "put"])
def test_a_write_is_refused_if_a_later_holder_opens_after_its_read(me: Keeper, other: Keeper, operation: str) -> None:
    me.after("GetData", lambda: other.run(other.cells.open("c", FENCE._replace(token=9))))
    assert not (
        put(me, 2, b"late") if operation == "put" else me.run(me.cells.open("c", FENCE._replace(token=8)))
    ).accepted
    assert me.sent.count("SetData") + me.sent.count("Transaction") == 1
    assert me.run(me.cells.read("c", ["missing"], True)) == CellSnapshot(b"old", 3, 9, "a")


def test_only_a_refusal_needs_a_server_that_has_caught_up(me: Keeper) -> None:
    me.on("GetData", NoNodeError())
    for syncs in (1, 0):
        assert put(me, 2, b"new").accepted
        assert me.sent.count("Sync") == syncs


def test_an_entry_may_be_made_and_deleted_by_one_put(me: Keeper) -> None:
    assert me.run(me.cells.put("c", PutArguments(FENCE, 2, "op", None, [Change("k", b""), Change("k", None)]))).accepted


@pytest.mark.parametrize("after", ["GetChildren", "GetData"])
@pytest.mark.parametrize("changes", [{"a": b"new"}, {"c": b"new"}, {"a": None, "c": b"new"}])
@pytest.mark.parametrize("with_value", [False, True])
def test_a_read_shows_one_version(
    me: Keeper, other: Keeper, after: str, changes: dict[str, Any], with_value: bool
) -> None:
    me.after(after, lambda: put(other, 2, **changes))
    entries = {key: entry for key, entry in ({"a": b"old", "b": b"old"} | changes).items() if entry}
    assert me.run(me.cells.read("c", None, with_value)) == CellSnapshot(
        b"old" if with_value else None, 3, 7, "a", entries
    )
    assert ("Exists" in me.sent) != with_value


@pytest.mark.parametrize(("keys", "with_value"), [(None, False), (None, True), (["a"], True)])
def test_a_drop_takes_an_entry_along_that_is_added_meanwhile(
    me: Keeper, other: Keeper, keys: list[str] | None, with_value: bool
) -> None:
    me.after("GetChildren", lambda: put(other, 2, c=b"new"))
    assert [me.run(me.cells.drop("c")) for _ in range(2)] == [True, False]
    assert me.run(me.cells.read("c", keys, with_value)) == CellSnapshot()
    me.run(me.cells.open("c", FENCE))
    assert me.run(me.cells.read("c", keys, with_value)) == CellSnapshot(None, 1, 7, "a")


def test_a_cell_of_another_layout_is_refused(me: Keeper) -> None:
    me.do(SetData(me.state.cell_path("c"), b'{"layout":99}', -1))
    with pytest.raises(Misuse, match="99"):
        put(me, 2)


def test_a_put_may_reach_its_limit_but_not_pass_it() -> None:
    changes = [Change("k", bytes(10)), Change("d", None)]
    size = 100 + 10 + 2 * (2 + CHANGE_BYTES)
    check_size("/", bytes(100), changes, size)
    check_size("/", None, [], 0)
    with pytest.raises(Misuse):
        check_size("/", bytes(100), changes, size - 1)
