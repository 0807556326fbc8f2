"""Ends a lease whose write the engine has lost, and keeps the lock until the holder's work has ended.

A restart or failover can lose the last writes to a cell, and spare the lease. What the holder has read and done since
then rests on a state that no longer exists, so it has to start over, as after any lost lease.

But the engine still has the claim, and would admit the next holder as soon as it is released. So a *keeper* takes the
claim over: a second `ClaimState` with the same id, which no application sees. It is renewed until the holder releases
the lost lease.
"""

from dataclasses import dataclass
from typing import override

from ..model import NEVER_S
from . import claim_layers
from .claim_rules import REPORT_HELD, SCHEDULE, UPDATE_LISTS
from .claim_state import ClaimState
from .listeners import ClaimObserver
from .renewal.registry import ClaimRegistry
from .session import Session


@dataclass(frozen=True, slots=True)
class _Keeping(ClaimObserver):
    """Forgets the keeper of the lease ``lost`` when that keeper ends."""

    registry: ClaimRegistry
    lost: ClaimState

    @override
    def may_release(self, claim_state: ClaimState) -> bool:
        return True

    @override
    def on_ended(self, claim_state: ClaimState) -> None:
        self.registry.keepers.pop(self.lost, None)
        self.registry.withheld.discard(self.lost)
        if self.lost.ticket is not None and self.lost.observer is not None:
            self.lost.observer.on_ended(self.lost)  # the ticket of an attached lease was renewed for the keeper


def forfeit(session: Session, claim_state: ClaimState, why: str) -> None:
    """End a held lease as lost, and have a keeper renew its claim. Do nothing to any other claim."""
    registry = session.registry
    now = session.runtime.now()
    if not claim_state.admitted or claim_state.ended or claim_state.is_over(now):
        return
    # After a plain `acquire()` or `campaign()`, a program need not release a lease that it knows to be lost. Without a
    # limit, its lock would stay taken for ever.
    release_at = NEVER_S if session.held_leases.will_be_released(claim_state) else now + claim_state.claim.ttl_s
    keeper = claim_layers.keeper_of(claim_state, session.runtime.mailbox(), release_at)
    keeper.observer = _Keeping(registry, claim_state)

    # The keeper is noted before the lease ends, so that each release of the lost lease finds it. The lease is withheld
    # by then too, or the reply to a renewal that is under way would have the claim released.
    if registry.keepers.setdefault(claim_state, keeper) is not keeper:  # another thread has found a lost write too
        return
    registry.withheld.add(claim_state)
    effects = claim_state.revoke(now, NEVER_S, why)
    if not effects:  # the lease has just ended in another way
        keeper.observer.on_ended(keeper)
        registry.carry_out(claim_state, (UPDATE_LISTS, SCHEDULE))
        return
    registry.carry_out(keeper, (UPDATE_LISTS, SCHEDULE))
    registry.carry_out(claim_state, effects)
    # The helper process knows claims by their ids, and has just been told to drop this one.
    registry.carry_out(keeper, (REPORT_HELD,))
