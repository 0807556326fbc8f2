"""Keeps a live process in its group: a membership whose lease is lost joins again, until it is released."""

# pyright: reportPrivateUsage=false

from __future__ import annotations

import contextlib

from ..._util.messages import get_logger
from ...errors import HoldfastError, LeaseLost
from ..claim_state import ClaimObserver, ClaimState
from ..locks import lease
from ..locks.lease import LeaseBase, hand_out
from ..renewal.releases import pause_s
from . import group

log = get_logger("holdfast.group")


class MemberLeaseBase(LeaseBase):
    """A membership in a group. It shows the lease of its latest claim, and is LOST until a new one is admitted."""

    __slots__ = ()

    def _rejoined(self, claim_state: ClaimState) -> None:
        self._claim_state = claim_state


async def join(membership: MemberLeaseBase) -> None:
    """Join the group, and stay in it from now on.

    A program may answer the loss of a membership by joining again itself. So the new membership replaces one of this
    client that has the same payload and has been lost.
    """
    session, claim_state = membership._session, membership._claim_state
    await group.join(session, claim_state)
    rejoiner = _Rejoiner(hand_out(membership))
    with session.mutex:
        alike = session.rejoiners.setdefault(rejoiner.key, [])
        replaced: _Rejoiner | None = next((one for one in alike if one.has_been_lost), None)
        alike.append(rejoiner)
    if replaced is not None:
        session.renewer.release_unused(replaced.stop())
    rejoiner.follow(claim_state)


async def leave(membership: MemberLeaseBase) -> None:
    """Leave the group for good. Raises `LeaseLost` if the member is out of it at the moment."""
    if isinstance(rejoiner := membership._claim_state.observer, _Rejoiner):
        rejoiner.stop()
    await membership._session.release(membership._claim_state)


async def wait_lost(membership: MemberLeaseBase, timeout_s: float | None) -> bool:
    """Wait as for any lease. A loss that no call has reported yet counts, also if the member is back by now."""
    claim_state = membership._claim_state
    rejoiner = claim_state.observer
    assert isinstance(rejoiner, _Rejoiner)
    is_lost = rejoiner.has_unreported_loss or await lease.wait_lost(membership._session, claim_state, timeout_s)
    if is_lost:
        rejoiner.has_unreported_loss = False
    return is_lost


class _Rejoiner(ClaimObserver):
    """Observes the claims of one membership, and makes a new one whenever the last is lost."""

    def __init__(self, membership: MemberLeaseBase) -> None:
        self._membership = membership
        self._session = membership._session
        self._first = first = membership._claim_state
        self.key = first.turnstile.address, first.claim.payload
        self._followed: ClaimState | None = None
        self._is_stopped = False
        self.has_unreported_loss = False

    @property
    def has_been_lost(self) -> bool:
        return bool(self._first.ended) or self._first.is_over(self._session.runtime.now())

    def stop(self) -> ClaimState:
        """Make no more claims, and return the last."""
        rejoiners = self._session.rejoiners
        with self._session.mutex:
            if not self._is_stopped:
                self._is_stopped = True
                rejoiners[self.key].remove(self)
                if not rejoiners[self.key]:
                    del rejoiners[self.key]
            return self._membership._claim_state

    def follow(self, claim_state: ClaimState) -> None:
        self._followed = claim_state
        claim_state.observer = self
        if claim_state.ended:
            self.on_ended(claim_state)

    def on_ended(self, claim_state: ClaimState) -> None:
        with self._session.mutex:  # two threads may report the same end
            if self._followed is not claim_state:
                return
            self._followed = None
        if claim_state.ended == "lost" and self._is_wanted:
            self.has_unreported_loss = True
            self._session.runtime.spawn(self._rejoin(claim_state), "holdfast-rejoin")
        else:
            self.stop()

    @property
    def _is_wanted(self) -> bool:
        return not self._is_stopped and not self._session.renewer.closing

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
                if not self._is_stopped:
                    self.follow(claim_state)
                    self._membership._rejoined(claim_state)
                    log.info("joined %s again (token %d)", address, claim_state.token)
                    return
            with contextlib.suppress(LeaseLost):
                await session.release(claim_state)
