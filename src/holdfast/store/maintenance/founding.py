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

    # The last known ID of each healthy server, by server name. A server gets a new ID when it loses its data, so a
    # change of ID reveals the loss.
    served: Mapping[str, str]
    # The servers that were seen in service within the last `LATELY_S` seconds.
    lately: Container[str]
    # How many milliseconds ago each server last missed a write.
    missed_ms: Mapping[str, float]


NO_HISTORY = NodeHistory({}, (), {})


def taken_for_new(map: StoreMap, markers: Mapping[str, NodeMarker], history: NodeHistory) -> list[str]:
    """Return the names of the key-value store's servers that lost their data and were then mistaken for new servers.

    Such a server is marked as new in ``markers``, the current status records. But ``history`` shows
    that it was in use before.
    """
    # Skip the check unless this mistake is both possible and harmful. It is possible with a hard-coded
    # server list (`is_static`), where clients set up empty servers automatically. It is harmful if the store
    # must not lose data (`strict`).
    if not (map.is_static and map.strict):
        return []
    served = history.served
    began_new = {name: marker.incarnation for name, marker in markers.items() if marker.began_as == NEW}
    suspects = [name for name, incarnation in began_new.items() if served.get(name, incarnation) != incarnation]
    if any(marker.state != EMPTY and served.get(name) == marker.incarnation for name, marker in markers.items()):
        return [name for name in suspects if markers[name].state == EMPTY]
    return [name for name in suspects if markers[name].state == EMPTY or name in history.lately]


def served_before(markers: Collection[NodeMarker], history: NodeHistory) -> bool:
    """Return whether this replicated store has been in use before. If so, an empty server has probably lost its data.

    It has been if this client remembers using it (``history``), or if any server's status record shows
    earlier use (``markers``).
    """
    return bool(history.served) or any(marker.state != EMPTY or marker.began_as != NEW for marker in markers)


def young_ms(map: StoreMap, replies: Mapping[str, ProbeReply]) -> int:
    """Return the milliseconds left until every server in ``replies`` has been up for `FOUNDING_MS`.

    No replicated store may be created on them before then. They may be empty only because they just crashed, and their
    existing clients need time to notice the data loss.
    """
    if not (map.is_static and map.strict):
        return 0
    left = [FOUNDING_MS - reply.up_ms for reply in replies.values() if reply.up_ms is not None]
    return max(0, *left) if left else 0


def begins_as(map: StoreMap, served: bool) -> str:
    """Return whether to label an empty server `NEW` (never used) or `RETURNED` (lost its data) when it joins
    the replicated store ``map``.

    Data loss is assumed if the store has been in use before (``served``) and is not just a cache.
    """
    # `RETURNED` would flag a data loss. A cache (`strict` is off) is allowed to lose data, so it never needs that flag.
    return RETURNED if served and map.strict else NEW
