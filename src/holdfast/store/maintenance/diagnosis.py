"""Decides which maintenance the nodes need, from their replies to a probe. No I/O.

A node's *age* is the time since its marker's ``compared_ms``, by its own clock. The greater it is, the more writes the
node may have missed.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from ..data.ages import is_outdated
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
from ..data.requests import OUT_OF_MEMORY, ProbeReply
from .beats import put_back, was_restarted
from .eviction import eviction_trouble
from .founding import NO_HISTORY, NodeHistory, begins_as, served_before, taken_for_new, young_ms

REPAIR_MS = GRACE_MS // 6
"""The interval between comparisons of the nodes, if none is known to have missed a write."""

CLAIMED_MS = 3_000
"""How long the claim of a client that fills a node lasts without a heartbeat."""

STEADY_MS = 5_000
"""How long a node must have refused no write before it is repaired. A nearly full one keeps switching."""

JOIN = "join"
"""The node is new, or has lost data: it has to join the store."""
FOUND = "found"
"""All nodes are new and empty: found the store."""
FORGOT = "forgot"
"""The node lost its data, but was mistaken for a new one."""
AGED = "age"
"""The node is outdated, and loses its vote."""
PUT_BACK = "put back"
"""The node was put back from a snapshot, and loses its vote until it is filled."""
CLEAR = "clear"
"""Delete an outdated node's records, before it is filled."""
FILL = "fill"
MISSED = "missed"
"""Mark the node as behind."""
DELIVER = "deliver"
"""Send the node the hints that another one keeps for it."""
REPAIR = "repair"
REFRESH_MAP = "renew"
"""A node has reported a later epoch."""

OVERDUE = "overdue"
"""The detail of a routine repair, which no missed write has caused."""


class NodeNeed(NamedTuple):
    """A step of maintenance, for one node or (with "") for the whole store."""

    what: str
    node: str = ""
    detail: str = ""
    """For `JOIN`, why the node is empty; for `DELIVER`, the holder; for `REPAIR`, `OVERDUE` or ""; otherwise the
    node's incarnation.
    """


class Diagnosis(NamedTuple):
    """The nodes' states and needs, by one probe."""

    needs: list[NodeNeed]
    markers: dict[str, NodeMarker]
    """The markers that can be relied on: not those of another store, or from before a restart that may have
    lost data.
    """
    ages: dict[str, int]
    """The ages of the nodes in `markers`, in milliseconds."""
    unusable: dict[str, str]
    """The nodes that need an operator, such as those of another store, each with the reason."""
    young_ms: int = 0
    """How long to wait before a store is founded on these servers (see `founding`)."""
    waiting: Mapping[str, NodeMarker] = {}
    """The markers of outdated nodes that cannot be emptied yet, because a node that could fill them is silent."""


def diagnose(map: StoreMap, replies: Mapping[str, ProbeReply], history: NodeHistory = NO_HISTORY) -> Diagnosis:
    """Return what the nodes need, by the ``replies`` of those that answered a probe."""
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
            unusable[name] = (
                "holds the data of another node: the same server is listed under two names, or it was a Redis "
                "replica of that node"
            )
        else:
            markers[name] = marker
    served = served_before([*markers.values(), *restarted.values()], history)
    young = 0
    if map.is_static and map.strict and not served:
        # No store is founded on servers that may evict its values. One that is in use goes on, with a warning.
        evicting = {name: why for name in (*markers, *blank) if (why := eviction_trouble(replies[name], strict=True))}
        markers = {name: marker for name, marker in markers.items() if name not in evicting}
        unusable |= evicting
    if map.is_static and not markers and not served:
        young = 0 if unusable else young_ms(map, replies)
        if young or unusable or (map.strict and len(replies) < len(map.servers)):
            # An address may be wrong, or data may be lost. The list of a new store would be hard to correct later.
            blank.clear()
    needs += [NodeNeed(JOIN, name, begins_as(map, served)) for name in blank]
    needs += [NodeNeed(FORGOT, name, markers.pop(name).incarnation) for name in taken_for_new(map, markers, history)]
    needs += [NodeNeed(PUT_BACK, name, markers.pop(name).incarnation) for name in put_back(replies, markers)]
    ages = {name: max(0, replies[name].now_ms - marker.compared_ms) for name, marker in markers.items()}
    # An empty node may hold old records too, such as those of a snapshot.
    judged = [name for name, marker in markers.items() if counts(marker) or marker.began_as == RETURNED]
    intact = {name: ages[name] for name, marker in markers.items() if counts(marker)}
    aged = [name for name in judged if is_outdated(map, name, ages[name], intact)]
    needs += [NodeNeed(AGED, name, markers.pop(name).incarnation) for name in aged]
    silent = map.servers.keys() - replies.keys()
    waiting = {
        name: markers.pop(name)
        for name in intact
        if name in markers and is_outdated(map, name, ages[name], intact, silent)
    }
    for name, marker in restarted.items():
        # The marker of a node that is being emptied no longer tells the age of the records that are left.
        old = marker.began_as == STALE or is_outdated(map, name, replies[name].now_ms - marker.compared_ms, intact)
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
    return Diagnosis(needs, markers, {name: ages[name] for name in markers}, unusable, young, waiting)


def _missed_writes(
    replies: Mapping[str, ProbeReply], markers: Mapping[str, NodeMarker], ages: Mapping[str, int], history: NodeHistory
) -> Iterator[NodeNeed]:
    """Yield `MISSED` for each serving node that has missed a write or was restarted."""
    others_accept = not all(reply.refuses for reply in replies.values())
    for name, marker in markers.items():
        refuses = replies[name].refuses
        missed_ms = 0.0 if refuses or was_restarted(name, replies[name]) else history.missed_ms.get(name, math.inf)
        marker_writable = not refuses or (others_accept and OUT_OF_MEMORY in refuses)
        if marker.state == SERVING and missed_ms <= ages[name] and marker_writable:
            yield NodeNeed(MISSED, name, marker.incarnation)


def _all_new(map: StoreMap, markers: Mapping[str, NodeMarker]) -> bool:
    new = [name for name, marker in markers.items() if marker.state == EMPTY and marker.began_as == NEW]
    return len(new) == len(map.servers)


def _empty_nodes(markers: Mapping[str, NodeMarker]) -> Iterator[NodeNeed]:
    for name, marker in markers.items():
        if marker.state == EMPTY:
            yield NodeNeed(CLEAR if marker.began_as == STALE else FILL, name, marker.incarnation)


def counts(marker: NodeMarker | None) -> bool:
    """Return whether a node with this marker has a vote."""
    return marker is not None and marker.state != EMPTY


def same_incarnations(names: Iterable[str], before: Mapping[str, NodeMarker], after: Mapping[str, NodeMarker]) -> bool:
    """Return whether each of these nodes has kept its data between two probes."""
    return all(
        name in before and name in after and before[name].incarnation == after[name].incarnation and counts(after[name])
        for name in names
    )


def complete(map: StoreMap, names: tuple[str, ...], name: str, markers: Mapping[str, NodeMarker]) -> list[str] | None:
    """Return enough of ``names`` to have every acknowledged write, or None. For a cache, return all that count."""
    others = [other for other in names if other != name and counts(markers.get(other))]
    if not map.strict:
        return others
    return others[: map.covering] if len(others) >= map.covering else None


def to_compare(map: StoreMap, sums: Mapping[str, Mapping[int, int]]) -> tuple[dict[int, list[str]], set[str]]:
    """Return the partitions whose checksums differ, and the nodes that will be up to date after their repair.

    Each partition comes with its nodes that have ``sums``, also those that it is moving to.
    """
    differing: dict[int, list[str]] = {}
    complete = set(sums)
    needed = map.covering if map.strict else 1
    for partition in range(map.partitions):
        sets = map.sets(partition)
        kept = dict.fromkeys(name for names in sets for name in names)
        present = [name for name in kept if name in sums]
        if sum(name in sums for name in sets[0]) < needed:
            complete -= set(kept)
        elif len({sums[name].get(partition, 0) for name in present}) > 1:
            differing[partition] = present
    return differing, complete


def to_fill(map: StoreMap, name: str, markers: Mapping[str, NodeMarker]) -> dict[int, list[str]] | None:
    """Return the sources from which each partition of the node ``name`` is filled, or None if one has too few."""
    sources: dict[int, list[str]] = {}
    for partition in range(map.partitions):
        sets = map.sets(partition)
        if any(name in kept for kept in sets):
            found = complete(map, sets[0], name, markers)
            if found is None:
                return None
            sources[partition] = found
    return sources
