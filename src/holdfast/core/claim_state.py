"""Classes that track a client's request for a lock, from waiting in the queue to the end of
the lease. They do no I/O.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable
from typing import Any, Literal, Protocol

from .._runtime.interface import Mailbox
from .._util import forks
from ..hooks.event import LeaseLife
from ..model import NEVER_S, Claim, ClaimStatus, State, Turnstile

REFUTED = -NEVER_S
"""The deadline that the second renewer reports for a lease which the engine did not confirm."""

DRIFT_SHARE = 0.01
DRIFT_FLOOR_S = 0.002
"""The fixed part of a safety margin against clock drift between client and server, in seconds.

A client treats its lease as expired early, by 1% of the TTL (`DRIFT_SHARE`) plus these 2 ms. The margin is
capped at a fifth of the TTL.
"""


@functools.lru_cache
def trusted_s(ttl_s: float) -> float:
    """Return for how many seconds a client may rely on a lease of ``ttl_s`` seconds.

    This is a little less than ``ttl_s``, because the clocks of client and server may run at different speeds.
    """
    return ttl_s - min(ttl_s * DRIFT_SHARE + DRIFT_FLOOR_S, ttl_s / 5)


def confirms(status: ClaimStatus, token: int) -> bool:
    """Return whether a reply says that the claim with this token is admitted."""
    return status.state is State.ADMITTED and status.token == token


UnderWay = Literal["", "renewal", "release"]


class ClaimObserver(Protocol):
    """Callbacks for events on a lock that this client holds, for example when another client asks for
    the lock or the lease ends.
    """

    # Any thread may call the methods below.

    def on_wanted(self, claim_state: ClaimState) -> None:
        """Handle the notification that another client is waiting for the lock that this client holds."""
        return

    def may_release(self, claim_state: ClaimState) -> bool:
        """Return whether the client may now release this lock automatically. ``claim_state`` is the lock's lease.

        A client can go on holding a lock after use, so that the next acquisition is faster. Return False while a thread
        or task is still using the lock.
        """
        return False

    def on_ended(self, claim_state: ClaimState) -> None:
        """Called when the lease ``claim_state`` has been released or lost. Implement this method
        to clean up after the lease.
        """


class ClaimState:
    """What a client knows about its own entry in the queue of a lock."""

    # Times are in seconds on the client's clock.

    __slots__ = (
        "__weakref__",
        "admitted",
        "admitted_at",
        "check_at",
        "check_signalled_at",
        "claim",
        "deadline",
        "due",
        "end_mailboxes",
        "ended",
        "ends_when_unsure",
        "first_sent",
        "handle",
        "helper_deadline",
        "hold_until",
        "life",
        "mailbox",
        "max_hold_s",
        "observer",
        "on_lost",
        "openings",
        "release_at",
        "renewing",
        "renews",
        "scheduled_at",
        "ticket",
        "token",
        "turnstile",
        "under_way",
        "unknown",
        "unsure",
        "wanted",
        "why",
    )

    def __init__(
        self, turnstile: Turnstile, claim: Claim, mailbox: Mailbox, *, renews: bool, max_hold_s: float | None
    ) -> None:
        self.turnstile = turnstile
        self.claim = claim
        self.mailbox = mailbox
        self.renews = renews
        self.max_hold_s = max_hold_s
        self.token = 0
        # This becomes True once the thread or task that requested the lock learns that it was granted.
        self.admitted = False
        self.admitted_at = NEVER_S  # when it learned that
        self.wanted = False  # other clients are waiting for the lock that this client holds
        self.unknown = False  # a request about this lock got no reply, so the server may or may not have executed it
        self.renewing = False  # whether a request to renew this lease may be in flight
        self.unsure = False  # the last renewal failed
        self.ends_when_unsure = False  # whether a failed renewal ends the lease before its deadline
        # How the lease or the wait for it ended: "released", "lost", "given up" (stopped waiting) or "detached" (passed
        # to another process). It is empty until then.
        self.ended = ""
        self.why = ""
        # This is when the lock request was first sent to the server. It is None whenever the server has no such
        # request, so that nothing needs to be released.
        self.first_sent: float | None = None
        # The time at which the lease expires. Before the server's first reply there is no lease that could expire,
        # so this starts as infinity.
        self.deadline = NEVER_S
        # An optional helper process renews leases while this program is stalled. If it is in use, call this function to
        # get the lease's expiry time after the helper's renewals.
        self.helper_deadline: Callable[[], float] | None = None
        self.due = NEVER_S
        # The time at which a waiting client will next ask the server whether it has got the lock.
        self.check_at = NEVER_S
        self.check_signalled_at = -NEVER_S  # when the engine last told it to ask again
        self.hold_until = NEVER_S
        # When to next consider releasing a lock that the client is only keeping for reuse (sticky=True).
        self.release_at = NEVER_S
        self.scheduled_at = NEVER_S
        self.under_way: UnderWay = ""
        self.observer: ClaimObserver | None = None
        self.ticket: ClaimState | None = None  # an attached lease holds only as long as this claim
        self.openings = 0
        self.handle: weakref.ref[Any] | None = None  # the user's lease object
        self.life: LeaseLife | None = None
        self.on_lost: list[Callable[[], object]] = []
        self.end_mailboxes: list[Mailbox] = []

    def acknowledge(self, sent: float, status: ClaimStatus, renew_share: float = 1 / 3) -> None:
        """Update the lease's deadline after the server has answered a lock request or a renewal, and
        schedule the next renewal.

        ``sent`` is the time at which the request was sent, and ``status`` is the reply. The next renewal is due when
        the fraction ``renew_share`` of the lease's TTL has passed.
        """
        ttl_s = self.claim.ttl_s
        # A reply that says "still waiting" has no fencing token. Such a reply can arrive late, after the lock was
        # granted, and must not erase the token.
        if status.token:
            self.token = status.token
        self.deadline = sent + trusted_s(ttl_s)
        self.unsure = False
        waiting = status.state is State.WAITING
        self.due = sent + ttl_s * renew_share if self.renews or waiting else NEVER_S
        self.check_at = sent + max(status.check_in_s, 0.004) + 0.001 if waiting else NEVER_S

    def report(self, step: str, why: str = "") -> None:
        """Report an event of this lease to the user's monitoring hooks.

        ``step`` names the event, such as "renewed" or "lost". ``why`` is an optional reason, such as an error message.
        """
        if self.life is not None:
            self.life.step(step, self.turnstile, self.claim, self.token, why)

    def is_over(self, now: float) -> bool:
        """Return whether the lease has expired, was refuted to the second renewer, has outlived its ticket, or belongs
        to the parent of this process.
        """
        forks.check()
        if self.helper_deadline is not None:
            until = self.helper_deadline()
            if until == REFUTED:
                return True
            if now >= self.deadline:
                self.deadline = max(self.deadline, until)
        return now >= self.deadline or (self.ticket is not None and self.ticket.is_over(now))

    @property
    def needs_tombstone(self) -> bool:
        """Whether the server must keep a record of this lease's release.

        That is necessary if a request to acquire or renew the lease may still be in flight. Arriving after the release,
        that request could otherwise take the lock again.
        """
        return self.unknown or self.renewing

    @property
    def wake_at(self) -> float:
        """The time at which this lease has to be renewed or released next."""
        if self.under_way:
            return min(self.deadline, self.hold_until, self.release_at)
        return min(self.due, self.check_at, self.deadline, self.hold_until, self.release_at)

    def is_due(self, now: float) -> bool:
        """Return whether to renew this lease now."""
        return not self.under_way and (self.due <= now + self.early_s or self.check_at <= now)

    @property
    def early_s(self) -> float:
        """How many seconds ahead of schedule this lease may be renewed: one twelfth of its TTL."""
        return self.claim.ttl_s / 12
