"""The assignment, which says who should own each partition. This module does no I/O.

Each member gets partitions in proportion to its weight, rounded up or down. A new assignment is derived from the last,
and moves as few as possible: a partition keeps its owner unless that is gone or has more than its share. If loads are
reported, they are divided instead of the number of partitions.

Hashing would need no stored state, but with 100 partitions per member its shares differ by about 10 %. Evening them out
would move partitions between members that have neither joined nor left.
"""

import base64
import functools
import json
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ..._util.pickling import by_name
from ...errors import other_layout
from .. import changes
from ..changes import FailoverChange
from .balance import balance
from .division import share_out
from .worker import NOBODY, Preference, Worker

LAYOUT = 1

BYTES_PER_PARTITION = 8
"""2 bytes for the owner and 4 for the load, in base64."""

UNREPORTED = -1.0
"""The stored load of a partition for which none was reported."""


@by_name
@dataclass(frozen=True)
class Assignment:
    """A mapping from the partitions of a workload to the processes that should own them.

    - ``workers`` lists the processes.
    - ``places`` gives the owner of each partition, as an index into ``workers``, or `NOBODY`.
    - ``epoch`` is a version number, which rises with each new assignment.
    - ``history`` lists the most recent changes.
    - ``preferences`` says how large a share each current process has asked for, and which partitions it refuses.
    - ``loads`` says how much work each partition causes, with None where that is unknown. It is empty if
      no load was ever reported.
    """

    places: tuple[int, ...]
    workers: tuple[Worker, ...] = ()
    epoch: int = 0
    history: tuple[FailoverChange, ...] = ()
    preferences: tuple[Preference, ...] = ()
    loads: tuple[float | None, ...] = ()

    @staticmethod
    def new(count: int) -> Assignment:
        """Return an assignment of ``count`` partitions without owners."""
        return Assignment((NOBODY,) * count)

    def of(self, member_id: str) -> set[int]:
        """Return the partitions that are assigned to ``member_id``."""
        for index, worker in enumerate(self.workers):
            if worker.id == member_id:
                return {partition for partition, place in enumerate(self.places) if place == index}
        return set()

    def by_name(self) -> dict[str, list[int]]:
        """Return each process's share of the workload, as a dict from process name to partition numbers."""
        shares: dict[str, list[int]] = {worker.name: [] for worker in self.workers}
        for partition, place in enumerate(self.places):
            if place != NOBODY:
                shares[self.workers[place].name].append(partition)
        return shares

    def away(self) -> list[Worker]:
        """Return the workers that have left but may come back, as after a restart. Their partitions stay reserved."""
        return [worker for worker in self.workers if not worker.id]

    def fits(self, present: Sequence[Worker]) -> bool:
        """Return whether this assignment was made for exactly the workers in ``present``."""
        return {worker for worker in self.workers if worker.id} == set(present)

    def moved(self, before: Assignment) -> list[int]:
        """Return the partitions that have a new owner since ``before``."""
        names = [worker.name for worker in self.workers]
        former = [worker.name for worker in before.workers]
        return [
            partition
            for partition, (old, new) in enumerate(zip(before.places, self.places, strict=True))
            if new != NOBODY and (old == NOBODY or former[old] != names[new])
        ]

    def preference(self, member_id: str) -> Preference:
        """Return the weight and the declined partitions that ``member_id`` has asked for."""
        return self.stored_preference(member_id) or Preference(member_id)

    def stored_preference(self, member_id: str) -> Preference | None:
        """Return the preference of ``member_id``, or None if it has none."""
        return next((stored for stored in self.preferences if stored.member == member_id), None)

    def preferring(self, preference: Preference) -> Assignment:
        """Return a copy with one member's preference replaced. No partition moves until the next rebalancing."""
        others = (other for other in self.preferences if other.member != preference.member)
        return replace(self, preferences=(*others, preference))

    def declined(self) -> dict[int, list[str]]:
        """Return which processes have refused which partitions of the workload, as a dict from
        partition number to process names.

        An application can refuse a partition that it is unable to process.
        """
        names = {worker.id: worker.called for worker in self.workers}
        decliners: dict[int, list[str]] = {}
        for preference in self.preferences:
            for partition in preference.declined:
                decliners.setdefault(partition, []).append(names.get(preference.member, preference.member))
        return decliners

    def load_of(self, partition: int) -> float | None:
        """Return the reported load of a partition, or None if there is no report."""
        return self.loads[partition] if self.loads else None

    def with_loads(self, reports: Mapping[int, float | None]) -> Assignment:
        """Return a copy with the loads in ``reports``, by partition. No partition moves."""
        loads = list(self.loads or [None] * len(self.places))
        for partition, load in reports.items():
            loads[partition] = load
        return replace(self, loads=tuple(loads) if any(load is not None for load in loads) else ())

    def is_uneven(self) -> bool:
        """Return whether a new assignment for the same workers would move partitions."""
        present = [worker for worker in self.workers if worker.id]
        return bool(self.renewed(present, [worker.name for worker in self.away()]).moved(self))

    def renewed(self, present: Sequence[Worker], may_return: Sequence[str] = ()) -> Assignment:
        """Return the next assignment, for the workers in ``present``.

        The workers named in ``may_return`` have left, and keep their partitions.
        """
        workers = (*present, *self._awaited(present, may_return))
        number_by_id = {worker.id: number for number, worker in enumerate(workers) if worker.id}
        preferences = tuple(preference for preference in self.preferences if preference.member in number_by_id)
        weighted = list(workers)
        refusals: dict[int, set[int]] = {}
        for preference in preferences:
            number = number_by_id[preference.member]
            if preference.weight is not None:
                weighted[number] = workers[number]._replace(weight=preference.weight)
            for partition in preference.declined:
                refusals.setdefault(partition, set()).add(number)

        current = self._places_among(workers)
        zones = [worker.zone for worker in self.workers]
        former_zones = ["" if place == NOBODY else zones[place] for place in self.places]
        if any(self.loads):
            places = balance(current, former_zones, weighted, refusals, self.loads)
        else:
            places = share_out(current, former_zones, weighted, refusals)
        return Assignment(
            places=tuple(places),
            workers=workers,
            epoch=self.epoch + 1,
            history=self.history,
            preferences=preferences,
            loads=self.loads,
        )

    def _awaited(self, present: Sequence[Worker], may_return: Sequence[str]) -> list[Worker]:
        """Return the absent workers whose partitions stay reserved. Their ids are empty."""
        absent_names = set(may_return) - {worker.name for worker in present}
        owners = set(self.places)
        return [
            worker._replace(id="")
            for number, worker in enumerate(self.workers)
            if worker.name in absent_names and number in owners
        ]

    def _places_among(self, workers: Sequence[Worker]) -> list[int]:
        """Return each partition's present owner as an index into ``workers``, or `NOBODY` if it is not among them."""
        number_by_name = {worker.name: number for number, worker in enumerate(workers)}
        new_numbers = [number_by_name.get(worker.name, NOBODY) for worker in self.workers]
        return [NOBODY if place == NOBODY else new_numbers[place] for place in self.places]

    def with_history(self, history: Sequence[FailoverChange]) -> Assignment:
        return replace(self, history=tuple(history[-changes.KEPT :]))

    def dump(self) -> bytes:
        """Encode the assignment as JSON."""
        fields: dict[str, object] = {
            "layout": LAYOUT,
            "epoch": self.epoch,
            "workers": self.workers,
            "places": _packed("H", self.places),
            "history": changes.dump(self.history),
        }
        if self.preferences:
            fields["preferences"] = self.preferences
        if self.loads:
            fields["loads"] = _packed("f", [UNREPORTED if load is None else load for load in self.loads])
        return json.dumps(fields).encode()

    @staticmethod
    @functools.lru_cache(maxsize=8)
    def load(data: bytes) -> Assignment:
        """Decode an assignment. Raises `Misuse` if an incompatible release stored it."""
        fields = json.loads(data)
        if fields["layout"] != LAYOUT:
            raise other_layout("the stored assignment of partitions", fields["layout"], LAYOUT)
        workers = tuple(Worker(*worker) for worker in fields["workers"])
        preferences = tuple(
            Preference(member, weight, tuple(declined)) for member, weight, declined in fields.get("preferences", ())
        )
        history = tuple(changes.load(fields["history"]))
        # Loads are 32-bit floats. Round them, so that 0.1 is not read back as 0.10000000149.
        loads = tuple(
            None if load == UNREPORTED else float(f"{load:.6g}") for load in _unpacked("f", fields.get("loads", ""))
        )
        return Assignment(
            places=_unpacked("H", fields["places"]),
            workers=workers,
            epoch=fields["epoch"],
            history=history,
            preferences=preferences,
            loads=loads,
        )


def _packed(code: str, numbers: Sequence[float]) -> str:
    """Encode numbers as little-endian bytes in base64. ``code`` is their format for `struct`."""
    return base64.b64encode(struct.pack(f"<{len(numbers)}{code}", *numbers)).decode()


def _unpacked(code: str, text: str) -> tuple[Any, ...]:
    data = base64.b64decode(text)
    return struct.unpack(f"<{len(data) // struct.calcsize(code)}{code}", data)
