"""`NodeBeat`, by which a node that was put back from a snapshot is told from one that kept its data. No I/O.

A node that syncs every write is trusted after a restart, and its marker looks the same in a snapshot. So such a node
also stores a number that rises every few seconds, and some other nodes keep a copy of it. A node whose own number is
below a copy has gone back in time.
"""

from typing import NamedTuple


class NodeBeat(NamedTuple):
    """A point in the life of a node's data."""

    at_ms: int
    """The time on the node's clock, but above that of each earlier beat."""
    incarnation: str
    process: str
    """The run ID of the node's server. Another ID reveals a restart, during which the node may have missed writes."""

    def pack(self) -> bytes:
        return f"{self.at_ms} {self.incarnation} {self.process}".encode()


def unpack(data: bytes) -> NodeBeat:
    at_ms, incarnation, process = data.decode().split(" ")
    return NodeBeat(int(at_ms), incarnation, process)
