"""Circuit breakers and a retry budget, for the store's client. No I/O.

A node that fails rests: it gets no requests. Then one request tests it, and each failed trial doubles the rest. Only a
share of the nodes is avoided, and never all. If most seem to be down, the fault is more likely the client's own.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

FAILURES = 3
"""After how many late answers in a row a node rests."""

LEAST_REST_S, MOST_REST_S = 0.1, 3.0

RETRIES = 0.2
"""The retries or hedges that each request earns."""


class Breaker:
    """The failures of one node."""

    __slots__ = ("error", "failures", "is_on_trial", "openings", "try_again_at")

    def __init__(self) -> None:
        self.failures = self.openings = 0  # both in a row
        self.error: Exception | None = None
        self.try_again_at = 0.0
        self.is_on_trial = False


B = TypeVar("B", bound=Breaker)


class Breakers(Generic[B]):
    """A client's breakers, of which ``new`` makes one for each node, and its retry budget."""

    _saved_retries: float
    _most_retries: float

    def __init__(
        self, new: Callable[[], B], now: Callable[[], float], random: Callable[[], float], max_avoided: float
    ) -> None:
        self._new, self.now, self._random, self._max_avoided = new, now, random, max_avoided
        self._all: dict[str, B] = {}
        self._down: dict[str, B] = {}  # the open ones

    def update(self, names: Iterable[str]) -> None:
        """Set the nodes, and keep what is known of those that stay."""
        self._all = {name: self._all.get(name) or self._new() for name in names}
        self._down = {name: breaker for name, breaker in self._all.items() if breaker.openings}

    def count_request(self) -> None:
        """Credit the retry budget for a new request."""
        if self._saved_retries < self._most_retries:
            self._saved_retries += RETRIES

    def may_retry(self) -> bool:
        """Take one retry from the budget. Return False if there is none."""
        if self._saved_retries < 1:
            return False
        self._saved_retries -= 1
        return True

    def _count_failure(self, name: str, tolerated: int, error: Exception | None) -> bool:
        """Return whether the node begins a rest, as it does after ``tolerated`` failures in a row."""
        breaker = self._all.get(name)
        if breaker is None:
            return False
        breaker.failures += 1
        breaker.error = error or breaker.error
        now = self.now()
        if breaker.failures < tolerated or (not breaker.is_on_trial and now < breaker.try_again_at):
            return False
        rest_s = min(MOST_REST_S, LEAST_REST_S * 2.0 ** min(breaker.openings, 10)) * (0.5 + self._random() / 2)
        breaker.openings += 1
        breaker.try_again_at, breaker.is_on_trial = now + rest_s, False
        self._down[name] = breaker
        return True

    def _close(self, name: str, breaker: B) -> None:
        breaker.failures = breaker.openings = 0
        breaker.is_on_trial, breaker.error = False, None
        self._down.pop(name, None)

    def _avoidable(self, resting: Iterable[tuple[float, str]]) -> frozenset[str]:
        """Return as many nodes as may be avoided, of those whose rests end last."""
        size = len(self._all)
        most = min(size - 1, math.floor(size * self._max_avoided))
        return frozenset(name for _, name in sorted(resting, reverse=True)[: max(0, most)])
