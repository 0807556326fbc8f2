"""One term of `holdfast lead` as the leader."""

import contextlib
import threading

from ...errors import HoldfastError
from ...sync import Leadership, Lease
from ..core_access import HandOverRequest
from ..processes.child import Limits
from .policy import RestartPolicy
from .signals import SignalHandler

LOOK_S = 0.25
"""The pause between two looks at the lease, unless a tenth of its TTL is shorter."""

CLOSING_S = 1.0
"""How long a leader that resigns waits for a write of its status."""


class LeadershipTerm:
    """One term as the leader: it says whether the command may run, and publishes the leader's status."""

    def __init__(self, leadership: Leadership, policy: RestartPolicy, signals: SignalHandler, ttl_s: float) -> None:
        self.token = leadership.token
        self.look_s = min(LOOK_S, ttl_s / 10)
        self.limits = Limits(leadership, policy.grace_s, is_late_allowed=False, stops_children=policy.stops_children)
        self.request: HandOverRequest | None = None

        self._leadership = leadership
        self._policy = policy
        self._signals = signals
        self._serves = False
        self._noted = threading.Event()
        self._closing = False
        # A separate thread publishes the leader's status, because that write blocks if the engine does not answer.
        self._writer = threading.Thread(target=self._write, name="holdfast-lead-record", daemon=True)
        self._writer.start()
        leadership.on_lost(signals.wake)
        if leadership.can_hand_over:
            leadership.on_hand_over(self._on_request)

    def _on_request(self, request: HandOverRequest) -> None:
        self.request = request
        self.note("handing over", "")
        self._signals.wake()

    @property
    def is_lost(self) -> bool:
        return not self._leadership.is_leader

    @property
    def crashed_predecessor(self) -> str:
        """The previous leader if it died without resigning, or else ""."""
        before = self._leadership.predecessor
        return "" if before is None or before.resigned else before.owner

    def why_stop(self) -> str:
        """Return why the command must not run now, or "" if it may."""
        if self._signals.stopping:
            return self._signals.stopping
        if self.request is not None:
            return f"{self.request.owner} asks to hand over"
        if self.limits.is_evicted:
            return "evicted"
        state = self._leadership.state
        left_s = self._leadership.remaining_s
        if not left_s:
            return "lost the lease"
        if state == "UNSURE" and (self._policy.on_unsure == "stop" or left_s <= self._needed_to_stop_s):
            return "unsure of the lease"
        return ""

    @property
    def _needed_to_stop_s(self) -> float:
        """How much of the lease must be left when the command gets SIGTERM in an outage."""
        if self._policy.keeps_full_grace:
            return self._policy.grace_s + self.limits.margin_s + self.look_s
        # The supervisor stops the command at this very time, so nothing is set aside for a late look.
        return self.limits.outage_grace_s + self.limits.margin_s

    def note(self, state: str, step: str, *, serves: bool = False) -> None:
        """Publish the leader's ``state``. Until a call with ``serves``, also add ``step`` to the log of its start."""
        self._leadership.note("" if self._serves else step, state=state)
        self._serves = self._serves or serves
        self._noted.set()

    def resign(self, *, silently: bool) -> None:
        """Give up the leadership. With ``silently``, the next leader believes that this one crashed, and holds off."""
        self._closing = True
        self._noted.set()
        self._writer.join(CLOSING_S)
        with contextlib.suppress(HoldfastError):
            if silently:
                Lease.release(self._leadership)
            else:
                self._leadership.resign()

    def _write(self) -> None:
        while self._noted.wait() and not self._closing:
            self._noted.clear()
            with contextlib.suppress(HoldfastError):
                self._leadership.update()
