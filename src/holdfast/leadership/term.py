"""Tracks one term during which a `holdfast lead` process is the elected leader.

It works out how much longer the user's command may run. It also publishes the leader's status, such as "running",
for other processes to read.
"""

from __future__ import annotations

import contextlib
import threading

from ..core.hand_over import HandOverRequest
from ..errors import HoldfastError
from ..processes.child import Limits
from ..sync import Leadership, Lease
from .policy import RestartPolicy
from .signals import SignalHandler

LOOK_S = 0.25
"""The interval, in seconds, at which a leader checks that its lease is still valid. If a tenth of the lease's TTL is
shorter, that is used instead.
"""

CLOSING_S = 1.0
"""A timeout in seconds. Before a leader resigns, it waits at most this long for its background thread to finish
publishing a status update.
"""


class LeadershipTerm:
    """One period during which this process is the elected leader.

    The process supervises a program that may run only on the leader. This object tracks how much
    longer that program may run.
    """

    def __init__(self, leadership: Leadership, policy: RestartPolicy, signals: SignalHandler, ttl_s: float) -> None:
        self.look_s = min(LOOK_S, ttl_s / 10)
        self.limits = Limits(leadership, policy.grace_s, is_late_allowed=False)
        self.request: HandOverRequest | None = None
        """The request that this process hand over the leadership to another machine, or None if nobody has asked."""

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
    def token(self) -> int:
        return self._leadership.token

    @property
    def is_lost(self) -> bool:
        return not self._leadership.is_leader

    @property
    def silent(self) -> str:
        """The name of the election's previous leader, if that leader died without resigning. In all
        other cases, an empty string.
        """
        before = self._leadership.predecessor
        return "" if before is None or before.resigned else before.owner

    def why_not(self) -> str:
        """Return the reason why this leader must not run the user's command now, such as "lost the lease". Return an
        empty string if the command may run.
        """
        if self._signals.stopping:
            return self._signals.stopping
        if self.request is not None:
            return f"{self.request.owner} asks to hand over"
        state, left_s = self._leadership.state, self._leadership.remaining_s
        if not left_s:
            return "lost the lease"
        if state == "UNSURE" and (
            self._policy.on_unsure == "stop" or left_s <= self._policy.grace_s + self.limits.margin_s + self.look_s
        ):
            return "unsure of the lease"
        return ""

    def note(self, state: str, step: str, *, serves: bool = False) -> None:
        """Publish the leader's ``state``, such as "running", for other processes to see.

        While the leader is starting up, also add the progress message ``step`` to its log. Pass ``serves=True`` when
        startup is complete. Later calls then ignore ``step``.
        """
        self._leadership.note("" if self._serves else step, state=state)
        self._serves = self._serves or serves
        self._noted.set()

    def resign(self, *, silently: bool) -> None:
        """Give up the leadership, so that the next leader is elected without waiting for the lease to expire.

        With ``silently=True``, the next leader believes that this one crashed. It may then wait a while,
        to let leftover work finish.
        """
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
