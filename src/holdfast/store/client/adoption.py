"""Rebuilds the configuration of an existing key-value store from its nodes (servers), without touching their data.

This is what ``holdfast store create --adopt`` does. A store's configuration is normally saved on a lock backend.
Adoption saves it there anew, in three situations:

- The saved configuration was lost.
- The configuration should move to another backend.
- The list of nodes was hard-coded in programs until now. Those programs keep working until the
  store's nodes are changed.

Each node remembers only the store's ID, the version number of the configuration, and its own name. The user has to
supply the rest, which is then checked against the keys on the nodes.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from ...errors import Misuse, Unavailable
from ..data.map import StoreMap
from ..data.marker import unpack
from ..data.requests import ScanRecords, ScanReply
from ..maintenance.probing import probe_all
from ..maintenance.repair import PAGE
from ..maintenance.sending import send
from .running import RunningStore


async def adopted_map(access: RunningStore, map: StoreMap) -> StoreMap:
    """Complete a configuration that the user has supplied for an existing store.

    Return a copy of the configuration ``map``, with the store's ID and the configuration's version
    number read from the nodes.
    """
    # This function raises `Misuse` if the nodes belong to different stores, or if a node holds keys that `map` does not
    # assign to it. It raises `Unavailable` if too few nodes answer.
    replies, silent = await access.execute(probe_all(map, settings=False))
    if len(silent) >= map.write:
        raise Unavailable("; ".join(str(error) for error in silent.values()))
    markers = {name: unpack(reply.marker) for name, reply in replies.items() if reply.marker}
    stores = Counter(marker.store for marker in markers.values())
    if not stores:
        raise Misuse(
            "there is nothing to adopt: --adopt reuses the data of an existing store, but none of the given "
            f"nodes has data of the store {map.name!r}; to create a new store, leave out --adopt"
        )
    if len(stores) > 1:
        raise Misuse(
            f"the given nodes must all belong to one store, but they belong to {len(stores)} different stores: "
            f"{', '.join(sorted(stores))}"
        )
    epoch = max(marker.epoch for marker in markers.values())
    found = replace(map, store=next(iter(stores)), epoch=epoch, in_cell=True)
    if replace(found, in_cell=False).is_static and found.store != _static_id(map):
        raise Misuse(
            "cannot adopt this store with these settings, because it was created with different ones: give "
            "the same node names, weights, zones, quorum sizes and numbers of replicas and partitions as in "
            "the code that created it (if that code calls ShardedStore.cache, try --replicas 2 --write 1 "
            "--read 1)"
        )
    for name, marker in markers.items():
        if not marker.belongs_to(name):
            raise Misuse(
                f"the server now given as node {name} had another name when this store was last used: give "
                "each node the name that it had then"
            )
    for name in markers:
        await _check_records(access, found, name)
    return found


def _static_id(map: StoreMap) -> str:
    return StoreMap.static(
        map.nodes,
        name=map.name,
        replicas=map.replicas,
        write=map.write,
        read=map.read,
        partitions=map.partitions,
    ).store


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
                f"the given settings do not match the store's existing data: the node {name} has keys that "
                "would belong to other nodes; specify the same nodes, weights, zones and number of replicas "
                "as the store had before"
            )
