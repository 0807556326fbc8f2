"""Values that are imported into a store end up on a quorum, also if an earlier import was interrupted."""

import pytest

from holdfast.errors import OutcomeUnknown
from holdfast.store.data.record import MOST, WriteStamp, client_writer, copy_writer
from holdfast.store.protocol.copies import KEPT, SAME, SAME_EXPIRY_MS, WRITTEN, CopyRules
from holdfast.store.protocol.register import RegisterProtocol, WriteItem
from tests.support.store_nodes import Nodes


def test_an_import_that_is_repeated_completes_a_copy_that_reached_one_node_only() -> None:
    nodes = Nodes()
    client = nodes.client()
    first, *others = nodes.map.sets(nodes.map.partition(b"k"))[0]
    copies = [(b"k", b"v", 0)]
    nodes.refusing.update(others)
    with pytest.raises(OutcomeUnknown):
        client.run(client.registers.copy_in(copies, CopyRules(), client.until()))
    nodes.refusing.clear()
    client = nodes.client(2)
    writes = nodes.writes_to(others[0])
    assert client.run(client.registers.copy_in(copies, CopyRules(dry=True), client.until())) == [SAME]
    assert nodes.writes_to(others[0]) == writes
    assert client.run(client.registers.copy_in(copies, CopyRules(), client.until())) == [SAME]
    nodes.down.add(first)
    assert client.run(client.registers.get(b"k", client.until())).value == b"v"


def test_replicas_agree_after_an_import_that_did_not_see_an_interrupted_one() -> None:
    nodes = Nodes()
    client = nodes.client()
    names = first, *others = nodes.map.sets(nodes.map.partition(b"k"))[0]
    nodes.refusing.update(others)
    with pytest.raises(OutcomeUnknown):
        client.run(client.registers.copy_in([(b"k", b"interrupted", 0)], CopyRules(), client.until()))
    nodes.refusing.clear()
    nodes.down.add(first)
    client = nodes.client(2)
    assert client.run(client.registers.copy_in([(b"k", b"complete", 0)], CopyRules(), client.until())) == [WRITTEN]
    values = set()
    for down in reversed(names):
        nodes.down = {down}
        client = nodes.client(3)
        values.add(client.run(client.registers.get(b"k", client.until())).value)
    assert len(values) == 1


@pytest.mark.parametrize(("for_copy", "for_client"), [(0.0, 0.0), (1 - 2**-53, 0.0), (1 - 2**-53, 1 - 2**-53)])
def test_the_writer_of_a_copy_is_below_that_of_every_client(for_copy: float, for_client: float) -> None:
    copy, write = WriteStamp(0, 1, copy_writer(for_copy)), WriteStamp(0, 1, client_writer(for_client))
    assert (copy.is_copy, write.is_copy) == (True, False)
    assert copy.writer < write.writer <= MOST


def test_an_import_keeps_a_value_that_a_client_has_updated_in_a_cache() -> None:
    nodes = Nodes(replicas=2, write=1, read=1)
    client = nodes.client()
    lowest = RegisterProtocol(nodes.map, client.health, wall_ms=nodes.wall_ms, random=lambda: 0.0)
    client.run(lowest.update(b"k", lambda _: WriteItem(b"k", b"updated"), client.until()))
    assert client.run(client.registers.copy_in([(b"k", b"copy", 0)], CopyRules(), client.until())) == [KEPT]


@pytest.mark.parametrize("sign", [1, -1])
@pytest.mark.parametrize(("shift_ms", "outcome"), [(SAME_EXPIRY_MS, SAME), (SAME_EXPIRY_MS + 1, WRITTEN)])
def test_an_import_writes_an_equal_value_again_if_its_expiry_has_moved(sign: int, shift_ms: int, outcome: str) -> None:
    nodes = Nodes()
    client = nodes.client()
    first_ms = nodes.wall_ms() + 60_000
    for expires_ms, expected in ((first_ms, WRITTEN), (first_ms + sign * shift_ms, outcome)):
        copies = [(b"k", b"v", expires_ms)]
        assert client.run(client.registers.copy_in(copies, CopyRules(), client.until())) == [expected]
