"""When a quorum write is decided, and which nodes its error may blame."""

from holdfast.store.data.marker import SERVING
from holdfast.store.data.record import KEPT, Record, RecordKey, WriteStamp
from holdfast.store.data.requests import WriteReply
from holdfast.store.protocol.write_tallies import WriteTally
from tests.support.store_nodes import Nodes

RECORD = Record(WriteStamp(0, 7, 1), b"v", 0)


def begun(nodes: Nodes) -> WriteTally:
    tally = WriteTally([(RecordKey(nodes.map.partition(b"k"), b"k"), RECORD)], 1, lambda: 0)
    tally.now_ms = nodes.wall_ms
    tally.begin(nodes.map)
    return tally


def test_a_write_that_is_refused_unsent_is_a_conflict_to_retry_and_no_outage() -> None:
    tally = begun(Nodes())
    tally.refuse()
    assert tally.settled
    (votes,) = tally.votes
    assert (votes.lost, votes.nowhere, votes.highest) == (True, True, RECORD.stamp)


def test_a_write_without_a_quorum_lacks_only_the_nodes_that_have_not_confirmed_it() -> None:
    nodes = Nodes()
    tally = begun(nodes)
    first, *others = tally.requests(nodes.client().health)
    assert not tally.enough({first: [WriteReply(SERVING, [KEPT], [None])]})
    assert tally.lacking == set(others)
