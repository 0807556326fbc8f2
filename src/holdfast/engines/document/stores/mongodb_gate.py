"""Holds calls back while MongoDB hangs.

PyMongo closes a connection whose call has timed out, and the next call opens another. A server that still greets its
clients, but finishes no write, would get a new connection from every thread at every retry.
"""

from __future__ import annotations

import threading

from ...._util.clock import monotonic
from ....errors import Unavailable

PROBE_EVERY_S = 0.5
"""How often one call is let through to find out whether the server answers again."""

LEAST_PROBE_S = 0.5
"""The time that a call must have left to be sent as a probe. One that has not waited may have less."""


class CallGate:
    """Lets all calls through, except between one that has timed out and the next that is answered."""

    def __init__(self) -> None:
        self._is_hung = False
        self._probe_at = 0.0
        self._changed = threading.Condition()

    def wait(self, timeout_s: float) -> float:
        """Wait until a call may be sent, and return the time that it has left. Raises `Unavailable` if none is."""
        if not self._is_hung:
            return timeout_s
        until = monotonic() + timeout_s
        has_waited = False
        with self._changed:
            while (now := monotonic()) < until:
                if not self._is_hung:
                    return until - now
                # A probe with a scrap of time fails on a healthy server too, and PyMongo closes its connection.
                # Retries in step with the probes would then keep the gate shut for ever.
                may_probe = not has_waited or until - now >= LEAST_PROBE_S
                if may_probe and now >= self._probe_at:
                    self._probe_at = now + PROBE_EVERY_S
                    return until - now
                wake_at = min(until, self._probe_at) if may_probe else until
                self._changed.wait(wake_at - now)
                has_waited = True
        raise Unavailable("MongoDB has not answered the previous requests in time, so this one was not sent")

    def timed_out(self) -> None:
        self._is_hung = True

    def answered(self) -> None:
        if self._is_hung:
            with self._changed:
                self._is_hung = False
                self._changed.notify_all()
