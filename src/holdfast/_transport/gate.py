"""Limits the connections that a process opens to a server that has stopped answering.

The kernel accepts connections for a hung server, and each request that times out closes its connection. So the retries
of many threads would fill the server's backlog within seconds, and it would have to work that off when it wakes.

A signal handler may connect at any point, so there is no mutex. A race only lets one more attempt through.
"""

import math
import time

from .._util.clock import monotonic
from ..errors import Unavailable
from .names import LookUpTimeoutError

FREE_ATTEMPTS = 8
"""How many attempts to connect to a silent server need not wait. So a single dead connection delays nobody."""

ATTEMPT_EVERY_S = 0.5
"""The time between two attempts, after the free ones."""

LEAST_ATTEMPT_S = 0.5
"""The time that an attempt must have left. One that has not waited may have less."""

LOOK_EVERY_S = 0.05
"""How often a thread that waits for its turn looks whether the server has answered another."""


class Gate:
    """Lets all attempts through, except between one that has timed out and the next that is answered.

    Then ``free_attempts`` need not wait. ``refusal`` is the message for one that gets no turn.
    """

    def __init__(self, refusal: str, free_attempts: int = 1) -> None:
        self.is_shut = False
        self._refusal = refusal
        self._free_attempts = free_attempts
        self._attempt_at = -math.inf
        self._last_timeout_s = math.inf  # of the attempt that had the last turn

    def timed_out(self) -> None:
        self.is_shut = True

    def answered(self) -> None:
        self.is_shut = False
        self._attempt_at = -math.inf

    def failed(self, error: BaseException | None) -> None:
        """Note a socket's error. A refusal is an answer, and a slow look-up is no fault of the server."""
        if isinstance(error, TimeoutError) and not isinstance(error, LookUpTimeoutError):
            self.timed_out()
        else:
            self.answered()

    def wait(self, timeout_s: float) -> float:
        """Wait until an attempt may be made, and return what is left of ``timeout_s``. Raises `Unavailable`."""
        until = monotonic() + timeout_s
        left_s = timeout_s
        # An attempt with little time left would fail on a server that is well again. Retries in step with the turns
        # would then keep the gate shut for ever.
        least_s = max(timeout_s / 2, min(timeout_s, LEAST_ATTEMPT_S))
        while self.is_shut:
            now = monotonic()
            # A slow server fails all hasty attempts. If those took every turn, a renewal would get none, although it
            # could succeed. So a more patient attempt takes the next turn early.
            early_s = ATTEMPT_EVERY_S if timeout_s > 2 * self._last_timeout_s else 0.0
            if now >= self._attempt_at - early_s and left_s >= least_s:
                self._last_timeout_s = timeout_s
                earliest = now - (self._free_attempts - 1) * ATTEMPT_EVERY_S
                self._attempt_at = max(self._attempt_at, earliest) + ATTEMPT_EVERY_S
                break
            time.sleep(min(LOOK_EVERY_S, left_s))
            if (left_s := until - monotonic()) <= 0:
                raise Unavailable(self._refusal)
        return left_s


def connection_gate(server: str) -> Gate:
    """Return a gate for new connections. ``server`` is a name for messages."""
    return Gate(f"no connection to {server}: it has not answered since a request timed out", FREE_ATTEMPTS)
