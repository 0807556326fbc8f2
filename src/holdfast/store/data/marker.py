"""`NodeMarker`, the status record that each server of a replicated store keeps beside its data. No I/O.

The marker says which store the server belongs to, and whether the server has all its data. It also has the epoch, which
is the version number of the store's server list. A server without a marker is new, or has lost its data.
"""

from __future__ import annotations

from typing import NamedTuple

from ...errors import other_layout
from ...placement.hashing import xxh64

LAYOUT = b"1"

SERVING = "serving"
"""The state of a node that has all writes that it was sent."""
BEHIND = "behind"
"""The state of a node that has its data, but missed writes. Its acknowledgements count. Until it has been repaired, it
is read only if other nodes do not answer."""
EMPTY = "empty"
"""The state of a node that lost its data, or was unreachable for too long. It receives writes, but its answers do not
count for a quorum until other nodes have filled it."""

VOTES_HOLD_S = 2.0
"""How long the answer of a node counts for a quorum, from the moment of the request. A node may lose its data just
after it answered, and a quorum needs one moment at which all of its nodes had what they acknowledged."""

SETTLE_S = 3.0
"""How long an empty node waits before other nodes are read to fill it. Until then a client may still count an answer
from before the node lost its data, together with newer answers of other nodes."""


class NodeMarker(NamedTuple):
    """A record on each server of a store: which store it belongs to, and whether the server has all its data."""

    store: str
    epoch: int
    state: str
    incarnation: str
    """An ID that changes whenever the node begins without data. It begins with a hash of the node's name.

    By this ID, a client that fills the node notices if the node loses its data again.
    """
    run_id: str
    """The ID of the server process that stored this state.

    If another process returns it, the server has restarted from a snapshot and lost what was written after that. So the
    state does not count. A server that writes everything to disk before it answers loses nothing, and has the run ID
    `SYNCED`.
    """
    compared_ms: int
    """When the node was last compared with the others and had all data, by its own clock.

    While a client fills the node, it is when that client last reported that it still does.
    """

    def pack(self) -> bytes:
        """Serialize this status record to the bytes that are stored on the server."""
        text = f"{self.store} {self.epoch} {self.state} {self.incarnation} {self.run_id} {self.compared_ms}"
        return b" ".join((LAYOUT, text.encode()))

    def belongs_to(self, node: str) -> bool:
        """Return whether this status record was written under the server name ``node``.

        A client checks this after it reads the record from the server that it knows as ``node``. A different name means
        that the same server is listed twice in the store, or was a replica of another listed server.
        """
        return self.incarnation.startswith(_prefix(node))

    @property
    def began_as(self) -> str:
        """The reason why this server was empty when it last joined the store.

        - `NEW`: it was a new server.
        - `RETURNED`: it came back after losing data.
        - `STALE`: its data was too old to keep.
        """
        return self.incarnation.split("-")[1]


SYNCED = "synced"
"""The run ID of a server that loses nothing when it restarts."""

NEW = "first"
"""The node began without data, and no client knew that it had served before."""
RETURNED = "back"
"""The node had served before, and came back with older data or with none."""
STALE = "stale"
"""The node was unreachable for so long that the others may have purged their tombstones: its data must be dropped."""


def new_incarnation(node: str, began_as: str, random_id: str) -> str:
    """Return a new incarnation ID for the server ``node``. A server gets a new ID whenever it starts out empty, so
    clients can tell that it has lost its data.

    ``began_as`` says why the server is empty. It is `NEW` for a new server, `RETURNED` for one that came back after
    losing data, and `STALE` if its data was too old to keep. ``random_id`` is a random string that makes the ID unique.
    """
    return f"{_prefix(node)}{began_as}-{random_id}"


def belongs_elsewhere(store: str) -> str:
    """Return an error text which says that a server holds the data of a different store, named
    ``store``, and what to do about it.

    The text has no subject, so the caller must put the server's name in front of it.
    """
    return (
        f"keeps the data of another store, {store}; a store with other nodes or numbers needs another name. If only a "
        "node's address has changed, let the node keep its name: see `holdfast store set-url` or StoreAdmin.set_urls. "
        "To add or remove nodes, let an engine take over the present list: see `holdfast store create --adopt`"
    )


def _prefix(node: str) -> str:
    return f"{xxh64(node.encode(), 0):016x}-"


def unpack(data: bytes) -> NodeMarker:
    """Parse a `NodeMarker`, the status record that each server of a store keeps about itself. Raise `Misuse` if another
    release of holdfast wrote it in a different format.
    """
    if not data.startswith(LAYOUT + b" "):
        raise other_layout(
            "the data on a node of this store", data.partition(b" ")[0].decode(errors="replace"), int(LAYOUT)
        )
    _, store, epoch, state, incarnation, run_id, compared_ms = data.decode().split(" ")
    return NodeMarker(store, int(epoch), state, incarnation, run_id, int(compared_ms))
