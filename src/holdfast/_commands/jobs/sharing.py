"""Passes work to members that would finish it sooner. This module does no I/O.

A member swaps one of its unfinished partitions for a finished one of the other. Both keep the number that their weights
give them, so the next assignment, by whichever release, leaves the swap alone.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace

from ...core.partitions.assignment import Assignment
from .state import JobCounters

GAIN = 0.9
"""A partition moves only if the other member would then finish within this fraction of this member's time."""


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
        then, before, former = self._last or (now, counters, assignment)
        self._last = now, counters, assignment
        self._left = [math.ceil(counters.pending(one) / self._batch) for one in range(len(assignment.places))]
        shares = former.by_name()
        for worker, assigned in zip(assignment.workers, assignment.by_name().values(), strict=True):
            # In a partition that has moved meanwhile, nobody knows who did the work.
            share = set(assigned).intersection(shares.get(worker.name, ()))
            busy = min(worker.weight, sum(math.ceil(before.pending(one) / self._batch) for one in share))
            self._busy_s[worker.id] = self._busy_s.get(worker.id, 0.0) + busy * (now - then)
            self._done[worker.id] += sum(
                max(0, counters.counters[one].done - before.counters[one].done) for one in share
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
        workers, places, left = assignment.workers, list(assignment.places), self._left
        shares = list(assignment.by_name().values())
        loads = [sum(left[one] for one in share) for share in shares]
        finished = [[one for one in share if not left[one]] for share in shares]
        paces = [self._pace(worker.id, worker.weight) for worker in workers]
        own = next((number for number, worker in enumerate(workers) if worker.id == me), None)
        if own is None:
            return assignment
        loads[own] += max(0, busy - sum(running.get(one, 0) for one in shares[own]))

        def time_for(member: int, commands: int) -> float:
            return math.ceil(commands / workers[member].weight) * paces[member]

        # The last partitions go first, since the workers begin with the first.
        for partition in sorted(running.keys() & shares[own], key=lambda one: (running[one] > 0, -one)):
            waiting = left[partition] - running[partition]
            takers = [
                number for number, worker in enumerate(workers) if worker.id and finished[number] and number != own
            ]
            if waiting <= 0 or not takers or loads[own] <= workers[own].weight:
                continue
            # The hand-over waits for the running commands.
            wait = paces[own] if running[partition] else 0.0
            end, taker = min((max(time_for(n, loads[n] + waiting), wait + time_for(n, waiting)), n) for n in takers)
            if end < GAIN * time_for(own, loads[own]):
                places[partition], places[finished[taker].pop()] = taker, own
                loads[own] -= waiting
                loads[taker] += waiting
        return replace(assignment, places=tuple(places))
