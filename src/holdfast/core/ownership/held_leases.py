"""Records a client's acquisitions. Nothing here sends a request or releases a lock.

Each successful acquire makes one record, an `Acquisition`. The record keeps the lease object alive, so a lock stays
held even if the caller of ``acquire()`` discards its lease. How a record ends depends on how it was made:

- ``with lock:`` makes a record that is the entry of its block (see `blocks`). The block's end removes it. This plain
  case needs only `push`, `_add` and `remove`.
- ``lock.acquire()`` makes a record without a block, which `Lock.release` removes. If the lease ends in another way, the
  record drops the lease, but stays. A late `Lock.release` then finds it, and so frees no other holder.
- ``with lease:`` sets ``has_lease_block`` in the record of ``acquire()``, and adds a second record, which goes when
  the lease ends.

A lease object may be passed to any thread or task, so these records do not prove who holds it. They answer three
questions: which acquisition `Lock.release` undoes (see `releasing`), which one a reentrant lock may share, and whether
a wait would certainly never end (see `nested_holds`).

The *running work* is the current thread or task, or the job that a pool runs in it: see `work`.
"""

# pyright: reportPrivateUsage=false

import contextlib
import weakref
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import chain, islice
from typing import Literal, Protocol

from ... import model
from ..._insides.call_stack import Entrant, Origin
from ..._insides.threads_and_tasks import ThreadOrTask
from ..._runtime.blocks import Block, BlockManager
from ..._util.contexts import in_context
from ..._util.messages import get_logger
from ...model import NEVER_S, Signal
from ..claim_state import ClaimState, lost_message
from . import work

log = get_logger("holdfast.session")

REMEMBERED = 1024
"""How many lost leases a client remembers, and as many released ones, so that a late `Lock.release` finds its own."""

_CHECKED_FOR_LOSS = 4
"""How many of its latest acquisitions of a lock are checked for an unreported loss when a thread acquires again."""

type Lender = Literal["once", "block"]
"""What has left its lease to a transaction: a run of `once`, or a lock's block or release."""


class Holdable(Protocol):
    """What an acquisition holds: a `HeldLease`, the pair of a `Both`, or the leases of a set of locks."""

    @property
    def _is_lost(self) -> bool: ...


class HeldLease:
    """A single lease, as these records see it. `LeaseBase` implements and explains it.

    This is no protocol, since `isinstance` has to tell it quickly from a pair or a set.
    """

    __slots__ = ()

    _claim_state: ClaimState
    _shares: list[int]

    @property
    def _is_valid(self) -> bool:
        raise NotImplementedError

    @property
    def _is_lost(self) -> bool:
        raise NotImplementedError

    @property
    def _is_ending(self) -> bool:
        raise NotImplementedError

    @property
    def _ends_by_itself(self) -> bool:
        raise NotImplementedError

    def _now(self) -> float:
        raise NotImplementedError

    def _note_user(self) -> None:
        raise NotImplementedError


@dataclass(eq=False, slots=True, weakref_slot=True)
class Acquisition:
    """One successful acquire of a lock.

    Another thread may set ``lease`` or ``origin`` to None at any time. So read each into a variable, once.
    """

    records: HeldLeases
    key: str
    lease: Holdable | None
    """None once the lease has ended, or `Lock.release` has chosen it. The entry of a block keeps its lease."""
    lease_id: int
    """The id of the lease object, which stays known after ``lease`` has become None."""
    unreleased_ids: Sequence[int]
    """The ids of the claim's unreleased lease objects, of which a reentrant lock has one for each acquire.

    This is the lease's own list, so it shows a `Lease.release` at once.
    """
    block: Block | None
    """The block in which the lease is held, or None after ``acquire()``."""
    acquirer: ThreadOrTask
    """Who has executed the acquire. `HeldLeases.by_key` files the record under it."""
    asker: ThreadOrTask
    """Who has called ``acquire()``. This is ``acquirer``, unless another task has awaited it, as in `gather`."""
    origin: Origin | None
    """Where in the program a reentrant lock was acquired."""
    entrant: Entrant | None = None
    """The wrappers and the statement that have called ``__enter__`` by hand. They will call ``__exit__`` too."""
    is_release_counted: bool = False
    """Whether no further `Lock.release` may choose this record, as after one has. The lease may still be held."""
    has_lease_block: bool = False
    """Whether ``with lease:`` has begun on the lease, so that the end of that block will release it."""
    lent_by: Lender | None = None
    """Set if only a transaction keeps the lease, so that its thread or task may use the lock meanwhile."""
    loss: str = ""
    """The message for a late release, once a lost lease has been dropped."""
    was_acquired_again: bool = False
    """Whether its thread or task has acquired the lock again while this was lost and unreleased."""
    _wanted_at: float = 0.0
    """When others were first seen to wait after ``acquirer`` had ended; `NEVER_S` once that has been logged."""

    @property
    def is_held(self) -> bool:
        """Whether the lease is neither lost, nor released, nor about to be released in the background.

        A pair or a set of locks never counts as held. Its members have records of their own.
        """
        lease = self.lease
        return (
            isinstance(lease, HeldLease)
            and self.lease_id in self.unreleased_ids
            and lease._is_valid
            and not lease._is_ending
        )

    @property
    def is_lost(self) -> bool:
        """Whether the lease is lost, even if the renewer has not noticed that yet."""
        lease = self.lease  # first, since `HeldLeases.drop_lease` sets `loss` before it drops the lease
        return bool(self.loss) if lease is None else lease._is_lost

    @property
    def ends_by_itself(self) -> bool:
        """Whether the lease has ended, or will end even if nobody releases it."""
        lease = self.lease
        return not isinstance(lease, HeldLease) or lease._ends_by_itself

    @property
    def awaits_release(self) -> bool:
        """Whether a release may still be meant for this. A holder need not know that its lease is lost."""
        is_held_or_lost = self.lease is not None or bool(self.loss)
        return is_held_or_lost and self.lease_id in self.unreleased_ids and not self.is_release_counted

    @property
    def is_in_statement(self) -> bool:
        """Whether a ``with`` statement that is still open holds this, and not an `ExitStack` or a call by hand."""
        return self.block is not None and self.block.is_statement and self.block.entry is not None

    @property
    def is_entry(self) -> bool:
        """Whether this is the entry of an open block. In ``with lease:``, the entry is the lease itself."""
        return self.block is not None and self.block.entry is self

    @property
    def ends_by_hand(self) -> bool:
        """Whether this is expected to end by `Lock.release`, or by a call of ``__exit__`` that no statement makes."""
        if self.entrant is not None:
            return self.is_entry and self.entrant.statement is None
        return self.block is None and not self.has_lease_block

    def post(self, signal: Signal) -> None:
        """Learn that the lease has ended or is wanted. Among the claim's watchers, a record stands in for a mailbox."""
        lease = self.lease
        if not isinstance(lease, HeldLease):
            return
        if lease._claim_state.ended:
            self.records.drop_lease(self, lease)
        elif signal.kind == model.WANTED and not self.has_lease_block and self.acquirer.has_ended():
            self._warn_if_left_behind(lease)

    def _warn_if_left_behind(self, lease: HeldLease) -> None:
        now = lease._now()
        self._wanted_at = self._wanted_at or now
        if now >= self._wanted_at + lease._claim_state.claim.ttl_s and self.asker.has_ended():
            self._wanted_at = NEVER_S
            in_context(
                lease._claim_state.context,
                log.warning,
                "others wait for %s, but the thread or task that acquired it has ended: unless it has passed its lease "
                "on, call the lock's release() from any thread or task of this process",
                lease._claim_state.turnstile.address,
            )


class HeldLeases:
    """The acquisitions of one client. ``stops_thread`` says whether a wait stops the thread with all its tasks."""

    def __init__(
        self,
        current: Callable[[], ThreadOrTask],
        mutex: Callable[[], AbstractContextManager[object]],
        *,
        stops_thread: bool,
    ) -> None:
        self.thread_or_task = current
        """Returns the running thread or task."""
        self.stops_thread = stops_thread
        self._new_mutex = mutex
        self._mutex = mutex()
        self.by_key: dict[str, dict[ThreadOrTask, dict[Acquisition, None]]] = {}
        """By `LockSpec.key` and by who has acquired them, the oldest first."""
        self._ended_or_lent: dict[tuple[str, ThreadOrTask], dict[Acquisition, None]] = {}
        """Those of `by_key` that matter to the next acquire, which must not go through all permits of its caller."""
        self.by_route: dict[Hashable, Acquisition] = {}
        """The latest entry by hand for each `Entrant.route`: a lock, and the wrappers that passed ``__enter__`` on.

        The exit comes by the same route. This only saves a search, so a route may be missing.
        """
        self.movable: dict[Acquisition, None] = {}  # those in generators, which any thread or task may resume
        self.supervised: weakref.WeakSet[ClaimState] = weakref.WeakSet()
        """The leases without a record here that a block or a recipe will release, such as those on partitions."""
        self._lost: deque[Acquisition] = deque()  # see `REMEMBERED`
        self._released: deque[Acquisition] = deque()
        self.recent_releases: deque[tuple[str, ThreadOrTask, Callable[[], HeldLease | None]]] = deque(maxlen=REMEMBERED)
        """The last calls of `Lock.release`: the key, who had acquired it, and a weak reference to the lease.

        By these, `releasing` repeats a release that was interrupted, and refuses what may be a second release.
        """

    def after_fork(self) -> None:
        self._mutex = self._new_mutex()  # another thread may have had the old one

    def push(
        self,
        key: str,
        lease: Holdable,
        block: Block | None = None,
        manager: BlockManager | None = None,
        *,
        notes_origin: bool = False,
        acquirer: ThreadOrTask | None = None,
    ) -> Acquisition:
        """Record that the running work holds ``lease``, and return the record.

        With ``block`` and ``manager``, the record becomes the block's entry. With only ``block``, the block has another
        entry, as in ``with lease:`` or a set of locks. With neither, no block holds the lease, as after ``acquire()``.
        A reentrant lock ``notes_origin``, to keep out other jobs and generators of the same thread.
        A caller that knows the running thread or task passes it as ``acquirer``, which saves a second search.
        """
        acquirer = acquirer or self.thread_or_task()
        unreleased_ids = lease._shares if isinstance(lease, HeldLease) else (id(lease),)
        origin = Origin(block.site if block else None, in_block=block is not None) if notes_origin else None
        # Each acquisition has this call, and keywords would slow it down. The acquirer is also the asker.
        new = Acquisition(self, key, lease, id(lease), unreleased_ids, block, acquirer, acquirer, origin)
        work.own(new)
        if block is not None and manager is not None:
            if block.exit_call is None:  # `__enter__` was called by hand
                new.entrant = Entrant(key)
                block.is_wrapped = new.entrant.statement is not None
            block.begin(manager, new)
            if new.entrant is not None and new.entrant.route is not None:
                self.by_route[new.entrant.route] = new
        if manager is not None or not isinstance(lease, HeldLease):  # a pair of locks has no claim
            self._add(new)
            return new
        # No block will remove this record, so it watches the lease. That comes first, or an interrupt could leave the
        # record for ever. The claim's end is read last, so either this thread sees the end, or the thread that ends
        # the claim sees the record.
        lease._claim_state.watchers.append(new)
        self._add(new)
        if lease._claim_state.ended:
            self.drop_lease(new, lease)
        return new

    def _add(self, new: Acquisition) -> None:
        by_key = self.by_key
        key = new.key
        acquirer = new.acquirer
        if key in by_key and (latest := self.latest_by(key, acquirer, _CHECKED_FOR_LOSS)):
            earlier = [*self._ended_or_lent.get((key, acquirer), ()), *latest]
            # The caller's next release means the new record, so its released ones can go. A lost one stays.
            for old in earlier:
                if old.lease is None and not old.awaits_release:
                    self.remove(old)
            lease = new.lease
            if isinstance(lease, HeldLease):  # a pair or a set of locks warns through its members
                _warn_of_late_release(earlier, lease)
        only_new = {new: None}
        first_of_key = {acquirer: only_new}
        with self._mutex:
            # The mutex is reentrant, so it keeps no signal handler out. But a handler runs only at a call or a loop,
            # and these lines have none.
            if key not in by_key:
                by_key[key] = first_of_key
            elif acquirer not in by_key[key]:
                by_key[key][acquirer] = only_new
            else:
                by_key[key][acquirer][new] = None
        if (origin := new.origin) is not None and origin.may_move:
            self.movable[new] = None

    def remove(self, old: Acquisition) -> bool:
        """Forget an acquisition, and return whether it was known. Of two releases at once, only one gets True."""
        by_key = self.by_key
        key = old.key
        acquirer = old.acquirer
        self.movable.pop(old, None)
        if old.entrant is not None and self.by_route.get(old.entrant.route) is old:
            self.by_route.pop(old.entrant.route, None)
        old.origin = None
        if self._ended_or_lent:
            self._forget_ended_or_lent(old)
        try:
            del by_key[key][acquirer][old]  # atomic, and so decides between two releases
        except KeyError:
            return False
        with self._mutex:  # as in `_add`
            if key in by_key and acquirer in by_key[key] and not by_key[key][acquirer]:
                del by_key[key][acquirer]
                if not by_key[key]:
                    del by_key[key]
        return True

    def _note_ended_or_lent(self, acquisition: Acquisition) -> None:
        noted = self._ended_or_lent
        place = acquisition.key, acquisition.acquirer
        empty: dict[Acquisition, None] = {}
        with self._mutex:  # as in `_add`
            if place not in noted:
                noted[place] = empty
            noted[place][acquisition] = None

    def _forget_ended_or_lent(self, acquisition: Acquisition) -> None:
        noted = self._ended_or_lent
        place = acquisition.key, acquisition.acquirer
        with self._mutex:  # as in `_add`
            if place in noted and acquisition in noted[place]:
                del noted[place][acquisition]
                if not noted[place]:
                    del noted[place]

    def drop_lease(self, ended: Acquisition, lease: HeldLease) -> None:
        """Have a record keep only how its lease has ended. Remove it if no late `Lock.release` can mean it."""
        claim_state = lease._claim_state
        ended.loss = lost_message(claim_state) if claim_state.ended == "lost" else ""  # first: see `is_lost`
        ended.lease = None
        ended.origin = None
        with contextlib.suppress(ValueError):
            claim_state.watchers.remove(ended)
        if ended.block is not None or ended.is_release_counted:
            self.remove(ended)
            return
        self._note_ended_or_lent(ended)
        remembered = self._lost if ended.loss else self._released
        remembered.append(ended)
        if len(remembered) > REMEMBERED:
            self.remove(remembered.popleft())

    def forget(self, key: str, is_meant: Callable[[Holdable | None], bool]) -> None:
        """Forget those acquisitions of the running thread or task whose lease ``is_meant``."""
        for found in self.acquisitions_by(key, self.thread_or_task()):
            if is_meant(found.lease):
                self.remove(found)

    def will_be_released(self, claim_state: ClaimState) -> bool:
        """Return whether a block or a recipe releases this lease when the work under it ends, even if it is lost."""
        if claim_state in self.supervised:
            return True
        shares: set[int] = set()
        in_blocks: set[int] = set()
        keys = [*self.by_key]  # a copy, since other threads acquire and release meanwhile
        for acquisition in [found for key in keys for found in self.acquisitions(key)]:
            lease = acquisition.lease
            has_block = acquisition.block is not None or acquisition.has_lease_block
            if has_block and isinstance(lease, HeldLease) and acquisition.is_held:
                held = lease._claim_state  # that of a sticky lease only stands for the claim
                if held.turnstile == claim_state.turnstile and held.token == claim_state.token:
                    shares.update(acquisition.unreleased_ids)
                    in_blocks.add(acquisition.lease_id)
        # A reentrant lock is released only if each of its acquisitions is.
        return bool(shares) and shares <= in_blocks

    def begin_lease_block(self, lease: HeldLease, block: Block) -> None:
        """Record that a ``with`` block begins on ``lease``, which from now on is that block's."""
        lease._note_user()
        earlier = _watching(lease)
        for found in earlier:
            found.has_lease_block = True
        if earlier:
            self.push(earlier[-1].key, lease, block, notes_origin=earlier[-1].origin is not None)
        elif type(lease._claim_state) is ClaimState:  # that of a sticky lease only stands for the claim
            self.supervised.add(lease._claim_state)

    def end_share(self, lease: HeldLease) -> None:
        """End an acquisition whose claim a twin keeps. Unlike after a release, ``lease`` still reads as held."""
        for found in _watching(lease):
            self.drop_lease(found, lease)
        with contextlib.suppress(ValueError):  # another thread has released it meanwhile
            lease._shares.remove(id(lease))

    def lend(
        self, key: str, lease: Holdable, keeper: object, lender: Lender = "once", acquirer: ThreadOrTask | None = None
    ) -> None:
        """Record that the block of ``lender`` has ended, while its transaction, ``keeper``, still holds ``lease``.

        If the same work asks for the lock again before the transaction ends, it shares this lease: see `lent`.
        ``acquirer`` is the transaction's thread or task, if that is not the caller.
        """
        try:
            kept = self.push(key, lease, acquirer=acquirer)
        except BaseException:  # after an interrupt, a later `release()` could take the record for its own
            self.forget(key, lambda found: found is lease)
            raise
        kept.is_release_counted = True  # no call of `release()` is meant for it
        self._note_ended_or_lent(kept)
        kept.lent_by = lender
        # A transaction that is dropped frees its lease by being collected, which this record must not prevent.
        weakref.finalize(keeper, self._drop, kept).atexit = False

    def _drop(self, kept: Acquisition) -> None:
        kept.lease = None
        self.remove(kept)

    def lent(self, key: str, other_side: str = "") -> Holdable | None:
        """Return a lease to join if the running work's transaction keeps the lock, since a wait could never end.

        ``other_side`` is given for a read-write lock, whose kept write lease serves both sides.
        """
        acquirer = self.thread_or_task()
        noted = self._ended_or_lent
        for kept in [*noted.get((key, acquirer), ()), *noted.get((other_side, acquirer), ())]:
            # A block's transaction belongs to the whole thread, in whichever context the block has run.
            is_callers = kept.lent_by == "block" or (kept.lent_by == "once" and work.owns(kept))
            if not (is_callers and kept.is_held):
                continue
            # Only a claim's latest lease can be joined. If that is a mutex in use, the caller would be nested in it.
            for latest in self.acquisitions_by(key, acquirer) + self.acquisitions_by(other_side, acquirer):
                if kept.unreleased_ids[-1:] == [latest.lease_id] and (latest.lent_by or other_side):
                    return latest.lease
        return None

    def left_by_block(self, key: str) -> Holdable | None:
        """Return the lease that a block or a release has left to the running thread's transaction, or None."""
        for kept in self.acquisitions_by(key, self.thread_or_task()):
            if kept.lent_by == "block" and kept.is_held:
                return kept.lease
        return None

    def acquisitions_by(self, key: str, acquirer: ThreadOrTask) -> list[Acquisition]:
        """Return the acquisitions of a lock by one thread or task, the oldest first."""
        return [*self.by_key.get(key, {}).get(acquirer, ())]

    def latest_by(self, key: str, acquirer: ThreadOrTask, count: int) -> list[Acquisition]:
        """Return the last ``count`` acquisitions of a lock by one thread or task, the newest first."""
        own = self.by_key.get(key, {}).get(acquirer, {})
        # `map` calls `reversed` only within the step that reads the records, so no other thread removes one in between.
        return [*islice(chain.from_iterable(map(reversed, [own])), count)]

    def acquisitions(self, key: str) -> list[Acquisition]:
        """Return the acquisitions of a lock by all threads and tasks."""
        return [found for some in [*self.by_key.get(key, {}).values()] for found in [*some]]

    def sole(self, key: str) -> Acquisition | None:
        """Return the acquisition of a lock if there is exactly one, or else None."""
        try:
            [[acquisition]] = self.by_key[key].values()
        except KeyError, ValueError, RuntimeError:  # the last if another thread changes the dictionary
            return None
        return acquisition

    def leases(self, key: str) -> list[Holdable]:
        """Return the leases that the running thread or task has acquired, and that are still held by whoever."""
        leases = [
            acquisition.lease for acquisition in self.acquisitions_by(key, self.thread_or_task()) if acquisition.is_held
        ]
        return [lease for lease in leases if lease is not None]

    def has_lease(self, key: str) -> bool:
        """Return whether `leases` would find any."""
        acquirer = self.thread_or_task()
        is_newest_held = any(newest.is_held for newest in self.latest_by(key, acquirer, 1))
        return is_newest_held or any(found.is_held for found in self.acquisitions_by(key, acquirer))

    def count_release(self, acquisition: Acquisition) -> bool:
        """Count a call of ``release()`` for an acquisition. Of two calls at once, only one gets True."""
        with self._mutex:  # as in `_add`, these lines have no call at which a signal handler could run
            is_first = not acquisition.is_release_counted
            acquisition.is_release_counted = True
        return is_first

    def take_entry(self, block: Block) -> Acquisition | None:
        """End a block, and return its entry. Of two exits at once, one gets None."""
        with self._mutex:
            entry: Acquisition | None = block.end()
        return entry


def _watching(lease: HeldLease) -> list[Acquisition]:
    """Return the records of a lease that no block's end removes."""
    return [found for found in [*lease._claim_state.watchers] if type(found) is Acquisition and found.lease is lease]


def _warn_of_late_release(earlier: list[Acquisition], lease: HeldLease) -> None:
    """Log a warning if a release of one of the ``earlier`` acquisitions of its thread or task would free ``lease``."""
    lost = [old for old in earlier if old.ends_by_hand and old.awaits_release and old.is_lost]
    # An exit that can be recognised by its wrapper or statement finds its own record, and frees no other.
    lost = [old for old in lost if old.entrant is None or not old.entrant.clues()]
    # A program that never releases a lost lease is in no danger, and is told only once.
    is_told = any(old.was_acquired_again for old in lost)
    for old in lost:
        old.was_acquired_again = True
    if lost and not is_told:
        log.warning(
            "this thread or task has acquired %s again, but has not released its earlier lease, which was lost: a "
            "late release() of the lock would free the new lease; call release() on the lease objects instead",
            lease._claim_state.turnstile.address,
        )
