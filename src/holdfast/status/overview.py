"""Builds a status report for a whole engine: leaders, group members, owners of partitions,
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
"""The kinds of objects that store a record on the engine, in addition to their locks.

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
    """A named group of cooperating processes, with its members in the order in which they joined."""

    name: str
    members: tuple[MemberStatus, ...]


@dataclass(frozen=True, slots=True)
class Failover:
    """A record of one failover: a new leader was elected, or parts of a workload passed to other processes."""

    kind: str
    name: str
    change: FailoverChange

    @property
    def address(self) -> str:
        return f"{self.kind}:{self.name}"

    @property
    def at(self) -> float:
        """When the failover was completed, in seconds since 1970. The time comes from a client's
        clock, not from the server's.
        """
        return self.change.steps[-1].at if self.change.steps else 0.0


@dataclass(frozen=True, slots=True)
class Overview:
    """A status report on one coordination server: its locks, leader elections, process groups
    and partitioned workloads.

    ``at`` is roughly when the report was collected, in seconds since 1970.
    """

    at: float
    elections: tuple[ElectionStatus, ...] = ()
    groups: tuple[GroupStatus, ...] = ()
    partitions: tuple[PartitionsStatus, ...] = ()
    locks: tuple[Snapshot, ...] = ()
    failovers: tuple[Failover, ...] = ()
    """Recorded changes, the latest first."""

    announcing: tuple[Turnstile, ...] = ()
    """The groups and similar objects in this report that announce their changes. The engine notifies subscribers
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
    """Fetch a status report on the locks, leader elections and groups whose names start with ``prefix``.

    ``prefix`` may include the kind, as in ``election:night``. If it is the complete ``kind:name`` of an election or
    partitioned job, that one is looked up even if nobody takes part.

    ``most`` limits the number of locks, keeping those with the most waiters. ``patience_s`` is the timeout of each
    request; exceeding it raises `Unavailable`.

    ``lengths`` estimates each lease's TTL from the results of earlier calls. When polling, pass
    the same object every time.
    """
    return await look_at(session, await find(session, prefix, most, patience_s), prefix, lengths, patience_s)


async def look_at(
    session: Session,
    found: FoundTurnstiles,
    prefix: str = "",
    lengths: LeaseLengths | None = None,
    patience_s: float | None = None,
) -> Overview:
    """Fetch a status report on ``found``, the locks and leader elections that a search for
    the name ``prefix`` returned.

    ``patience_s`` is the timeout of each request. ``lengths`` estimates each lease's TTL from the results of earlier
    calls. When polling, pass the same object every time.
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
    """Return the name of a workload, given the name of one of its partitions: ``orders/12`` gives ``orders``."""
    return partition.rpartition("/")[0]


async def look_at_turnstiles(
    session: Session, turnstiles: Sequence[Turnstile], patience_s: float | None = None
) -> list[Snapshot]:
    """Fetch a snapshot of the holders and waiters of each lock in the list ``turnstiles``. Locks that
    are not in use are left out.

    ``patience_s`` is the timeout of each request.
    """
    replies = await _call_in_batches(session, [session.engine.look(turnstile) for turnstile in turnstiles], patience_s)
    return [snapshot for snapshot in replies if snapshot.claims]


async def read_records(session: Session, addresses: Sequence[str], patience_s: float | None = None) -> dict[str, bytes]:
    """Read the values that the lock server stores under the keys ``addresses``, and return them as a dict. Keys
    without a value are left out.

    For example, the key ``election:nightly`` holds details about the leader of that election. ``patience_s`` is
    the timeout of each request.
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
    """Build a status report from raw data that was read from the lock server at the time ``at``.

    ``snapshots`` has the holders and waiters of each lock. ``cells`` has the values stored on the server, such as
    details about an election's leader. ``lengths`` estimates the TTLs of leases, to spot late renewals.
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
    """Decode the stored table that says which worker process should own each partition of a workload. Return an empty
    table if ``value`` is missing or unreadable.
    """
    with contextlib.suppress(HoldfastError, ValueError, TypeError, LookupError):
        if value is not None:
            return Assignment.load(value)
    return Assignment.new(0)
