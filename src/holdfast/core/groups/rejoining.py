"""Keeps a live process in its group: a membership whose lease is lost joins again, until it is released."""

# pyright: reportPrivateUsage=false

from contextvars import copy_context
from typing import override

from ..._util.contexts import in_context
from ..._util.messages import get_logger
from ...errors import HoldfastError
from ..claim_state import ClaimState
from ..listeners import ClaimObserver
from ..locks import lease
from ..locks.lease import LeaseBase, hand_out
from ..renewal.releases import pause_s
from ..session import Session
from . import group
from .watch import LOOK_S

log = get_logger("holdfast.group")


class MemberLeaseBase(LeaseBase):
    """A membership in a group. It shows the lease of its latest claim, and is LOST until a new one is admitted."""

    __slots__ = ()

    def _rejoined(self, claim_state: ClaimState) -> None:
        claim_state.users = self._claim_state.users
        self._claim_state = claim_state

    @override
    def _let_go(self) -> bool:
        rejoiner = self._claim_state.observer
        if super()._let_go():
            return True
        # The claim is kept for a thread, and this object now has the state of a released lease.
        assert isinstance(rejoiner, _Rejoiner)
        rejoiner.stop()
        rejoiner.has_left = True
        self._claim_state.observer = rejoiner  # `drain` and `wait_lost` look for it there
        return False


class Rejoiners:
    """What keeps one client's members in their groups, by the group's address and the member's payload."""

    def __init__(self, _: Session) -> None:
        self.by_key: dict[tuple[str, bytes], list[_Rejoiner]] = {}


async def join(membership: MemberLeaseBase) -> None:
    """Join the group, and stay in it from now on.

    A program may answer the loss of a membership by joining again itself. So the new membership replaces one of this
    client that has the same payload and has been lost.
    """
    session = membership._session
    claim_state = membership._claim_state
    await group.join(session, claim_state)
    rejoiner = _Rejoiner(hand_out(membership))
    with session.mutex:
        alike = session.parts[Rejoiners].by_key.setdefault(rejoiner.key, [])
        replaced = next((other for other in alike if other.has_been_lost), None)
        alike.append(rejoiner)
    if replaced is not None:
        session.registry.release_unused(replaced.stop())
    rejoiner.follow(claim_state)


async def leave(membership: MemberLeaseBase) -> None:
    """Leave the group for good. Raises `LeaseLost` if the member is out of it at the moment."""
    session = membership._session
    notices = list[ClaimState]()
    if isinstance(rejoiner := membership._claim_state.observer, _Rejoiner):
        rejoiner.stop()
        rejoiner.has_left = True
        notices = rejoiner.notices
    try:
        await session.release(membership._claim_state)
    finally:
        for notice in notices:
            session.registry.release_unused(notice)


async def drain(membership: MemberLeaseBase, wait_s: float | None) -> None:
    """Take a member out of all rings, and wait for them to notice.

    A payload cannot change, so this enters a *notice*: a claim of weight 1, which is no member, with the member's id as
    its payload. The notice and the membership end together, and neither joins again.
    """
    group.check_seconds("wait_s", wait_s)
    session = membership._session
    rejoiner = membership._claim_state.observer
    assert isinstance(rejoiner, _Rejoiner)
    member = rejoiner.stop()
    if rejoiner.has_left:
        return
    claim = member.claim
    if not rejoiner.notices:
        notice = session.new_claim_state(member.turnstile, 1, claim.ttl_s, payload=claim.id.encode(), heeds_delay=False)
        await group.join(session, notice)
        rejoiner.notices.append(notice)
        notice.observer = rejoiner
        # The notice may have ended, or `leave` may have run, before the two lines above. Neither has seen the other.
        if notice.ended or rejoiner.has_left:
            for ended in (member, notice):
                session.registry.release_unused(ended)
    await session.runtime.sleep(min(claim.ttl_s / 3, LOOK_S) if wait_s is None else wait_s)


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
        self._first = membership._claim_state
        self.key = self._first.turnstile.address, self._first.claim.payload
        self._context = copy_context()  # that of the code which has joined; it owns the later claims too
        self._followed: ClaimState | None = None
        self._is_stopped = False
        self.has_unreported_loss = False
        self.has_left = False
        self.notices: list[ClaimState] = []

    @property
    def has_been_lost(self) -> bool:
        return bool(self._first.ended) or self._first.is_over(self._session.runtime.now())

    def stop(self) -> ClaimState:
        """Make no more claims, and return the last."""
        rejoiners = self._session.parts[Rejoiners].by_key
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
        if claim_state.ended:  # before it had an observer
            self.on_ended(claim_state)

    @override
    def on_ended(self, claim_state: ClaimState) -> None:
        if claim_state in self.notices and claim_state.ended == "lost":
            self._session.registry.release_unused(self._membership._claim_state)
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
        return not self._is_stopped and not self._session.lifecycle.closing

    async def _rejoin(self, lost: ClaimState) -> None:
        session = self._session
        address = lost.turnstile.address
        has_warned = False
        while self._is_wanted:
            claim = lost.claim
            claim_state = in_context(
                self._context, group.new_member, session, lost.turnstile, claim.payload, claim.ttl_s
            )
            try:
                await group.join(session, claim_state)
            except HoldfastError as error:
                if self._is_wanted and not has_warned:
                    warning = "cannot join %s again yet, and will keep trying: %s"
                    in_context(self._context, log.warning, warning, address, error)
                    has_warned = True
                await session.runtime.sleep(pause_s(session.runtime, lost))
                continue
            # Under the mutex, `stop` comes either before this, and the new claim is released below, or after it,
            # and returns the new claim to a caller that releases it.
            with session.mutex:
                if not self._is_stopped:
                    self.follow(claim_state)
                    self._membership._rejoined(claim_state)
                    in_context(self._context, log.info, "joined %s again (token %d)", address, claim_state.token)
                    return
            await session.release_quietly(claim_state)
