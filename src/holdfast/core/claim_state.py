"""`ClaimState`, from waiting in the queue to the end of the lease. No I/O."""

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
"""The fixed part of the margin for the drift of clocks. With `DRIFT_SHARE`, it is at most a fifth of the TTL."""


@functools.lru_cache
def trusted_s(ttl_s: float) -> float:
    """Return how long a client may rely on a lease: a little less than ``ttl_s``, since clocks drift."""
    return ttl_s - min(ttl_s * DRIFT_SHARE + DRIFT_FLOOR_S, ttl_s / 5)


def confirms(status: ClaimStatus, token: int) -> bool:
    """Return whether a reply says that the claim with this token is admitted."""
    return status.state is State.ADMITTED and status.token == token


UnderWay = Literal["", "renewal", "release"]


class ClaimObserver(Protocol):
    """Callbacks for the events of a lease. Any thread may call them."""

    def on_wanted(self, claim_state: ClaimState) -> None:
        """Learn that another client waits."""
        return

    def may_release(self, claim_state: ClaimState) -> bool:
        """Return whether the renewer may now release a lease that was kept for reuse."""
        return False

    def on_ended(self, claim_state: ClaimState) -> None:
        """Learn that the lease was released or lost."""


class ClaimState:
    """All that the client knows about one of its claims. Times are in seconds on the client's clock."""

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
        "extenders",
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
        "waited",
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
        # Whether the thread or task that made the claim has learned that it is admitted.
        self.admitted = False
        self.admitted_at = NEVER_S  # when it learned that
        self.waited = False
        self.wanted = False  # others wait for this lease
        self.unknown = False  # a request about this claim got no reply
        self.renewing = False  # a renewal may be in flight
        self.unsure = False  # the last renewal failed
        self.ends_when_unsure = False  # whether a failed renewal ends the lease before its deadline
        # Empty, or how the claim ended: "released", "lost", "given up" (while waiting) or "detached".
        self.ended = ""
        self.why = ""
        # When the claim was first sent. None whenever the engine does not have it, so that nothing has to be released.
        self.first_sent: float | None = None
        # When the lease expires. Before the first reply, there is none that could.
        self.deadline = NEVER_S
        # Returns the deadline after the second renewer's renewals, if there is one.
        self.helper_deadline: Callable[[], float] | None = None
        self.due = NEVER_S
        # When a waiting claim next asks whether it is admitted.
        self.check_at = NEVER_S
        self.check_signalled_at = -NEVER_S  # when the engine last told it to ask again
        self.hold_until = NEVER_S
        # When to next consider releasing a sticky lease that is only kept for reuse.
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
        # Who waits in `Lease.extend` for a renewal. It is None until the first such call.
        self.extenders: list[Mailbox] | None = None

    @property
    def is_renewed(self) -> bool:
        """Whether the lease is renewed until ``hold_until``. With ``renew=False`` it is only once it was extended."""
        return self.renews or self.extenders is not None

    def acknowledge(self, sent: float, status: ClaimStatus, renew_share: float = 1 / 3) -> None:
        """Take in the reply to a request that was ``sent`` at that time. The next renewal is due after
        ``renew_share``.
        """
        ttl_s = self.claim.ttl_s
        # A late WAITING has no token, and must not erase it.
        if status.token:
            self.token = status.token
        self.deadline = sent + trusted_s(ttl_s)
        self.unsure = False
        if waiting := status.state is State.WAITING:
            self.waited = True
        self.due = sent + ttl_s * renew_share if self.renews or waiting or self.is_renewed else NEVER_S
        self.check_at = sent + max(status.check_in_s, 0.004) + 0.001 if waiting else NEVER_S

    def report(self, step: str, why: str = "") -> None:
        """Report an event, such as "renewed" or "lost", to the hooks."""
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
        """Whether an enter or a renewal may still be in flight, and could bring the claim back after its release."""
        return self.unknown or self.renewing

    @property
    def wake_at(self) -> float:
        """The time at which this lease has to be renewed or released next."""
        if self.under_way:
            return min(self.deadline, self.hold_until, self.release_at)
        return min(self.due, self.check_at, self.deadline, self.hold_until, self.release_at)

    def is_due(self, now: float) -> bool:
        return not self.under_way and (self.due <= now + self.early_s or self.check_at <= now)

    @property
    def early_s(self) -> float:
        """How much earlier than due the lease may be renewed."""
        return self.claim.ttl_s / 12
