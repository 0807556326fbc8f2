"""Values that are imported into a store end up on a quorum, also if an earlier import was interrupted."""

from __future__ import annotations

import pytest
from store_nodes import Nodes

from holdfast.errors import OutcomeUnknown
from holdfast.store.protocol.copies import SAME, CopyRules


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
