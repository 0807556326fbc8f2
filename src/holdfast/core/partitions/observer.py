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
    """Return the processes that share a workload, in the order in which they joined.

    ``snapshot`` is their member list, as read from the server. If the user gave several processes the same name,
    only the first is returned.
    """
    found: dict[str, Worker] = {}
    for claim, info in members_of(snapshot):
        worker = Worker(info.name or claim.id, claim.id, claim.owner, info.weight, info.zone, info.grace_s)
        found.setdefault(worker.name, worker)
    return list(found.values())


def loaded(value: bytes | None, count: int) -> Assignment:
    """Decode ``value``, the stored table of which process should own each of a workload's ``count`` partitions.

    Return an empty table if ``value`` is None, or if the stored table does not have ``count`` partitions.
    """
    if value is not None:
        found = Assignment.load(value)
        if len(found.places) == count:
            return found
    return Assignment.new(count)


class PartitionObserver:
    """One worker process's cache of which workers are running, and which pieces of work are assigned to each."""

    def __init__(self, session: Session, group: Turnstile, mailbox: Mailbox) -> None:
        self.member_id = ""  # this process's id among the processes that share the workload
        # The table of which process should own each partition of the workload, as last read from the server.
        # In a large group it may be outdated, because most processes read only their own part.
        self.known = Assignment.new(group.capacity)
        # The partitions of the workload that are assigned to this process.
        self.share: frozenset[int] = frozenset()
        self.transfers = TransferTracker(session, group.name)
        # This worker's settings: its weight in load balancing, and the partitions that it refuses to own. The server
        # has a copy, but drops it if the worker's lease expires.
        self.preference = Preference("")
        self.preference_is_missing = False  # True if the server has lost its copy of `self.preference`
        # The version of our cached settings for this worker, `self.preference`. A server reply with a lower
        # version is stale, and is ignored.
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
        # When to poll the server next. At `_list_at`, fetch the list of processes that share the workload. At
        # `_read_at`, read how the work is divided among them. A notification can bring either time forward.
        self._list_at, self._read_at = 0.0, 0.0
        # The arrival time of the oldest unhandled notification that a worker process may have joined or left. It is
        # infinity if there is none.
        self._signalled_at = NEVER_S
        # Normally another process redistributes the shared workload when the set of processes changes. If none has done
        # so by the time `_backup_at`, this process steps in.
        self._backup_at = NEVER_S
        # Processes often start in bursts. So when a new one appears, wait until the time `_quiet_at` before
        # redistributing the shared workload.
        self._quiet_at = 0.0
        self._not_before = 0.0  # the earliest time at which this process may redistribute the workload
        # The time since which the shared workload has needed redistributing, because the set of processes changed. It
        # is infinity (`NEVER_S`) while there is no such need.
        self._outdated_since = NEVER_S
        self._noticed = 0.0
        # True if none of the workers in our cached work assignment is still running.
        self._has_no_live_owner = True
        self._away_since: dict[str, float] = {}
        self._ends: dict[str, float] = {}
        self._retired: set[str] = set()

    @property
    def look_at(self) -> float:
        """The time of the next poll, which asks the server which workers are running or which work each is assigned.

        A notification from the server can bring this time forward.
        """
        return min(self._list_at, self._backup_at, self._read_at)

    def invalidate(self) -> None:
        """Make the next poll read again which processes share the workload, and how it is divided among them."""
        self._list_at = self._read_at = 0.0

    def on_signal(self, address: str) -> None:
        """Schedule a poll of the server, in response to a notification about a shared workload.

        ``address`` tells two kinds of notification apart. If the work was redistributed, the poll reads who owns what
        now. If a process joined or left, it reads the list of processes.
        """
        now = self._session.runtime.now()
        if address == self._lock.address:
            self._read_at = min(self._read_at, now + intervals.read_delay_s(self._members))
            return
        self._signalled_at = min(self._signalled_at, now)
        delay_s = intervals.backup_delay_s(self._rank)
        self._backup_at = min(self._backup_at, max(now + delay_s, self._listed_at + intervals.pause_s(self._members)))

    async def look(self) -> None:
        """Poll the server to learn which processes share a workload, and how the work is divided among them.

        These two queries have separate schedules. A query that is not yet due is skipped.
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
        """Whether the cached list of running processes is recent enough to divide the workload among them."""
        return self._session.runtime.now() <= self._listed_at + FRESH_S

    async def _list(self) -> None:
        """Fetch and cache the list of processes that share a workload with this one.

        Raises `Misuse` if they disagree with this process on how many partitions the workload has.
        """
        snapshot = await self._session.call(self._session.engine.look(self._group))
        check_count(self._group, snapshot)
        self._store_members(snapshot)

    # The methods below cache the server's replies about which processes share the workload, and how it is divided.

    def _store_members(self, snapshot: Snapshot) -> None:
        """Cache the list of processes that share the workload, and schedule when to fetch it again. ``snapshot`` is the
        server's reply with that list.
        """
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
            # The work assignment includes a snapshot of the running workers, so use that and save a query.
            # The oldest few workers (`SENIORS`) still query the live list, because they must react first
            # when a worker joins or leaves.
            self._set_members(members)
            self._note_answered()
        self.known, self.share = assignment, frozenset(assignment.of(self.member_id))
        self.remember_preference(assignment)
        self._away_since = {worker.name: self._away_since.get(worker.name, now) for worker in assignment.away()}

    def remember_preference(self, assignment: Assignment) -> None:
        """Cache this worker's settings, such as how much work it wants, from the server's reply ``assignment``.

        If the server later loses the settings, they are restored from the cached copy.
        """
        if not any(worker.id == self.member_id for worker in assignment.workers):
            return
        if self.preference.member == self.member_id and assignment.epoch < self._preference_epoch:
            return  # Another thread or task has already stored a newer value in `self.preference`; keep it.
        stored = assignment.stored_preference(self.member_id)
        self.preference_is_missing = stored is None and not self.preference.is_empty
        if stored is not None:
            self.preference, self._preference_epoch = stored, assignment.epoch

    def keep_preference(self, preference: Preference, epoch: int) -> None:
        """Remember a preference that the assignments up to ``epoch`` do not have."""
        self.preference, self._preference_epoch = preference, epoch + 1

    def _store_share(self, found: stored_shares.StoredShare) -> None:
        """Cache this process's share of the workload. ``found`` was just read from the server, and lists the partitions
        that are assigned to this process.
        """
        is_new = found.epoch != self._epoch
        self._note_read(found.epoch, found.members)
        if not is_new:
            return
        self.share = found.partitions
        if found.rank == found.members:
            # The work was last divided up without this worker, so it got none. Run the handler for "a worker has
            # joined", which gets the work divided up again.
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
            # Another process has redistributed the workload. That process now checks that the moved work reaches its
            # new owners, so we can stop checking.
            self.transfers.forget()

    def _note_answered(self) -> None:
        self._signalled_at = NEVER_S
        self._backup_at = self._session.runtime.now() if self._rank < intervals.SENIORS else NEVER_S

    def _compare(self) -> None:
        """Check whether the workload is still divided among exactly the processes that are running.

        If it is not, record the time at which it began to need redistributing.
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
