"""Divides the partitions of a workload among processes, in proportion to each process's weight.

As few partitions as possible change their owner. This module does no I/O.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from .worker import NOBODY, Worker

Refusals = Mapping[int, Collection[int]]
"""Maps a partition number to the workers that must not get that partition. Each worker is given as an index into the
list of workers. Partitions that any worker may get are left out.
"""

MOST_REPEATS = 5
"""The maximum number of extra passes when dividing partitions among workers.

Extra passes are needed only if a worker refuses some partitions. They stop early once a pass moves no partition.
"""


def share_out(
    current: Sequence[int], former_zones: Sequence[str], workers: Sequence[Worker], refusals: Refusals | None = None
) -> list[int]:
    """Divide the partitions of a workload among ``workers`` by weight, moving as few as possible.

    Return each partition's new owner, as an index into ``workers``, or `NOBODY`.

    - ``current``: each partition's present owner.
    - ``former_zones``: each partition's last availability zone, which is preferred.
    - ``refusals``: for each partition, the workers that must not get it. If all live workers
      refuse, it gets no new owner.
    """
    places = _divide(current, former_zones, workers, refusals or {})
    # If some workers refuse parts of the workload, `_divide` may not reach a stable result in one pass. Repeat it until
    # nothing changes. Otherwise the next rebalancing would move work for no reason.
    for _ in range(MOST_REPEATS if refusals else 0):
        before, places = places, _divide(places, former_zones, workers, refusals or {})
        if places == before:
            break
    return places


def _divide(
    current: Sequence[int], former_zones: Sequence[str], workers: Sequence[Worker], refusals: Refusals
) -> list[int]:
    places = [NOBODY if place in refusals.get(at, ()) else place for at, place in enumerate(current)]
    if not workers:
        return [NOBODY] * len(places)
    present = [number for number, worker in enumerate(workers) if worker.id]
    refused_by_all = {at for at, refused in refusals.items() if all(number in refused for number in present)}
    ownerless = {partition for partition in refused_by_all if places[partition] == NOBODY}
    free = _shares(len(places) - len(ownerless), Counter(places), workers)
    moving: list[int] = []
    for partition, place in enumerate(places):
        if place != NOBODY and free[place]:
            free[place] -= 1
        elif partition not in refused_by_all:
            places[partition] = NOBODY
            moving.append(partition)
    for partition in [partition for partition in moving if partition in refusals]:
        _place_refused(partition, places, free, present, refusals)
        moving.remove(partition)
    by_zone: dict[str, list[int]] = {}
    for number, worker in enumerate(workers):
        by_zone.setdefault(worker.zone, []).extend([number] * free[number])
    leaving_zone: list[int] = []
    for partition in moving:
        in_zone = by_zone.get(former_zones[partition])
        if in_zone:
            places[partition] = in_zone.pop()
        else:
            leaving_zone.append(partition)
    anywhere = [number for in_zone in by_zone.values() for number in in_zone]
    for partition in leaving_zone:
        places[partition] = anywhere.pop()
    return places


def _place_refused(
    partition: int, places: list[int], free: list[int], present: Sequence[int], refusals: Refusals
) -> None:
    """Give ``partition`` to the willing worker with the most room. If all are full, try to move another one away.

    ``places`` and ``free``, each worker's room, are updated. ``present`` lists the live workers.
    """
    able = [number for number in present if number not in refusals[partition]]
    heir = max(able, key=free.__getitem__)
    places[partition] = heir
    if free[heir]:
        free[heir] -= 1
        return
    for other, place in enumerate(places):
        if place in able and other != partition:
            refused = refusals.get(other, ())
            taker = next((number for number in present if free[number] and number not in refused), None)
            if taker is not None:
                places[partition], places[other] = place, taker
                free[taker] -= 1
                return


def _shares(total: int, owned: Counter[int], workers: Sequence[Worker]) -> list[int]:
    """Return how many of a workload's ``total`` partitions each of ``workers`` should own, in proportion to its weight.

    ``owned`` says how many each owns now. A worker that is away, for example while it
    restarts, gets no additional ones.
    """
    shares = [0] * len(workers)
    sharing = list(range(len(workers)))
    while True:
        left, weight = total - sum(shares), sum(workers[n].weight for n in sharing)
        exact = {n: divmod(left * workers[n].weight, weight) for n in sharing}
        full = [n for n in sharing if not workers[n].id and owned[n] <= exact[n][0]]
        if not full or len(full) == len(sharing):
            break
        for n in full:
            # Worker `n` is temporarily offline, so it counts as full. It keeps the work that it has, but gets no more.
            shares[n] = owned[n]
            sharing.remove(n)
    for n in sharing:
        shares[n] = exact[n][0]
    # Each worker's share was rounded down to a whole number of partitions, so some are left over. Prefer to give these
    # to workers that already own more than their share, so that as few partitions as possible move.
    broken = sorted((n for n in sharing if exact[n][1]), key=lambda n: (owned[n] <= shares[n], -exact[n][1]))
    for n in broken[: total - sum(shares)]:
        shares[n] += 1
    return shares
