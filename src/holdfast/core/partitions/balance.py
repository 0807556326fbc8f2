"""Divides partitions among processes according to how much work each partition causes, and tries to move only a few.

A process's *level* is the total load of its partitions divided by its weight. A partition moves from A to B only if B's
level after the move is below A's level before it. So no move raises the highest level, and the algorithm terminates.

Two partitions are never swapped. A swap costs two moves, but shifts only the difference between their
loads. This module does no I/O.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Sequence

from .division import Refusals
from .worker import NOBODY, Worker

UNEVEN, EVEN = 1.25, 1.05
"""The thresholds at which load balancing starts (``UNEVEN``) and stops (``EVEN``) moving partitions between workers.

Suppose that a partition could move from worker A to worker B. Divide A's load before the move by B's load after it.
That ratio is compared with the thresholds. Loads are measured relative to each worker's weight.

The gap between the thresholds keeps small swings in load from moving partitions back and forth.
"""

NEARLY_ALONE = 1.1
"""The threshold for deciding that one partition causes nearly all of a worker's load.

That is so if the worker's total load is at most this many times the load of its heaviest partition. Moving its lighter
partitions to other workers would hardly help, so they do not trigger a rebalancing.
"""

IDLE = 0.05
"""The minimum load that the load balancer assumes for a partition, as a fraction of the average load. Without a
minimum, all idle partitions could end up on one worker.
"""


def balance(
    current: Sequence[int],
    former_zones: Sequence[str],
    workers: Sequence[Worker],
    refusals: Refusals,
    loads: Sequence[float | None],
) -> list[int]:
    """Spread the partitions of a workload over ``workers``, so that each worker's load roughly matches its
    weight. Try to move only a few.

    Return each partition's new owner, as an index into ``workers``.

    - ``current``: each partition's present owner.
    - ``former_zones``: each partition's last availability zone, which is preferred.
    - ``refusals``: for each partition, the workers that must not get it.
    - ``loads``: how much work each partition causes, or None if unknown. At least one must be above 0.
    """
    # A worker that is away, for example to restart, has an empty `id`. It keeps its partitions, but gets no new ones.
    sizes = counted(loads)
    places = [NOBODY if place in refusals.get(at, ()) else place for at, place in enumerate(current)]
    fleet = _Fleet(places, sizes, workers, refusals)
    ownerless = [partition for partition, place in enumerate(places) if place == NOBODY]
    fleet.place(sorted(ownerless, key=lambda partition: -sizes[partition]), former_zones)
    if fleet.is_uneven():
        fleet.even_out()
    return places


def counted(loads: Sequence[float | None]) -> list[float]:
    """Return the load that the balancer should assume for each partition of a workload.

    ``loads`` has the application's measurements, such as records per second. A missing one (None) is replaced by the
    average. Even an idle partition is given a small fraction of the average.
    """
    reported = [load for load in loads if load is not None]
    average = sum(reported) / len(reported)
    return [average if load is None else max(load, IDLE * average) for load in loads]


class _Fleet:
    """A set of live workers, with methods that even out their load by moving partitions of a workload between them.

    The constructor's argument ``places`` lists the owner of each partition. Each move updates that list in place.
    """

    def __init__(
        self, places: list[int], sizes: Sequence[float], workers: Sequence[Worker], refusals: Refusals
    ) -> None:
        self._places, self._sizes, self._refusals = places, sizes, refusals
        self._zones = [worker.zone for worker in workers]
        self._weights = {number: worker.weight for number, worker in enumerate(workers) if worker.id}
        self._most_weight = max(self._weights.values(), default=1)
        # Maps each worker to its share of the workload: a list of (amount of work, partition
        # number) pairs, smallest first.
        self._owned: dict[int, list[tuple[float, int]]] = {number: [] for number in self._weights}
        for size, partition in sorted(zip(sizes, range(len(sizes)), strict=True)):
            if places[partition] in self._owned:
                self._owned[places[partition]].append((size, partition))
        # `_levels` says how busy each worker is: its total amount of work, divided by its relative capacity (weight).
        self._levels = {n: sum(size for size, _ in owned) / self._weights[n] for n, owned in self._owned.items()}
        self._ranking = sorted((level, number) for number, level in self._levels.items())

    def place(self, partitions: Sequence[int], former_zones: Sequence[str]) -> None:
        """Give each of ``partitions``, the pieces of a workload that have no owner, to the least busy worker.

        ``former_zones`` gives each piece's previous availability zone. A worker in that zone is preferred, as long as
        it stays close to the average load.
        """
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
        """Return whether some worker is so much busier than another that it should pass on part of its work."""
        return any(self._best_move(giver, UNEVEN) for giver in self._weights)

    def even_out(self) -> None:
        """Move partitions from busy workers to less busy ones, until no move would make the
        load noticeably more even.
        """
        has_moved = True
        # Each pass moves work from busy workers to less busy ones. A move changes both workers' loads, which can allow
        # further moves. So repeat until a pass moves nothing.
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
        """Choose a partition of the workload to move from the worker ``giver`` to a less busy worker.

        Return ``(partition, receiving worker)``, or None if no move helps enough. ``margin`` sets what is enough. For
        example, with 2 the receiver must end up less than half as busy as ``giver`` is now.
        """
        owned, level, weight = self._owned[giver], self._levels[giver], self._weights[giver]
        limit = level / margin
        if owned and owned[-1][0] / weight * min(margin, NEARLY_ALONE) >= level:
            # One partition causes nearly all of this worker's load. Moving the others would hardly help,
            # so consider only that one.
            owned = owned[-1:]
        for taker_level, taker in self._ranking:
            if not owned or owned[0][0] >= (limit - taker_level) * self._most_weight:
                break
            room = (limit - taker_level) * self._weights[taker]
            # `ideal` is how much work would have to move from `giver` to `taker` to leave the two workers equally busy.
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
