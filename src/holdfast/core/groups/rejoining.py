"""Keeps a live process in its group: a membership whose lease is lost joins again, until it is released."""

# pyright: reportPrivateUsage=false

from __future__ import annotations

import contextlib

from ...errors import HoldfastError, LeaseLost
from ...messages import get_logger
from ..claim_state import ClaimState
from ..locks.lease import LeaseBase, hand_out
from ..renewal.releases import pause_s
from . import group

log = get_logger("holdfast.group")


class MembershipBase(LeaseBase):
    """A membership in a group. It shows the lease of its latest claim, and is LOST until a new one is admitted."""

    __slots__ = ()

    def _rejoined(self, claim_state: ClaimState) -> None:
        self._claim_state = claim_state


async def join(membership: MembershipBase) -> None:
    """Join the group, and stay in it from now on."""
    await group.join(membership._session, membership._claim_state)
    _Rejoiner(hand_out(membership)).follow(membership._claim_state)


async def leave(membership: MembershipBase) -> None:
    """Leave the group for good. Raises `LeaseLost` if the member is out of it at the moment."""
    session = membership._session
    if isinstance(rejoiner := membership._claim_state.observer, _Rejoiner):
        with session.mutex:
            rejoiner.has_left = True
    await session.release(membership._claim_state)


class _Rejoiner:
    """Observes the claims of one membership, and makes a new one whenever the last is lost."""

    def __init__(self, membership: MembershipBase) -> None:
        self.has_left = False
        self._membership = membership
        self._session = membership._session
        self._followed: dict[ClaimState, bool] = {}

    def follow(self, claim_state: ClaimState) -> None:
        self._followed[claim_state] = True
        claim_state.observer = self
        if claim_state.ended:
            self.on_ended(claim_state)

    def on_wanted(self, claim_state: ClaimState) -> None:
        """Do nothing, since nobody waits for a group."""

    def may_release(self, claim_state: ClaimState) -> bool:
        return False

    def on_ended(self, claim_state: ClaimState) -> None:
        # Two threads may report the same end. Only the one that pops the claim goes on.
        if self._followed.pop(claim_state, False) and claim_state.ended == "lost" and self._is_wanted:
            self._session.runtime.spawn(self._rejoin(claim_state), "holdfast-rejoin")

    @property
    def _is_wanted(self) -> bool:
        return not self.has_left and not self._session.renewer.closing

    async def _rejoin(self, lost: ClaimState) -> None:
        session, address = self._session, lost.turnstile.address
        has_warned = False
        while self._is_wanted:
            claim_state = group.new_member(session, lost.turnstile, lost.claim.payload, lost.claim.ttl_s)
            try:
                await group.join(session, claim_state)
            except HoldfastError as error:
                if self._is_wanted and not has_warned:
                    log.warning("cannot join %s again yet, and will keep trying: %s", address, error)
                    has_warned = True
                await session.runtime.sleep(pause_s(session.runtime, lost))
                continue
            with session.mutex:
                if not self.has_left:
                    self.follow(claim_state)
                    self._membership._rejoined(claim_state)
                    log.info("joined %s again (token %d)", address, claim_state.token)
                    return
            with contextlib.suppress(LeaseLost):
                await session.release(claim_state)
