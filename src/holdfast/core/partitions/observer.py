"""Keeps a member's view of the other members and of the assignment up to date.

In a large group, most members read only their own share, which is cheaper.
"""

from typing import Any

from ..._runtime.interface import Mailbox
from ...model import NEVER_S, Snapshot, Turnstile
from ..groups.watch import check_in_s
from ..session import Session
from . import intervals, stored_shares
from .assignment import Assignment
from .membership import MemberInfo, check_count, members_of
from .transfers import TransferTracker
from .worker import Preference, Worker

QUIET_S = 0.1
QUIET_MOST_S = 0.5
"""Members often start in bursts, so a new assignment waits until none has joined for ``QUIET_S``, and ``QUIET_MOST_S``
at most.
"""

FRESH_S = 0.05
"""The greatest age of a list of members from which an assignment may be made."""

REMEMBERED_S = 60.0
"""How long a member's deadline is kept after it has passed.

It tells an expired member from one that stopped earlier.
"""


def workers_of(snapshot: Snapshot) -> list[Worker]:
    """Return the members in the order in which they joined. Of several with one name, only the first counts."""
    found: dict[str, Worker] = {}
    for claim, info in members_of(snapshot):
        worker = Worker(info.name or claim.id, claim.id, claim.owner, info.weight, info.zone, info.grace_s)
        found.setdefault(worker.name, worker)
    return list(found.values())


def loaded(value: bytes | None, count: int) -> Assignment:
    """Decode an assignment. Return an empty one if ``value`` is None or does not have ``count`` partitions."""
    if value is not None:
        found = Assignment.load(value)
        if len(found.places) == count:
            return found
    return Assignment.new(count)


class PartitionObserver:
    """One member's cache of the members and of the assignment."""

    def __init__(self, session: Session, group: Turnstile, mailbox: Mailbox) -> None:
        self.member_id = ""
        # The assignment as last read. It may be outdated where a member reads only its own share.
        self.known = Assignment.new(group.capacity)
        self.share: frozenset[int] = frozenset()
        self.transfers = TransferTracker(session, group.name)
        # The assignment has a copy, but drops it if the member's lease expires.
        self.preference = Preference("")
        self.preference_is_missing = False  # whether the assignment has lost that copy
        # A preference from an assignment below this epoch is stale.
        self._preference_epoch = 0
        self._session = session
        self._group = group
        self._lock = Turnstile("assign", group.name, 1, announces=True)
        self._mailbox = mailbox
        self._watching = False
        self._epoch = 0  # the latest that was read; it is ahead of `known` after a read of only the own share
        self._present: list[Worker] = []
        self._members = 0
        self._rank = 0  # how many members joined before this one
        self._listed_at = -NEVER_S
        self._list_asked_at = -NEVER_S  # the listing says nothing about who has joined since then
        # When to list the members, and when to read the assignment. A signal can bring either forward.
        self._list_at = 0.0
        self._read_at = 0.0
        # When the oldest unhandled signal of a join or a leave arrived.
        self._signalled_at = NEVER_S
        # When this member steps in, if no other has made a new assignment by then.
        self._backup_at = NEVER_S
        self._quiet_at = 0.0  # when a burst of joins counts as over
        self._not_before = 0.0  # the earliest time at which this member may assign
        # Since when the assignment has not fitted the members.
        self._outdated_since = NEVER_S
        self._noticed = 0.0  # when this member found that out, by the wall clock, for the history
        self._has_no_live_owner = True
        self._away_since: dict[str, float] = {}  # for each absent worker whose partitions are reserved, by name
        # These two only let the history say how a member has gone.
        self._ends: dict[str, float] = {}  # the end of each member's lease, by id
        self._retired: set[str] = set()  # the names of those that have announced that they leave

    @property
    def look_at(self) -> float:
        """When `look` is due. A signal can bring this forward."""
        return min(self._list_at, self._backup_at, self._read_at)

    @property
    def members(self) -> int:
        """How many members there were when this one last looked."""
        return self._members

    @property
    def rank(self) -> int:
        """How many of those members joined before this one."""
        return self._rank

    def invalidate(self) -> None:
        """Make a listing of the members and a read of the assignment due at once."""
        self._list_at = self._read_at = 0.0

    def on_signal(self, address: str) -> None:
        """Schedule a read of the assignment if ``address`` is its lock's, and otherwise a listing of the members."""
        now = self._session.runtime.now()
        if address == self._lock.address:
            self._read_at = min(self._read_at, now + intervals.read_delay_s(self._members))
            return
        self._signalled_at = min(self._signalled_at, now)
        delay_s = intervals.backup_delay_s(self._rank)
        self._backup_at = min(self._backup_at, max(now + delay_s, self._listed_at + intervals.pause_s(self._members)))

    async def look(self) -> None:
        """List the members and read the assignment, each only if it is due."""
        session = self._session
        now = self._session.runtime.now()
        if not self._watching:
            await session.watch(self._group, self._mailbox)
            await session.watch(self._lock, self._mailbox)
            self._watching = True
        is_list_due = now >= min(self._list_at, self._backup_at)
        if not is_list_due and self._rank >= intervals.WATCHERS:
            keys = stored_shares.keys_of(self.member_id)
            entries = await session.call(session.engine.read(self._group.address, keys, with_value=False))
            if (share := stored_shares.share_in(entries, self.member_id)) is not None:
                self._store_share(share)
                return
        is_read_due = now >= self._read_at or self._epoch != self.known.epoch
        requests: list[Any] = [session.engine.look(self._group)] if is_list_due else []
        requests += [session.engine.read(self._group.address, [])] if is_read_due else []
        replies = await session.call_many(requests)
        if is_list_due:
            self._store_members(replies[0], asked_at=now)
        if is_read_due:
            self._store(loaded(replies[-1].value, self._group.capacity))
        self._compare()

    async def stop(self) -> None:
        if self._watching:
            self._watching = False
            await self._session.unwatch(self._group, self._mailbox)
            await self._session.unwatch(self._lock, self._mailbox)

    @property
    def _is_outdated(self) -> bool:
        """Whether the known assignment was made for other members than the present ones."""
        return self._outdated_since < NEVER_S

    @property
    def _is_fresh(self) -> bool:
        return self._session.runtime.now() <= self._listed_at + FRESH_S

    async def _list(self) -> None:
        """List the members. Raises `Misuse` if they use another number of partitions."""
        asked_at = self._session.runtime.now()
        snapshot = await self._session.call(self._session.engine.look(self._group))
        check_count(self._group, snapshot)
        self._store_members(snapshot, asked_at)

    def _store_members(self, snapshot: Snapshot, asked_at: float) -> None:
        runtime = self._session.runtime
        now = self._listed_at = runtime.now()
        self._list_asked_at = asked_at
        present = workers_of(snapshot)
        if {worker.id for worker in present} - {worker.id for worker in self._present}:
            self._quiet_at = now + QUIET_S
        self._set_members(present)
        self._note_ends(snapshot, now)
        self._backup_at = NEVER_S
        if self._rank < intervals.WATCHERS:
            first_end_s = min((claim.remaining_s for claim in snapshot.claims), default=NEVER_S)
            self._list_at = now + check_in_s(runtime, first_end_s)
        else:
            self._list_at = now + intervals.rest_s(len(present), intervals.LISTS_PER_S, runtime.random())

    def _note_ends(self, snapshot: Snapshot, now: float) -> None:
        """Remember when each member's lease ends, and who has announced that it leaves."""
        recent_ends = {id: end for id, end in self._ends.items() if end > now - REMEMBERED_S}
        self._ends = recent_ends | {claim.id: now + claim.remaining_s for claim in snapshot.admitted}
        absent_names = {worker.name for worker in self.known.workers} - {worker.name for worker in self._present}
        self._retired &= absent_names
        self._retired |= {MemberInfo.load(claim.payload).name for claim in snapshot.admitted if claim.weight}

    def _set_members(self, present: list[Worker]) -> None:
        self._present = present
        self._members = len(present)
        ids = [worker.id for worker in present]
        self._rank = ids.index(self.member_id) if self.member_id in ids else len(ids)

    def _store(self, assignment: Assignment) -> None:
        """Take in an assignment that was read or written."""
        now = self._session.runtime.now()
        members = [worker for worker in assignment.workers if worker.id]
        is_new = assignment.epoch != self._epoch
        self._note_read(assignment.epoch, len(members))
        if is_new and self._rank >= intervals.SENIORS and any(worker.id == self.member_id for worker in members):
            # The assignment lists the members, which saves a request. The seniors still list them, because they must
            # react first to a join or a leave.
            self._set_members(members)
            self._note_answered()
        self.known = assignment
        self.share = frozenset(assignment.of(self.member_id))
        self.remember_preference(assignment)
        self._away_since = {worker.name: self._away_since.get(worker.name, now) for worker in assignment.away()}

    def remember_preference(self, assignment: Assignment) -> None:
        """Cache this member's preference, so that it can be restored if the assignment loses it."""
        if not any(worker.id == self.member_id for worker in assignment.workers):
            return
        if self.preference.member == self.member_id and assignment.epoch < self._preference_epoch:
            return  # another thread or task has stored a newer one
        stored = assignment.stored_preference(self.member_id)
        self.preference_is_missing = stored is None and not self.preference.is_empty
        if stored is not None:
            self.preference = stored
            self._preference_epoch = assignment.epoch

    def keep_preference(self, preference: Preference, epoch: int) -> None:
        """Remember a preference that the assignments up to ``epoch`` do not have."""
        self.preference = preference
        self._preference_epoch = epoch + 1

    def _store_share(self, share: stored_shares.StoredShare) -> None:
        """Take in this member's share, which was read without the rest of the assignment."""
        is_new = share.epoch != self._epoch
        self._note_read(share.epoch, share.members)
        if not is_new:
            return
        self.share = share.partitions
        if share.rank == share.members:
            # The assignment was made without this member, so act as if it had just joined.
            self.on_signal(self._group.address)
            return
        self._members = share.members
        self._rank = share.rank
        self._outdated_since = NEVER_S
        self._note_answered()
        if self._rank < intervals.WATCHERS:
            self.invalidate()

    def _note_read(self, epoch: int, members: int) -> None:
        runtime = self._session.runtime
        self._read_at = runtime.now() + intervals.rest_s(members, intervals.READS_PER_S, runtime.random())
        if epoch != self._epoch:
            self._epoch = epoch
            self._not_before = runtime.now() + intervals.pause_s(members)
            # The member that made the new assignment follows its transfers.
            self.transfers.forget()

    def _note_answered(self) -> None:
        """Note that a new assignment has answered the signals so far. A senior lists the members to make sure."""
        self._signalled_at = NEVER_S
        self._backup_at = self._session.runtime.now() if self._rank < intervals.SENIORS else NEVER_S

    def _compare(self) -> None:
        """Compare the known assignment with the present members, and note since when it is outdated."""
        runtime = self._session.runtime
        present_ids = {worker.id for worker in self._present}
        self._has_no_live_owner = not any(worker.id in present_ids for worker in self.known.workers)
        if self.known.fits(self._present):
            self._outdated_since = NEVER_S
        elif not self._is_outdated:
            self._outdated_since = min(runtime.now(), self._signalled_at)
            self._noticed = runtime.wall()
        if self._backup_at == NEVER_S:
            self._signalled_at = NEVER_S
