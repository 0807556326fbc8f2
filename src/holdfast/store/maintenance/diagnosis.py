"""Decides which maintenance the nodes need, from their replies to a probe. No I/O.

A node's *age* is the time since its marker's ``compared_ms``, by its own clock. The greater it is, the more writes the
node may have missed.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from ..data.floor import merged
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
"""The node may have values whose tombstones are gone, and loses its vote until it is filled."""
PUT_BACK = "put back"
"""The node was put back from a snapshot, and loses its vote until it is filled."""
FILL = "fill"
MISSED = "missed"
"""Mark the node as behind."""
DELIVER = "deliver"
"""Send the node the hints that another one keeps for it."""
REPAIR = "repair"
PURGE = "purge"
"""A node is full, and so no repair will purge it."""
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
    floor = merged(replies[name].floor for name in markers)
    for name in [name for name, marker in markers.items() if counts(marker)]:
        reply = replies[name]
        if floor.excludes(name, reply.floor) or _is_outdated(map, name, reply, ages[name], markers, ages):
            needs.append(NodeNeed(AGED, name, markers.pop(name).incarnation))
    for name, marker in restarted.items():
        age_ms = replies[name].now_ms - marker.compared_ms
        is_old = marker.began_as == STALE or _is_outdated(map, name, replies[name], age_ms, markers, ages)
        needs.append(NodeNeed(JOIN, name, STALE if is_old else RETURNED if served else NEW))
    needs += _missed_writes(replies, markers, ages, history)
    writable = {name: marker for name, marker in markers.items() if not replies[name].refuses}
    if map.is_static and _all_new(map, markers):
        needs.append(NodeNeed(FOUND))
    else:
        able = reachable(replies, markers) if map.strict else writable  # a full node is emptied first
        needs += [NodeNeed(FILL, name, marker.incarnation) for name, marker in able.items() if not counts(marker)]
    hinted = [NodeNeed(DELIVER, name, holder) for holder in markers for name in replies[holder].hinted]
    needs += [need for need in hinted if need.node not in map.servers or counts(writable.get(need.node))]
    behind = [name for name, marker in writable.items() if marker.state == BEHIND]
    if any(history.missed_ms.get(name, math.inf) > STEADY_MS for name in behind):
        needs.append(NodeNeed(REPAIR))
    elif any(counts(marker) and ages[name] > REPAIR_MS for name, marker in writable.items()):
        needs.append(NodeNeed(REPAIR, detail=OVERDUE))
    if map.strict and any(OUT_OF_MEMORY in replies[name].refuses for name in markers):
        needs.append(NodeNeed(PURGE))
    return Diagnosis(needs, markers, {name: ages[name] for name in markers}, unusable, young)


def _is_outdated(
    map: StoreMap, name: str, reply: ProbeReply, age_ms: int, markers: Mapping[str, NodeMarker], ages: Mapping[str, int]
) -> bool:
    """Return whether a node was away while others purged by the clock, as a cache and earlier releases do."""
    if map.strict and reply.floor.generation:
        return False
    fresher = {other: one for other, one in markers.items() if age_ms - ages[other] > GRACE_MS // 2}
    sources = to_fill(map, name, fresher) if fresher else None
    return sources is not None and all(sources.values())


def reachable(replies: Mapping[str, ProbeReply], markers: Mapping[str, NodeMarker]) -> dict[str, NodeMarker]:
    """Return the markers of the nodes that can take part in a barrier or a purge. A full one can."""
    return {name: one for name, one in markers.items() if not (why := replies[name].refuses) or OUT_OF_MEMORY in why}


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


def to_fill(
    map: StoreMap, name: str, markers: Mapping[str, NodeMarker], *, is_latest: bool = False
) -> dict[int, list[str]] | None:
    """Return the sources from which each partition of the node ``name`` is filled, or None if one has too few.

    If it is among the new nodes of a partition, these are sources too, since the move may be further than ``map`` says.
    That is not so if the map ``is_latest``.
    """
    sources: dict[int, list[str]] = {}
    for partition in range(map.partitions):
        old, *new = map.sets(partition)
        if any(name in kept for kept in (old, *new)):
            found = [
                complete(map, kept, name, markers)
                for kept in (old, *(kept for kept in new if name in kept and not is_latest))
            ]
            if None in found:
                return None
            sources[partition] = list(dict.fromkeys(source for some in found for source in some or ()))
    return sources
