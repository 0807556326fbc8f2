"""What a cell's operations cost, with and without parts."""

import random

import pytest

from holdfast.engines.document.cells import CELLS_KEPT
from holdfast.engines.document.names import LAYOUT_KEY
from holdfast.errors import Unavailable
from holdfast.model import Change, Fence
from tests.support.document_rig import LOCK, Rig, RigClient

FENCE = Fence(LOCK.address, 7, "a", 1)
BULK = {f"k{number}": random.Random(number).randbytes(200) for number in range(5)}


class Writer(RigClient):
    def __init__(self) -> None:
        super().__init__(Rig(most_bytes=1000))
        self.version = self.call(self.rig.engine.open("c", FENCE)).version

    def put(self, value: bytes | None = None, /, **entries: bytes | None) -> list[str]:
        changes = [Change(*item) for item in entries.items()]
        reply = self.call(self.rig.engine.put("c", FENCE, self.version, f"op{self.version}", value, changes))
        assert reply.accepted
        self.version = reply.version
        return self.rig.labels


@pytest.mark.parametrize(("age_s", "others", "reads"), [(0.5, CELLS_KEPT - 1, 0), (1.5, 0, 1), (0.5, CELLS_KEPT, 1)])
def test_a_write_needs_no_read_soon_after_the_last_one(age_s: float, others: int, reads: int) -> None:
    writer = Writer()
    writer.call(writer.rig.engine.open("older", FENCE))
    writer.put()
    for number in range(others):
        writer.call(writer.rig.engine.open(str(number), FENCE))
    writer.rig.now += age_s
    assert writer.put() == ["read cell"] * reads + ["write cell"]


def test_a_repeated_open_and_a_refused_put_write_nothing() -> None:
    writer = Writer()
    engine = writer.rig.engine
    for request, accepted in [(engine.open("c", FENCE), True), (engine.put("c", FENCE, 99, "op", b"", []), False)]:
        assert writer.call(request).accepted == accepted
        assert writer.rig.labels == ["read cell"]


def test_a_put_that_was_in_doubt_counts_if_it_is_accepted_after_all() -> None:
    writer = Writer()
    rig = writer.rig
    (key,) = rig.keys("cell")
    rig.replace(key, rig.document(key).text)
    assert writer.put().count("write cell") == 2


def test_a_deleted_entry_takes_no_room_and_a_value_alone_makes_no_parts() -> None:
    writer = Writer()
    writer.put(gone=b"1")
    writer.put(gone=None)
    assert "gone" not in writer.rig.document(writer.rig.keys("cell")[0]).text
    assert writer.put(bytes(550)) == ["write cell"]


def test_parts_are_read_once_and_only_for_entries_that_may_be_in_them() -> None:
    writer = Writer()
    rig = writer.rig
    writer.put(**BULK)
    writer.put(k0=None, new=b"1")
    reader = RigClient(rig)
    for keys, found, reads_parts in [
        (["k0", "new"], {"new"}, False),
        (["k0", "k1"], {"k1"}, True),
        (None, {*BULK, "new"} - {"k0"}, False),
    ]:
        assert set(reader.call(rig.engine.read("c", keys)).entries) == found
        assert ("read part" in rig.labels) == reads_parts
    old = rig.keys("part")
    rig.replace(old[0], None)
    with pytest.raises(Unavailable, match="is gone"):
        RigClient(rig).call(rig.engine.read("c", None))
    rig.on("list part", old[:1])
    writer.put(**BULK)
    assert not set(old) & set(rig.keys("part"))
    assert reader.call(rig.engine.read("c", None)).entries == BULK | {"new": b"1"}


def test_parts_are_written_anew_after_a_conflict() -> None:
    writer = Writer()
    writer.rig.on("write cell", None)
    labels = writer.put(**BULK)
    assert labels.count("write part") == 2 * len(writer.rig.keys("part"))


def test_a_writer_whose_parts_cannot_be_read_reads_the_cell_again() -> None:
    writer = Writer()
    writer.put(**BULK)
    writer.rig.on("read part", None)
    with pytest.raises(Unavailable):
        writer.put()
    assert writer.put()[0] == "read cell"


@pytest.mark.parametrize("entries", [{}, BULK])
@pytest.mark.parametrize(("fault", "reads", "pauses"), [("", 1, 0), ("sent twice", 2, 0), ("conflict", 3, 1)])
def test_a_dropped_cell_leaves_nothing(entries: dict[str, bytes], fault: str, reads: int, pauses: int) -> None:
    writer = Writer()
    rig = writer.rig
    writer.put(**entries)
    writer.put()
    if fault:
        rig.on("delete cell", rig.then(reply=False) if fault == "sent twice" else False)
    assert writer.call(rig.engine.drop("c"))
    assert (rig.labels.count("read cell"), len(rig.pauses), "list part" in rig.labels) == (reads, pauses, bool(entries))
    assert rig.keys("") == [LAYOUT_KEY]
    assert not writer.client.cells._cells | writer.client.cells._in_parts


def test_a_drop_gives_up_at_its_deadline() -> None:
    writer = Writer()
    writer.rig.on("delete cell", writer.rig.hangs(False))
    with pytest.raises(Unavailable, match="in time"):
        writer.call(writer.rig.engine.drop("c"))
