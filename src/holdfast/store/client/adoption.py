"""Takes over the nodes of a store with their data, after its list of nodes was lost or is to be in another engine.

A list in the code of programs gets into an engine the same way. Programs can use the store with that list until its
nodes are changed.

The nodes know the store's ID, the epoch and their own names, but not the rest of the map. So the user gives that again,
and the stored records show whether it is right.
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
    """Prepare to take over an existing store: return a copy of ``map`` (its list of nodes) with the store ID and the
    epoch (version of the list) that are recorded on the nodes.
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
            "there is nothing to adopt, because none of the given nodes has data of an existing store "
            f"{map.name!r}: to create a new store, leave out --adopt"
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
            "this store was created by programs that list these nodes in their code, and their settings "
            "differ from the given ones: give the same names, weights, zones, quorum sizes and numbers of "
            "replicas and partitions as those programs (for ShardedStore.cache, the defaults are --replicas "
            "2 --write 1 --read 1)"
        )
    for name, marker in markers.items():
        if not marker.belongs_to(name):
            raise Misuse(
                f"the node {name} had another name when this store was last used: give each node the name that it "
                "had then"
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
