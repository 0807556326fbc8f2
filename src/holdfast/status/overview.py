"""Builds a status report for a whole backend: leaders, group members, owners of partitions,
and who waits for which lock.

The report is read in several requests, so it is not a consistent snapshot. It is meant for people, and programs should
not base decisions on it. The number of locks can be limited to those with the most waiters.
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
"""The kinds of objects that store a record on the backend, in addition to their locks.

An election records who its leader is. A set of partitions records which process should own each partition. The record
is stored under the object's full name, such as ``election:nightly``.
"""


@dataclass(frozen=True, slots=True)
class ElectionStatus:
    """An election: its leader, and the candidates in the order in which they will lead.

    ``since_s`` is how many seconds the leader has led, or None if that is unknown. ``payload`` is application data that
    the leader has published. ``state`` is a text about what the leader is doing; for example, `holdfast lead` reports
    the state of its command there.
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
    """One entry in the backend's history of failovers: an election got a new leader, or partitions got new owners."""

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
    """The groups and similar objects in this report that announce their changes. The backend notifies subscribers
    whenever a member joins or leaves one of them.
    """

    unseen: LockTotals = NONE
    """How many locks were left out of this report to limit its size, and how many holders and waiters they have."""

    read_at: float = 0.0
    """When this report was fetched, in seconds on the client's monotonic clock. It is used to measure
    the time between two reports.
    """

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
    """Return the status of the locks, elections, groups and partitioned work on a backend.

    ``prefix`` filters them by name, with or without the kind: both "night" and "election:night"
    match ``election:nightly``. Give the full ``kind:name`` to include an election or partitioned
    work even if it has no members.

    ``most`` limits the number of locks. Those with the most waiters are kept.

    Servers do not report a lease's TTL, which is needed to spot overdue renewals. ``lengths`` is a `LeaseLengths`
    object that estimates it. Pass the same object to repeated calls to improve its estimates.

    Raises `Unavailable` if a request takes longer than ``patience_s`` seconds, by default the client's own limit.
    """
    return await look_at(session, await find(session, prefix, most, patience_s), prefix, lengths, patience_s)


async def look_at(
    session: Session,
    found: FoundTurnstiles,
    prefix: str = "",
    lengths: LeaseLengths | None = None,
    patience_s: float | None = None,
) -> Overview:
    """Fetch a status report on everything in ``found``, such as locks and leader elections. ``found`` is the result of
    a search for names that start with ``prefix``.

    Servers do not report a lease's TTL, which is needed to spot overdue renewals. ``lengths`` is a `LeaseLengths`
    object that estimates it. Reuse it between calls for better estimates.

    ``patience_s`` is the timeout for each request.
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
    """Fetch who holds each of the locks ``turnstiles``, and who waits for it. Elections and groups count as locks here.

    Return one snapshot for each lock that is in use. ``patience_s`` is the timeout for each request.
    """
    replies = await _call_in_batches(session, [session.engine.look(turnstile) for turnstile in turnstiles], patience_s)
    return [snapshot for snapshot in replies if snapshot.claims]


async def read_records(session: Session, addresses: Sequence[str], patience_s: float | None = None) -> dict[str, bytes]:
    """Read the values that the backend stores under the names ``addresses``, and return a dict from name to value.
    Names without a value are left out.

    For example, the value for ``election:nightly`` describes that election's leader. The value for ``partitions:jobs``
    says which process should own each partition of "jobs".

    ``patience_s`` is the timeout for each request.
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
    """Build a status report from the raw data that was read from a backend at the time ``at``.

    - ``snapshots``: the holders and waiters of each lock, election and group.
    - ``cells``: stored values by name. For example, ``election:nightly`` has details about that election's leader.
    - ``lengths``: estimates of how long the leases last, which are needed to spot overdue renewals.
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
