"""Divides partitions by their loads, with few moves. This module does no I/O.

A worker's *level* is its total load divided by its weight. A partition moves from A to B only if B's level after the
move is below A's before it. So no move raises the highest level, and the algorithm terminates. Partitions are never
swapped: that costs two moves, and shifts only the difference of their loads.
"""

from bisect import bisect_left, insort
from collections.abc import Sequence

from .division import Refusals, without_refused
from .worker import NOBODY, Worker

UNEVEN = 1.25
EVEN = 1.05
"""The ratios of A's level before a move to B's after it at which balancing starts and stops.

The gap keeps small swings in load from moving partitions back and forth.
"""

NEARLY_ALONE = 1.1
"""If a worker's load is at most this many times that of its heaviest partition, the lighter ones start no balancing.

Moving them would hardly help.
"""

IDLE = 0.05
"""The least load of a partition, as a fraction of the average. Without it, all idle ones could go to one worker."""


def balance(
    current: Sequence[int],
    former_zones: Sequence[str],
    workers: Sequence[Worker],
    refusals: Refusals,
    loads: Sequence[float | None],
) -> list[int]:
    """Return each partition's new owner, as an index into ``workers``, so that loads roughly match weights.

    ``current`` has the present owners, and ``former_zones`` the zones to prefer. At least one of ``loads`` must be
    above 0; None means unknown. A worker that is away keeps its partitions, but gets no new ones.
    """
    sizes = counted(loads)
    places = without_refused(current, refusals)
    fleet = _Fleet(places, sizes, workers, refusals)
    ownerless = [partition for partition, place in enumerate(places) if place == NOBODY]
    fleet.place(sorted(ownerless, key=lambda partition: -sizes[partition]), former_zones)
    if fleet.is_uneven():
        fleet.even_out()
    return places


def counted(loads: Sequence[float | None]) -> list[float]:
    """Return the loads to assume: the average for an unknown one, and at least `IDLE` of the average."""
    reported = [load for load in loads if load is not None]
    average = sum(reported) / len(reported)
    return [average if load is None else max(load, IDLE * average) for load in loads]


class _Fleet:
    """The present workers with their levels. Each move updates the list ``places`` in place."""

    def __init__(
        self, places: list[int], sizes: Sequence[float], workers: Sequence[Worker], refusals: Refusals
    ) -> None:
        self._places = places
        self._sizes = sizes
        self._refusals = refusals
        self._zones = [worker.zone for worker in workers]
        self._weights = {number: worker.weight for number, worker in enumerate(workers) if worker.id}
        self._most_weight = max(self._weights.values(), default=1)
        # (load, partition) for each worker, smallest first.
        self._owned: dict[int, list[tuple[float, int]]] = {number: [] for number in self._weights}
        for size, partition in sorted(zip(sizes, range(len(sizes)), strict=True)):
            if places[partition] in self._owned:
                self._owned[places[partition]].append((size, partition))
        self._levels = {n: sum(size for size, _ in owned) / self._weights[n] for n, owned in self._owned.items()}
        # (level, worker) for each worker, the least busy first.
        self._ranking = sorted((level, number) for number, level in self._levels.items())

    def place(self, partitions: Sequence[int], former_zones: Sequence[str]) -> None:
        """Give each of ``partitions``, which have no owner, to a worker that accepts it."""
        if not self._weights:
            return
        placed_load = sum(level * self._weights[number] for level, number in self._ranking)
        new_load = sum(self._sizes[partition] for partition in partitions)
        fair_level = (placed_load + new_load) / sum(self._weights.values())
        for partition in partitions:
            heir = self._heir(partition, former_zones[partition], fair_level * EVEN)
            if heir != NOBODY:
                self._move(partition, heir)

    def _heir(self, partition: int, zone: str, most_level: float) -> int:
        """Return a worker in ``zone`` that stays within ``most_level``, or else the least busy one, or `NOBODY`."""
        least_busy = NOBODY
        for level, number in self._ranking:
            if number in self._refusals.get(partition, ()):
                continue
            if least_busy == NOBODY:
                least_busy = number
            has_room = level + self._sizes[partition] / self._weights[number] <= most_level
            if not has_room:
                break
            if self._zones[number] == zone:
                return number
        return least_busy

    def is_uneven(self) -> bool:
        return any(self._best_move(giver, UNEVEN) for giver in self._weights)

    def even_out(self) -> None:
        has_moved = True
        # A move can allow further moves.
        while has_moved:
            has_moved = False
            done: set[int] = set()
            while len(done) < len(self._ranking):
                giver = next(number for _, number in reversed(self._ranking) if number not in done)
                if move := self._best_move(giver, EVEN):
                    self._move(*move)
                    has_moved = True
                else:
                    done.add(giver)

    def _best_move(self, giver: int, margin: float) -> tuple[int, int] | None:
        """Return (partition, taker), or None if no move leaves the taker's level below the giver's by ``margin``."""
        owned = self._owned[giver]
        level = self._levels[giver]
        weight = self._weights[giver]
        limit = level / margin
        if owned and owned[-1][0] / weight * min(margin, NEARLY_ALONE) >= level:
            owned = owned[-1:]  # only the heaviest partition is worth moving
        if not owned:
            return None
        lightest = owned[0][0]
        for taker_level, taker in self._ranking:
            if lightest >= (limit - taker_level) * self._most_weight:
                break  # nothing fits here, whatever the taker's weight, and the later takers are busier
            taker_weight = self._weights[taker]
            room = (limit - taker_level) * taker_weight
            # Moving this much would leave the two equally busy.
            ideal = (level - taker_level) / (1 / weight + 1 / taker_weight)
            middle = bisect_left(owned, (min(ideal, room),))
            end = bisect_left(owned, (room,))
            lighter = range(middle - 1, -1, -1)
            heavier = range(middle, end)
            # On each side of the ideal, the nearest partition that the taker accepts, with the higher level after it.
            options: list[tuple[float, int]] = []
            for indexes in (lighter, heavier):
                accepted = (owned[index] for index in indexes if taker not in self._refusals.get(owned[index][1], ()))
                if nearest := next(accepted, None):
                    size, partition = nearest
                    options.append((max(level - size / weight, taker_level + size / taker_weight), partition))
            if options:
                return min(options)[1], taker
        return None

    def _move(self, partition: int, taker: int) -> None:
        giver = self._places[partition]
        size = self._sizes[partition]
        if giver != NOBODY:
            del self._owned[giver][bisect_left(self._owned[giver], (size, partition))]
            self._add_load(giver, -size)
        insort(self._owned[taker], (size, partition))
        self._add_load(taker, size)
        self._places[partition] = taker

    def _add_load(self, worker: int, load: float) -> None:
        del self._ranking[bisect_left(self._ranking, (self._levels[worker], worker))]
        self._levels[worker] += load / self._weights[worker]
        insort(self._ranking, (self._levels[worker], worker))
