"""Reassigns the partitions of a workload when a process joins or leaves the group that shares them.

Any process in the group can do this while it holds a lock, so there is no coordinator that could fail. The
process that joined first acts at once. If it does not, the second acts a little later, and so on. The module
`intervals` defines these delays.

The new assignment is written with the lock's fencing token, so a process that was paused cannot overwrite a newer one.
Releasing the lock notifies all processes, which then read the new assignment.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from ...errors import LeaseLost
from ...messages import get_logger
from ...model import NEVER_S, Turnstile
from ...runtime import Mailbox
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
from .worker import NOBODY, Preference, Worker

log = get_logger("holdfast.partitions")

LOCK_TTL_S = 3.0
"""The TTL, in seconds, of the lock that a process holds while it reassigns partitions.

Reassigning takes only milliseconds. The TTL is short because the other processes must wait for it to
run out if the holder dies.
"""


async def read(session: Session, group: Turnstile, timeout_s: float | None) -> Assignment:
    """Read from the server which process in ``group`` should own each partition of their shared workload.

    Raises `Misuse` if those processes split the workload into a different number of partitions than the caller does.
    """
    requests: list[Any] = [session.engine.look(group), session.engine.read(group.address, [])]
    snapshot, cell = await session.call_many(requests, deadline(session.runtime, timeout_s))
    check_count(group, snapshot)
    return loaded(cell.value, group.capacity)


async def members(session: Session, group: Turnstile, timeout_s: float | None) -> list[Participant]:
    """Return the processes in ``group``, which divide a workload among themselves, in the order in which they joined.

    Each comes with its current weight, the relative size of its share of the work.
    """
    requests: list[Any] = [session.engine.look(group), session.engine.read(group.address, [])]
    snapshot, cell = await session.call_many(requests, deadline(session.runtime, timeout_s))
    asked = {one.member: one.weight for one in loaded(cell.value, group.capacity).preferences}
    return [one._replace(weight=asked.get(one.id) or one.weight) for one in participants(snapshot)]


async def owners(session: Session, group: Turnstile, timeout_s: float | None) -> dict[int, str]:
    """Return which process now owns each partition of a shared workload, as a dict by partition number. Partitions
    without an owner are left out.
    """
    turnstiles = [partition_turnstile(group.name, partition) for partition in range(group.capacity)]
    looks = [session.engine.look(turnstile) for turnstile in (group, *turnstiles)]
    snapshot, *found = await session.call_many(looks, deadline(session.runtime, timeout_s))
    check_count(group, snapshot)
    return {partition: queue.admitted[0].owner for partition, queue in enumerate(found) if queue.admitted}


class Assigner(PartitionObserver):
    """Divides a workload's partitions among a group of processes. It divides them anew whenever a process
    joins or leaves the group.
    """

    def __init__(self, session: Session, group: Turnstile, ttl_s: float, mailbox: Mailbox) -> None:
        super().__init__(session, group, mailbox)
        engine = session.engine.capabilities
        self._ttl_s = ttl_s if engine.ttl_s is not None else max(engine.min_ttl_s, min(ttl_s, LOCK_TTL_S))

    def act_at(self) -> float:
        """Return the time at which to call the method `act` next.

        That method rebalances partitions (shards of a workload) among worker processes, and later checks that they
        have reached their new owners.
        """
        return min(self._make_at(), self.transfers.check_at if self._outdated_since == NEVER_S else NEVER_S)

    def _make_at(self) -> float:
        return max(self._due_at() + intervals.act_delay_s(self._rank), self._not_before)

    def _due_at(self) -> float:
        if self._outdated_since < NEVER_S:
            if self._has_no_live_owner:
                # No live worker has any work assigned, so a reassignment is due immediately. Skip the usual delay that
                # gives more workers time to join.
                return self._outdated_since
            return max(self._outdated_since, min(self._quiet_at, self._outdated_since + QUIET_MOST_S))
        if self._epoch != self.known.epoch:
            # When a worker process leaves, its work is reassigned after a grace period. We have not yet read the latest
            # assignment of work, which says who has left. Until we have, nothing is due.
            return NEVER_S
        return min((self._away_since[worker.name] + worker.grace_s for worker in self.known.away()), default=NEVER_S)

    async def act(self) -> None:
        """Rebalance the partitions (shards of a workload) among the running worker processes, if that is due.

        Otherwise, follow up on the last rebalancing when it is time: check that the moved partitions
        have reached their new owners.
        """
        now = self._session.runtime.now()
        if self._make_at() <= now:
            if not self._is_fresh:
                # Redistributing the work needs an up-to-date list of processes. Fetch it now, before locking, so that
                # the lock is held only briefly.
                self._list_at = 0.0
                await self.look()
                if self._make_at() > self._session.runtime.now():
                    return
            self._not_before = now + 2 * intervals.RANK_S + intervals.act_delay_s(self._rank)
            claim_state = self._session.new_claim_state(self._lock, 1, self._ttl_s)
            if await leases.try_acquire(self._session, claim_state):
                await self._assign(claim_state)
        elif self.transfers.check_at <= now:
            await self.transfers.check()

    async def change(self, change: Callable[[Assignment], Assignment], why: str) -> None:
        """Update the server's table of which process should own each partition of a shared workload. The
        update is made under a lock.

        ``change`` takes the current table and returns the new one. ``why`` is a reason to
        record in the table's history.
        """
        claim_state = self._session.new_claim_state(self._lock, 1, self._ttl_s)
        await leases.acquire(self._session, claim_state, Queue(), None)
        await self._assign(claim_state, change, why)

    async def store_loads(self, loads: Mapping[int, float | None]) -> None:
        """Save on the server how busy each partition of a workload is. ``loads`` maps partition numbers to
        measurements, such as records per second.

        No partition moves to another worker, and the update does not count as a new assignment.
        """
        session = self._session
        claim_state = session.new_claim_state(self._lock, 1, self._ttl_s)
        await leases.acquire(session, claim_state, Queue(), None)
        try:
            opening = await cells.open_cell(session, self._group.address, claim_state)
            assignment = loaded(opening.value, self._group.capacity)
            if any(worker.id == self.member_id for worker in assignment.workers if worker.id):
                assignment = assignment.with_loads(loads)
                await self._write(opening, assignment)
            self._store(assignment)
            self._compare()
        finally:
            with contextlib.suppress(LeaseLost):
                await session.release(claim_state)

    async def _assign(
        self, claim_state: ClaimState, change: Callable[[Assignment], Assignment] | None = None, why: str = ""
    ) -> None:
        session = self._session
        try:
            opening = await cells.open_cell(session, self._group.address, claim_state)
            assignment = loaded(opening.value, self._group.capacity)
            another_was_faster = assignment.epoch != self.known.epoch
            self._store(assignment)
            if another_was_faster or not self._is_fresh:
                await self._list()
            self._compare()
            before = self.known
            if not self._present or (change is None and not self._is_due()):
                return
            if change is not None:
                self.known = change(before)
            assignment = self._next(why)
            has_shares = await self._write(opening, assignment)
            self._warn_of_ownerless(before, assignment)
            self._store(assignment)
            self._compare()
            self.transfers.follow(opening, assignment, assignment.moved(before), has_shares)
        finally:
            with contextlib.suppress(LeaseLost):
                await session.release(claim_state)

    async def _write(self, opening: cells.CellOpening, assignment: Assignment) -> bool:
        """Save ``assignment``, the table of which worker process does which work, on the server. ``opening`` is
        the handle for writing it.

        Return True if there are so many workers that each one's row was also saved under its own key.
        """
        # With many workers, it is wasteful for each one to download the whole table of work assignments. So also save
        # each worker's row under its own key.
        has_shares = sum(bool(worker.id) for worker in assignment.workers) > intervals.WATCHERS
        changes = stored_shares.written(assignment, opening.version + 1) if has_shares else []
        await cells.put(self._session, opening, assignment.dump(), changes)
        return has_shares

    def _warn_of_ownerless(self, before: Assignment, after: Assignment) -> None:
        """Log a warning if partitions of a shared workload have lost their owner between the
        assignments ``before`` and ``after``.

        That happens when every process refuses to work on them.
        """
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
        """Return whether it is time to redistribute the shared workload among the processes."""
        return self._outdated_since < NEVER_S or self._due_at() <= self._session.runtime.now()

    def _next(self, why: str) -> Assignment:
        runtime, known = self._session.runtime, self.known
        now, wall = runtime.now(), runtime.wall()
        present = {worker.name for worker in self._present}
        may_return = [
            worker.name for worker in known.workers if now < self._away_since.get(worker.name, now) + worker.grace_s
        ]
        after = known.renewed(self._present, may_return)
        moved = after.moved(known)
        gone = [worker for worker in known.workers if worker.name not in present and worker.name not in may_return]
        away = [worker for worker in known.workers if worker.id and worker.name in set(may_return) - present]
        reasons = [why] if why else []
        reasons += [f"{_label(worker)} {self._how(worker, now)}" for worker in gone]
        reasons += [f"{_label(worker)} {self._how(worker, now)} and may be back" for worker in away]
        before = {worker.id: worker for worker in known.workers}
        joined = [worker for worker in self._present if worker.id not in before]
        known_names = {worker.name for worker in known.workers}
        reasons += [f"{_label(worker)} {'is back' if worker.name in known_names else 'joined'}" for worker in joined]
        steps = (
            ChangeStep("noticed", self._noticed if self._outdated_since < NEVER_S else wall),
            ChangeStep("assigned", wall),
        )
        what = f"assignment {after.epoch}: {len(moved)} of {len(after.places)} partitions move"
        return after.with_history([*known.history, FailoverChange(what, _listed(reasons), self._session.owner, steps)])

    def _how(self, worker: Worker, now: float) -> str:
        if not worker.id:
            return "did not come back in time"
        if worker.name in self._retired:
            self._retired.discard(worker.name)
            return "left"
        is_expired = now >= self._ends.get(worker.id, now)
        return "was lost: its lease expired" if is_expired else "stopped before its lease expired"


async def rebalance(session: Session, turnstile: Turnstile, ttl_s: float) -> Assignment:
    """Redistribute a workload among the running worker processes, and return the new assignment.

    ``turnstile`` identifies the workload. A lock is held during the redistribution, with a TTL of
    at most ``ttl_s`` seconds.
    """

    def reset(known: Assignment) -> Assignment:
        # A stopped worker process normally keeps its share of the work for `grace_s` seconds, in case it restarts. The
        # user asked to rebalance now, so do not wait.
        here = tuple(worker._replace(grace_s=0.0) for worker in known.workers)
        # A worker process can decline parts of a workload that it cannot handle. A rebalance starts
        # afresh, so forget those refusals.
        return replace(known, workers=here, preferences=tuple(one._replace(declined=()) for one in known.preferences))

    return await _changed(session, turnstile, ttl_s, reset, "rebalance() was called")


async def prefer(
    session: Session,
    turnstile: Turnstile,
    ttl_s: float,
    last: Preference,
    change: Callable[[Preference], Preference],
    why: str,
) -> Assignment:
    """Change one worker process's settings, such as how large a share of the workload ``turnstile`` it wants. Then
    redistribute the workload, and return the new assignment.

    ``change`` takes the worker's stored settings and returns the new ones. If none are stored, it is given ``last``.

    ``ttl_s`` is the TTL of the lock that guards the update. ``why`` is a reason to record in the assignment's history.
    """

    def preferring(known: Assignment) -> Assignment:
        return known.preferring(change(known.stored_preference(last.member) or last))

    return await _changed(session, turnstile, ttl_s, preferring, why)


async def _changed(
    session: Session, turnstile: Turnstile, ttl_s: float, change: Callable[[Assignment], Assignment], why: str
) -> Assignment:
    assigner = Assigner(session, turnstile, ttl_s, session.runtime.mailbox())
    await assigner.change(change, why)
    return assigner.known


def _label(worker: Worker) -> str:
    return worker.called if worker.called == worker.owner else f"{worker.called} ({worker.owner})"


def _listed(reasons: Sequence[str]) -> str:
    more = f", and {len(reasons) - 5} more" if len(reasons) > 5 else ""
    return ", ".join(reasons[:5]) + more
