"""The assignment of partitions to members: exact shares by weight, changed by the fewest moves. Does no I/O.

An assignment by hashing would need no stored state, but its shares are even only on average: with 100 partitions for
each member they differ by about 10 %. Evening them out would move partitions between members that stay. So the
assignment is stored in a cell, and each new one is made from the last. A member's share follows from its weight,
rounded up or down. A partition keeps its owner unless that member is gone or has more than its share.
"""

from __future__ import annotations

import base64
import functools
import json
import sys
from array import array
from collections.abc import Sequence
from dataclasses import dataclass, replace

from ...errors import other_layout
from .. import changes
from ..changes import FailoverChange
from .division import counts, share_out
from .worker import NOBODY, Preference, Worker

LAYOUT = 1


@dataclass(frozen=True, slots=True)
class Assignment:
    """Which process should own each partition.

    ``places`` has one number for each partition: the index of its owner in ``workers``, or `NOBODY`. ``epoch`` is the
    number of this assignment, which rises with each new one. ``history`` has the last changes. ``preferences`` has what
    present members have asked for.
    """

    places: tuple[int, ...]
    workers: tuple[Worker, ...] = ()
    epoch: int = 0
    history: tuple[FailoverChange, ...] = ()
    preferences: tuple[Preference, ...] = ()

    @staticmethod
    def new(count: int) -> Assignment:
        """Return an assignment in which no partition has an owner."""
        return Assignment((NOBODY,) * count)

    def of(self, member_id: str) -> set[int]:
        """Return the partitions that a process should own."""
        for index, worker in enumerate(self.workers):
            if worker.id == member_id:
                return {partition for partition, place in enumerate(self.places) if place == index}
        return set()

    def by_name(self) -> dict[str, list[int]]:
        """Return the name of each process with the partitions that it should own."""
        found: dict[str, list[int]] = {worker.name: [] for worker in self.workers}
        for partition, place in enumerate(self.places):
            if place != NOBODY:
                found[self.workers[place].name].append(partition)
        return found

    def away(self) -> list[Worker]:
        """Return the absent processes for which partitions are kept."""
        return [worker for worker in self.workers if not worker.id]

    def fits(self, present: Sequence[Worker]) -> bool:
        """Return whether the partitions are assigned to exactly these processes."""
        return {worker for worker in self.workers if worker.id} == set(present)

    def moved(self, before: Assignment) -> list[int]:
        """Return the partitions that have changed their owner since an earlier assignment."""
        names = [worker.name for worker in self.workers]
        former = [worker.name for worker in before.workers]
        return [
            partition
            for partition, (old, new) in enumerate(zip(before.places, self.places, strict=True))
            if new != NOBODY and (old == NOBODY or former[old] != names[new])
        ]

    def preference(self, member_id: str) -> Preference:
        """Return how many or which partitions a process has asked for."""
        return self.stored_preference(member_id) or Preference(member_id)

    def stored_preference(self, member_id: str) -> Preference | None:
        """Return the entry of a process in ``preferences``, or None if it has none."""
        return next((one for one in self.preferences if one.member == member_id), None)

    def preferring(self, preference: Preference) -> Assignment:
        """Record how many or which partitions a process wants. The owners stay the same."""
        others = (one for one in self.preferences if one.member != preference.member)
        return replace(self, preferences=(*others, preference))

    def declined(self) -> dict[int, list[str]]:
        """Return the partitions that processes have declined, each with the names of these processes."""
        names = {worker.id: worker.called for worker in self.workers}
        found: dict[int, list[str]] = {}
        for one in self.preferences:
            for partition in one.declined:
                found.setdefault(partition, []).append(names.get(one.member, one.member))
        return found

    def renewed(self, present: Sequence[Worker], may_return: Sequence[str] = ()) -> Assignment:
        """Divide the partitions among the present processes, and return the new assignment."""
        # Absent members whose names are in `may_return` keep their partitions.
        present_names = {worker.name for worker in present}
        waiting = [
            worker._replace(id="")
            for worker, count in zip(self.workers, counts(self.places, len(self.workers)), strict=True)
            if worker.name in may_return and worker.name not in present_names and count
        ]
        workers = (*present, *waiting)
        index = {worker.name: number for number, worker in enumerate(workers)}
        new_index = [index.get(worker.name, NOBODY) for worker in self.workers]
        zones = [worker.zone for worker in self.workers]
        current = [NOBODY if place == NOBODY else new_index[place] for place in self.places]
        former = ["" if place == NOBODY else zones[place] for place in self.places]
        numbers = {worker.id: number for number, worker in enumerate(workers) if worker.id}
        preferences = tuple(one for one in self.preferences if one.member in numbers)
        refusals: dict[int, set[int]] = {}
        weighted = list(workers)
        for one in preferences:
            number = numbers[one.member]
            if one.weight is not None:
                weighted[number] = workers[number]._replace(weight=one.weight)
            for partition in one.declined:
                refusals.setdefault(partition, set()).add(number)
        places = tuple(share_out(current, former, weighted, refusals))
        return Assignment(places, workers, self.epoch + 1, self.history, preferences)

    def with_history(self, history: Sequence[FailoverChange]) -> Assignment:
        return replace(self, history=tuple(history[-changes.KEPT :]))

    def dump(self) -> bytes:
        """Encode the assignment of partitions as bytes."""
        places = array("H", self.places)
        if sys.byteorder == "big":
            places.byteswap()
        fields: dict[str, object] = {
            "layout": LAYOUT,
            "epoch": self.epoch,
            "workers": self.workers,
            "places": base64.b64encode(places.tobytes()).decode(),
            "history": changes.dump(self.history),
        }
        if self.preferences:
            fields["preferences"] = self.preferences
        return json.dumps(fields).encode()

    @staticmethod
    @functools.lru_cache(maxsize=8)
    def load(data: bytes) -> Assignment:
        """Decode a stored assignment of partitions.

        Raises `Misuse` if an incompatible version of holdfast has stored it.
        """
        fields = json.loads(data)
        if fields["layout"] != LAYOUT:
            raise other_layout("the partitions' assignment", fields["layout"], LAYOUT)
        places = array("H", base64.b64decode(fields["places"]))
        if sys.byteorder == "big":
            places.byteswap()
        workers = tuple(Worker(*worker) for worker in fields["workers"])
        preferences = tuple(
            Preference(member, weight, tuple(declined)) for member, weight, declined in fields.get("preferences", ())
        )
        history = tuple(changes.load(fields["history"]))
        return Assignment(tuple(places), workers, fields["epoch"], history, preferences)
