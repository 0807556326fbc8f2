"""Records a client's acquisitions, and decides which of them are the running work's.

A lease belongs to whoever has it, so these records prove little. They serve three questions: which acquisition
`Lock.release` undoes, which one a reentrant lock may share, and whether a wait would certainly never end.
"""

from __future__ import annotations

import contextlib
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

from .. import model
from .._runtime import call_stack
from .._runtime.blocks import Block
from .._runtime.call_stack import Origin
from .._runtime.strands import Strand
from .._util import forks
from .._util.messages import get_logger
from ..errors import LeaseLost, Misuse
from ..model import NEVER_S, Signal
from . import work
from .claim_state import lost_message

log = get_logger("holdfast.session")

REMEMBERED = 1024
"""How many lost leases a client remembers, and as many released ones, so that a late `Lock.release` finds its own."""


@dataclass(eq=False, slots=True, weakref_slot=True)
class Acquisition:
    """One successful acquire of a lock."""

    held: HeldLeases
    key: str
    lease: Any
    """None once the lease has ended, unless a block is still open."""
    share: int
    shares: Sequence[int]
    """See `LeaseBase._shares`. This acquisition is released once its ``share`` is not among them."""
    block: Block | None
    strand: Strand
    asker: Strand
    """Who has called ``acquire()``, and may have let another task await it."""
    origin: Origin | None
    is_given_back: bool = False
    """Whether a call of ``release()`` has been settled on this."""
    is_passed_on: bool = False
    """Whether a ``with`` block has begun on the lease."""
    loss: str = ""
    _wanted_at: float = 0.0

    @property
    def is_held(self) -> bool:
        """Whether the lease is neither lost, nor released, nor about to be released in the background."""
        return self.lease is not None and self.share in self.shares and self.lease.is_held and not self.lease._is_ending

    @property
    def awaits_release(self) -> bool:
        """Whether a release may still be meant for this. A holder need not know that its lease is lost."""
        return (self.lease is not None or bool(self.loss)) and self.share in self.shares and not self.is_given_back

    @property
    def is_in_statement(self) -> bool:
        return self.block is not None and self.block.is_statement and self.block.entry is not None

    @property
    def is_entry(self) -> bool:
        """Whether the end of a block undoes this."""
        return self.block is not None and self.block.entry is self

    def post(self, signal: Signal) -> None:
        """Follow a lease that no block will end, since nobody may ever call `Lock.release` for it."""
        if (lease := self.lease) is None:
            return
        if lease._claim_state.ended:
            self.held.remember(self, lease)
        elif signal.kind == model.WANTED and not self.is_passed_on and self.strand.has_ended():
            self._warn_if_left_behind(lease)

    def _warn_if_left_behind(self, lease: Any) -> None:
        now = lease._session.runtime.now()
        self._wanted_at = self._wanted_at or now
        if now >= self._wanted_at + lease._claim_state.claim.ttl_s and self.asker.has_ended():
            self._wanted_at = NEVER_S
            log.warning(
                "others wait for %s, but the thread or task that acquired it has ended: unless it has passed its lease "
                "on, call the lock's release() from any thread or task of this process",
                lease._claim_state.turnstile.address,
            )


class HeldLeases:
    """The acquisitions of one client. It ``blocks`` if a wait stops the whole thread, with all its tasks."""

    def __init__(
        self, strand: Callable[[], Strand], mutex: Callable[[], AbstractContextManager[object]], *, blocks: bool
    ) -> None:
        self.strand, self._new_mutex, self._blocks = strand, mutex, blocks
        self._mutex = mutex()
        self.by_key: dict[str, dict[Strand, list[Acquisition]]] = {}
        """By `LockSpec.key` and by who has acquired them, the oldest first."""
        self._movable: dict[Acquisition, None] = {}  # see `Origin.may_move`
        self._lost, self._released = deque[Acquisition](), deque[Acquisition]()
        self._settled: deque[tuple[str, Strand, Callable[[], Any]]] = deque(maxlen=REMEMBERED)
        """The last calls of `Lock.release`: the key, who had acquired it, and a weak reference to the lease."""

    def after_fork(self) -> None:
        self._mutex = self._new_mutex()  # another thread may have had the old one

    # -- Keeping the records

    def push(
        self, key: str, lease: Any, block: Block | None = None, manager: Any = None, *, traced: bool = False
    ) -> Acquisition:
        """Record that the running work holds ``lease``, within ``block``. That block ends it if it is ``manager``'s.

        A reentrant lock is ``traced``, to keep out other jobs and generators of the same thread.
        """
        strand, shares = self.strand(), getattr(lease, "_shares", (id(lease),))
        origin = Origin(is_statement=block is not None and block.is_statement) if traced else None
        new = Acquisition(self, key, lease, id(lease), shares, block, strand, strand, origin)
        work.own(new)
        if block is not None and manager is not None:
            block.begin(manager, new)
        self._add(new)
        if manager is None and hasattr(lease, "_claim_state"):  # a pair of locks has none
            lease._claim_state.watchers.append(new)
            if lease._claim_state.ended:  # before it was watched
                self.remember(new, lease)
        return new

    def _add(self, new: Acquisition) -> None:
        by_key, key, strand = self.by_key, new.key, new.strand
        if key in by_key:
            for old in self._of(key, strand):
                if old.lease is None and not old.awaits_release:
                    self._remove(old)
        first = {strand: [new]}
        with self._mutex:
            # A signal handler passes the mutex. But it runs only at a call or a loop, and these lines have none.
            if key not in by_key:
                by_key[key] = first
            elif strand not in by_key[key]:
                by_key[key][strand] = first[strand]
            else:
                by_key[key][strand] += first[strand]
        if new.origin is not None and new.origin.may_move:
            self._movable[new] = None

    def _remove(self, old: Acquisition) -> bool:
        """Forget an acquisition, and return whether it was known. Of two releases at once, only one gets True."""
        by_key, key, strand = self.by_key, old.key, old.strand
        self._movable.pop(old, None)
        old.origin = None
        try:
            by_key[key][strand].remove(old)
        except (KeyError, ValueError):
            return False
        with self._mutex:  # as in `_add`
            if key in by_key and strand in by_key[key] and not by_key[key][strand]:
                del by_key[key][strand]
                if not by_key[key]:
                    del by_key[key]
        return True

    def remember(self, over: Acquisition, lease: Any) -> None:
        """Keep of an acquisition only how its lease has ended."""
        claim_state = lease._claim_state
        over.loss = lost_message(claim_state) if claim_state.ended == "lost" else ""
        over.lease = over.origin = None
        with contextlib.suppress(ValueError):
            claim_state.watchers.remove(over)
        if over.block is not None or over.is_given_back:
            self._remove(over)
            return
        remembered = self._lost if over.loss else self._released
        remembered.append(over)
        if len(remembered) > REMEMBERED:
            self._remove(remembered.popleft())

    def forget(self, key: str, is_meant: Callable[[Any], bool]) -> None:
        """Forget those acquisitions of the running thread or task whose lease ``is_meant``."""
        for one in self._of(key, self.strand()):
            if is_meant(one.lease):
                self._remove(one)

    def enter(self, lease: Any, block: Block) -> None:
        """Record that a ``with`` block begins on ``lease``, which from now on is that block's."""
        lease._note_user()
        earlier = [one for one in [*lease._claim_state.watchers] if type(one) is Acquisition and one.lease is lease]
        for one in earlier:
            one.is_passed_on = True
        if earlier:
            self.push(earlier[-1].key, lease, block, traced=earlier[-1].origin is not None)

    def _of(self, key: str, strand: Strand) -> list[Acquisition]:
        return [*self.by_key.get(key, {}).get(strand, ())]

    def _all(self, key: str) -> list[Acquisition]:
        return [one for some in [*self.by_key.get(key, {}).values()] for one in [*some]]

    def _near(self, key: str) -> list[Acquisition]:
        """Return the acquisitions that may be the running work's, the oldest first."""
        strand = self.strand()
        moved = [one for one in [*self._movable] if one.key == key and one.strand is not strand]
        # A thread that has a lock, and runs an event loop under it, stands still meanwhile.
        outer = self._of(key, strand.thread) if self._blocks and strand.thread is not strand else ()
        return [*filter(_encloses_caller, moved), *outer, *self._of(key, strand)]

    def leases(self, key: str) -> list[Any]:
        """Return the leases that the running thread or task has acquired, and that are still held by whoever."""
        return [one.lease for one in self._of(key, self.strand()) if one.is_held]

    # -- Which acquisition a release undoes

    def settle(self, key: str, name: str) -> Any:
        """Return the lease that a call of ``release()`` means, or None if that is released. Messages use ``name``.

        Raises `LeaseLost` if it is lost, and `Misuse` if there is none, or if it is not known which one is meant.
        """
        forks.check()
        while True:
            if not isinstance(meant := self._meant(key, name), Acquisition):
                return meant
            lease, meant.is_given_back = meant.lease, True
            if meant.is_entry or self._remove(meant):
                break
        if lease is None and meant.loss:
            raise LeaseLost(meant.loss)
        if not meant.is_entry and hasattr(lease, "_claim_state"):
            self._settled.append((key, meant.strand, weakref.ref(lease)))
            self.remember(meant, lease)  # so that a release which never runs leaves the lease to the collector
        return lease

    def _meant(self, key: str, name: str) -> Any:
        """Return the acquisition that is meant, or the lease of one whose release was settled and has never run."""
        strand = self.strand()
        own = [one for one in self._of(key, strand) if not one.is_given_back]
        owed = [one for one in own if one.awaits_release]
        if mine := (owed if len(owed) == 1 else [*filter(work.owns, owed)]):
            return mine[-1]
        owed = [one for one in self._all(key) if one.awaits_release]
        # It may have let another task await its `acquire()`. Or else this is its second release, which does nothing.
        if mine := [one for one in owed if one.asker is strand and one.strand.has_ended()] or [*filter(work.owns, own)]:
            return mine[-1]
        if earlier := [lease for its, who, lease in [*self._settled] if its == key and who is strand]:
            if (lease := earlier[-1]()) is not None and lease.is_held:
                return lease
            owed = []  # this may be its second release, which must not free another's
        # The caller has acquired none. So it must be clear that it can mean only one, and nobody may be using that.
        others = [one for one in owed if not one.is_in_statement and not one.is_passed_on]
        here = (strand, strand.thread) if self._blocks else ()
        free = [one for one in others if one.strand in here or (one.strand.has_ended() and one.asker.has_ended())]
        if len(others) == 1 and free:
            return free[0]
        if not free:
            raise Misuse(
                f"this thread or task does not hold {name}; to release a lock that another thread or task holds, "
                "call release() on its lease object"
            )
        if lost := next((one for one in others if one.loss), None):
            self._remove(lost)  # this call counts as its release, so that the last of them finds only one
        raise Misuse(
            f"this thread or task has not acquired {name}, and release() could mean any of {len(others)} acquisitions; "
            "call release() on the lease object"
        )

    def entered_by_hand(self, key: str, manager: object) -> Acquisition:
        """Return the entry that a call of ``manager.__exit__`` ends, if no statement or `ExitStack` makes the call."""
        strand = self.strand()
        entries = [one for one in self._all(key) if one.is_entry and one.block and one.block.manager is manager]
        by_hand = [one for one in entries if one.block and one.block.exit_call is None]
        found = [one for one in (*entries, *by_hand) if one.strand is strand][-1:] or by_hand
        if len(found) != 1 or found[0].block is None:
            raise Misuse(f"this thread or task is in no `with` block of {manager!r}")
        entry: Acquisition = found[0].block.end()
        return entry

    def end_block(self, entry: Acquisition, name: str) -> Any:
        """Return the lease that the end of a block has to release. It is safe to repeat this."""
        if entry.is_given_back:
            # The block has released its lock by hand. If it has acquired the lock again, it ends that acquisition.
            own = self._of(entry.key, entry.strand)
            later = own[own.index(entry) + 1 :] if entry in own else []
            again = next((one for one in reversed(later) if one.block is None and one.awaits_release), None)
            self._remove(entry)
            if again is None:
                raise Misuse(f"this thread or task does not hold {name}: its `with` block has released it already")
            entry.lease, entry.is_given_back, again.is_given_back = again.lease, again.lease is None, True
            self._remove(again)
            if entry.lease is None:
                raise LeaseLost(again.loss)
        self._remove(entry)
        return entry.lease

    # -- Who is the running work

    def callers(self, key: str) -> Any:
        """Return the held lease of the running work, which a reentrant lock may share, or None."""
        near = [one for one in self._near(key) if one.is_held and not one.is_passed_on]
        for one in reversed(near):
            # Only the innermost holder's thread or task gets in. So of the tasks of a thread, one is inside at a time.
            same = (other for other in reversed(near) if other.shares is one.shares and other.strand is one.strand)
            if one.shares[-1:] == [one.share] and any(map(self._is_callers, same)):
                return one.lease
        return None

    def _is_callers(self, one: Acquisition) -> bool:
        if _encloses_caller(one):
            return True
        if not work.owns(one):
            return False
        if not self._blocks:
            return True
        if (origin := one.origin) is not None:
            return not origin.seems_other_work()
        return one.is_in_statement or not call_stack.is_in_job()

    def stuck(self, key: str, *, for_ever: bool) -> list[Acquisition]:
        """Return the acquisitions that will not be released while the running code waits, perhaps ``for_ever``."""
        near = [one for one in self._near(key) if one.is_held]
        stuck = [one for one in near if one.is_in_statement and self._is_callers(one)]
        if self._blocks and (strand := self.strand()).thread.has_tasks:  # which all stand still in a wait
            near += (tasks := [one for one in self._all(key) if one.strand.thread is strand.thread and one.is_held])
            stuck += [one for one in tasks if one.is_in_statement and one.strand not in (strand, strand.thread)]
        # Without another thread, nobody can have been given a lease.
        if near and for_ever and self._blocks and call_stack.is_only_thread():
            stuck = near
        return [*{id(one.shares): one for one in stuck}.values()]

    def may_have_moved(self, stuck: list[Acquisition]) -> bool:
        """Return whether a block is in a generator that another thread or task may finish. This is slow."""
        calls = [one.block.exit_call() for one in stuck if one.block and one.block.exit_call]
        return (not self._blocks or call_stack.is_in_job()) and any(map(call_stack.is_suspended, calls))


def _encloses_caller(one: Acquisition) -> bool:
    return one.is_in_statement and (origin := one.origin) is not None and origin.encloses_caller()
