"""Passes work to members that would finish it sooner. This module does no I/O.

A member swaps one of its unfinished partitions for a finished one of the other. Both keep the number that their weights
give them, so the next assignment, by whichever release, leaves the swap alone.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from ..core_access import Assignment
from .state import JobCounters

GAIN = 0.9
"""A partition moves only if the other member would then finish within this fraction of this member's time."""


@dataclass(kw_only=True)
class _MemberOutlook:
    """The work that lies ahead of one member. Times are multiples of the mean time for a command."""

    workers: int
    pace: float
    """Its time for one command."""
    partitions: Sequence[int]
    finished: list[int]
    """Those of its partitions that it can give in exchange."""
    commands: int
    """How many commands it has yet to finish."""

    def time_for(self, commands: int) -> float:
        return math.ceil(commands / self.workers) * self.pace

    def end_with(self, more: int, delay: float) -> float:
        """Return when the member would finish with ``more`` commands, which reach it after ``delay``."""
        return max(self.time_for(self.commands + more), delay + self.time_for(more))


class WorkSharing:
    """One member's estimate of how fast all members are. A member's weight is its number of workers."""

    def __init__(self, batch: int) -> None:
        self._batch = batch
        self._last: tuple[float, JobCounters, Assignment] | None = None
        # By member: for how many seconds its workers had work, and how many items they completed.
        self._busy_s: dict[str, float] = {}
        self._done: Counter[str] = Counter()
        # The commands that are left, by partition.
        self._left: list[int] = []

    def observe(self, assignment: Assignment, counters: JobCounters, now: float) -> None:
        """Credit each member with its busy time and its completed items since the last call."""
        then, before, former_assignment = self._last or (now, counters, assignment)
        self._last = now, counters, assignment
        self._left = [
            math.ceil(counters.pending(partition) / self._batch) for partition in range(len(assignment.places))
        ]
        former_shares = former_assignment.by_name()
        for worker, assigned in zip(assignment.workers, assignment.by_name().values(), strict=True):
            # In a partition that has moved meanwhile, nobody knows who did the work.
            share = set(assigned).intersection(former_shares.get(worker.name, ()))
            busy = min(worker.weight, sum(math.ceil(before.pending(partition) / self._batch) for partition in share))
            self._busy_s[worker.id] = self._busy_s.get(worker.id, 0.0) + busy * (now - then)
            self._done[worker.id] += sum(
                max(0, counters.counters[partition].done - before.counters[partition].done) for partition in share
            )

    def _pace(self, id: str, workers: int) -> float:
        """Return a member's time for an item, relative to the mean. It is near 1 until each worker has finished one."""
        mean_s = sum(self._busy_s.values()) / max(1, self._done.total())
        prior = workers * self._batch
        busy = self._busy_s.get(id, 0.0) / mean_s if mean_s and self._done.total() else 0.0
        return (busy + prior) / (self._done[id] + prior)

    def shared(self, assignment: Assignment, me: str, running: Mapping[int, int], busy: int) -> Assignment:
        """Return ``assignment`` after the swaps that pay.

        ``running`` has the partitions that the member ``me`` can give away, and how many commands run in each.
        ``busy`` counts all its commands, also in partitions that it is handing over.
        """
        own = next((number for number, worker in enumerate(assignment.workers) if worker.id == me), None)
        if own is None:
            return assignment
        outlooks = self._outlooks(assignment)
        ours = outlooks[own]
        others = {number: outlooks[number] for number, worker in enumerate(assignment.workers) if worker.id}
        del others[own]
        handing_over = busy - sum(running.get(partition, 0) for partition in ours.partitions)
        ours.commands += max(0, handing_over)
        places = list(assignment.places)
        # Partitions without running commands go first. Of those the last, since the workers begin with the first.
        movable = sorted(running.keys() & ours.partitions, key=lambda partition: (running[partition] > 0, -partition))
        for partition in movable:
            waiting = self._left[partition] - running[partition]
            if waiting <= 0 or ours.commands <= ours.workers:
                continue
            # The hand-over waits for the running commands.
            delay = ours.pace if running[partition] else 0.0
            offers = [(other.end_with(waiting, delay), number) for number, other in others.items() if other.finished]
            if not offers:
                continue
            end, taker = min(offers)
            if end < GAIN * ours.time_for(ours.commands):
                places[partition] = taker
                places[others[taker].finished.pop()] = own
                ours.commands -= waiting
                others[taker].commands += waiting
        return replace(assignment, places=tuple(places))

    def _outlooks(self, assignment: Assignment) -> list[_MemberOutlook]:
        """Return what lies ahead of each member, in the order of ``assignment.workers``."""
        return [
            _MemberOutlook(
                workers=worker.weight,
                pace=self._pace(worker.id, worker.weight),
                partitions=share,
                finished=[partition for partition in share if not self._left[partition]],
                commands=sum(self._left[partition] for partition in share),
            )
            for worker, share in zip(assignment.workers, assignment.by_name().values(), strict=True)
        ]
