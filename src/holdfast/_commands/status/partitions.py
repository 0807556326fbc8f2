"""The status of partitions: who owns each by its turnstile, and who should by the assignment."""

import contextlib
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from ...errors import HoldfastError
from ...model import ClaimView, Snapshot
from ..core_access import NOBODY, Assignment, MemberInfo, SaveReport
from .members import MemberStatus


@dataclass(frozen=True, slots=True)
class PartitionStatus:
    """A partition, with its ``owner`` and the member that should own it, ``wanted``. Either may be empty.

    ``handing_over`` is true while it moves. ``load`` is what an owner has reported, in the application's unit, or None.
    ``is_confirmed`` says whether the owner's report rules out that its claim is held back. If not, then in a recovery
    delay ``owner`` is empty, and ``is_held_back`` is true.
    """

    partition: int
    owner: str
    wanted: str
    handing_over: bool
    claim: ClaimView | None
    load: float | None = None
    is_confirmed: bool = False
    is_held_back: bool = False


@dataclass(frozen=True, slots=True)
class MemberPartitions:
    """The status of one of the worker processes that share a partitioned workload.

    - ``owned``: how many partitions the worker has.
    - ``wanted``: how many it should have.
    - ``load``: the total load that the application has reported for them, or None.
    - ``leaving``: true while a departing worker waits for others to take over its partitions.
    - ``member``: the worker's lease and health. None if it is leaving or has left.
    - ``is_awaited``: true if the worker has left, and its partitions are reserved for its return.
    - ``saves``: what the worker has published about its checkpoints, or None.
    """

    name: str
    owner: str
    member: MemberStatus | None
    owned: int
    wanted: int
    leaving: bool = False
    load: float | None = None
    is_awaited: bool = False
    saves: SaveReport | None = None

    @property
    def state(self) -> str:
        """The health of a member that is present, or else "leaving", "away" or "gone"."""
        if self.member is not None:
            return self.member.health
        if self.leaving:
            return "leaving"
        return "away" if self.is_awaited and not self.owned else "gone"


@dataclass(frozen=True, slots=True)
class PartitionsStatus:
    """A set of partitions and its members.

    ``count`` is 0 if unknown. ``epoch`` is the assignment's version. ``declined`` maps a partition to the members that
    have declined it.
    """

    name: str
    count: int
    portions: tuple[MemberPartitions, ...]
    places: tuple[PartitionStatus, ...]
    epoch: int
    declined: Mapping[int, Sequence[str]] = field(default_factory=dict[int, Sequence[str]])

    @property
    def handed_over(self) -> tuple[PartitionStatus, ...]:
        """The partitions that are between two owners."""
        return tuple(place for place in self.places if place.handing_over)

    @property
    def unowned(self) -> tuple[PartitionStatus, ...]:
        return tuple(place for place in self.places if not place.owner)

    @property
    def held_back(self) -> tuple[PartitionStatus, ...]:
        """The unowned partitions whose next owner may be waiting for the end of a recovery delay."""
        return tuple(place for place in self.places if place.is_held_back)

    def in_recovery_delay(self) -> PartitionsStatus:
        """Return a copy in which a partition has an owner only if that member has confirmed it.

        The engine admits a claim during the delay too, and only the member knows whether it was given the partition.
        """
        doubtful = {place.partition: place.owner for place in self.places if place.owner and not place.is_confirmed}
        lacking = Counter(doubtful.values())
        places = (
            replace(place, owner="", handing_over=False, is_held_back=True) if place.partition in doubtful else place
            for place in self.places
        )
        portions = (replace(portion, owned=portion.owned - lacking[portion.name]) for portion in self.portions)
        return replace(self, places=tuple(places), portions=tuple(portions))


def summarize(
    name: str,
    members: Sequence[MemberStatus],
    count: int,
    held: Mapping[int, Snapshot],
    assignment: Assignment,
    *,
    reports: Mapping[str, bytes],
) -> PartitionsStatus:
    """Build the status of a set of partitions.

    ``held`` has the snapshots of those in use, by their number. ``reports`` has the stored `SaveReport` of each member,
    by its id.
    """
    if count not in (0, len(assignment.places)):
        assignment = Assignment.new(count)  # the number of partitions has changed, so start afresh
    count = count or len(assignment.places)
    ownership = _Ownership(members, held, assignment, reports)
    numbers = range(count) if count else sorted(held)
    return PartitionsStatus(
        name=name,
        count=count,
        portions=ownership.portions(),
        places=tuple(ownership.place(partition) for partition in numbers),
        epoch=assignment.epoch,
        declined=assignment.declined(),
    )


class _Ownership:
    """Who owns each partition of a set, and who should. Members go by the names that the assignment uses."""

    def __init__(
        self,
        members: Sequence[MemberStatus],
        held: Mapping[int, Snapshot],
        assignment: Assignment,
        reports: Mapping[str, bytes],
    ) -> None:
        self._held = held
        self._present, self._leaving = _present_and_leaving(members)
        self._saves = {
            name: SaveReport.load(reports[member.claim.id])
            for name, member in self._present.items()
            if member.claim.id in reports
        }
        self._awaited = {worker.name for worker in assignment.workers if worker.grace_s}
        # By partition. The payload of a partition's claim is the name of its member.
        self._claims = {partition: snapshot.admitted[0] for partition, snapshot in held.items() if snapshot.admitted}
        self._owners = {partition: claim.payload.decode(errors="replace") for partition, claim in self._claims.items()}
        self._wanted = {
            partition: assignment.workers[place].name
            for partition, place in enumerate(assignment.places)
            if place != NOBODY
        }
        self._loads = {partition: load for partition, load in enumerate(assignment.loads) if load is not None}
        self._processes = {self._owners[partition]: claim.owner for partition, claim in self._claims.items()}
        # By member. Of the sources of a name to display, each overrides those before it.
        recorded_names = {worker.name: worker.called for worker in assignment.workers}
        holders = {name: _called(name, self._claims[partition]) for partition, name in self._owners.items()}
        leavers = {name: _called(name, claim) for name, claim in self._leaving.items()}
        self._shown_as = holders | leavers | recorded_names | _display_names(self._present)

    def place(self, partition: int) -> PartitionStatus:
        owner = self._owners.get(partition, "")
        wanted = self._wanted.get(partition, "")
        is_moving = bool(owner) and (bool(self._held[partition].waiting) or wanted not in ("", owner))
        claim = self._claims.get(partition)
        saves = self._saves.get(owner)
        return PartitionStatus(
            partition=partition,
            owner=self._shown_as.get(owner, ""),
            wanted=self._shown_as.get(wanted, ""),
            handing_over=is_moving,
            claim=claim,
            load=self._loads.get(partition),
            is_confirmed=claim is not None and saves is not None and saves.confirms(claim.id),
        )

    def portions(self) -> tuple[MemberPartitions, ...]:
        """Return the members that are present, and then the absent ones that own or should own a partition."""
        owned = Counter(self._owners.values())
        wanted = Counter(self._wanted.values())
        loads: dict[str, float] = {}
        for partition in self._owners.keys() & self._loads.keys():
            owner = self._owners[partition]
            loads[owner] = loads.get(owner, 0.0) + self._loads[partition]
        absent = sorted((owned.keys() | wanted.keys()) - self._present.keys(), key=self._shown_as.__getitem__)

        def portion(name: str) -> MemberPartitions:
            member = self._present.get(name)
            return MemberPartitions(
                name=self._shown_as[name],
                owner=member.claim.owner if member else self._processes.get(name, ""),
                member=member,
                owned=owned[name],
                wanted=wanted[name],
                leaving=member is None and name in self._leaving,
                load=loads.get(name),
                is_awaited=member is None and name in self._awaited,
                saves=self._saves.get(name),
            )

        return tuple(map(portion, [*self._present, *absent]))


def _present_and_leaving(members: Sequence[MemberStatus]) -> tuple[dict[str, MemberStatus], dict[str, ClaimView]]:
    """Return the members that stay, and the claims of those that are leaving, both by the members' names."""
    present: dict[str, MemberStatus] = {}
    leaving: dict[str, ClaimView] = {}
    for member in members:
        name = _member_name(member.claim)
        if member.claim.weight:  # only the claim of a leaving member has a weight
            leaving[name] = member.claim
        elif name in present:
            present[member.claim.id] = member
        else:
            present[name] = member
    return present, leaving


def _member_name(claim: ClaimView) -> str:
    """Return the name by which partitions are assigned to the member with this claim."""
    with contextlib.suppress(HoldfastError):
        # Another release may have written a payload that this one cannot read.
        return MemberInfo.load(claim.payload).name or claim.id
    return claim.id


def _called(name: str, claim: ClaimView) -> str:
    """Return what to call the member ``name``, given any ``claim`` of its client: its process, if it gave no name."""
    # Such a member goes by the id of its first claim, and the ids of one client differ only after their last dot.
    is_id = name.startswith(claim.id.rpartition(".")[0])
    return claim.owner if is_id else name


def _display_names(members: Mapping[str, MemberStatus]) -> dict[str, str]:
    """Return a unique name for each member: the one that the user gave, or else its host and process id."""
    called: dict[str, str] = {}
    for worker, member in members.items():
        name = member.claim.owner if worker == member.claim.id else worker
        called[worker] = f"{name} ({member.claim.token})" if name in called.values() else name
    return called
