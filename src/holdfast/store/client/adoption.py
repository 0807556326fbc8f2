"""Rebuilds the map of an existing store from its nodes, without touching their data: ``store create --adopt``.

This saves a map that was lost, is to move to another engine, or was a list in code. Programs with such a list keep
working until the nodes are changed. A node knows only the store's ID, the epoch and its own name. The user supplies the
rest, which is checked against the keys on the nodes.
"""

from collections import Counter
from dataclasses import replace

from ...errors import Misuse, Unavailable
from ..data import list_history
from ..data.map import StoreMap, static_id
from ..data.marker import unpack
from ..data.requests import ReadBookmark, ScanRecords, ScanReply
from ..maintenance.list_watch import HISTORY
from ..maintenance.probing import probe_all
from ..maintenance.repair import PAGE
from ..maintenance.sending import send, send_all
from .running import RunningStore


async def adopted_map(access: RunningStore, map: StoreMap) -> StoreMap:
    """Return ``map`` with the store's ID and the epoch that its nodes have.

    Raise `Misuse` if the nodes belong to different stores, or their data does not match the map. Raise `Unavailable` if
    too few answer.
    """
    replies, silent = await access.execute(probe_all(map, map.servers, settings=False))
    if len(silent) >= map.write:
        raise Unavailable("; ".join(str(error) for error in silent.values()))
    markers = {name: unpack(reply.marker) for name, reply in replies.items() if reply.marker}
    stores = Counter(marker.store for marker in markers.values())
    if not stores:
        raise Misuse(
            f"--adopt needs an existing store, but the store {map.name!r} does not exist on the given nodes, "
            "so there is nothing to adopt: to create a new store, leave out --adopt"
        )
    if len(stores) > 1:
        raise Misuse(
            f"the given nodes must all belong to one store, but they belong to {len(stores)} different stores: "
            f"{', '.join(sorted(stores))}"
        )
    epoch = max(marker.epoch for marker in markers.values())
    found = replace(map, store=next(iter(stores)), epoch=epoch, in_cell=True)
    was_list_in_code = replace(found, in_cell=False).is_static
    if was_list_in_code and not await _is_present_list(access, found):
        raise Misuse(
            "the existing store was created with different settings from those you gave: run `holdfast store "
            "create --adopt` with its original node names, weights, zones, replicas, quorum sizes and "
            "partitions (a cache usually has --replicas 2 --write 1 --read 1)"
        )
    for name, marker in markers.items():
        if not marker.belongs_to(name):
            raise Misuse(
                f"you named a node {name}, but it had another name when the store was created: give each node "
                "its original name, as in the code or command that created the store"
            )
    for name in markers:
        await _check_records(access, found, name)
    return found


async def _is_present_list(access: RunningStore, map: StoreMap) -> bool:
    """Return whether programs use the store with this list. Raise `Unavailable` while a cache's edit is under way."""
    answers = await access.execute(send_all({name: [ReadBookmark(HISTORY)] for name in map.nodes}))
    stored = [answer[0] for answer in answers.values() if not isinstance(answer, Exception) and answer[0]]
    history = list_history.merged([list_history.unpack(data) for data in stored]) if stored else None
    if history is None or history.store != map.store or len(history.used_ms) == 1:
        return map.store == static_id(map)
    if (map.strict and map.replicas > 1) or list_history.list_of(map) not in history.used_ms:
        return False
    if history.unproven(map):
        raise Unavailable(
            f"the cache {map.name!r} has not been repaired since it was used with another list of servers: try again "
            "when all its servers are up, and all programs have used this list for a minute"
        )
    return True


async def _check_records(access: RunningStore, map: StoreMap, name: str) -> None:
    page: ScanReply = await access.execute(send(name, ScanRecords(0, PAGE)))
    for key, _ in page.records:
        if key.partition != map.partition(key.key):
            raise Misuse(
                "the existing data on these nodes was written with another number of partitions: specify the "
                "number of partitions with which the store was created"
            )
        if not any(name in names for names in map.sets(key.partition)):
            raise Misuse(
                "the settings given with --adopt do not match the existing data, because they assign some "
                f"keys now on the node {name} to other nodes: specify the same nodes, weights, zones and "
                "number of replicas as the store had before"
            )
