"""What a client knows about one of its claims. No I/O."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable
from typing import Any, Literal, Protocol

from ..hooks.event import LeaseLife
from ..model import NEVER_S, Claim, ClaimStatus, State, Turnstile
from ..runtime import Mailbox

DRIFT_SHARE = 0.01
DRIFT_FLOOR_S = 0.002
"""The clocks of client and server may differ. So a client relies on a lease for 1 % and 2 ms less than its length, but
always for at least four fifths of it."""


@functools.lru_cache
def trusted_s(ttl_s: float) -> float:
    """Return for how many seconds a client may rely on a lease of ``ttl_s`` seconds."""
    # This is a little less than `ttl_s`, because the clocks of client and server may run at different speeds.
    return ttl_s - min(ttl_s * DRIFT_SHARE + DRIFT_FLOOR_S, ttl_s / 5)


UnderWay = Literal["", "renewal", "release"]


class ClaimObserver(Protocol):
    """An observer of a lease that this client holds. It is told when other clients start to wait for the lock, and
    decides when this client gives the lock up.
    """

    # Any thread may call its methods.

    def on_wanted(self, claim_state: ClaimState) -> None:
        """Handle the notification that another client is waiting for the lock that this client holds."""

    def may_release(self, claim_state: ClaimState) -> bool:
        """Return whether this client should now release a lock that other clients are waiting for. ``claim_state`` is
        the state of its lease on that lock.
        """
        ...

    def on_ended(self, claim_state: ClaimState) -> None:
        """Handle the end of the observed lease ``claim_state``, which was released or lost."""


class ClaimState:
    """What a client knows about its own entry in the queue of a lock."""

    # Times are in seconds on the client's clock.

    __slots__ = (
        "__weakref__",
        "admitted",
        "check_at",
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
        # Whether the lock was granted. The waiting thread or task sets this itself when it finds out.
        self.admitted = False
        self.wanted = False  # other clients are waiting for the lock that this client holds
        self.unknown = False  # a request about this lock got no reply, so the server may or may not have executed it
        self.renewing = False  # whether a request to renew this lease may be in flight
        self.unsure = False  # the last renewal failed
        self.ends_when_unsure = False  # whether a failed renewal ends the lease before its deadline
        self.ended = ""  # How the lease ended: "released", "lost", "given up" or "detached". It is empty until then.
        self.why = ""
        # This is when the lock request was first sent to the server. It is None whenever the server has no such
        # request, so that nothing needs to be released.
        self.first_sent: float | None = None
        # This is when the lease expires. It is infinity (`NEVER_S`) until the server has confirmed the lease.
        self.deadline = NEVER_S
        # If a helper process also renews this lease, this function returns the expiry time that
        # its renewals have reached.
        self.helper_deadline: Callable[[], float] | None = None
        self.due = NEVER_S
        # While the client waits for the lock, this is when it next asks the engine whether it has been granted.
        self.check_at = NEVER_S
        self.hold_until = NEVER_S
        # If the client keeps this lease for reuse, this is when it next checks whether to release it.
        self.release_at = NEVER_S
        self.scheduled_at = NEVER_S
        self.under_way: UnderWay = ""
        self.observer: ClaimObserver | None = None
        self.openings = 0
        self.handle: weakref.ref[Any] | None = None  # the user's lease object
        self.life: LeaseLife | None = None
        self.on_lost: list[Callable[[], object]] = []
        self.end_mailboxes: list[Mailbox] = []

    def acknowledge(self, sent: float, status: ClaimStatus, renew_share: float = 1 / 3) -> None:
        """Record ``status``, the server's reply to a lock request or renewal that was sent at the time ``sent``.

        This updates the lease's deadline and schedules the next renewal.
        """
        # `sent` is the time at which the request was sent. The next renewal is due when the fraction `renew_share` of
        # the lease's TTL has passed.
        ttl_s = self.claim.ttl_s
        # Keep the known fencing token if the reply has none. That happens with a delayed reply from
        # before this client got the lock.
        if status.token:
            self.token = status.token
        self.deadline = sent + trusted_s(ttl_s)
        self.unsure = False
        waiting = status.state is State.WAITING
        self.due = sent + ttl_s * renew_share if self.renews or waiting else NEVER_S
        self.check_at = sent + max(status.check_in_s, 0.004) + 0.001 if waiting else NEVER_S

    def report(self, step: str, why: str = "") -> None:
        """Report an event of this lease, such as a failed renewal, to the user's hooks."""
        if self.life is not None:
            self.life.step(step, self.turnstile, self.claim, self.token, why)

    def is_over(self, now: float) -> bool:
        """Return whether the lease has expired."""
        if now < self.deadline:
            return False
        # If a helper process renews this client's leases, it may have extended the deadline in the meantime.
        if self.helper_deadline is not None:
            self.deadline = max(self.deadline, self.helper_deadline())
        return now >= self.deadline

    @property
    def needs_tombstone(self) -> bool:
        """Whether the server has to remember that this lease was released, in case a delayed request still arrives."""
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
