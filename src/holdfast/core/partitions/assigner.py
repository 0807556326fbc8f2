"""Makes a new assignment when a member joins or leaves.

Any member can do so under a lock, so there is no coordinator that could fail. The oldest acts at once, the second a
little later, and so on (see `intervals`). The assignment is in a cell, so a paused member cannot overwrite a newer one.
The release of the lock signals all members to read it.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from ..._runtime.interface import Mailbox
from ..._util.messages import get_logger
from ...model import NEVER_S, CellSnapshot, Snapshot, Turnstile
from .. import cell as cells
from ..changes import ChangeStep, FailoverChange
from ..claim_state import ClaimState
from ..locks import lease as leases
from ..locks.options import deadline
from ..locks.waiting import Queue
from ..session import Session
from . import intervals, stored_shares
from .assignment import Assignment
from .membership import Participant, check_count, participants, partition_turnstile
from .observer import QUIET_MOST_S, PartitionObserver, loaded
from .worker import NOBODY, Worker

log = get_logger("holdfast.partitions")

LOCK_TTL_S = 3.0
"""The TTL of the assignment's lock. Assigning takes milliseconds, and the others wait this long if the holder dies."""


type Edit = Callable[[Assignment], Assignment]


async def _members_and_cell(
    session: Session, group: Turnstile, timeout_s: float | None
) -> tuple[Snapshot, CellSnapshot]:
    requests: list[Any] = [session.engine.look(group), session.engine.read(group.address, [])]
    snapshot, cell = await session.call_many(requests, deadline(session.runtime, timeout_s))
    return snapshot, cell


async def read(session: Session, group: Turnstile, timeout_s: float | None) -> Assignment:
    """Read the assignment. Raises `Misuse` if the members use another number of partitions."""
    snapshot, cell = await _members_and_cell(session, group, timeout_s)
    check_count(group, snapshot)
    return loaded(cell.value, group.capacity)


async def members(session: Session, group: Turnstile, timeout_s: float | None) -> list[Participant]:
    """Return the members in the order in which they joined, each with its current weight."""
    snapshot, cell = await _members_and_cell(session, group, timeout_s)
    preferences = loaded(cell.value, group.capacity).preferences
    weights = {preference.member: preference.weight for preference in preferences}
    return [member._replace(weight=weights.get(member.id) or member.weight) for member in participants(snapshot)]


async def owners(session: Session, group: Turnstile, timeout_s: float | None) -> dict[int, str]:
    """Return the owner of each partition that has one."""
    turnstiles = [partition_turnstile(group.name, partition) for partition in range(group.capacity)]
    looks = [session.engine.look(turnstile) for turnstile in (group, *turnstiles)]
    snapshot, *found = await session.call_many(looks, deadline(session.runtime, timeout_s))
    check_count(group, snapshot)
    return {partition: queue.admitted[0].owner for partition, queue in enumerate(found) if queue.admitted}


class AssignmentBusy(Exception):
    """Another holds the assignment's lock, and the caller cannot wait for it. Nothing was written."""


class Assigner(PartitionObserver):
    """An observer that also makes new assignments.

    Unless it ``waits`` for the lock, `change` and `store_loads` raise `AssignmentBusy`.
    """

    def __init__(self, session: Session, group: Turnstile, ttl_s: float, mailbox: Mailbox, *, waits: bool) -> None:
        super().__init__(session, group, mailbox)
        self._waits = waits
        engine = session.engine.capabilities
        self.lock_ttl_s = ttl_s if engine.ttl_s is not None else max(engine.min_ttl_s, min(ttl_s, LOCK_TTL_S))

    def act_at(self) -> float:
        """Return when `act` is due."""
        if self._is_outdated:  # the transfers of an assignment that will be replaced are not worth timing
            return self._make_at()
        return min(self._make_at(), self.transfers.check_at)

    def _make_at(self) -> float:
        """Return when this member makes the next assignment, unless an older member has done so by then."""
        return max(self._due_at() + intervals.act_delay_s(self._rank), self._not_before)

    def _due_at(self) -> float:
        """Return when the next assignment is due: after a change of members, or at the end of an absent one's grace."""
        if self._is_outdated:
            if self._has_no_live_owner:
                # Nobody is working, so do not wait for more members to join.
                return self._outdated_since
            return max(self._outdated_since, min(self._quiet_at, self._outdated_since + QUIET_MOST_S))
        if self._epoch != self.known.epoch:
            # Only the latest assignment says who is away, and we have not read it.
            return NEVER_S
        return min(self._ends_of_graces(), default=NEVER_S)

    def _ends_of_graces(self) -> list[float]:
        return [self._away_since[worker.name] + worker.grace_s for worker in self.known.away()]

    async def act(self) -> None:
        """Make a new assignment if one is due, or else check the transfers of the last one if that is due."""
        now = self._session.runtime.now()
        if self._make_at() <= now:
            if not self._is_fresh:
                # List the members before locking, so that the lock is held only briefly.
                self._list_at = 0.0
                await self.look()
                if self._make_at() > self._session.runtime.now():
                    return
            self._not_before = now + 2 * intervals.RANK_S + intervals.act_delay_s(self._rank)
            claim_state = self._session.new_claim_state(self._lock, 1, self.lock_ttl_s)
            if await leases.try_acquire(self._session, claim_state):
                await self._assign(claim_state)
        elif self.transfers.check_at <= now:
            await self.transfers.check()

    async def change(self, change: Edit, why: str) -> None:
        """Under the lock, apply ``change`` to the assignment and make the next one. ``why`` goes into its history."""
        await self._assign(await self._acquire(), change, why)

    async def store_loads(self, loads: Mapping[int, float | None]) -> None:
        """Store loads, by partition. No partition moves, and the epoch stays."""
        session = self._session
        claim_state = await self._acquire()
        try:
            opening = await cells.open_cell(session, self._group.address, claim_state)
            assignment = loaded(opening.value, self._group.capacity)
            if any(worker.id == self.member_id for worker in assignment.workers if worker.id):
                assignment = assignment.with_loads(loads)
                await self._write(opening, assignment)
            self._store(assignment)
            self._compare()
        finally:
            await session.release_quietly(claim_state)

    async def _acquire(self) -> ClaimState:
        claim_state = self._session.new_claim_state(self._lock, 1, self.lock_ttl_s)
        if self._waits:
            await leases.acquire(self._session, claim_state, Queue(), None)
        elif not await leases.try_acquire(self._session, claim_state):
            raise AssignmentBusy
        return claim_state

    async def _assign(self, claim_state: ClaimState, change: Edit | None = None, why: str = "") -> None:
        """Make and store the next assignment under the lock ``claim_state``, if one is needed. Release the lock."""
        session = self._session
        try:
            opening = await cells.open_cell(session, self._group.address, claim_state)
            assignment = loaded(opening.value, self._group.capacity)
            another_was_faster = assignment.epoch != self.known.epoch
            self._store(assignment)
            if another_was_faster or not self._is_fresh:
                await self._list()
            while self._has_a_grace_ended_since_listing():
                await self._list()
            self._compare()
            before = self.known
            is_needed = change is not None or self._is_due()
            if not (self._present and is_needed):
                return
            if change is not None:
                self.known = change(before)
            assignment = self._next(why, before)
            has_shares = await self._write(opening, assignment)
            self._warn_of_ownerless(before, assignment)
            self._store(assignment)
            self._compare()
            self.transfers.follow(opening, assignment, before, has_shares)
        finally:
            await session.release_quietly(claim_state)

    def _has_a_grace_ended_since_listing(self) -> bool:
        """Return whether a grace has ended since the listing was asked for. Its worker may have come back in time."""
        now = self._session.runtime.now()
        return any(self._list_asked_at < end <= now for end in self._ends_of_graces())

    async def _write(self, opening: cells.CellOpening, assignment: Assignment) -> bool:
        """Write the assignment. In a large group, also write each share as an entry, and return True."""
        has_shares = sum(bool(worker.id) for worker in assignment.workers) > intervals.WATCHERS
        changes = stored_shares.written(assignment, opening.version + 1) if has_shares else []
        await cells.put(self._session, opening, assignment.dump(), changes)
        return has_shares

    def _warn_of_ownerless(self, before: Assignment, after: Assignment) -> None:
        """Warn of partitions that have lost their owner, because every member declines them."""
        lost = [
            str(partition)
            for partition, (old, new) in enumerate(zip(before.places, after.places, strict=True))
            if new == NOBODY and old != NOBODY
        ]
        if lost:
            log.warning(
                "some partitions of %s have no owner, since every member process has refused them with "
                "decline(): %s (reason for the last reassignment: %s)",
                self._group.name,
                _listed(lost),
                after.history[-1].why,
            )

    def _is_due(self) -> bool:
        return self._is_outdated or self._due_at() <= self._session.runtime.now()

    def _next(self, why: str, stored: Assignment) -> Assignment:
        """Return the assignment that follows ``known``. Its history tells how it differs from ``stored``."""
        known = self.known
        now = self._session.runtime.now()
        wall = self._session.runtime.wall()
        seen_at = self._list_asked_at  # the absent workers are known to be absent only until then
        may_return = [
            worker.name
            for worker in known.workers
            if seen_at < self._away_since.get(worker.name, seen_at) + worker.grace_s
        ]
        after = known.renewed(self._present, may_return)

        what = f"assignment {after.epoch}: {len(after.moved(stored))} of {len(after.places)} partitions move"
        reasons = [why] if why else []
        reasons += self._departures(may_return, now)
        reasons += self._arrivals()
        steps = ChangeStep("noticed", self._noticed if self._is_outdated else wall), ChangeStep("assigned", wall)
        return after.with_history([*known.history, FailoverChange(what, _listed(reasons), self._session.owner, steps)])

    def _departures(self, may_return: Sequence[str], now: float) -> list[str]:
        """Describe the workers of the known assignment that are no longer present."""
        present_names = {worker.name for worker in self._present}
        absent = [worker for worker in self.known.workers if worker.name not in present_names]
        gone = [worker for worker in absent if worker.name not in may_return]
        newly_away = [worker for worker in absent if worker.id and worker.name in may_return]
        return [
            *(f"{_label(worker)} {self._describe_departure(worker, now)}" for worker in gone),
            *(f"{_label(worker)} {self._describe_departure(worker, now)} and may be back" for worker in newly_away),
        ]

    def _arrivals(self) -> list[str]:
        """Describe the present workers that the known assignment lacks."""
        known_ids = {worker.id for worker in self.known.workers}
        known_names = {worker.name for worker in self.known.workers}
        joined = [worker for worker in self._present if worker.id not in known_ids]
        return [f"{_label(worker)} {'is back' if worker.name in known_names else 'joined'}" for worker in joined]

    def _describe_departure(self, worker: Worker, now: float) -> str:
        if not worker.id:
            return "did not come back in time"
        if worker.name in self._retired:
            self._retired.discard(worker.name)
            return "left"
        if worker.id not in self._ends:  # this process has not seen it go
            return "is gone"
        if self._session.engine.capabilities.ttl_s is not None:  # nobody can see when another's session expires
            return "is gone"
        is_expired = now >= self._ends[worker.id]
        return "was lost: its lease expired" if is_expired else "stopped before its lease expired"


async def rebalance(session: Session, turnstile: Turnstile, ttl_s: float) -> Assignment:
    """Make a new assignment, and return it. ``ttl_s`` bounds the TTL of its lock."""

    def reset(known: Assignment) -> Assignment:
        # A rebalance waits for no absent member, and forgets which partitions were declined.
        workers = tuple(worker._replace(grace_s=0.0) for worker in known.workers)
        preferences = tuple(preference._replace(declined=()) for preference in known.preferences)
        return replace(known, workers=workers, preferences=preferences)

    return await reassign(session, turnstile, ttl_s, reset, "rebalance() was called")


async def reassign(
    session: Session, turnstile: Turnstile, ttl_s: float, change: Edit, why: str, *, waits: bool = True
) -> Assignment:
    """Apply ``change`` to the stored assignment, and return the next one, which is made from the result."""
    assigner = Assigner(session, turnstile, ttl_s, session.runtime.mailbox(), waits=waits)
    await assigner.change(change, why)
    return assigner.known


def _label(worker: Worker) -> str:
    return worker.called if worker.called == worker.owner else f"{worker.called} ({worker.owner})"


def _listed(reasons: Sequence[str]) -> str:
    more = f", and {len(reasons) - 5} more" if len(reasons) > 5 else ""
    return ", ".join(reasons[:5]) + more
