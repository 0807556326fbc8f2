"""Gathers the status of a whole engine.

It is read in several requests, so it is no consistent snapshot, and programs should not base decisions on it.
"""

import contextlib
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType

from ...contract import Request
from ...errors import HoldfastError
from ...model import Snapshot, Turnstile
from ..core_access import (
    REQUESTS_AT_ONCE,
    TRANSFERRED,
    Assignment,
    FailoverChange,
    LeadershipRecord,
    Session,
    saves_turnstile,
    split_payload,
)
from . import partitions
from .holders import link, other_halves
from .listing import NONE, FoundTurnstiles, LockTotals, find, give_up_at
from .members import LeaseLengths, MemberStatus
from .partitions import PartitionsStatus
from .recovery_delay import DelayStatus, PastDelay

RECORDED = ("election", "partitions")
"""The kinds that have a cell under their address: the leader's record, or the assignment of partitions."""

RESTARTING = "restarting"
"""The state that `holdfast lead` publishes between two runs of its command."""

_UNTIMED_REASON = re.compile(r"lease expired|come back in time|may be back|is back|is gone|(?<! joined), and \d+ more$")
"""Finds a sign, in the reason for an assignment, that partitions may have had no owner before anybody noticed."""


@dataclass(frozen=True, slots=True)
class ElectionStatus:
    """An election: its leader, and the candidates in the order in which they will lead.

    ``since_s`` is how long the leader has led, if that is known. ``payload`` and ``state`` are what it has published;
    `holdfast lead` reports the state of its command there. ``published_at`` is when it last did so, by its clock.
    """

    name: str
    leader: MemberStatus | None
    candidates: tuple[MemberStatus, ...]
    since_s: float | None = None
    payload: bytes = b""
    state: str = ""
    published_at: float | None = None

    @property
    def members(self) -> tuple[MemberStatus, ...]:
        """The leader, if there is one, and then the candidates."""
        return (self.leader, *self.candidates) if self.leader else self.candidates


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """A group, with its members in the order in which they joined."""

    name: str
    members: tuple[MemberStatus, ...]


@dataclass(frozen=True, slots=True)
class Failover:
    """The record of a change of leader, or of owners of partitions.

    ``is_unfinished`` is true if a former owner is seen to keep a partition. A record alone cannot tell that.
    """

    kind: str
    name: str
    change: FailoverChange
    is_unfinished: bool = False

    @property
    def address(self) -> str:
        return f"{self.kind}:{self.name}"

    @property
    def at(self) -> float:
        """When the failover was completed, in seconds since 1970 by a client's clock.

        A new leader's later steps, such as the restarts of its command, do not count.
        """
        steps = self.change.steps
        last_at = steps[-1].at if steps else 0.0
        return next((step.at for step in steps if step.what == "leads"), last_at)

    @property
    def took_s(self) -> float | None:
        """The time without a leader, or until each partition was with its new owner. None if that is unknown.

        Nobody records when a process dies, so the time is known only if nobody died.
        """
        steps = self.change.steps
        names = [step.what for step in steps]
        if self.kind == "election":
            is_known = names[:3] == ["resigned", "admitted", "leads"]
        else:
            is_complete = names == ["noticed", "assigned", TRANSFERRED]
            is_known = is_complete and not _UNTIMED_REASON.search(self.change.why)
        if not is_known:
            return None
        took_s = steps[2].at - steps[0].at
        return took_s if took_s >= 0 else None  # two machines' clocks may differ

    @property
    def is_start(self) -> bool:
        """Whether nobody was replaced: an election got its first leader, or members of partitions only joined."""
        # The reason's text is all that the records of every release say about it.
        if self.kind == "election":
            return self.change.why in ("no earlier leader is recorded", "nobody led before")
        reasons = self.change.why.partition(", and ")[0].split(", ")  # a shortened list names the departures first
        return all(reason.endswith(" joined") for reason in reasons)


@dataclass(frozen=True, slots=True)
class Overview:
    """The status of an engine. ``at`` is roughly when it was read, in seconds since 1970."""

    at: float
    elections: tuple[ElectionStatus, ...] = ()
    groups: tuple[GroupStatus, ...] = ()
    partitions: tuple[PartitionsStatus, ...] = ()
    locks: tuple[Snapshot, ...] = ()
    failovers: tuple[Failover, ...] = ()
    """Recorded changes, the latest first."""

    announcing: tuple[Turnstile, ...] = ()
    """The turnstiles for which the engine signals each joining and leaving."""

    unseen: LockTotals = NONE
    """The totals of the locks that were left out."""

    read_at: float = 0.0
    """When this was read, by the client's monotonic clock."""

    delay: DelayStatus | None = None
    """The recovery delay. `gather` leaves this to its caller, who may know an earlier one."""

    past_delays: tuple[PastDelay, ...] = ()
    """The recovery delays that a poller has seen end."""

    has_more_marks: bool = False
    """Whether there are records of `once` that neither ``locks`` nor ``unseen`` has."""

    times_waits: bool = True
    """The engine's `Capabilities.times_waits`."""

    shows_renewals: bool = True
    """The engine's `Capabilities.shows_renewals`."""

    def with_members(self) -> list[str]:
        """Return the addresses of the elections, groups and sets of partitions that have members."""
        return [
            *(f"election:{election.name}" for election in self.elections if election.members),
            *(f"group:{group.name}" for group in self.groups if group.members),
            *(
                f"partitions:{shared.name}"
                for shared in self.partitions
                if any(portion.member for portion in shared.portions)
            ),
        ]

    def with_delay(self, delay: DelayStatus | None) -> Overview:
        """Return a copy with the recovery delay, in which the partitions that may be held back have no owner."""
        if delay is None:
            return self
        return replace(self, delay=delay, partitions=tuple(status.in_recovery_delay() for status in self.partitions))

    def without_starts(self) -> Overview:
        return replace(self, failovers=tuple(failover for failover in self.failovers if not failover.is_start))

    @property
    def is_empty(self) -> bool:
        return not (self.elections or self.groups or self.partitions or self.locks or self.failovers)


async def gather(
    session: Session,
    prefix: str = "",
    lengths: LeaseLengths | None = None,
    patience_s: float | None = None,
    most: int | None = None,
    *,
    with_marks: bool = True,
    remembered: Iterable[str] = (),
) -> Overview:
    """Read the status of what starts with ``prefix``, with the ``most`` locks that have the most waiters.

    The whole ``kind:name`` of an election or of partitions finds them even without members, as a ``prefix`` or in
    ``remembered``. A request that exceeds ``patience_s`` raises `Unavailable`. When polling, pass the same ``lengths``
    each time.
    """
    found = await find(session, prefix, most, patience_s, with_marks=with_marks)
    return await look_at(session, found, prefix, lengths, patience_s, remembered=remembered)


async def look_at(
    session: Session,
    found: FoundTurnstiles,
    prefix: str = "",
    lengths: LeaseLengths | None = None,
    patience_s: float | None = None,
    *,
    remembered: Iterable[str] = (),
) -> Overview:
    """Read the status of what the search for ``prefix`` has ``found``. The options are those of `gather`."""
    turnstiles = found.turnstiles
    snapshots = await look_at_linked(session, turnstiles, patience_s)
    cells = await read_records(session, recorded_addresses(found.fleet, [prefix, *remembered]), patience_s)
    reports = await read_save_reports(session, cells, patience_s)
    if lengths is None:
        lengths = LeaseLengths(session.engine.capabilities.shows_renewals)
    announcing = tuple(turnstile for turnstile in turnstiles if turnstile.announces)
    view = summarize(session.runtime.wall(), snapshots, cells, lengths, reports)
    return replace(
        view,
        announcing=announcing,
        unseen=found.unlisted,
        has_more_marks=found.has_more_marks,
        times_waits=session.engine.capabilities.times_waits,
        shows_renewals=session.engine.capabilities.shows_renewals,
        read_at=session.runtime.now(),
    )


def recorded_addresses(turnstiles: Iterable[Turnstile], others: Iterable[str]) -> list[str]:
    """Return the addresses of the elections and sets of partitions among ``turnstiles`` and the ``others``."""
    addresses = {*(turnstile.address for turnstile in turnstiles), *others}
    parts = (address.partition(":") for address in sorted(addresses))
    return [f"{kind}:{name}" for kind, _, name in parts if kind in RECORDED and name]


def _set_of(partition: str) -> str:
    """Return ``orders`` for ``orders/12``."""
    return partition.rpartition("/")[0]


async def look_at_turnstiles(
    session: Session, turnstiles: Sequence[Turnstile], patience_s: float | None = None
) -> list[Snapshot]:
    """Return snapshots of the turnstiles that are in use. ``patience_s`` is the timeout of each request."""
    replies = await _call_in_batches(session, [session.engine.look(turnstile) for turnstile in turnstiles], patience_s)
    return [snapshot for snapshot in replies if snapshot.claims]


async def look_at_linked(
    session: Session, turnstiles: Sequence[Turnstile], patience_s: float | None = None
) -> list[Snapshot]:
    """Do as `look_at_turnstiles` does, and `link` the two queues of each `holdfast run`."""
    snapshots = await look_at_turnstiles(session, turnstiles, patience_s)
    return link(snapshots, await look_at_turnstiles(session, other_halves(snapshots), patience_s))


async def read_records(session: Session, addresses: Sequence[str], patience_s: float | None = None) -> dict[str, bytes]:
    """Return the values of the cells at ``addresses`` that have one. ``patience_s`` is the timeout of each request."""
    if not session.engine.capabilities.cells:
        return {}
    replies = await _call_in_batches(session, [session.engine.read(address, []) for address in addresses], patience_s)
    return {address: cell.value for address, cell in zip(addresses, replies, strict=True) if cell.value is not None}


def is_record(address: str, value: bytes) -> bool:
    """Return whether a cell's value is a readable record of the election or set of partitions at ``address``."""
    if address.startswith("election:"):
        return LeadershipRecord.load(value) is not None
    return bool(_assignment(value).places)


async def read_save_reports(
    session: Session, cells: Mapping[str, bytes], patience_s: float | None = None
) -> dict[str, Mapping[str, bytes]]:
    """Return the members' reports of their saves, for each set of partitions whose assignment is among ``cells``."""
    names = list(_of_kind("partitions", cells))
    requests = [session.engine.read(saves_turnstile(name).address, None, with_value=False) for name in names]
    replies = await _call_in_batches(session, requests, patience_s)
    return {name: cell.entries for name, cell in zip(names, replies, strict=True)}


async def _call_in_batches[T](session: Session, requests: Sequence[Request[T]], patience_s: float | None) -> list[T]:
    replies: list[T] = []
    for start in range(0, len(requests), REQUESTS_AT_ONCE):
        replies += await session.call_many(requests[start : start + REQUESTS_AT_ONCE], give_up_at(session, patience_s))
    return replies


def summarize(
    at: float,
    snapshots: Sequence[Snapshot],
    cells: Mapping[str, bytes],
    lengths: LeaseLengths,
    reports: Mapping[str, Mapping[str, bytes]] = MappingProxyType({}),
) -> Overview:
    """Build the status from the snapshots and the values of cells that were read at the time ``at``."""
    lengths.keep({claim.id for snapshot in snapshots for claim in snapshot.claims})
    records = {name: LeadershipRecord.load(value) for name, value in _of_kind("election", cells).items()}
    assignments = _assignments(snapshots, _of_kind("partitions", cells))
    elections: list[ElectionStatus] = []
    groups: list[GroupStatus] = []
    locks: list[Snapshot] = []
    # For each set of partitions: its members, its size, and the snapshots of its partitions by their numbers.
    members: dict[str, tuple[MemberStatus, ...]] = {}
    counts: dict[str, int] = {}
    held: dict[str, dict[int, Snapshot]] = {name: {} for name in assignments}
    for snapshot in snapshots:
        if snapshot.kind == "election":
            elections.append(_election(snapshot, lengths, records.get(snapshot.name), at))
        elif snapshot.kind == "group":
            groups.append(_group(snapshot, lengths))
        elif snapshot.kind == "partitions":
            members[snapshot.name] = lengths.judge(snapshot.claims)
            counts[snapshot.name] = snapshot.capacity
        elif snapshot.kind == "partition" and _set_of(snapshot.name) in held:
            name, _, number = snapshot.name.rpartition("/")
            held[name][int(number)] = snapshot
        else:
            locks.append(snapshot)
    with_members = {election.name for election in elections}
    elections += [ElectionStatus(name, None, ()) for name in records if name not in with_members]
    sets = tuple(
        partitions.summarize(
            name, members.get(name, ()), counts.get(name, 0), held[name], assignment, reports=reports.get(name, {})
        )
        for name, assignment in assignments.items()
    )
    return Overview(
        at,
        elections=tuple(sorted(elections, key=lambda election: election.name)),
        groups=tuple(groups),
        partitions=sets,
        locks=tuple(locks),
        failovers=_latest_failovers(sets, assignments, records),
    )


def _of_kind(kind: str, cells: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the values of the cells ``kind:NAME``, by NAME."""
    return {address.partition(":")[2]: value for address, value in cells.items() if address.startswith(f"{kind}:")}


def _assignments(snapshots: Sequence[Snapshot], stored: Mapping[str, bytes]) -> dict[str, Assignment]:
    """Return the assignment of each set of partitions that has members or a ``stored`` one, sorted by name."""
    with_members = {snapshot.name for snapshot in snapshots if snapshot.kind == "partitions"}
    return {name: _assignment(stored.get(name)) for name in sorted(with_members | stored.keys())}


def _latest_failovers(
    sets: Sequence[PartitionsStatus],
    assignments: Mapping[str, Assignment],
    records: Mapping[str, LeadershipRecord | None],
) -> tuple[Failover, ...]:
    failovers: list[Failover] = []
    for shared in sets:
        history = assignments[shared.name].history
        for change in history:
            is_open = change is history[-1] and all(step.what != TRANSFERRED for step in change.steps)
            failovers.append(Failover("partitions", shared.name, change, is_open and bool(shared.handed_over)))
    for name, record in records.items():
        if record:
            failovers += [Failover("election", name, change) for change in record.changes]
    return tuple(sorted(failovers, key=lambda failover: failover.at, reverse=True))


def _group(snapshot: Snapshot, lengths: LeaseLengths) -> GroupStatus:
    members = (claim for claim in snapshot.claims if not claim.weight)
    with_own_payloads = (claim._replace(payload=split_payload(claim.payload)[0]) for claim in members)
    return GroupStatus(snapshot.name, lengths.judge(with_own_payloads))


def _election(snapshot: Snapshot, lengths: LeaseLengths, record: LeadershipRecord | None, at: float) -> ElectionStatus:
    everyone = lengths.judge(snapshot.claims)
    leader = next((member for member in everyone if member.claim.admitted), None)
    candidates = tuple(member for member in everyone if not member.claim.admitted)
    if record is None or leader is None or record.token != leader.claim.token:
        return ElectionStatus(snapshot.name, leader, candidates)
    since_s = max(0.0, at - record.since)
    return ElectionStatus(
        snapshot.name,
        leader,
        candidates,
        since_s=since_s,
        payload=record.payload,
        state=record.state,
        published_at=record.at,
    )


def _assignment(value: bytes | None) -> Assignment:
    """Decode an assignment. Return an empty one if ``value`` is missing or unreadable."""
    with contextlib.suppress(HoldfastError, ValueError, TypeError, LookupError):
        if value is not None:
            return Assignment.load(value)
    return Assignment.new(0)
