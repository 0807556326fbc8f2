"""Reports the status of work that is split into partitions: which process owns each partition, and which one should.

The actual owner is the process that holds the partition's lock. The intended owner comes from an assignment
that is stored on the engine.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from ..core.partitions.assignment import Assignment
from ..core.partitions.membership import MemberInfo
from ..core.partitions.worker import NOBODY
from ..errors import HoldfastError
from ..model import ClaimView, Snapshot
from .members import MemberStatus


@dataclass(frozen=True, slots=True)
class PartitionStatus:
    """The status of one partition. A partition is a piece of shared work that belongs to only one process at a time.

    ``owner`` names the process that owns it, and ``wanted`` the one that should. Either is empty if there is no such
    process. ``handing_over`` is true while the partition moves to another owner.

    ``load`` is how busy an owner has reported the partition to be, in a unit that the application chooses. It is
    None if there was no report.
    """

    partition: int
    owner: str
    wanted: str
    handing_over: bool
    claim: ClaimView | None
    load: float | None = None


@dataclass(frozen=True, slots=True)
class MemberPartitions:
    """The status of one of the worker processes that share a partitioned workload.

    - ``owned``: how many partitions the worker has.
    - ``wanted``: how many it should have.
    - ``load``: the total load that the application has reported for them, or None.
    - ``leaving``: true while a departing worker waits for others to take over its partitions.
    - ``member``: the worker's lease and health. None if it is leaving or has left.
    """

    name: str
    owner: str
    member: MemberStatus | None
    owned: int
    wanted: int
    leaving: bool = False
    load: float | None = None


@dataclass(frozen=True, slots=True)
class PartitionsStatus:
    """The status of a workload that is split into partitions: its worker processes, and which
    worker owns each partition.

    ``count`` is the number of partitions, or 0 if unknown. ``epoch`` is the version number of their assignment to
    workers. ``declined`` maps a partition's number to the workers that cannot process it.
    """

    name: str
    count: int
    portions: tuple[MemberPartitions, ...]
    places: tuple[PartitionStatus, ...]
    epoch: int
    declined: Mapping[int, Sequence[str]] = field(default_factory=dict[int, Sequence[str]])

    @property
    def handed_over(self) -> tuple[PartitionStatus, ...]:
        """The partitions of this workload that are being handed over from one worker process to another."""
        return tuple(place for place in self.places if place.handing_over)

    @property
    def unowned(self) -> tuple[PartitionStatus, ...]:
        return tuple(place for place in self.places if not place.owner)


def summarize(
    name: str, members: Sequence[MemberStatus], count: int, held: Mapping[int, Snapshot], assignment: Assignment
) -> PartitionsStatus:
    """Build a status report on a workload that worker processes share. The workload is called ``name``,
    and has ``count`` partitions.

    ``members`` are the workers. ``assignment`` says who should own each partition. A worker actually owns a partition
    while it holds that partition's lock. ``held`` has snapshots of the locks in use, by partition number.
    """
    if count not in (0, len(assignment.places)):
        assignment = Assignment.new(count)  # the number of partitions has changed, so start afresh
    count = count or len(assignment.places)
    here: dict[str, MemberStatus] = {}
    # Maps the internal name of each departing worker process to the name to display for it.
    leaving: dict[str, str] = {}
    for member in members:
        worker = _member_name(member.claim)
        if member.claim.weight:
            leaving[worker] = member.claim.owner
        else:
            here[worker if worker not in here else member.claim.id] = member
    wanted = {
        partition: assignment.workers[place].name
        for partition, place in enumerate(assignment.places)
        if place != NOBODY
    }
    claims = {partition: snapshot.admitted[0] for partition, snapshot in held.items() if snapshot.admitted}
    owners = {partition: claim.payload.decode(errors="replace") for partition, claim in claims.items()}
    processes = {owners[partition]: claim.owner for partition, claim in claims.items()}
    called = processes | leaving | {worker.name: worker.called for worker in assignment.workers} | _display_names(here)
    loads = {partition: load for partition, load in enumerate(assignment.loads) if load is not None}
    busy: dict[str, float] = {}
    for partition in owners.keys() & loads.keys():
        busy[owners[partition]] = busy.get(owners[partition], 0.0) + loads[partition]

    def place(partition: int) -> PartitionStatus:
        owner, should = owners.get(partition, ""), wanted.get(partition, "")
        moves = bool(owner) and (bool(held[partition].waiting) or should not in ("", owner))
        names = called.get(owner, ""), called.get(should, "")
        return PartitionStatus(partition, *names, moves, claims.get(partition), loads.get(partition))

    owned, share = Counter(owners.values()), Counter(wanted.values())
    gone = sorted((owned.keys() | share.keys()) - here.keys(), key=called.__getitem__)
    portions = [
        MemberPartitions(called[one], it.claim.owner, it, owned[one], share[one], load=busy.get(one))
        for one, it in here.items()
    ]
    portions += [
        MemberPartitions(
            called[one], processes.get(one, ""), None, owned[one], share[one], one in leaving, busy.get(one)
        )
        for one in gone
    ]
    places = tuple(place(partition) for partition in (range(count) if count else sorted(held)))
    return PartitionsStatus(name, count, tuple(portions), places, assignment.epoch, assignment.declined())


def _member_name(claim: ClaimView) -> str:
    """Return the name of a worker in a group that shares partitioned work. Partitions are
    assigned to workers by this name.

    ``claim`` is the worker's membership record on the lock server.
    """
    with contextlib.suppress(HoldfastError):
        # The payload may come from another version of holdfast, in a format that this version cannot read. Use
        # `claim.id` as the name then.
        return MemberInfo.load(claim.payload).name or claim.id
    return claim.id


def _display_names(members: Mapping[str, MemberStatus]) -> dict[str, str]:
    """Return a unique display name for each worker process in ``members``: the name that the user gave it, or
    else its host and process ID.
    """
    called: dict[str, str] = {}
    for worker, member in members.items():
        name = member.claim.owner if worker == member.claim.id else worker
        called[worker] = f"{name} ({member.claim.token})" if name in called.values() else name
    return called
