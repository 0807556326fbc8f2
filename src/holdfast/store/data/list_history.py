"""`ListHistory`: the lists of servers with which programs have used a cache. No I/O.

A cache keeps the ID of the list that founded it. Each of its nodes stores the history, which also proves that the ID
belongs to a cache and not to a strict store. Any two copies can be merged, so clients write them without a lock.

A node is *unproven* for a partition if, since the node's last repair, a list was in use that kept the partition
elsewhere. The node may then lack values, or have some that were overwritten or deleted. With one server more or less,
each partition has a node that is in both lists and gets all writes. Clients ask that node first.
"""

import json
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from ...errors import other_layout
from .map import Server, StoreMap, ranking_of

LAYOUT = 1

MOST_LISTS = 16
"""How many of the latest lists are remembered."""

QUIET_S = 10.0
"""After how long without a note of its use a list counts as gone. If it was not, the repair is done again."""

LAST_WRITES_MS = int(QUIET_S * 1000 / 2)
"""For how long the last client of a list may write after its last note."""

UNKNOWN_LIST = json.dumps([1, [("?", 1.0, None)]])
"""Stands for the lists of a history that was lost. It has no real node, so it leaves all nodes unproven."""


class ListHistory(NamedTuple):
    """What is known about the lists of the cache with the ID ``store``. Times are those of the nodes."""

    founded_ms: int
    store: str
    used_ms: dict[str, int]
    """When each list was last in use, by its `list_of`."""
    repaired_ms: dict[str, int]
    """For each node, the latest use of another list that a repair has made up for."""

    def with_use(self, own: str, now_ms: int) -> ListHistory:
        """Return a copy in which the list ``own`` is the last one used, whatever the clocks say."""
        used_ms = max(now_ms, max(self.used_ms.values(), default=0) + 1)
        return merged([self._replace(used_ms={**self.used_ms, own: used_ms})])

    def other_use_ms(self, own: str) -> int:
        """Return when a list other than ``own`` was last in use, or 0."""
        return max((used_ms for listed, used_ms in self.used_ms.items() if listed != own), default=0)

    @property
    def last_repair_ms(self) -> int:
        """The latest use of another list that any repair has made up for, or 0."""
        return max(self.repaired_ms.values(), default=0)

    def unrepaired_lists(self, own: str) -> list[str]:
        """Return the lists other than ``own`` that were in use since the last repair."""
        return [listed for listed, used_ms in self.used_ms.items() if listed != own and used_ms > self.last_repair_ms]

    def unproven(self, map: StoreMap) -> dict[int, frozenset[str]]:
        """Return the unproven nodes of each partition that has some."""
        own = list_of(map)
        others = self.unrepaired_lists(own)
        # A repair deletes the records that would show which values of an absent node are outdated.
        repaired = {name for name in map.nodes if self.repaired_ms.get(name, 0) == self.last_repair_ms}
        if not others and len(repaired) == len(map.nodes):
            return {}
        placements = [_placement(listed, map.partitions) for listed in others]
        found: dict[int, frozenset[str]] = {}
        for partition, names in enumerate(_placement(own, map.partitions)):
            proven = names.intersection(repaired, *(placement[partition] for placement in placements))
            if proven != names:
                found[partition] = names - proven
        return found

    def pack(self) -> bytes:
        return json.dumps([LAYOUT, *self]).encode()


def unpack(data: bytes) -> ListHistory:
    layout, *fields = json.loads(data)
    if layout != LAYOUT:
        raise other_layout("the history of this cache's servers", layout, LAYOUT)
    return ListHistory(*fields)


def merged(histories: Sequence[ListHistory]) -> ListHistory:
    """Return all that these histories know. If their IDs differ, every client picks the same one: the oldest."""
    founded_ms, store = min((history.founded_ms, history.store) for history in histories)
    used_ms = _latest([history.used_ms for history in histories])
    kept = sorted(used_ms, key=lambda listed: (used_ms[listed], listed))[-MOST_LISTS:]
    repaired_ms = _latest([history.repaired_ms for history in histories])
    last_repair_ms = max(repaired_ms.values(), default=0)
    repaired_ms = {name: at_ms for name, at_ms in repaired_ms.items() if at_ms == last_repair_ms}
    return ListHistory(founded_ms, store, {listed: used_ms[listed] for listed in kept}, repaired_ms)


def list_of(map: StoreMap) -> str:
    """Return all that decides where ``map`` keeps a partition. URLs are left out, since they may have passwords."""
    nodes = [(name, float(server.weight), server.zone) for name, server in map.nodes.items() if server.weight]
    return json.dumps([map.replicas, nodes])


def _latest(times: Sequence[dict[str, int]]) -> dict[str, int]:
    return dict(sorted(item for some in times for item in some.items()))  # a key's highest time comes last, and stays


@lru_cache(maxsize=MOST_LISTS + 1)
def _placement(listed: str, partitions: int) -> list[frozenset[str]]:
    replicas, nodes = json.loads(listed)
    ranked = ranking_of({name: Server("", weight, zone) for name, weight, zone in nodes})
    return [frozenset(ranked(partition)[:replicas]) for partition in range(partitions)]
