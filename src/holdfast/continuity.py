"""What a client knows about whether its engine still has every claim that it has confirmed. No I/O.

A server that has forgotten a holder admits the next claim at once, while that holder still relies on its lease. So an
engine reports here what it learns about its servers, and the session believes no admission until the leases that may
have been lost have run out.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import NamedTuple

from ._util import clock
from .model import Turnstile

Covers = Callable[[Turnstile], bool]
"""Says whether a turnstile is kept in one part of a deployment."""

DRIFT = 1.02
"""How much longer than a lease the wait is, since the clocks of the lost holder and of this client may drift apart."""


class _Loss(NamedTuple):
    at: float
    why: str
    covers: Covers | None


class Continuity:
    """The losses that one engine's links have noticed. Any thread may call any method.

    A link reports *before* it hands on a reply or a signal from the server in question.

    ``recovery_s`` is the URL's option of that name: the longest TTL that any client uses. If it is set, a server that
    this client sees for the first time counts as one that has forgotten what was before its start.
    """

    def __init__(self, now: Callable[[], float] = clock.now) -> None:
        self.recovery_s: float | None = None
        self.is_reached = False
        """Whether a server of the deployment has ever accepted this client. From then on, the address is not wrong."""
        self.signals_admit = True
        """If False, a waiter that is signalled its admission asks the engine, because only a reply can be confirmed."""
        self._now = now
        self._lives: dict[Hashable, Hashable] = {}
        self._losses: dict[tuple[Hashable, float], _Loss] = {}

    def saw(self, life: Hashable, age_s: float = 0.0, *, part: Hashable = None, covers: Covers | None = None) -> None:
        """Record the *life* of the server that decides: any value that changes whenever claims may have been lost.

        The life began at least ``age_s`` ago. A deployment with several primaries names each one's ``part``.
        """
        self.is_reached = True
        if part in self._lives:
            if self._lives[part] != life:
                self.lost("it was restarted, restored or replaced", age_s, part=part, covers=covers)
        elif self.recovery_s:
            self.lost("it has only just started", age_s, part=part, covers=covers)
        # Only now, or another thread's connection could take the life for a known one before the loss is recorded.
        self._lives[part] = life

    def lost(self, why: str, age_s: float = 0.0, *, part: Hashable = None, covers: Covers | None = None) -> None:
        """Record that claims may have been lost, at least ``age_s`` ago. ``why`` completes "because …"."""
        loss = _Loss(self._now() - age_s, why, covers)
        # Threads may report in any order. Each report has an entry of its own, so that none replaces a later one.
        self._losses[part, loss.at] = loss
        for key, other in list(self._losses.items()):
            if key[0] == part and other.at < loss.at:
                self._losses.pop(key, None)

    def doubt(self, turnstile: Turnstile, ttl_s: float) -> tuple[float, str]:
        """Return for how many more seconds a forgotten holder of ``turnstile`` may be at work, and the reason.

        Without ``recovery_s``, that holder is taken to have had the caller's own ``ttl_s``.
        """
        if not self._losses:
            return 0.0, ""
        length_s = DRIFT * (ttl_s if self.recovery_s is None else self.recovery_s)
        losses = [loss[:2] for loss in list(self._losses.values()) if loss.covers is None or loss.covers(turnstile)]
        at, why = max(losses, default=(-float("inf"), ""))
        return max(0.0, at + length_s - self._now()), why
