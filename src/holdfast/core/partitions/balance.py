"""Divides partitions by their loads, with few moves. This module does no I/O.

A worker's *level* is its total load divided by its weight. A partition moves from A to B only if B's level after the
move is below A's before it. So no move raises the highest level, and the algorithm terminates. Partitions are never
swapped: that costs two moves, and shifts only the difference of their loads.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Sequence

from .division import Refusals
from .worker import NOBODY, Worker

UNEVEN, EVEN = 1.25, 1.05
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
    places = [NOBODY if place in refusals.get(at, ()) else place for at, place in enumerate(current)]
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
        self._places, self._sizes, self._refusals = places, sizes, refusals
        self._zones = [worker.zone for worker in workers]
        self._weights = {number: worker.weight for number, worker in enumerate(workers) if worker.id}
        self._most_weight = max(self._weights.values(), default=1)
        # (load, partition) for each worker, smallest first.
        self._owned: dict[int, list[tuple[float, int]]] = {number: [] for number in self._weights}
        for size, partition in sorted(zip(sizes, range(len(sizes)), strict=True)):
            if places[partition] in self._owned:
                self._owned[places[partition]].append((size, partition))
        self._levels = {n: sum(size for size, _ in owned) / self._weights[n] for n, owned in self._owned.items()}
        self._ranking = sorted((level, number) for number, level in self._levels.items())

    def place(self, partitions: Sequence[int], former_zones: Sequence[str]) -> None:
        """Give each partition to the least busy worker, or to one in its former zone that stays near the average."""
        if not self._weights:
            return
        total = sum(level * self._weights[number] for level, number in self._ranking)
        fair = (total + sum(self._sizes[partition] for partition in partitions)) / sum(self._weights.values())
        for partition in partitions:
            heir = NOBODY
            for level, number in self._ranking:
                if number in self._refusals.get(partition, ()):
                    continue
                has_room = level + self._sizes[partition] / self._weights[number] <= fair * EVEN
                is_near = has_room and self._zones[number] == former_zones[partition]
                if heir == NOBODY or is_near:
                    heir = number
                if is_near or not has_room:
                    break
            if heir != NOBODY:
                self._move(partition, heir)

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
        owned, level, weight = self._owned[giver], self._levels[giver], self._weights[giver]
        limit = level / margin
        if owned and owned[-1][0] / weight * min(margin, NEARLY_ALONE) >= level:
            owned = owned[-1:]
        for taker_level, taker in self._ranking:
            if not owned or owned[0][0] >= (limit - taker_level) * self._most_weight:
                break
            room = (limit - taker_level) * self._weights[taker]
            # Moving this much would leave the two equally busy.
            ideal = (level - taker_level) / (1 / weight + 1 / self._weights[taker])
            middle, end = bisect_left(owned, (min(ideal, room),)), bisect_left(owned, (room,))
            options: list[tuple[float, int]] = []
            for indexes in (range(middle - 1, -1, -1), range(middle, end)):
                accepted = (owned[at] for at in indexes if taker not in self._refusals.get(owned[at][1], ()))
                if nearest := next(accepted, None):
                    size, partition = nearest
                    options.append((max(level - size / weight, taker_level + size / self._weights[taker]), partition))
            if options:
                return min(options)[1], taker
        return None

    def _move(self, partition: int, taker: int) -> None:
        giver, size = self._places[partition], self._sizes[partition]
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
