"""The callers of one client that hold an exclusive lock one after the other, under a single claim. No I/O.

The first of them has sent a `SharedClaim`. Its release passes the claim on to the next caller inside, and so on, and
only the last holder sends the leave. Each holder has a `ClaimState` of its own, so cells, hooks and all other recipes
see an ordinary lease.

- **One holder.** `ClaimState.passed_on` ends the holder's state and fills the heir's in one step. It refuses a lease
  that is in doubt. A lease that a thread or a transaction keeps is not released yet, and so does not come here.
- **Rising tokens.** Three holders under a claim with token T get T-2, T-1 and T. The engine has said that these spare
  tokens are above those of all earlier claims.
- **Bounded waits.** A cohort has no more holders than were waiting at its admission, though later callers may replace
  those that give up. It also ends after `LONGEST_S`. Then the next client has its turn.
"""

from typing import override

from .. import claim_layers
from ..claim_rules import HELD
from ..claim_state import ClaimState
from ..listeners import ClaimObserver
from ..renewal.registry import ClaimRegistry
from .local_queue import LocalCaller, LocalQueue

LONGEST_S = 0.1
"""No holder begins later than this after the admission without asking the engine. The guarantees state this limit."""


class Cohort(ClaimObserver):
    """An admitted claim that is passed on, and the observer of each of its holders."""

    __slots__ = ("_held_since", "_is_open", "_is_wanted", "_local_queue", "_options", "_registry", "ends_at")

    def __init__(self, registry: ClaimRegistry, local_queue: LocalQueue, first: LocalCaller, now: float) -> None:
        self._registry = registry
        self._local_queue = local_queue
        self._options = first.options
        self.ends_at = now + LONGEST_S
        self._is_open = True
        self._held_since = now
        self._is_wanted = first.claim_state.footprint.wanted  # by a claim in the engine's queue

    @classmethod
    def begin(cls, registry: ClaimRegistry, local_queue: LocalQueue, first: LocalCaller, now: float) -> bool:
        """Let the callers inside follow ``first``, whose claim has just been admitted. Return False if none can."""
        claim_state = first.claim_state
        follower = local_queue.next_inside(now, is_lock_ready=True)
        is_next = follower is not None and follower.options == first.options and len(local_queue.turns) == 1
        if not is_next or not claim_state.spare_tokens:
            return False
        cohort = cls(registry, local_queue, first, now)
        claim_layers.share(claim_state, followers=local_queue.number_inside)
        claim_layers.note_wanted(claim_state)
        claim_state.observer = local_queue.lender = cohort
        local_queue.last_cohort = 1
        return True

    def will_serve(self, caller: LocalCaller, now: float) -> bool:
        return self._is_open and now < self.ends_at and caller.options == self._options

    @override
    def pass_on(self, claim_state: ClaimState) -> bool:
        local_queue = self._local_queue
        now = self._registry.runtime.now()
        if claim_state.phase is HELD and not local_queue.turns:
            heir = local_queue.next_inside(now, is_lock_ready=True)
            is_next = heir is not None and self.will_serve(heir, now)
            if heir is not None and is_next and self._registry.pass_on(claim_state, heir.claim_state, now):
                return True
        if claim_state.heir is None:  # or else this is the second release of an earlier holder
            self._close(now)  # before the leave, so that the next claim is sent beside it
        return False

    @override
    def on_wanted(self, claim_state: ClaimState) -> None:
        self._is_wanted = True

    @override
    def on_ended(self, claim_state: ClaimState) -> None:
        """Wake the heir, or let the next caller send a claim. After an interrupt, this is called again."""
        local_queue = self._local_queue
        now = self._registry.runtime.now()
        local_queue.overload.note_turn(self._held_since, now)
        self._held_since = now
        heir = claim_state.heir
        if heir is None:
            self._close(now)
            return
        if self._is_wanted or local_queue.number_inside > 1:
            claim_layers.note_wanted(heir)
        local_queue.last_cohort += 1
        local_queue.wake_heir(heir, now)
        if not heir.tokens_left:  # the next claim is sent while the last holder works
            self._close(now)

    @override
    def stop_passing_on(self) -> None:
        self._close(self._registry.runtime.now())

    def _close(self, now: float) -> None:
        """Pass the claim on no further, and let the next caller send another."""
        self._is_open = False
        local_queue = self._local_queue
        if local_queue.lender is self:
            local_queue.lender = None
        local_queue.give_turns(now)
