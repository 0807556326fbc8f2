"""An overview of an engine: leaders, members, owners of partitions, and who waits for which lock.

It is gathered in several steps, so it shows no single moment: good for people, but not for decisions in programs. If
there are very many locks, only some are looked at.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

from ..contract import Request
from ..core.changes import FailoverChange
from ..core.engine_client import REQUESTS_AT_ONCE
from ..core.leadership_record import LeadershipRecord
from ..core.partitions.assignment import Assignment
from ..core.session import Session
from ..errors import HoldfastError
from ..model import Snapshot, Turnstile
from . import partitions
from .listing import NONE, FoundTurnstiles, LockTotals, find, give_up_at
from .members import LeaseLengths, MemberStatus
from .partitions import PartitionsStatus

T = TypeVar("T")

RECORDED = ("election", "partitions")
"""Kinds of turnstiles that have a record in the cell with the same address."""


@dataclass(frozen=True, slots=True)
class ElectionStatus:
    """An election: its leader, and the candidates in the order in which they will lead.

    ``since_s`` is how long the leader has led, None if that is unknown. ``payload`` and ``state`` are what the leader
    wrote to its record; `holdfast lead` writes the state of its command.
    """

    name: str
    leader: MemberStatus | None
    candidates: tuple[MemberStatus, ...]
    since_s: float | None = None
    payload: bytes = b""
    state: str = ""


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """A group and its members, in the order in which they joined."""

    name: str
    members: tuple[MemberStatus, ...]


@dataclass(frozen=True, slots=True)
class Failover:
    """A recorded change of a leader, or of the owners of partitions."""

    kind: str
    name: str
    change: FailoverChange

    @property
    def address(self) -> str:
        return f"{self.kind}:{self.name}"

    @property
    def at(self) -> float:
        """When the failover was completed, in seconds since 1970, by the clock of the process that recorded it."""
        return self.change.steps[-1].at if self.change.steps else 0.0


@dataclass(frozen=True, slots=True)
class Overview:
    """A status report on the locks, elections, groups and partitions in one storage backend (engine).

    ``at`` is the approximate time at which it was collected, in seconds since 1970.
    """

    at: float
    elections: tuple[ElectionStatus, ...] = ()
    groups: tuple[GroupStatus, ...] = ()
    partitions: tuple[PartitionsStatus, ...] = ()
    locks: tuple[Snapshot, ...] = ()
    failovers: tuple[Failover, ...] = ()
    """Recorded changes, the latest first."""

    announcing: tuple[Turnstile, ...] = ()
    """Turnstiles whose changes the engine signals."""

    unseen: LockTotals = NONE
    """Totals of the locks that were not looked at."""

    read_at: float = 0.0
    """The time of the look on the runtime's clock, to compare two looks."""

    @property
    def is_empty(self) -> bool:
        return not (self.elections or self.groups or self.partitions or self.locks or self.failovers)


async def gather(
    session: Session,
    prefix: str = "",
    lengths: LeaseLengths | None = None,
    patience_s: float | None = None,
    most: int | None = None,
) -> Overview:
    """Return the status of all locks, elections, groups and sets of partitions whose name or address
    (``kind:name``) starts with ``prefix``.

    An election or a set of partitions whose address equals ``prefix`` is included even if it has no members. If
    ``most`` is given, only that many locks are included: those with the most waiters. ``lengths`` estimates how long
    leases last; pass the same object to repeated calls to improve its estimates.

    Raises `Unavailable` if a request is not answered within ``patience_s`` seconds, which defaults
    to the client's own limit.
    """
    return await look_at(session, await find(session, prefix, most, patience_s), prefix, lengths, patience_s)


async def look_at(
    session: Session,
    found: FoundTurnstiles,
    prefix: str = "",
    lengths: LeaseLengths | None = None,
    patience_s: float | None = None,
) -> Overview:
    """Fetch and return the status of the locks, elections, groups and partitions that are listed in ``found``.

    ``prefix`` is the name prefix that was searched for to produce ``found``. ``lengths`` carries the estimated TTLs of
    leases over from one call to the next. ``patience_s`` is the timeout for each request. See `gather` for details.
    """
    turnstiles = sorted([*found.fleet, *(one.turnstile for one in found.locks)], key=lambda one: one.address)
    snapshots = await look_at_turnstiles(session, turnstiles, patience_s)
    addresses = {turnstile.address for turnstile in found.fleet if turnstile.kind in RECORDED}
    kind, _, name = prefix.partition(":")
    if kind in RECORDED and name:
        addresses.add(prefix)
    cells = await read_records(session, sorted(addresses), patience_s)
    if lengths is None:
        lengths = LeaseLengths(session.engine.capabilities.ttl_s is None)
    announcing = tuple(turnstile for turnstile in turnstiles if turnstile.announces)
    view = summarize(session.runtime.wall(), snapshots, cells, lengths)
    return replace(view, announcing=announcing, unseen=found.unlisted, read_at=session.runtime.now())


def _set_of(partition: str) -> str:
    """Return the name of the set of partitions to which ``partition`` belongs, such as ``orders`` for ``orders/12``."""
    return partition.rpartition("/")[0]


async def look_at_turnstiles(
    session: Session, turnstiles: Sequence[Turnstile], patience_s: float | None = None
) -> list[Snapshot]:
    """Read who currently holds or waits for each of ``turnstiles`` (the queues behind locks, elections and groups), and
    return the snapshots. Empty queues are left out.
    """
    replies = await _call_in_batches(session, [session.engine.look(turnstile) for turnstile in turnstiles], patience_s)
    return [snapshot for snapshot in replies if snapshot.claims]


async def read_records(session: Session, addresses: Sequence[str], patience_s: float | None = None) -> dict[str, bytes]:
    """Read the stored records at ``addresses``: the leader of each election, and the owners of each set of partitions.

    The result is keyed by address, such as ``election:nightly``. Addresses without a record are left out.
    """
    if not session.engine.capabilities.cells:
        return {}
    replies = await _call_in_batches(session, [session.engine.read(address, []) for address in addresses], patience_s)
    return {address: cell.value for address, cell in zip(addresses, replies, strict=True) if cell.value is not None}


async def _call_in_batches(session: Session, requests: Sequence[Request[T]], patience_s: float | None) -> list[T]:
    replies: list[T] = []
    for start in range(0, len(requests), REQUESTS_AT_ONCE):
        replies += await session.call_many(requests[start : start + REQUESTS_AT_ONCE], give_up_at(session, patience_s))
    return replies


def summarize(
    at: float,
    snapshots: Sequence[Snapshot],
    cells: Mapping[str, bytes],
    lengths: LeaseLengths,
) -> Overview:
    """Build a status `Overview` of all locks, elections, groups and partitions from data that
    was read at the time ``at``.

    ``snapshots`` lists their holders and waiters. ``cells`` maps names such as ``election:nightly`` to the data stored
    for that election or set of partitions. ``lengths`` estimates the TTL of each lease.
    """
    records = {
        address.partition(":")[2]: LeadershipRecord.load(value)
        for address, value in cells.items()
        if address.startswith("election:")
    }
    lengths.keep({claim.id for snapshot in snapshots for claim in snapshot.claims})
    sets = {snapshot.name for snapshot in snapshots if snapshot.kind == "partitions"}
    sets |= {address.partition(":")[2] for address in cells if address.startswith("partitions:")}
    held: dict[str, dict[int, Snapshot]] = {name: {} for name in sets}
    elections: list[ElectionStatus] = []
    groups: list[GroupStatus] = []
    locks: list[Snapshot] = []
    members: dict[str, tuple[MemberStatus, ...]] = {}
    counts: dict[str, int] = {}
    for snapshot in snapshots:
        if snapshot.kind == "election":
            elections.append(_election(snapshot, lengths, records.get(snapshot.name), at))
        elif snapshot.kind == "group":
            groups.append(GroupStatus(snapshot.name, lengths.judge(snapshot.claims)))
        elif snapshot.kind == "partitions":
            members[snapshot.name], counts[snapshot.name] = lengths.judge(snapshot.claims), snapshot.capacity
        elif snapshot.kind == "partition" and _set_of(snapshot.name) in sets:
            held[_set_of(snapshot.name)][int(snapshot.name.rpartition("/")[2])] = snapshot
        else:
            locks.append(snapshot)
    assignments = {name: _assignment(cells.get(f"partitions:{name}")) for name in sorted(sets)}
    shared = [
        partitions.summarize(name, members.get(name, ()), counts.get(name, 0), held[name], known)
        for name, known in assignments.items()
    ]
    failovers = [
        Failover("partitions", name, change) for name, known in assignments.items() for change in known.history
    ] + [Failover("election", name, change) for name, record in records.items() if record for change in record.changes]
    failovers.sort(key=lambda one: one.at, reverse=True)
    return Overview(at, tuple(elections), tuple(groups), tuple(shared), tuple(locks), tuple(failovers))


def _election(snapshot: Snapshot, lengths: LeaseLengths, record: LeadershipRecord | None, at: float) -> ElectionStatus:
    everyone = lengths.judge(snapshot.claims)
    leader = next((one for one in everyone if one.claim.admitted), None)
    candidates = tuple(one for one in everyone if not one.claim.admitted)
    if record is None or leader is None or record.token != leader.claim.token:
        return ElectionStatus(snapshot.name, leader, candidates)
    return ElectionStatus(snapshot.name, leader, candidates, max(0.0, at - record.since), record.payload, record.state)


def _assignment(value: bytes | None) -> Assignment:
    """Decode a stored assignment of partitions to members. Return an empty assignment if that is not possible."""
    with contextlib.suppress(HoldfastError, ValueError, TypeError, LookupError):
        if value is not None:
            return Assignment.load(value)
    return Assignment.new(0)
