"""Divides the partitions of a workload among processes, in proportion to each process's weight.

As few partitions as possible change their owner. This module does no I/O.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence

from .worker import NOBODY, Worker

type Refusals = Mapping[int, Collection[int]]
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
        before = places
        places = _divide(places, former_zones, workers, refusals or {})
        if places == before:
            break
    return places


def without_refused(current: Sequence[int], refusals: Refusals) -> list[int]:
    """Return the owners in ``current``, with `NOBODY` for each that refuses its partition."""
    return [NOBODY if place in refusals.get(partition, ()) else place for partition, place in enumerate(current)]


def _divide(
    current: Sequence[int], former_zones: Sequence[str], workers: Sequence[Worker], refusals: Refusals
) -> list[int]:
    """Make one pass: each worker keeps what fits its share, and the other partitions fill the room that is left."""
    if not workers:
        return [NOBODY] * len(current)
    places = without_refused(current, refusals)
    present = [number for number, worker in enumerate(workers) if worker.id]
    refused_by_all = {
        partition for partition, refusers in refusals.items() if all(number in refusers for number in present)
    }
    ownerless = {partition for partition in refused_by_all if places[partition] == NOBODY}
    room = _shares(len(places) - len(ownerless), Counter(places), workers)

    moving: list[int] = []
    for partition, place in enumerate(places):
        if place != NOBODY and room[place]:
            room[place] -= 1
        elif partition not in refused_by_all:
            places[partition] = NOBODY
            moving.append(partition)

    # A partition that some refuse has fewer choices, so it goes first.
    for partition in moving:
        if partition in refusals:
            _place_refused(partition, places, room, present, refusals)
    accepted_by_all = [partition for partition in moving if partition not in refusals]
    for partition, heir in _heirs(accepted_by_all, former_zones, workers, room):
        places[partition] = heir
    return places


def _heirs(
    partitions: Sequence[int], former_zones: Sequence[str], workers: Sequence[Worker], room: Sequence[int]
) -> Iterator[tuple[int, int]]:
    """Yield each partition with a worker that has room for it, in the partition's former zone if possible."""
    # Each worker is listed once for each partition that it has room for.
    vacancies: dict[str, list[int]] = {}
    for number, worker in enumerate(workers):
        vacancies.setdefault(worker.zone, []).extend([number] * room[number])
    leaving_zone: list[int] = []
    for partition in partitions:
        if in_zone := vacancies.get(former_zones[partition]):
            yield partition, in_zone.pop()
        else:
            leaving_zone.append(partition)
    anywhere = [number for in_zone in vacancies.values() for number in in_zone]
    for partition in leaving_zone:
        yield partition, anywhere.pop()


def _place_refused(
    partition: int, places: list[int], room: list[int], present: Sequence[int], refusals: Refusals
) -> None:
    """Give ``partition`` to the willing worker with the most room. If all are full, try to move another one away.

    ``places`` and each worker's ``room`` are updated. ``present`` lists the live workers.
    """
    willing = [number for number in present if number not in refusals[partition]]
    heir = max(willing, key=room.__getitem__)
    places[partition] = heir
    if room[heir]:
        room[heir] -= 1
        return
    for other, place in enumerate(places):
        if place in willing and other != partition:
            refused = refusals.get(other, ())
            taker = next((number for number in present if room[number] and number not in refused), None)
            if taker is not None:
                places[partition] = place
                places[other] = taker
                room[taker] -= 1
                return


def _shares(total: int, owned: Counter[int], workers: Sequence[Worker]) -> list[int]:
    """Return how many of a workload's ``total`` partitions each of ``workers`` should own, in proportion to its weight.

    ``owned`` says how many each owns now. A worker that is away, for example while it
    restarts, gets no additional ones.
    """
    shares = [0] * len(workers)
    sharing = list(range(len(workers)))
    while True:
        left = total - sum(shares)
        total_weight = sum(workers[number].weight for number in sharing)
        whole = {number: left * workers[number].weight // total_weight for number in sharing}
        remainder = {number: left * workers[number].weight % total_weight for number in sharing}
        # An absent worker keeps what it has, but gets no more. The others share the rest in the next round.
        capped = [number for number in sharing if not workers[number].id and owned[number] <= whole[number]]
        if not capped or len(capped) == len(sharing):
            break
        for number in capped:
            shares[number] = owned[number]
            sharing.remove(number)
    for number in sharing:
        shares[number] = whole[number]
    # Each worker's share was rounded down to a whole number of partitions, so some are left over. Prefer to give these
    # to workers that already own more than their share, so that as few partitions as possible move.
    rounded_down = [number for number in sharing if remainder[number]]
    rounded_down.sort(key=lambda number: (owned[number] <= shares[number], -remainder[number]))
    for number in rounded_down[: total - sum(shares)]:
        shares[number] += 1
    return shares
