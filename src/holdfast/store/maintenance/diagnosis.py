"""Decides which maintenance the servers of a replicated store need, from their replies to a health check. No I/O.

Each server is in one of three states:

- EMPTY: it is new, has lost its data, or was out of touch for too long. In the last case (STALE), its old data is
  deleted first. Then data is copied to it from the other servers.
- SERVING: that copy is finished, and the server has all its data.
- BEHIND: it has missed writes. After a repair it is SERVING again.

Each server also stores a time, ``compared_ms``: when a comparison with the other servers last showed that it
had all its data. The server's *age* is the time since then, by its own clock. The greater the age, the more
writes it may have missed.

On an EMPTY server, ``compared_ms`` serves as a heartbeat instead. A client keeps updating it while copying data to that
server. A low age then tells other clients that the copy is under way.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from ..data.map import StoreMap
from ..data.marker import (
    BEHIND,
    EMPTY,
    NEW,
    RETURNED,
    SERVING,
    STALE,
    NodeMarker,
    belongs_elsewhere,
    unpack,
)
from ..data.record import GRACE_MS
from ..data.requests import ProbeReply
from .eviction import eviction_trouble
from .founding import NO_HISTORY, NodeHistory, begins_as, served_before, taken_for_new, young_ms

TOO_OLD_MS = GRACE_MS // 2
"""How much longer than others a node may go without being compared. After that it may still have values that the others
deleted, and whose tombstones they have purged."""

REPAIR_MS = GRACE_MS // 6
"""How often a node is compared with the others, even if it missed nothing."""

CLAIMED_MS = 3_000
"""How often, at least, a client that fills a node renews the node's ``compared_ms``."""

STEADY_MS = 5_000
"""How long a node that refused writes has to accept them before it is repaired. A server that is nearly full keeps
changing between both."""

OUT_OF_MEMORY = "OOM"
"""How the error of a Redis server without memory begins. Its marker can still be changed."""

JOIN = "join"
"""The server is new, or has lost data: it has to join the store."""
FOUND = "found"
"""All servers of a list are new: they become a store."""
FORGOT = "forgot"
"""The node lost its data, and was taken for a new one: it has to be filled."""
AGED = "age"
"""The node was out of touch for too long: its data have to be dropped."""
CLEAR = "clear"
"""The data of the node are too old: they have to be dropped before it is filled."""
FILL = "fill"
"""The node has no data: the others have to fill it."""
MISSED = "missed"
"""The node missed writes: that has to be recorded in its state."""
DELIVER = "deliver"
"""Another node has kept writes that the node missed: they have to be delivered."""
REPAIR = "repair"
"""The replicas have to be compared, and brought up to date."""
REFRESH_MAP = "renew"
"""A node knows a newer list of the store's nodes than the client: the client has to load it."""

OVERDUE = "overdue"
"""The detail of a regular repair: as far as is known, no node missed anything."""


class NodeNeed(NamedTuple):
    """One maintenance action that a store needs, such as refilling a server that has lost its data."""

    what: str
    """The kind of step, such as `FILL`."""
    node: str = ""
    """The node that needs it; empty if all nodes do."""
    detail: str = ""
    """For `JOIN`, why the node has no data; for `DELIVER`, the other node that keeps writes for it; for a regular
    repair, `OVERDUE`. Other steps for one node name its incarnation, an ID that changes when it loses its data."""


class Diagnosis(NamedTuple):
    """The result of a health check of a replicated store's servers: the state of each, and the repairs or other
    maintenance that they need.
    """

    needs: list[NodeNeed]
    markers: dict[str, NodeMarker]
    """The stored state of each node that takes part in the store."""
    ages: dict[str, int]
    """How many milliseconds ago each of these nodes was last compared with the others and had all data."""
    unusable: dict[str, str]
    """Why other nodes cannot take part. Only a person can mend that."""
    young_ms: int = 0
    """How many milliseconds to wait until new servers may become a store."""


def diagnose(map: StoreMap, replies: Mapping[str, ProbeReply], history: NodeHistory = NO_HISTORY) -> Diagnosis:
    """Return the maintenance that a store's servers need, such as refilling a server that has lost its data."""
    # `replies` contains the nodes that answered a request for their state.
    markers: dict[str, NodeMarker] = {}
    needs: list[NodeNeed] = []
    unusable: dict[str, str] = {}
    restarted: dict[str, NodeMarker] = {}
    blank: list[str] = []
    for name, reply in replies.items():
        marker = unpack(reply.marker) if reply.marker else None
        if marker is None:
            blank.append(name)
        elif marker.store != map.store:
            unusable[name] = belongs_elsewhere(marker.store)
        elif marker.epoch > map.epoch:
            needs.append(NodeNeed(REFRESH_MAP))
        elif marker.run_id != reply.run_id:
            restarted[name] = marker
        elif not marker.belongs_to(name):
            unusable[name] = "is the server of another node: two names lead to it, or it was a replica of that node"
        else:
            markers[name] = marker
    served = served_before([*markers.values(), *restarted.values()], history)
    young = 0
    if map.is_static and map.strict and not served:
        # Refuse to create a new store on servers whose eviction policy may delete its values. A store that is already
        # in use keeps running, with a warning.
        evicting = {name: why for name in (*markers, *blank) if (why := eviction_trouble(replies[name], strict=True))}
        markers = {name: marker for name, marker in markers.items() if name not in evicting}
        unusable |= evicting
    if map.is_static and not markers and not served:
        young = 0 if unusable else young_ms(map, replies)
        if young or unusable or (map.strict and len(replies) < len(map.servers)):
            # Do not create a new store yet: some server has only just started, is unusable, or did not answer. The
            # cause may be a mistake in the configured list of servers, so leave the empty servers (`blank`) untouched.
            # If they joined now, they would refuse clients that come with a corrected list.
            blank.clear()
    needs += [NodeNeed(JOIN, name, begins_as(map, served)) for name in blank]
    needs += [NodeNeed(FORGOT, name, markers.pop(name).incarnation) for name in taken_for_new(map, markers, history)]
    ages = {name: max(0, replies[name].now_ms - marker.compared_ms) for name, marker in markers.items()}
    aged = [name for name in markers if counts(markers[name]) and _too_old(map, name, ages[name], ages, markers)]
    needs += [NodeNeed(AGED, name, markers.pop(name).incarnation) for name in aged]
    for name, marker in restarted.items():
        old = _too_old(map, name, replies[name].now_ms - marker.compared_ms, ages, markers)
        needs.append(NodeNeed(JOIN, name, STALE if old else RETURNED if served else NEW))
    needs += _missed_writes(replies, markers, ages, history)
    writable = {name: marker for name, marker in markers.items() if not replies[name].refuses}
    if map.is_static and _all_new(map, markers):
        needs.append(NodeNeed(FOUND))
    else:
        needs += _empty_nodes(writable)
    hinted = [NodeNeed(DELIVER, name, holder) for holder in markers for name in replies[holder].hinted]
    needs += [need for need in hinted if need.node not in map.servers or counts(writable.get(need.node))]
    behind = [name for name, marker in writable.items() if marker.state == BEHIND]
    if any(history.missed_ms.get(name, math.inf) > STEADY_MS for name in behind):
        needs.append(NodeNeed(REPAIR))
    elif any(counts(marker) and ages[name] > REPAIR_MS for name, marker in writable.items()):
        needs.append(NodeNeed(REPAIR, detail=OVERDUE))
    return Diagnosis(needs, markers, {name: ages[name] for name in markers}, unusable, young)


def _missed_writes(
    replies: Mapping[str, ProbeReply], markers: Mapping[str, NodeMarker], ages: Mapping[str, int], history: NodeHistory
) -> Iterator[NodeNeed]:
    """Find the store's servers that consider themselves up to date, although they are known to have missed writes. For
    each, yield a `NodeNeed`, which tells the background maintenance that the server is behind.
    """
    others_accept = not all(reply.refuses for reply in replies.values())
    for name, marker in markers.items():
        refuses = replies[name].refuses
        missed_ms = 0.0 if refuses else history.missed_ms.get(name, math.inf)
        marker_writable = not refuses or (others_accept and OUT_OF_MEMORY in refuses)
        if marker.state == SERVING and missed_ms <= ages[name] and marker_writable:
            yield NodeNeed(MISSED, name, marker.incarnation)


def _all_new(map: StoreMap, markers: Mapping[str, NodeMarker]) -> bool:
    """Return whether the store is brand new, which is the case if all its servers are still empty and have never held
    its data. ``markers`` has the state that each server reported.
    """
    new = [name for name, marker in markers.items() if marker.state == EMPTY and marker.began_as == NEW]
    return len(new) == len(map.servers)


def _empty_nodes(markers: Mapping[str, NodeMarker]) -> Iterator[NodeNeed]:
    for name, marker in markers.items():
        if marker.state == EMPTY:
            yield NodeNeed(CLEAR if marker.began_as == STALE else FILL, name, marker.incarnation)


def _too_old(map: StoreMap, name: str, age_ms: int, ages: Mapping[str, int], markers: Mapping[str, NodeMarker]) -> bool:
    """Return whether the data on the server ``name`` is so old that it must be replaced with copies from other servers.

    ``age_ms`` is the time since that server was last known to be up to date. ``ages`` has the same figure for every
    server. ``markers`` has each server's status record, which shows whether it has lost its data.
    """
    # This server may have the only copy of some keys. So its data may be discarded only if enough other servers have a
    # fresher copy of all of it.
    fresher = {other for other, marker in markers.items() if counts(marker) and age_ms - ages[other] > TOO_OLD_MS}
    if not fresher:
        return False
    needed = map.covering if map.strict else 1
    kept = (map.sets(partition)[0] for partition in range(map.partitions))
    return all(len(fresher.intersection(names) - {name}) >= needed for names in kept if name in names)


def counts(marker: NodeMarker | None) -> bool:
    """Return whether a server's replies count towards a quorum. They do not if its status record ``marker`` is missing,
    or says that the server has yet to be filled with data.
    """
    return marker is not None and marker.state != EMPTY


# The following functions choose the nodes from which to copy a partition. Together, these nodes
# must have all of its data.


def complete(map: StoreMap, names: tuple[str, ...], name: str, markers: Mapping[str, NodeMarker]) -> list[str] | None:
    """Choose the servers from which to copy one partition (group of keys) to the server ``name``. Return
    None if too few are available.

    Enough servers are chosen that every acknowledged write is on at least one of them.

    ``map`` is the store's configuration. ``names`` lists the partition's replicas. ``markers`` has each server's status
    record, which shows whether it has lost its data.
    """
    # A source must still have its data, and cannot be the destination of the copy.
    others = [other for other in names if other != name and counts(markers.get(other))]
    if not map.strict:
        return others  # A store that is used as a cache may lose writes, so whichever nodes are available are enough.
    return others[: map.covering] if len(others) >= map.covering else None


def to_compare(map: StoreMap, sums: Mapping[str, Mapping[int, int]]) -> tuple[dict[int, list[str]], set[str]]:
    """Return the partitions whose replicas have different checksums and so need repair, each
    with the nodes to compare.
    """
    # `sums` has the checksums of each node that answered, by partition. Two things are returned. `differing` maps
    # each partition that needs repair to the nodes to compare. `complete` is the set of nodes that will be fully up
    # to date after that repair.
    differing: dict[int, list[str]] = {}
    complete = set(sums)
    needed = map.covering if map.strict else 1
    for partition in range(map.partitions):
        kept = map.sets(partition)[0]
        present = [name for name in kept if name in sums]
        if len(present) < needed:
            complete -= set(kept)
        elif len({sums[name].get(partition, 0) for name in present}) > 1:
            differing[partition] = present
    return differing, complete


def to_fill(map: StoreMap, name: str, markers: Mapping[str, NodeMarker]) -> dict[int, list[str]] | None:
    """Plan how to refill the server ``name`` after it has lost its data.

    Return the servers to copy from, for each partition (group of keys) that ``name`` should store. If any of these
    partitions has too few sources, return None instead of a plan.

    ``map`` says which servers store each partition. ``markers`` has each server's status record, which shows
    whether it has lost its data.
    """
    sources: dict[int, list[str]] = {}
    for partition in range(map.partitions):
        sets = map.sets(partition)
        if any(name in kept for kept in sets):
            found = complete(map, sets[0], name, markers)
            if found is None:
                return None
            sources[partition] = found
    return sources
