"""Finds values that a node still has because it missed a deletion whose tombstones are gone. No I/O.

An acknowledged write is on a write quorum, and so was an acknowledged deletion. So a *leftover* is on too few nodes to
be an acknowledged write, and a quorum without those nodes knows the truth. To believe any one quorum is always safe, so
while one is left, the clocks decide only when it is worth asking.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from .ages import NodeAges, lagging
from .map import Sets, StoreMap
from .record import GRACE_MS, NONE, Record, WriteStamp, newest_of

LEAST_DATED = 10**15
"""Counters below this are no times: earlier releases counted from 1."""


def may_have_leftovers(map: StoreMap, compared_ms: Iterable[int], now_ms: int) -> bool:
    """Return whether a node has not been compared for half a grace, or its clock says so."""
    return any(abs(now_ms - at_ms) > GRACE_MS // 2 for at_ms in compared_ms) and map.strict


def sift(
    map: StoreMap, sets: Sets, records: dict[str, Record], compared_ms: Mapping[str, int], ages: NodeAges, now_ms: int
) -> frozenset[str]:
    """Remove leftovers from the ``records`` of one key. Return the nodes whose record only other nodes can judge."""
    while True:
        newest = newest_of(records.values())
        written_ms = newest.stamp.counter // 1000
        holders = frozenset(name for name, record in records.items() if record.stamp == newest.stamp)
        others = records.keys() - holders
        is_old = newest.value_at(now_ms) is not None and now_ms - written_ms > GRACE_MS // 2
        if not is_old or not others or len(holders.intersection(sets[0])) >= map.covering:
            return frozenset()
        if any(len(others.intersection(names)) < map.write for names in sets):
            if len(others.union(ages.with_data).intersection(sets[0]) - holders) >= map.write:
                return holders
            # If no quorum is left to ask, one node is proof enough if a comparison would have brought it the value.
            times_ms = ages.by_one_clock(compared_ms)
            anew_ms = max((times_ms[name] for name in others if _began_anew(records[name], newest)), default=0)
            is_dated = len(sets) == 1 and newest.stamp.counter > LEAST_DATED
            if not (is_dated and holders <= lagging(times_ms) and anew_ms - written_ms > GRACE_MS // 2):
                return holders
        for name in holders:
            del records[name]
        records.update(above(records, newest.highest))


def _began_anew(record: Record, doubted: Record) -> bool:
    """Return whether ``record`` is what a node can have after it purged the tombstone of ``doubted``.

    It may also be an unconfirmed write from before a read raised the token of ``doubted``. Without a token of its own,
    such a write may take effect at any later time. With one, it must stay fenced off.
    """
    return record.stamp == NONE or (record.stamp.token == 0 and record.stamp.counter > doubted.stamp.counter)


def above(records: Mapping[str, Record], outvoted: WriteStamp) -> dict[str, Record]:
    """Return ``records`` fenced at ``outvoted``. The next write has to exceed that, or lose once a node is down."""
    return {name: record._replace(fence=max(record.fence, outvoted)) for name, record in records.items()}
