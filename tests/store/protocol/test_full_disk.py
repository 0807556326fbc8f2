"""A node answers reads and fails writes, as on a full disk: no old value is read from it, however long that lasts."""

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from holdfast.engines.sqlite import key_values
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.store.data.map import StoreMap
from holdfast.store.data.marker import SERVING
from holdfast.store.data.record import Record, RecordKey, WriteStamp
from holdfast.store.data.requests import JoinStore, ProbeNode, RequestOrigin, StoreHints, WriteRecords
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.transport.node_health import PROBE_S
from holdfast.store.transport.servers import FileNode
from tests.support.store_access import MemoryAccess, Nodes, drive, put, serving

ORIGIN = RequestOrigin("static-1", 1)


@pytest.fixture
def limit(monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """Limits the size of SQLite files in pages. A transaction that needs more fails like one on a full disk."""
    opened: list[Any] = []
    real = key_values._open_file

    def open_file(path: Path) -> Any:
        opened.append(real(path))
        return opened[-1]

    monkeypatch.setattr(key_values, "_open_file", open_file)

    def limit(pages: int) -> None:
        for connection in opened:
            connection.execute(f"PRAGMA max_page_count = {pages}")

    return limit


def test_a_file_that_found_no_room_for_a_write_refuses_writes_until_there_is_some(
    tmp_path: Path, limit: Callable[[int], None]
) -> None:
    node = FileNode(tmp_path / "a.db", "s")

    def write(size: int) -> Any:
        record = Record(WriteStamp(0, size, 1), bytes(size))
        return node.execute("a", [WriteRecords(ORIGIN, [(RecordKey(1, b"k"), record)])])

    def refuses() -> str:
        (reply,) = node.execute("a", [ProbeNode(ORIGIN)])
        return str(reply.refuses)

    node.execute("a", [JoinStore(ORIGIN, SERVING, "first")])
    assert not isinstance(write(10), Exception)
    assert refuses() == ""
    limit(1)  # SQLite takes the present size instead
    assert isinstance(write(100_000), Unavailable | OutcomeUnknown)
    assert "full" in refuses()
    assert "full" in refuses(), "also later"
    limit(100_000)
    assert refuses() == ""
    node.storage.close()


def test_a_file_on_a_full_disk_refuses_writes_before_one_was_tried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = FileNode(tmp_path / "a.db", "s")
    node.execute("a", [JoinStore(ORIGIN, SERVING, "first")])
    monkeypatch.setattr(shutil, "disk_usage", lambda path: shutil._ntuple_diskusage(1 << 30, 1 << 30, 0))
    (reply,) = node.execute("a", [ProbeNode(ORIGIN)])
    assert "is full" in reply.refuses
    assert reply.marker, "it answers reads"
    node.storage.close()


def test_a_node_that_cannot_get_what_it_missed_is_not_read_between_two_checks() -> None:
    nodes = Nodes("ab")
    map = StoreMap.static({"a": "redis://a", "b": "redis://b"}, replicas=2, write=1, read=1, partitions=1)
    serving(nodes, map)
    put(nodes, map, "k", b"old", 1)
    access = MemoryAccess(nodes, map)
    maintainer = StoreMaintainer(access)
    drive(maintainer.probe())
    assert access.health.is_current("a")
    deleted = (RecordKey(map.partition("k"), b"k"), Record(WriteStamp(0, 2, 1), None, nodes.now_ms()))
    nodes.do("b", StoreHints(map.origin, "a", [deleted]))
    drive(maintainer.probe())
    nodes.now_s += 1.25 * PROBE_S + 0.5  # the next check is a little late
    assert not access.health.is_current("a")


@pytest.mark.parametrize("names", ["ab", "abc"], ids=["cache", "strict"])
def test_a_value_deleted_while_a_node_refused_writes_for_hours_stays_deleted(
    names: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The other nodes of a cache have dropped the tombstone and the hint by then."""
    numbers = {} if names == "abc" else {"replicas": 2, "write": 1, "read": 1}
    nodes, map = Nodes(names), StoreMap.static({name: f"redis://{name}" for name in names}, partitions=1, **numbers)
    serving(nodes, map)
    put(nodes, map, "k", b"old", 1)
    maintainer = StoreMaintainer(MemoryAccess(nodes, map))
    drive(maintainer.round())
    nodes.refusing.add("a")
    put(nodes, map, "k", None, 2, *names[1:], expires_ms=nodes.now_ms())

    def goes_on(seconds: int, every_s: int) -> None:
        for _ in range(0, seconds, every_s):
            drive(maintainer.round())
            nodes.now_s += every_s

    goes_on(9000, 30)
    assert nodes.holders(map, "k") == {"a": b"old"}
    assert not maintainer._access.health.is_current("a")
    nodes.refusing.clear()
    goes_on(60, 1)
    assert nodes.holders(map, "k") == {}
    assert nodes.state("a") == SERVING
    assert sum("out of touch" in record.getMessage() for record in caplog.records) == (not map.strict)
