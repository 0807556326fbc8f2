"""Distinguishes new servers from nodes that lost their data: neither has a marker. No I/O.

Only new servers may become a store (be *founded*). A store whose map is in a cell is founded once, by a command. A
store that is a list in code is founded by the first client that reaches all its servers. In a strict store that must
not happen again after all nodes lost their data. Two things show that the store existed: a node that kept its marker,
and a client that saw the nodes serve (`NodeHistory`). Clients probe the nodes about once a second, and a list is
founded only on servers that have been running for longer than that.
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
    """What a client remembers about the servers of a store from earlier checks."""

    # A node gets a new ID whenever it loses its data. `served` maps each node to the ID that it had when it was last
    # seen with complete data. `lately` contains the nodes that had complete data within the last `LATELY_S` seconds.
    # `missed_ms` says for each node how many milliseconds ago it last missed a write.

    served: Mapping[str, str]
    lately: Container[str]
    missed_ms: Mapping[str, float]


NO_HISTORY = NodeHistory({}, (), {})


def taken_for_new(map: StoreMap, markers: Mapping[str, NodeMarker], history: NodeHistory) -> list[str]:
    """Return the names of the servers that lost their data, and were then mistaken for brand-new servers
    when they rejoined the store.
    """
    # A client that has never seen the store before cannot tell a server that lost its data from a new one, and may
    # therefore add it to the store as a new server.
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

    This tells whether an empty server is new or has lost its data. ``markers`` are the status records currently found
    on the servers, and ``history`` is what this client has observed of the servers in the past.
    """
    return bool(history.served) or any(marker.state != EMPTY or marker.began_as != NEW for marker in markers)


def young_ms(map: StoreMap, replies: Mapping[str, ProbeReply]) -> int:
    """Return how many more milliseconds the servers in ``replies`` must be up before a new store
    may be initialized on them.

    An empty server that has only just started may belong to an existing store, and have lost its data in a restart. The
    wait applies only to a strictly consistent store with a fixed list of servers. For any other store, the result is 0.
    """
    if not (map.is_static and map.strict):
        return 0
    left = [FOUNDING_MS - reply.up_ms for reply in replies.values() if reply.up_ms is not None]
    return max(0, *left) if left else 0


def begins_as(map: StoreMap, served: bool) -> str:
    """Decide how to treat a server of a replicated store that has no data. Return `NEW` to treat it as a brand-new
    server, or `RETURNED` to treat it as an existing one that has lost its data.
    """
    # `served` says whether the store has been in use before. If the store is only a cache (not `strict`), an empty
    # server always counts as `NEW`, because a cache may start again without data.
    return RETURNED if served and map.strict else NEW
