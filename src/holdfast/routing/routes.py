"""Decides which node gets each try of a router's calls, and learns from the outcomes. No I/O."""

# pyright: reportPrivateUsage=false

from __future__ import annotations

import threading
from collections.abc import Callable

from ..hooks.route_event import RouteEvents
from ..placement.hashing import Key
from ..placement.view import PlacementView
from .breakers import LEAST_REST_S, Breaker, Breakers

FIRST_RETRIES, MOST_RETRIES = 100.0, 1000.0
"""The budget of a new router, and the most that it saves. All calls that wait for a stopped node need a retry."""

TRIAL_S = 30.0
"""After how long a trial that has not ended lets another begin."""

MOST_STRETCH = 10.0
"""A slow failure stretches the rest by up to this factor, since the trial may keep a caller waiting as long."""

INTERRUPTED = Exception()


class Route(Breaker):
    """A node's breaker and its tries under way. ``era`` rises when it opens or closes, which outdates those tries."""

    __slots__ = ("era", "load")

    def __init__(self) -> None:
        super().__init__()
        self.era = self.load = 0


Try = tuple[str, Route, int, float, bool]
"""One use of ``send``: the node, its route, that route's era, the time, and whether it is a trial."""


class Routes(Breakers[Route]):
    """The state of a router. Any thread may use it. Each try that it returns must be passed to `end`."""

    _saved_retries, _most_retries = FIRST_RETRIES, MOST_RETRIES

    def __init__(
        self,
        placement: PlacementView,
        events: RouteEvents,
        now: Callable[[], float],
        random: Callable[[], float],
        max_avoided: float,
        retry_share: float,
        max_load: float | None,
    ) -> None:
        super().__init__(Route, now, random, max_avoided)
        self._placement, self._events, self._retry_share, self._max_load = placement, events, retry_share, max_load
        self._avoided = frozenset[str]()
        self.forget_tries()
        self._follow()

    def forget_tries(self) -> None:
        """Forget what other threads are doing, as a forked child must."""
        self._mutex, self._load = threading.RLock(), 0
        for route in self._all.values():
            route.load = 0
            if route.is_on_trial:
                route.try_again_at, route.is_on_trial = 0.0, False

    def first(self, key: Key) -> Try:
        """Begin a call. Only its first try can be a trial, so that it waits for one at most."""
        node = self._placement.get_node(key)
        with self._mutex:
            self.count_request()
            route = self._all.get(node)
            is_plain = self._placement._table is self._table and self._max_load is None
            if is_plain and route is not None and not route.openings:
                route.load += 1
                self._load += 1
                return node, route, route.era, self.now(), False
            found = self._choose(key, [])
        self._events.deliver()
        if found is None:
            raise self._placement._refuse_empty()
        return found

    def next(self, key: Key, tried: list[str], kind: str, *, is_free: bool) -> Try | None:
        """Begin a retry or a hedge. Return None if no node or no budget is left."""
        found = None
        with self._mutex:
            self._update()
            if self._all.keys() - tried:
                if is_free or self.may_retry():
                    found = self._choose(key, tried)
                else:
                    self._events.add("throttled", tried[-1], "the retry budget is spent")
            if found is not None:
                self._events.add(kind, found[0], f"after {tried[-1]}")
        self._events.deliver()
        return found

    def end(self, ended: Try, error: Exception | None = None, tolerated: int = 1) -> None:
        """End a try that the node has answered, or failed with ``error``, or that was `INTERRUPTED`."""
        node, route, era, began, is_trial = ended
        with self._mutex:
            route.load -= 1
            self._load -= 1
            if error is None and not route.failures:
                return
            has_failed = error is not None and error is not INTERRUPTED
            if has_failed:
                self._events.add("failed", node, _why(error))
            if era == route.era and self._all.get(node) is route:
                if error is None:
                    route.era += bool(route.openings)
                    route.try_again_at = 0.0
                    self._close(node, route)
                elif has_failed:
                    stretch = min(MOST_STRETCH, max(1.0, (self.now() - began) / LEAST_REST_S))
                    route.era += self._count_failure(node, 1 if route.openings else tolerated, error, stretch)
                elif is_trial:
                    route.try_again_at, route.is_on_trial = self.now(), False
                self._settle()
        self._events.deliver()

    def avoided(self) -> dict[str, str]:
        with self._mutex:
            self._update()
            reasons = {node: _why(self._all[node].error) for node in sorted(self._avoided)}
        self._events.deliver()
        return reasons

    def _choose(self, key: Key, tried: list[str]) -> Try | None:
        self._update()
        if not self._all:
            return None
        placement, table, now = self._placement, self._table, self.now()
        full = resting = chosen = None
        is_trial = False
        for node in placement._preference(table, placement._order_of(table, key), frozenset(tried)):
            route = self._all[node]
            if node in self._avoided:
                if not tried and now >= route.try_again_at:
                    route.try_again_at, route.is_on_trial = now + TRIAL_S, True
                    chosen, is_trial = node, True
                    break
                resting = resting or node
            elif self._max_load and route.load >= (
                self._max_load * (self._load + 1) * table.state.nodes[node].weight / self._weight
            ):
                full = full or node
            else:
                chosen = node
                break
        if chosen and full:
            self._events.add("spilled", full, f"to {chosen}")
        if (chosen := chosen or full or resting) is None:
            return None
        route = self._all[chosen]
        route.load += 1
        self._load += 1
        return chosen, route, route.era, now, is_trial

    def _update(self) -> None:
        if self._placement._table is not self._table:
            self._follow()

    def _follow(self) -> None:
        self._table = self._placement._table
        self.update(self._table.state.nodes)
        self._settle()

    def _settle(self) -> None:
        before = self._avoided
        self._avoided = self._avoidable((route.try_again_at, node) for node, route in self._down.items())
        self._weight = sum(one.weight for node, one in self._table.state.nodes.items() if node not in self._avoided)
        for node in sorted(before - self._avoided):
            why = "too many nodes fail" if node in self._down else "it answers" if node in self._all else "it is gone"
            self._events.add("restored", node, why)
        for node in sorted(self._avoided - before):
            self._events.add("avoided", node, _why(self._all[node].error))


def _why(error: Exception | None) -> str:
    return f"{type(error).__name__}: {error}"
