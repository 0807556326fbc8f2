"""`NodeMarker`, which each node keeps beside its records. A node without one is new, or has lost its data. No I/O.

A marker contains the store, the epoch of the map, the node's state, the run ID of its server, and its *incarnation*,
which changes when the node loses its data. An answer does not count if the marker is missing, belongs to another store,
says that the node is empty, or comes from an earlier run of a server that does not sync each write to disk. If the
node's epoch is later than that of the client's map, the client loads the new map and counts again. A cache accepts
more: see `protocol.cache_rules`.
"""

from functools import lru_cache
from typing import NamedTuple

from ...errors import other_layout
from ...placement.hashing import xxh64

LAYOUT = b"1"

SERVING = "serving"
"""The state of a node that is up to date."""
BEHIND = "behind"
"""The state of a node that has its data, but missed writes. Its acknowledgements count. Until it has been repaired, it
is read only if other nodes do not answer."""
EMPTY = "empty"
"""The state of a node that lost its data, or has missed a purge. It receives writes, but has no vote until it has
been filled.
"""

SETTLE_S = 3.0
"""How long clients get to notice a change on the nodes, or to finish their operations, before maintenance goes on."""


class NodeMarker(NamedTuple):
    """The store that a node belongs to, the epoch that it knows, and whether it has all its data."""

    store: str
    epoch: int
    state: str
    incarnation: str
    """An ID that is replaced each time the node starts out empty, so that a fill notices another loss. Its prefix is a
    hash of the node's name.
    """
    run_id: str
    """The run ID of the server that wrote the marker, or `SYNCED`. If the server has another one now, it has restarted
    and may have lost writes, so the marker cannot be trusted.
    """
    compared_ms: int
    """When the node was last known to be up to date, by its own clock. During a fill, this is the heartbeat of the
    client that fills it.
    """

    def pack(self) -> bytes:
        text = f"{self.store} {self.epoch} {self.state} {self.incarnation} {self.run_id} {self.compared_ms}"
        return b" ".join((LAYOUT, text.encode()))

    def belongs_to(self, node: str) -> bool:
        """Return whether the marker was written for ``node``.

        If not, one server is listed under two names, or Redis replication has copied another node's marker.
        """
        return self.incarnation.startswith(_prefix(node))

    @property
    def began_as(self) -> str:
        """Why the node last started out empty: `NEW`, `RETURNED` or `STALE`."""
        return self.incarnation.split("-")[1]

    @property
    def stale_since_ms(self) -> int:
        """When the node of a cache was found `STALE`, or `FOREVER_MS` if an earlier release has found that."""
        _, _, _, *rest = self.incarnation.split("-")
        return int(rest[0]) if rest and rest[0].isdigit() else FOREVER_MS

    @property
    def is_of_cache(self) -> bool:
        """Whether the node certainly belongs to a cache. Earlier releases do not note that."""
        return self.incarnation.endswith(OF_CACHE)


OF_CACHE = "-cache"
"""How the incarnations of a cache's nodes end."""

FOREVER_MS = 2**53
"""A time after all writes."""

SYNCED = "synced"
"""The run ID of a server that syncs every write. It loses nothing in a restart, so this hides its restarts."""

NEW = "first"
"""The node is new to the store, as far as any client knows."""
RETURNED = "back"
"""The node has come back without some or all of its data."""
STALE = "stale"
"""The node's records are being discarded, since they may have values whose tombstones were purged."""


def new_incarnation(node: str, began_as: str, random_id: str) -> str:
    """Return an incarnation for a node that starts out empty. ``began_as`` is `NEW`, `RETURNED` or `STALE`."""
    return f"{_prefix(node)}{began_as}-{random_id}"


def as_empty(data: bytes) -> bytes:
    """Return the packed marker of a restarted node as a cache reads it: the node may have lost writes."""
    return unpack(data)._replace(state=EMPTY).pack()


CACHE_FLAGS = "--replicas 2 --write 1 --read 1"

OF_ANOTHER_STORE = "keeps the data of another store"


def belongs_elsewhere(store: str) -> str:
    """Return the end of a message about a node of another store. The caller puts the node's name in front."""
    return (
        f"{OF_ANOTHER_STORE}, {store}. A store with a different node list or other settings "
        "needs another name. To change only a node's address, keep the node's name, and use `holdfast store "
        "set-url` or StoreAdmin.set_urls. To add or remove nodes, first make the node list changeable with "
        "`holdfast store create --adopt` and the former nodes, and pass the engine's client in place of the list. "
        "A cache's list can be edited, once this release of holdfast has used the cache with its former list. "
        f"A command on a cache needs {CACHE_FLAGS} (--replicas 1 if it has one node)"
    )


def _prefix(node: str) -> str:
    return f"{xxh64(node.encode(), 0):016x}-"


@lru_cache(maxsize=256)  # a node sends the same marker with almost every reply
def unpack(data: bytes) -> NodeMarker:
    """Parse a marker. Raise `Misuse` if it has the layout of another release."""
    if not data.startswith(LAYOUT + b" "):
        raise other_layout(
            "the data on a node of this store", data.partition(b" ")[0].decode(errors="replace"), int(LAYOUT)
        )
    _, store, epoch, state, incarnation, run_id, compared_ms = data.decode().split(" ")
    return NodeMarker(store, int(epoch), state, incarnation, run_id, int(compared_ms))
