"""Keeps one process up to date on who else shares a partitioned workload, and on who should own each partition.

In a large group, most processes read only their own list of partitions, which is cheaper than reading all of them.
"""

from __future__ import annotations

from typing import Any

from ...model import NEVER_S, Snapshot, Turnstile
from ...runtime import Mailbox
from ..groups.watch import check_in_s
from ..session import Session
from . import intervals, stored_shares
from .assignment import Assignment
from .membership import MemberInfo, check_count, members_of
from .transfers import TransferTracker
from .worker import Preference, Worker

QUIET_S, QUIET_MOST_S = 0.1, 0.5
"""How many seconds to put off reassigning partitions after a process joins the group, since
processes often start in bursts.

The wait ends once no process has joined for ``QUIET_S``, or after ``QUIET_MOST_S`` at the latest.
"""

FRESH_S = 0.05
"""The maximum age, in seconds, of a cached list of group members that may still be used to
assign partitions to them.
"""

REMEMBERED_S = 60.0
"""How many seconds to remember the expiry time of a group member's lease after that time has passed.

When a member disappears, this time shows whether its lease ran out or the member stopped earlier.
"""


def workers_of(snapshot: Snapshot) -> list[Worker]:
    """Return the processes that share a set of partitions, in the order in which they joined,
    with one `Worker` per name.

    ``snapshot`` is the state of their group as read from the engine.
    """
    found: dict[str, Worker] = {}
    for claim, info in members_of(snapshot):
        worker = Worker(info.name or claim.id, claim.id, claim.owner, info.weight, info.zone, info.grace_s)
        found.setdefault(worker.name, worker)
    return list(found.values())


def loaded(value: bytes | None, count: int) -> Assignment:
    """Decode a stored assignment of partitions to processes.

    Return an empty assignment if ``value`` is None, or was made for another number of partitions than ``count``.
    """
    if value is not None:
        found = Assignment.load(value)
        if len(found.places) == count:
            return found
    return Assignment.new(count)


class PartitionObserver:
    """One process's view of a group of processes that divide a workload's partitions among themselves.

    - ``member_id`` is this process's id in the group.
    - ``share`` is the set of partitions that this process should own.
    - ``known`` is the table of all partitions' owners, as this process last read it. In a large group it may be
      outdated, because most processes refresh only ``share``.
    - ``preference`` says how many partitions this process wants relative to the others, and which ones it refuses. It
      is kept even if the process's lease expires and it drops out of the group.
    - ``preference_is_missing`` is true if the server's latest table does not contain that preference.
    """

    def __init__(self, session: Session, group: Turnstile, mailbox: Mailbox) -> None:
        self.member_id = ""
        self.known = Assignment.new(group.capacity)
        self.share: frozenset[int] = frozenset()
        self.transfers = TransferTracker(session, group.name)
        self.preference = Preference("")
        self.preference_is_missing = False
        # `preference` is copied from the table of partition owners on the server. Remember which version of the table
        # it came from, so that an older version never overwrites it.
        self._preference_epoch = 0
        self._session = session
        self._group = group
        self._lock = Turnstile("assign", group.name, 1, announces=True)
        self._mailbox = mailbox
        self._watching = False
        self._epoch = 0
        self._present: list[Worker] = []
        # The number of processes in the group, and how many of them joined before this process.
        self._members, self._rank = 0, 0
        self._listed_at = -NEVER_S
        # This process polls the server for two things. It next fetches the list of processes at `_list_at`, and the
        # table of partition owners at `_read_at`. A notification can make either happen earlier.
        self._list_at, self._read_at = 0.0, 0.0
        # The server sends a notification whenever the group's members may have changed. `_signalled_at` is when the
        # oldest unhandled one arrived.
        self._signalled_at = NEVER_S
        # When a process joins or leaves, another member normally reassigns the partitions. If none has done so by
        # `_backup_at`, this process fetches the member list so that it can reassign them itself.
        self._backup_at = NEVER_S
        # Processes often join in bursts. So after one joins, the partitions are not reassigned
        # until the time `_quiet_at`.
        self._quiet_at = 0.0
        self._not_before = 0.0  # The partitions must not be reassigned before this time.
        # The time at which the assignment of partitions became outdated, because a process joined or left. The value is
        # infinity (`NEVER_S`) while the assignment is up to date.
        self._outdated_since = NEVER_S
        self._noticed = 0.0
        # True if the stored assignment of partitions lists none of the processes that are running now.
        self._has_no_live_owner = True
        self._away_since: dict[str, float] = {}
        self._ends: dict[str, float] = {}
        self._retired: set[str] = set()

    @property
    def look_at(self) -> float:
        """The time at which to poll the server next, for either the group's member list or
        the owners of the partitions.

        A notification from the server can bring this time forward.
        """
        return min(self._list_at, self._backup_at, self._read_at)

    def invalidate(self) -> None:
        """Mark the cached member list and the cached partition owners as outdated, so that both are read again."""
        self._list_at = self._read_at = 0.0

    def on_signal(self, address: str) -> None:
        """Handle the server's notification that something has changed in a group of processes that
        share a workload's partitions.

        ``address`` is the name of the thing that changed. If it is the lock under which partitions are
        reassigned, schedule a read of their new owners. Otherwise a process has joined or left, so schedule
        a read of the member list.
        """
        now = self._session.runtime.now()
        if address == self._lock.address:
            self._read_at = min(self._read_at, now + intervals.read_delay_s(self._members))
            return
        self._signalled_at = min(self._signalled_at, now)
        delay_s = intervals.backup_delay_s(self._rank)
        self._backup_at = min(self._backup_at, max(now + delay_s, self._listed_at + intervals.pause_s(self._members)))

    async def look(self) -> None:
        """Poll the server for the list of processes that share the workload, and for the owner of each partition.

        The process list and the owners have separate polling schedules. Only what is due is read.
        """
        session, now = self._session, self._session.runtime.now()
        if not self._watching:
            await session.watch(self._group, self._mailbox)
            await session.watch(self._lock, self._mailbox)
            self._watching = True
        lists = now >= min(self._list_at, self._backup_at)
        if not lists and self._rank >= intervals.WATCHERS:
            keys = stored_shares.keys_of(self.member_id)
            entries = await session.call(session.engine.read(self._group.address, keys, with_value=False))
            if (found := stored_shares.share_in(entries, self.member_id)) is not None:
                self._store_share(found)
                return
        reads = now >= self._read_at or self._epoch != self.known.epoch
        requests: list[Any] = [session.engine.look(self._group)] if lists else []
        requests += [session.engine.read(self._group.address, [])] if reads else []
        replies = await session.call_many(requests)
        if lists:
            self._store_members(replies[0])
        if reads:
            self._store(loaded(replies[-1].value, self._group.capacity))
        self._compare()

    async def stop(self) -> None:
        """Unsubscribe from notifications about changes to the group's members and to the assignment of partitions."""
        if self._watching:
            self._watching = False
            await self._session.unwatch(self._group, self._mailbox)
            await self._session.unwatch(self._lock, self._mailbox)

    @property
    def _is_fresh(self) -> bool:
        """Whether the list of the group's members was read recently enough to base an
        assignment of partitions on it.
        """
        return self._session.runtime.now() <= self._listed_at + FRESH_S

    async def _list(self) -> None:
        """Fetch the group's member list from the server, and cache it.

        Raises `Misuse` if the other members split their workload into a different number of
        partitions than this process does.
        """
        snapshot = await self._session.call(self._session.engine.look(self._group))
        check_count(self._group, snapshot)
        self._store_members(snapshot)

    # The following methods update this object with data that was read from the engine.

    def _store_members(self, snapshot: Snapshot) -> None:
        """Update the known members of the group from ``snapshot``, and schedule the next reading of the member list."""
        runtime = self._session.runtime
        now = self._listed_at = runtime.now()
        present = workers_of(snapshot)
        if {worker.id for worker in present} - {worker.id for worker in self._present}:
            self._quiet_at = now + QUIET_S
        self._set_members(present)
        self._ends = {id: end for id, end in self._ends.items() if end > now - REMEMBERED_S} | {
            claim.id: now + claim.remaining_s for claim in snapshot.admitted
        }
        self._retired &= {worker.name for worker in self.known.workers} - {worker.name for worker in present}
        self._retired |= {MemberInfo.load(claim.payload).name for claim in snapshot.admitted if claim.weight}
        self._backup_at = NEVER_S
        if self._rank < intervals.WATCHERS:
            first_end_s = min((claim.remaining_s for claim in snapshot.claims), default=NEVER_S)
            self._list_at = now + check_in_s(runtime, first_end_s)
        else:
            self._list_at = now + intervals.rest_s(len(present), intervals.LISTS_PER_S, runtime.random())

    def _set_members(self, present: list[Worker]) -> None:
        self._present, self._members = present, len(present)
        ids = [worker.id for worker in present]
        self._rank = ids.index(self.member_id) if self.member_id in ids else len(ids)

    def _store(self, assignment: Assignment) -> None:
        now = self._session.runtime.now()
        members = [worker for worker in assignment.workers if worker.id]
        is_new = assignment.epoch != self._epoch
        self._note_read(assignment.epoch, len(members))
        if is_new and self._rank >= intervals.SENIORS and any(worker.id == self.member_id for worker in members):
            # The process that made this assignment of partitions stored a fresh member list in it. Use that list
            # instead of querying the server again.
            self._set_members(members)
            self._note_answered()
        self.known, self.share = assignment, frozenset(assignment.of(self.member_id))
        self.remember_preference(assignment)
        self._away_since = {worker.name: self._away_since.get(worker.name, now) for worker in assignment.away()}

    def remember_preference(self, assignment: Assignment) -> None:
        """Save this process's preferences from ``assignment`` in ``self.preference``, so that they can be
        restored if the server loses them.

        ``assignment`` is the server's table of which process owns which partition. The preferences say how large a
        share the process wants, and which partitions it refuses. Do nothing if the table does not list this process.
        """
        if not any(worker.id == self.member_id for worker in assignment.workers):
            return
        if self.preference.member == self.member_id and assignment.epoch < self._preference_epoch:
            return  # Another thread or task has already copied `self.preference` from a newer version of `assignment`.
        stored = assignment.stored_preference(self.member_id)
        self.preference_is_missing = stored is None and not self.preference.is_empty
        if stored is not None:
            self.preference, self._preference_epoch = stored, assignment.epoch

    def _store_share(self, found: stored_shares.StoredShare) -> None:
        """Cache the list of partitions that this process should own. ``found`` holds that list,
        just read from the server.
        """
        is_new = found.epoch != self._epoch
        self._note_read(found.epoch, found.members)
        if not is_new:
            return
        self.share = found.partitions
        if found.rank == found.members:
            # `rank` is this process's position among the members, counted from 0. A position past the end means that
            # the stored assignment does not list this process yet. Treat that as a change of members, so that the
            # partitions are reassigned.
            self.on_signal(self._group.address)
            return
        self._members, self._rank, self._outdated_since = found.members, found.rank, NEVER_S
        self._note_answered()
        if self._rank < intervals.WATCHERS:
            self.invalidate()

    def _note_read(self, epoch: int, members: int) -> None:
        runtime = self._session.runtime
        self._read_at = runtime.now() + intervals.rest_s(members, intervals.READS_PER_S, runtime.random())
        if epoch != self._epoch:
            self._epoch = epoch
            self._not_before = runtime.now() + intervals.pause_s(members)
            # Another process has reassigned the partitions. It is now that process's job to check that the new owners
            # take over, so stop checking here.
            self.transfers.forget()

    def _note_answered(self) -> None:
        self._signalled_at = NEVER_S
        self._backup_at = self._session.runtime.now() if self._rank < intervals.SENIORS else NEVER_S

    def _compare(self) -> None:
        """Check whether the assignment of partitions still matches the group's current members.

        If it does not, record since when it has been outdated.
        """
        runtime = self._session.runtime
        present_ids = {worker.id for worker in self._present}
        self._has_no_live_owner = not any(worker.id in present_ids for worker in self.known.workers)
        if self.known.fits(self._present):
            self._outdated_since = NEVER_S
        elif self._outdated_since == NEVER_S:
            self._outdated_since, self._noticed = min(runtime.now(), self._signalled_at), runtime.wall()
        if self._backup_at == NEVER_S:
            self._signalled_at = NEVER_S
