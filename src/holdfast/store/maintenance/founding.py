"""Decides whether an empty server is new or has lost its data. The two cases look the same on the server. No I/O.

The difference matters because a new store may be created (*founded*) only on new servers. If the store's server list is
saved on a lock backend, a command creates the store, once. If the list is fixed in the program, the first client that
reaches all the servers creates the store.

A fixed list has a risk. If all servers lose their data, a client could create the store again, and the loss would go
unnoticed. That must not happen to a *strict* store, which promises to keep acknowledged writes. Either of two signs
shows that the store already existed:

- A server still has its status record (`NodeMarker`).
- A running client remembers that the servers were in use (`NodeHistory`).

Running clients check the servers about once a second. To give them time to notice a loss, a strict store is created
only on servers that have been up for a few seconds.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Mapping
from typing import NamedTuple

from ..data.map import StoreMap
from ..data.marker import EMPTY, NEW, RETURNED, SETTLE_S, NodeMarker
from ..data.requests import ProbeReply

FOUNDING_MS = int(SETTLE_S * 1000)
"""How long the servers of a strict list must have been running before it is founded."""

LATELY_S = 2 * SETTLE_S
"""In so short a time, not all nodes can lose their data and be filled again by one another."""


class NodeHistory(NamedTuple):
    """What a client remembers about a store's servers from earlier health checks: which had their
    data, and which missed writes.
    """

    # The ID that each server had when it was last seen in service. A server gets a new ID whenever it loses its data.
    served: Mapping[str, str]
    # The servers that were seen in service within the last `LATELY_S` seconds.
    lately: Container[str]
    # How many milliseconds ago each server last missed a write.
    missed_ms: Mapping[str, float]


NO_HISTORY = NodeHistory({}, (), {})


def taken_for_new(map: StoreMap, markers: Mapping[str, NodeMarker], history: NodeHistory) -> list[str]:
    """Return the names of the servers that lost their data, and were then mistaken for brand-new servers
    when they rejoined the store.
    """
    # A client that has never seen the store may register a server that lost its data as a new one. This matters only if
    # the list of servers is fixed in the program (`is_static`), and the store must not lose writes (`strict`).
    if not (map.is_static and map.strict):
        return []
    served = history.served
    began_new = {name: marker.incarnation for name, marker in markers.items() if marker.began_as == NEW}
    suspects = [name for name, incarnation in began_new.items() if served.get(name, incarnation) != incarnation]
    if any(marker.state != EMPTY and served.get(name) == marker.incarnation for name, marker in markers.items()):
        return [name for name in suspects if markers[name].state == EMPTY]
    return [name for name in suspects if markers[name].state == EMPTY or name in history.lately]


def served_before(markers: Collection[NodeMarker], history: NodeHistory) -> bool:
    """Return whether this replicated store has been in use before.

    If it has, the caller should assume that an empty server has lost its data, rather than that it is new.
    ``markers`` are the status records now found on the servers. ``history`` is what this client has seen
    of the servers in the past.
    """
    return bool(history.served) or any(marker.state != EMPTY or marker.began_as != NEW for marker in markers)


def young_ms(map: StoreMap, replies: Mapping[str, ProbeReply]) -> int:
    """Return how many milliseconds to wait before creating a new store on the servers in ``replies``.

    The servers must have been up for `FOUNDING_MS`. An empty server that has only just started may belong to an
    existing store, and have lost its data in the restart.

    ``map`` is the store's configuration. Only a strictly consistent store with a fixed list of servers has to wait. For
    any other store, the result is 0.
    """
    if not (map.is_static and map.strict):
        return 0
    left = [FOUNDING_MS - reply.up_ms for reply in replies.values() if reply.up_ms is not None]
    return max(0, *left) if left else 0


def begins_as(map: StoreMap, served: bool) -> str:
    """Return how an empty server should join the store: as `NEW`, or as `RETURNED`, a former member that lost its data.

    ``served`` says whether the store has been in use before. ``map`` is the store's configuration.
    """
    # A store that is not `strict` is only a cache, and may start over without its data. So a cache treats
    # every empty server as new.
    return RETURNED if served and map.strict else NEW
