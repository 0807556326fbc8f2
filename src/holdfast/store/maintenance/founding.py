"""Decides whether an empty server is new or has lost its data. The two cases look the same on the server. No I/O.

The difference matters because a store may be created only on new servers. There are two ways to create one:

- An operator runs `holdfast store create`, once. That saves the list of servers in a central place.
- The program has a fixed list of servers. The first client that reaches them all creates the store.

The second way has a risk. After the servers have lost data, a client could create the store again and so hide the loss.
For a cache, that is acceptable. A store that promises to keep acknowledged writes has three safeguards:

- It is not created if any server still has a status record (`NodeMarker`) that shows earlier use.
- It is not created if a running client remembers that the servers were in use (`NodeHistory`).
- It is created only on servers that have been up for a few seconds. Running clients check the servers about once a
  second, so they have time to notice a loss.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Mapping
from typing import NamedTuple

from ..data.map import StoreMap
from ..data.marker import EMPTY, NEW, RETURNED, SETTLE_S, NodeMarker
from ..data.requests import ProbeReply

FOUNDING_MS = int(SETTLE_S * 1000)
"""How many milliseconds empty servers must have been up before a client may create a new store on them. This gives
running clients time to notice if the servers have in fact lost an existing store's data. A cache does not wait.
"""

LATELY_S = 2 * SETTLE_S
"""For how many seconds a client treats a server as "recently seen with its data". This helps to detect
that a whole store was wiped.

Suppose that the client finds every server reset since it last looked. After a long gap, they might have been reset one
at a time, each getting its data back from the others. This period is too short for that, so the data must be lost.
"""


class NodeHistory(NamedTuple):
    """What a client remembers from earlier health checks of a store's servers. The client uses it to notice that a
    server has lost data or missed writes.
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
    # This mistake needs a server list that is fixed in the program (`is_static`). Only then can a client find empty
    # servers and set them up as a brand-new store, unaware of the lost data. The mistake matters only if the store
    # promises to keep its writes (`strict`).
    if not (map.is_static and map.strict):
        return []
    served = history.served
    began_new = {name: marker.incarnation for name, marker in markers.items() if marker.began_as == NEW}
    suspects = [name for name, incarnation in began_new.items() if served.get(name, incarnation) != incarnation]
    if any(marker.state != EMPTY and served.get(name) == marker.incarnation for name, marker in markers.items()):
        return [name for name in suspects if markers[name].state == EMPTY]
    return [name for name in suspects if markers[name].state == EMPTY or name in history.lately]


def served_before(markers: Collection[NodeMarker], history: NodeHistory) -> bool:
    """Return whether this replicated store has been in use before. If so, an empty server has probably lost its
    data, rather than being new.

    There are two kinds of evidence. ``markers`` is what the servers now report about themselves. ``history`` shows
    whether this client has seen them in use earlier.
    """
    return bool(history.served) or any(marker.state != EMPTY or marker.began_as != NEW for marker in markers)


def young_ms(map: StoreMap, replies: Mapping[str, ProbeReply]) -> int:
    """Return how many more milliseconds to wait before creating a new store on empty servers.

    A server that has only just started may belong to an existing store, and have lost its data in the restart. So every
    server needs a minimum uptime, `FOUNDING_MS`. ``replies`` has the uptime that each one reported.

    ``map`` is the store's configuration. Only a strictly consistent store with a fixed list of servers has to wait. For
    any other store, the result is 0.
    """
    if not (map.is_static and map.strict):
        return 0
    left = [FOUNDING_MS - reply.up_ms for reply in replies.values() if reply.up_ms is not None]
    return max(0, *left) if left else 0


def begins_as(map: StoreMap, served: bool) -> str:
    """Decide whether an empty server is new to the store (`NEW`), or is a member that has lost its data (`RETURNED`).

    ``served`` is True if the store has already been in use. ``map`` is the store's configuration.
    """
    # A store that is not `strict` is only a cache, so losing data is acceptable. It need not tell a
    # wiped server from a new one.
    return RETURNED if served and map.strict else NEW
