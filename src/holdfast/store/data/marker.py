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
"""The state of a store server that is up to date and in normal use."""
BEHIND = "behind"
"""The state of a node that has its data, but missed writes. Its acknowledgements count. Until it has been repaired, it
is read only if other nodes do not answer."""
EMPTY = "empty"
"""The state of a store server that lost its data, or whose data is too old to trust. The server receives new writes.
Its replies do not count towards a quorum until its data has been restored from other servers.
"""

VOTES_HOLD_S = 2.0
"""For how many seconds a server's reply counts towards a quorum, measured from when the request was sent.

A server may lose its data right after it replies. So an old acknowledgement must not be combined with much
later ones from other servers.
"""

SETTLE_S = 3.0
"""How many seconds to wait before restoring a server's lost data from the other replicas.

The wait lets writes in progress finish. The server may have acknowledged such a write just before the loss, and the
writer still relies on that. The write may not have reached the other replicas yet, so an early restore could miss it.
"""


class NodeMarker(NamedTuple):
    """A status record that each server of a replicated key-value store keeps about itself. It says which store the
    server belongs to, and whether the server is missing any data.
    """

    store: str
    epoch: int
    state: str
    incarnation: str
    """An ID that is replaced each time the server starts out empty. Its prefix is a hash of the server's name.

    A client that is restoring the server's data watches this ID. A change means that the data was lost again.
    """
    run_id: str
    """The ID of the server process that wrote this status record, used to detect restarts.

    If the running process has a different ID, the server has restarted from a snapshot and may have lost recent writes.
    This record then cannot be trusted.

    A server that saves every write to disk before it replies loses nothing in a restart. It uses the constant
    `SYNCED` in place of a process ID.
    """
    compared_ms: int
    """When the server was last known to be up to date with the other replicas, in milliseconds on its own clock.

    While the server's lost data is being restored, this field is a heartbeat instead. The client that does the
    restoring keeps setting it to the current time.
    """

    def pack(self) -> bytes:
        """Serialize this record of a server's status to bytes, for storage on that server."""
        text = f"{self.store} {self.epoch} {self.state} {self.incarnation} {self.run_id} {self.compared_ms}"
        return b" ".join((LAYOUT, text.encode()))

    def belongs_to(self, node: str) -> bool:
        """Return whether this status record was written for the server named ``node``.

        Each server of a store keeps a status record about itself. Finding another server's record there reveals a
        mistake in the setup. Either one server is listed under two names, or Redis replication has copied the
        record from another server.
        """
        return self.incarnation.startswith(_prefix(node))

    @property
    def began_as(self) -> str:
        """The reason why this server of the replicated store last started out empty.

        - `NEW`: it was joining for the first time.
        - `RETURNED`: it came back after losing its data.
        - `STALE`: it had been unreachable for so long that its old data has to be discarded.
        """
        return self.incarnation.split("-")[1]


SYNCED = "synced"
"""The fixed process ID that a server reports if it saves every write to disk.

Clients take a change of process ID as a sign that a server restarted and may have lost data. A server that saves every
write loses nothing, so the fixed ID hides its restarts on purpose.
"""

NEW = "first"
"""A reason why a server has no data: it is new to the store, as far as any client knows."""
RETURNED = "back"
"""A reason why a server needs its data restored: it is a known member of the store, and has come back with some
or all of its data missing.
"""
STALE = "stale"
"""A reason why a server must start out empty: it was unreachable for too long.

It may still hold keys that were deleted meanwhile, and the other servers may have purged those tombstones. Its data
must be discarded, or the deleted keys would come back.
"""


def new_incarnation(node: str, began_as: str, random_id: str) -> str:
    """Return a new incarnation ID for the server ``node``. A server gets a new ID whenever it starts out empty, so
    clients can tell that it has lost its data.

    ``began_as`` says why the server is empty. It is `NEW` for a new server, `RETURNED` for one that came back after
    losing data, and `STALE` if its data was too old to keep. ``random_id`` is a random string that makes the ID unique.
    """
    return f"{_prefix(node)}{began_as}-{random_id}"


def belongs_elsewhere(store: str) -> str:
    """Return an error message for a server that already belongs to a different key-value store, named ``store``.

    The message begins with "keeps the data of", so the caller must put the server's name in front.
    """
    return (
        f"keeps the data of another store, {store}. A store with a different node list or different settings "
        "needs another name. To change only a node's address, keep the node's name, and use `holdfast store "
        "set-url` or StoreAdmin.set_urls. To add or remove nodes, first make the node list changeable with "
        "`holdfast store create --adopt`"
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
