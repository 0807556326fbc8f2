"""Cells on etcd when another client writes between two requests."""

import pytest

from holdfast.engines.common.cell_change import PutArguments
from holdfast.engines.etcd import cells
from holdfast.engines.etcd.cells import GROUP, MAX_CHANGES, CellOperations, check_size
from holdfast.engines.etcd.requests import put, txn
from holdfast.errors import Misuse
from holdfast.model import CellSnapshot, Change, Fence
from tests.support.etcd_rig import LOCK, Etcd, EtcdClient

FENCE = Fence(LOCK.address, 7, "a", 1)


def writing(version: int, value: bytes | None, count: int = 5) -> PutArguments:
    return PutArguments(FENCE, version, f"op{version}", value, [Change(str(key), value) for key in range(count)])


@pytest.mark.parametrize("operation", ["open", "put"])
def test_a_write_is_refused_if_a_later_holder_opens_after_its_read(etcd: Etcd, me: EtcdClient, operation: str) -> None:
    cell = CellOperations(me.state)
    for labels in (["read", "write"], ["read"]):
        etcd.run(cell.open("c", FENCE))
        assert etcd.labels == labels
    etcd.after("read", lambda: etcd.run(cell.open("c", FENCE._replace(token=9))))
    late = cell.open("c", FENCE._replace(token=8)) if operation == "open" else cell.put("c", writing(1, b"late"))
    assert not etcd.run(late).accepted
    assert etcd.run(cell.read("c", None, True)) == CellSnapshot(None, 2, 9, "a")


@pytest.mark.parametrize("keys", [None, list("01234")])
def test_a_read_of_several_requests_shows_one_version(
    etcd: Etcd, me: EtcdClient, keys: list[str] | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cells, "ENTRIES_AT_ONCE", 2)
    cell = CellOperations(me.state)
    etcd.run(cell.open("c", FENCE))
    etcd.run(cell.put("c", writing(1, b"old")))
    etcd.after("read", lambda: etcd.run(cell.put("c", writing(2, b"new"))))
    assert etcd.run(cell.read("c", keys, True)) == CellSnapshot(b"old", 2, 7, "a", dict.fromkeys("01234", b"old"))
    assert etcd.labels == ["read"] * 3


@pytest.mark.parametrize("count", [GROUP - 1, GROUP, 130])
def test_a_put_may_have_more_changes_than_a_transaction_has_actions(etcd: Etcd, me: EtcdClient, count: int) -> None:
    cell = CellOperations(me.state)
    etcd.run(cell.open("c", FENCE))
    etcd.run(cell.put("c", writing(1, b"value")))
    assert sum(etcd.run(cell.put("c", writing(2, None, count))).applied) == 5
    assert etcd.run(cell.read("c", None, True)) == CellSnapshot(b"value", 3, 7, "a")


def test_a_cell_of_another_layout_is_refused(etcd: Etcd, me: EtcdClient) -> None:
    etcd.do(txn([], [put(me.state.space + b"k/c/f", b"[99]")]))
    with pytest.raises(Misuse, match="99"):
        etcd.run(CellOperations(me.state).read("c", None, True))


def test_a_put_may_reach_its_limits_but_not_pass_them() -> None:
    check_size(bytes(500), [], 500)
    check_size(None, [Change("", None)] * MAX_CHANGES, 10**9)
    for value, changes, most in [
        (bytes(501), [], 500),
        (None, [Change("k", bytes(500))], 500),
        (None, [Change("", None)] * (MAX_CHANGES + 1), 10**9),
    ]:
        with pytest.raises(Misuse):
            check_size(value, changes, most)
