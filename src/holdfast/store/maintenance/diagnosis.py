"""Decides which maintenance the servers of a replicated store need, from their replies to a health check. No I/O.

Each server is in one of three states:

- EMPTY: it is waiting for its data to be copied from the other servers. It may be new, or have lost its data. Or it was
  unreachable for too long, and its old data has to be deleted first.
- SERVING: it has all its data.
- BEHIND: it has missed writes. After a repair it is SERVING again.

Each server also stores when it was last known to be up to date, in ``compared_ms``. The time since then, by its own
clock, is the server's *age*. The greater the age, the more writes it may have missed.

An EMPTY server is not up to date, so its ``compared_ms`` is used as a heartbeat instead. A client keeps refreshing it
while copying data to that server. This tells other clients that the copy is under way.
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
from ..data.requests import ProbeReply
from .beats import put_back, was_restarted
from .eviction import eviction_trouble
from .founding import NO_HISTORY, NodeHistory, begins_as, served_before, taken_for_new, young_ms

REPAIR_MS = GRACE_MS // 6
"""The interval between routine repairs, in milliseconds. They compare the replicas' data even if no server is
known to have missed a write.
"""

CLAIMED_MS = 3_000
"""The heartbeat timeout for restoring a server's data, in milliseconds. The client that does the restoring must send
heartbeats more often than this, or another client may take over.
"""

STEADY_MS = 5_000
"""How many milliseconds a server must go without refusing a write before the writes that it missed are copied to it.
The wait is needed because a nearly full server keeps switching between accepting and refusing writes.
"""

OUT_OF_MEMORY = "OOM"
"""The prefix of Redis's out-of-memory error. A server in that condition refuses ordinary writes, but can still record
that it has fallen behind.
"""

JOIN = "join"
"""The server is new, or has lost data: it has to join the store."""
FOUND = "found"
"""A maintenance step: found a new store, that is, create it. The step is due when all configured
servers are new and empty.
"""
FORGOT = "forgot"
"""A maintenance step: correct the status of a server that lost its data, but was mistaken for a new server. Its data is
then restored from the other replicas.
"""
AGED = "age"
"""A maintenance step: take a server out of service, because it has gone too long without a repair. Its data must be
discarded, since it may include keys that were deleted meanwhile.
"""
PUT_BACK = "put back"
"""A maintenance step: take a node out of service until it is filled, because it was put back from a snapshot."""
CLEAR = "clear"
"""A maintenance step: delete a server's outdated data, before fresh data is copied to it from the other replicas."""
FILL = "fill"
"""A maintenance step: copy data from the other replicas to an empty server."""
MISSED = "missed"
"""A maintenance step: mark a server as behind, because it has missed writes."""
DELIVER = "deliver"
"""A maintenance step: send a server the writes that it missed. Another server has held them in the
meantime (hinted handoff).
"""
REPAIR = "repair"
"""A maintenance step: compare the replicas' data, and bring them all up to date."""
REFRESH_MAP = "renew"
"""A maintenance step: reload this client's list of the store's servers, because a server has reported a newer one."""

OVERDUE = "overdue"
"""The label for a routine repair of the store's replicas. Such a repair runs because the last one was too long ago, not
because a server is known to have missed writes.
"""


class NodeNeed(NamedTuple):
    """A maintenance task that the replicated key-value store needs to have done. An example is "copy the
    lost data back to server X".
    """

    what: str
    """The kind of maintenance, as one of this module's constants. For example, `FILL`
    copies data to an empty server.
    """
    node: str = ""
    """The name of the server that needs maintenance, or "" if the task concerns the whole store."""
    detail: str = ""
    """An extra argument for the maintenance task. Its meaning depends on the kind of task:

    - Adding a server to the store (`JOIN`): the reason why the server has no data.
    - Delivering missed writes (`DELIVER`): the name of the server that holds them.
    - Repairing all replicas (`REPAIR`): `OVERDUE` if the repair is only routine.
    - Any other task for one server: that server's current ID, which changes whenever it loses its data.
    """


class Diagnosis(NamedTuple):
    """The result of a health check of a replicated store's servers: the state of each, and the repairs or other
    maintenance that they need.
    """

    needs: list[NodeNeed]
    markers: dict[str, NodeMarker]
    """The status record that each server keeps about itself, by server name.

    A server is left out if its record cannot be relied on. For example, it may belong to another store, or may have
    just lost data in a restart.
    """
    ages: dict[str, int]
    """How many milliseconds ago each server was last known to be up to date, by server name. Only servers with a
    reliable status record are included.
    """
    unusable: dict[str, str]
    """The servers that the store cannot use until an operator steps in, each with the reason. For example, a server
    may belong to another store.
    """
    young_ms: int = 0
    """How many milliseconds to wait before creating a new store on servers that have only just started. The wait gives
    clients time to notice if those servers really belong to an existing store, and have lost its data.
    """
    waiting: Mapping[str, NodeMarker] = {}
    """The markers of outdated nodes that cannot be emptied yet, because a node that could fill them is silent."""


def diagnose(map: StoreMap, replies: Mapping[str, ProbeReply], history: NodeHistory = NO_HISTORY) -> Diagnosis:
    """Work out which maintenance tasks a replicated key-value store needs, from its servers'
    ``replies`` to a health check.

    For example, a server that has lost its data needs a new copy.
    """
    # A server that did not answer the health check has no entry in `replies`.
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
        # Refuse to create a new store on servers whose eviction policy may delete its values. A store that is already
        # in use keeps running, with a warning.
        evicting = {name: why for name in (*markers, *blank) if (why := eviction_trouble(replies[name], strict=True))}
        markers = {name: marker for name, marker in markers.items() if name not in evicting}
        unusable |= evicting
    if map.is_static and not markers and not served:
        # Servers that started moments ago may be empty because they crashed. Clients that were using them need time to
        # notice that. `young` is the number of milliseconds left before the servers may be treated as new.
        young = 0 if unusable else young_ms(map, replies)
        if young or unusable or (map.strict and len(replies) < len(map.servers)):
            # A server is down, misconfigured or just restarted, so an address may be wrong or data may be
            # lost. Do not enrol the empty servers (`blank`) in a new store yet, because its server list
            # would be hard to correct later.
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
    """Yield a repair task for each replica that believes it is up to date, but has missed a write or was restarted.

    The arguments describe each replica: its health check (``replies``), its stored status (``markers``), the
    milliseconds since it was last in sync (``ages``), and its earlier failed writes (``history``).
    """
    others_accept = not all(reply.refuses for reply in replies.values())
    for name, marker in markers.items():
        refuses = replies[name].refuses
        missed_ms = 0.0 if refuses or was_restarted(name, replies[name]) else history.missed_ms.get(name, math.inf)
        marker_writable = not refuses or (others_accept and OUT_OF_MEMORY in refuses)
        if marker.state == SERVING and missed_ms <= ages[name] and marker_writable:
            yield NodeNeed(MISSED, name, marker.incarnation)


def _all_new(map: StoreMap, markers: Mapping[str, NodeMarker]) -> bool:
    """Return whether a replicated key-value store is brand new: every server in ``map`` must report that it is
    empty and has never been used.

    ``markers`` holds those reports, by server name.
    """
    new = [name for name, marker in markers.items() if marker.state == EMPTY and marker.began_as == NEW]
    return len(new) == len(map.servers)


def _empty_nodes(markers: Mapping[str, NodeMarker]) -> Iterator[NodeNeed]:
    for name, marker in markers.items():
        if marker.state == EMPTY:
            yield NodeNeed(CLEAR if marker.began_as == STALE else FILL, name, marker.incarnation)


def counts(marker: NodeMarker | None) -> bool:
    """Return whether a replica counts towards a quorum, given its status record ``marker``.

    A replica that is new or has lost its data does not count until the data has been copied to it.
    """
    return marker is not None and marker.state != EMPTY


def same_incarnations(names: Iterable[str], before: Mapping[str, NodeMarker], after: Mapping[str, NodeMarker]) -> bool:
    """Return whether each of the servers ``names`` has kept its data between two checks.

    A server's incarnation is an id that changes whenever it loses its data.
    """
    # `before` and `after` come from an earlier and a later health check. Each maps a server's name to
    # the status that it reported.
    return all(
        name in before and name in after and before[name].incarnation == after[name].incarnation and counts(after[name])
        for name in names
    )


# The following functions choose which replicas to copy from, when a server needs data that it does not have. Any one
# replica may have missed writes, so the copy merges the data of several.


def complete(map: StoreMap, names: tuple[str, ...], name: str, markers: Mapping[str, NodeMarker]) -> list[str] | None:
    """Choose which replicas to copy from when restoring the server ``name``. Return None if too few are healthy.

    ``names`` lists the candidates, and ``markers`` gives their health.

    Every acknowledged write must be on at least one chosen replica. For example, if each write reaches 2 of 3
    replicas, reading any 2 finds it.
    """
    # Keep only the replicas that count towards a quorum: those that are up and have not lost their data.
    others = [other for other in names if other != name and counts(markers.get(other))]
    if not map.strict:
        # If `strict` is off, the store is only a cache and does not promise to keep every write. So it needs no
        # minimum number of replicas.
        return others
    return others[: map.covering] if len(others) >= map.covering else None


def to_compare(map: StoreMap, sums: Mapping[str, Mapping[int, int]]) -> tuple[dict[int, list[str]], set[str]]:
    """Find the partitions (groups of keys) that need repair, because their replicas have different checksums.

    ``map`` is the store's configuration. ``sums`` has each available node's checksum for each partition.

    Return a pair:

    - A dict that maps each partition that needs repair to its available replicas, also those that it is moving to.
    - The set of nodes that will be fully up to date after the repair.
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
    """Plan how to refill the server ``name`` of a replicated store after it has lost its data.

    Return ``{partition number: servers to copy from}``, or None if some partition has too few intact replicas. ``map``
    says which servers hold each partition. ``markers`` says which servers are intact.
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
