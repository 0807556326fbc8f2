"""Tracks the health of a store's servers for one client, to decide which to ask first and how long to wait. No I/O.

Each server has a circuit breaker, a smoothed mean and deviation of its response times as in TCP, and a failure detector
for its answers to probes. A server that fails rests. Then one request tests it, and each failed trial doubles the rest.
Only a share of the servers is avoided, and never all: if most seem to be down, the fault is more likely the client's.
"""

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from ..._util.pauses import GrowingPause
from ...core.groups.failure_detector import THRESHOLD, FailureDetector
from ...errors import Misuse
from ..data.record import GRACE_MS

FAILURES = 3
"""After how many late answers in a row a node rests."""

LEAST_REST_S = 0.1
MOST_REST_S = 3.0

RETRIES = 0.2
"""The retries or hedges that each request earns."""

MOST_TRY_S = 0.1
"""The default of the store's ``try_s``: the longest wait for a node before a quicker one is asked as well."""

LEAST_TRY_S = 0.05
"""The shortest timeout of a request. Even a healthy server can be this slow when it is busy."""

OVERDUE = 2
"""After how many of its server's usual response times a reply is overdue."""

LEAST_CONNECT_S = 0.1
MOST_CONNECT_S = 0.25
"""The limits on the wait for a new connection."""

CONNECT_ROUND_TRIPS = 10
"""How many usual response times a new connection may take, with TLS and authentication."""

LEAST_HEDGE_S = 0.003
"""The least wait for a reply before another replica is asked as well."""

FIRST_S = 0.001
"""The response time that is assumed for a new server. It is low, so that reads try that server."""

FRESH_S = 1.0
"""For how long a response time ranks its server for reads. A slow one may have recovered since."""

MAX_RETRY_BUDGET = 50.0
"""The most retries that a client saves, and what it starts with."""

PROBE_S = 1.0
"""The approximate interval between probes."""


@dataclass(slots=True)
class NodeVitals:
    """What a client knows about the speed and the failures of one server."""

    failures: int = 0  # in a row
    openings: int = 0  # how often in a row the circuit breaker has opened, each time for a rest
    try_again_at: float = 0.0
    is_on_trial: bool = False
    mean_s: float = FIRST_S
    deviation_s: float = FIRST_S / 2
    answered_at: float = -math.inf
    alive_at: float = -math.inf  # when it last sent data that tells no response time
    is_slow: bool = False  # whether its latest request outlasted a try
    is_hinted: bool = False
    connect_error: str = ""  # the latest one since it has answered
    detector: FailureDetector = field(default_factory=lambda: FailureDetector(PROBE_S))
    probed_at: float | None = None
    suspect_at: float = math.inf
    aside_until: float = -math.inf
    empty_until: float = -math.inf
    avoid_until: float = -math.inf
    missed_at: float = -math.inf


class NodeHealth:
    """What a client knows about the speed and the failures of a store's servers."""

    def __init__(
        self,
        names: Iterable[str],
        *,
        now: Callable[[], float],
        random: Callable[[], float],
        max_ejected: float = 0.5,
        most_try_s: float = MOST_TRY_S,
    ) -> None:
        if not 0 <= max_ejected <= 1:
            raise Misuse(
                "max_ejected (the largest fraction of the nodes that may be avoided after failures) must be from "
                f"0 to 1, not {max_ejected!r}"
            )
        self.now = now
        self._random = random
        self._max_ejected = max_ejected
        self._all = {name: NodeVitals() for name in names}
        self._down: dict[str, NodeVitals] = {}  # those whose breaker is open
        self._most_try_s = most_try_s
        self._suspect_from = math.inf
        self._aside_until = -math.inf
        self.failing: set[str] = set()
        """The servers that are not `is_well`. Unlike `all_well`, this shows a single timeout."""
        self.refusing: frozenset[str] = frozenset()
        """The servers that refuse writes. Their answers to reads may be stale."""
        self.evicting: frozenset[str] = frozenset()
        """The servers of a cache that are `ProbeReply.is_evicting`. Probes keep this up to date."""
        self.barred: Mapping[str, Exception] = {}
        """The servers that must not count towards a quorum, each with the reason. Probes keep this up to date."""
        self.incarnations: Mapping[str, str] = {}
        """The id that each server had when its data was last intact. A server that loses its data gets a new one.

        Only a store with a fixed list of servers needs this: another client could create an empty store on wiped ones.
        """
        self.generations: dict[str, int] = {}
        """The generation that each server has last shown. A write without a read before it carries that."""
        self.ahead_ms: dict[str, int] = {}
        """How far each server's clock was ahead of the nodes' time at its last probe."""
        self._compared_ms: dict[str, int] = {}
        self._saved_retries = MAX_RETRY_BUDGET

    def update(self, names: Iterable[str]) -> None:
        """Set the nodes, and keep what is known of those that stay."""
        self._all = {name: self._all.get(name) or NodeVitals() for name in names}
        self._down = {name: vitals for name, vitals in self._all.items() if vitals.openings}
        self.failing.intersection_update(self._all)
        self.refusing = self.refusing.intersection(self._all)
        self._compared_ms = {}

    def count_request(self) -> None:
        """Credit the retry budget for a new request."""
        if self._saved_retries < MAX_RETRY_BUDGET:
            self._saved_retries += RETRIES

    def may_retry(self) -> bool:
        """Take one retry from the budget. Return False if there is none."""
        if self._saved_retries < 1:
            return False
        self._saved_retries -= 1
        return True

    def may_hedge(self, spares: Collection[str], *, has_failed: bool) -> bool:
        """Take a retry from the budget to ask one of ``spares`` as well. Return False if none is to be asked.

        A slow spare would hardly answer first, and would get slower. It is asked only if another server has failed.
        """
        are_all_slow = bool(spares) and all(map(self.is_slow, spares))
        return (has_failed or not are_all_slow) and self.may_retry()

    def answered(self, name: str, took_s: float) -> None:
        vitals = self._all.get(name)
        if vitals is None:
            return
        vitals.answered_at = self.now()
        vitals.is_slow = took_s > self._most_try_s
        error = took_s - vitals.mean_s
        vitals.mean_s += error / 8
        vitals.deviation_s += (abs(error) - vitals.deviation_s) / 4
        if vitals.failures:
            self.mark_alive(name)

    def mark_alive(self, name: str) -> None:
        """Record that a server has sent data, so that it no longer counts as failed."""
        vitals = self._all.get(name)
        if vitals is None:
            return
        vitals.alive_at = self.now()
        if vitals.failures:
            if vitals.openings:
                # It got no writes while it rested, so let it catch up.
                self.set_aside(name, 3 * PROBE_S)
            vitals.failures = 0
            self.failing.discard(name)
            vitals.openings = 0
            vitals.is_hinted = False
            vitals.connect_error = ""
            vitals.is_on_trial = False
            self._down.pop(name, None)

    def probe_answered(self, name: str) -> None:
        vitals = self._all.get(name)
        if vitals is None:
            return
        now = self.now()
        if vitals.probed_at is not None:
            # One outage must not teach the detector that long silences are normal.
            longest_s = vitals.detector.silence_s(THRESHOLD)
            vitals.detector.learn(min(now - vitals.probed_at, longest_s))
        vitals.probed_at = now
        vitals.suspect_at = now + vitals.detector.silence_s(THRESHOLD)
        self._suspect_from = min(other.suspect_at for other in self._all.values())

    def kept_waiting(self, name: str, sent_at: float, try_s: float) -> None:
        """Record that a request has outlasted a try. That is a failure only if the server answers no others either."""
        vitals = self._all.get(name)
        if vitals is None:
            return
        vitals.is_slow = True
        heard_at = self.heard_at(name)
        is_silent = self.now() >= heard_at + try_s
        if is_silent and self.now() >= max(sent_at, heard_at) + self.overdue_s(name):
            self.timed_out(name)

    def mark_slow(self, name: str) -> None:
        vitals = self._all.get(name)
        if vitals is not None:
            vitals.is_slow = True

    def is_slow(self, name: str) -> bool:
        vitals = self._all.get(name)
        return vitals is not None and vitals.is_slow

    def choose_spares(self, names: Collection[str], *, is_overdue: bool) -> list[str]:
        """Return those of ``names`` that may be asked because another server's reply is late.

        More requests make slow servers slower, so asking one takes an overdue reply, and a retry from the budget.
        """
        quick = [name for name in names if not self.is_slow(name)]
        if names and not quick and is_overdue and self.may_retry():
            return list(names)
        return quick

    def timed_out(self, name: str) -> None:
        self._count_failure(name, FAILURES)

    def failed(self, name: str, connect_error: str = "") -> None:
        """Record that the connection to a server broke, or could not be opened."""
        if connect_error and name in self._all:
            self._all[name].connect_error = connect_error
        self._count_failure(name, 1)

    def connect_error(self, name: str) -> str:
        """Return why a server that is not well could not be connected to, or "" if that has not failed."""
        vitals = self._all.get(name)
        return "" if vitals is None else vitals.connect_error

    def _count_failure(self, name: str, tolerated: int) -> None:
        """Count a failure. A rest begins after ``tolerated`` failures in a row."""
        vitals = self._all.get(name)
        if vitals is None:
            return
        vitals.failures += 1
        self.failing.add(name)
        now = self.now()
        if vitals.failures < tolerated or (not vitals.is_on_trial and now < vitals.try_again_at):
            return
        rest_s = GrowingPause(LEAST_REST_S, MOST_REST_S).jittered_s(vitals.openings, self._random())
        vitals.openings += 1
        vitals.try_again_at = now + rest_s
        vitals.is_on_trial = False
        self._down[name] = vitals

    def refused_write(self, name: str) -> None:
        self.missed_write(name)
        if name in self._all and name not in self.refusing:
            self.refusing |= {name}

    def missed_write(self, name: str) -> None:
        """Record that a server did not acknowledge a write."""
        vitals = self._all.get(name)
        if vitals is not None:
            vitals.missed_at = self.now()

    def is_first_hint(self, name: str) -> bool:
        """Return True once in each outage of the node ``name``."""
        vitals = self._all.get(name)
        if vitals is None or not vitals.openings or vitals.is_hinted:
            return False
        vitals.is_hinted = True
        return True

    def accepted_write(self, name: str) -> None:
        if name in self.refusing:
            self.refusing -= {name}

    def set_aside(self, name: str, for_s: float = FRESH_S, *, is_empty: bool = False) -> None:
        """Have reads prefer other servers for a while. One that ``is_empty`` comes after those that are only behind."""
        vitals = self._all.get(name)
        if vitals is not None:
            if is_empty:
                vitals.empty_until = self.now() + for_s
            vitals.aside_until = max(vitals.aside_until, self.now() + for_s)
            self._aside_until = max(self._aside_until, vitals.aside_until)

    def avoid(self, name: str) -> None:
        """Have reads prefer other servers to a slow one for a while. Its replies count, unlike after `set_aside`."""
        vitals = self._all.get(name)
        if vitals is not None:
            vitals.avoid_until = self.now() + FRESH_S
            self._aside_until = max(self._aside_until, vitals.avoid_until)

    def is_away(self, name: str) -> bool:
        """Return whether a server gets no requests now, because it failed recently."""
        return bool(self._down) and name in self._left_out()

    def is_well(self, name: str) -> bool:
        """Return whether the last request to a server succeeded."""
        vitals = self._all.get(name)
        return vitals is not None and not vitals.failures

    def heard_at(self, name: str) -> float:
        """Return when a server last sent any data (minus infinity for never)."""
        vitals = self._all.get(name)
        return -math.inf if vitals is None else max(vitals.answered_at, vitals.alive_at)

    def is_empty(self, name: str) -> bool:
        """Return whether a read of a cache has lately found a server empty."""
        vitals = self._all.get(name)
        return vitals is not None and self.now() < vitals.empty_until

    def is_suspect(self, name: str) -> bool:
        """Return whether reads should avoid a server, because it does not answer or may have missed writes."""
        vitals = self._all.get(name)
        if vitals is None:
            return False
        return (
            name in self.refusing
            or name in self.barred
            or self.now() > vitals.suspect_at
            or self.now() < max(vitals.aside_until, vitals.avoid_until)
        )

    def is_current(self, name: str) -> bool:
        """Return whether a replica is up to date as far as this client knows, so that a read may ask it alone."""
        if self.all_well:
            return True
        vitals = self._all.get(name)
        set_aside = vitals is not None and self.now() < vitals.aside_until
        return not set_aside and name not in self.refusing and name not in self.barred

    def lags(self, name: str, compared_ms: int) -> bool:
        """Note when the node of a cache was last compared. Return whether it may have outlived some tombstones."""
        self._compared_ms[name] = compared_ms = compared_ms - self.ahead_ms.get(name, 0)
        return max(self._compared_ms.values()) - compared_ms > GRACE_MS // 2

    def away_until_ms(self, name: str, compared_ms: int) -> int:
        """Return when a node that `lags` can have come back at the earliest, or 0 if it does not lag."""
        # Another node was compared after that time, without this one.
        until_ms = compared_ms - self.ahead_ms.get(name, 0) + GRACE_MS // 2
        return until_ms if max(self._compared_ms.values(), default=0) > until_ms else 0

    def missed_s(self, name: str) -> float:
        """Return how many seconds ago a server last missed or refused a write (infinity for never)."""
        vitals = self._all.get(name)
        return math.inf if vitals is None else self.now() - vitals.missed_at

    @property
    def all_well(self) -> bool:
        if self._down or self.refusing or self.barred:
            return False
        return self._aside_until <= self.now() < self._suspect_from

    def order(self, names: Sequence[str]) -> Sequence[str]:
        """Move the servers that are away, or may have missed writes, to the end."""
        if self.all_well:
            return names
        away = self._left_out()
        return sorted(names, key=lambda name: (name in away, self.is_suspect(name), self.is_empty(name)))

    def quickest(self, names: Sequence[str]) -> Sequence[str]:
        """Like `order`, but shuffled so that faster servers tend to be first."""
        away = self._left_out()
        since = self.now() - FRESH_S

        def rank(name: str) -> tuple[bool, bool, bool, float]:
            vitals = self._all.get(name)
            usual_s = self.usual_s(name) if vitals is not None and vitals.answered_at > since else LEAST_HEDGE_S
            return name in away, self.is_suspect(name), self.is_empty(name), usual_s * (0.5 + self._random())

        return sorted(names, key=rank)

    def usual_s(self, name: str) -> float:
        """Return the number of seconds within which a server nearly always answers."""
        vitals = self._all.get(name)
        return LEAST_HEDGE_S if vitals is None else max(LEAST_HEDGE_S, vitals.mean_s + 4 * vitals.deviation_s)

    def overdue_s(self, name: str) -> float:
        return OVERDUE * self.usual_s(name)

    def slowest_s(self, names: Iterable[str]) -> float:
        """Return the highest `usual_s` of these servers."""
        return max(map(self.usual_s, names), default=0.0)

    def try_s(self, names: Iterable[str]) -> float:
        """Return the timeout of one attempt, by the slowest of these servers."""
        return self.timeout_s(self.slowest_s(names))

    def timeout_s(self, usual_s: float) -> float:
        return min(self._most_try_s, max(LEAST_TRY_S, 3 * usual_s))

    def connect_s(self, name: str) -> float:
        """Return how long to wait for a new connection."""
        vitals = self._all.get(name)
        if vitals is None or vitals.answered_at == -math.inf:
            return MOST_CONNECT_S
        return min(MOST_CONNECT_S, max(LEAST_CONNECT_S, CONNECT_ROUND_TRIPS * self.usual_s(name)))

    def _left_out(self) -> frozenset[str]:
        """Return the servers that get no requests for now. The next request tests one whose rest is over."""
        if not self._down:
            return frozenset()
        now = self.now()
        resting: list[tuple[float, str]] = []
        for name, vitals in list(self._down.items()):
            if vitals.try_again_at > now:
                resting.append((vitals.try_again_at, name))
            else:
                vitals.try_again_at = now + 2 * self._most_try_s
                vitals.is_on_trial = True
        most = min(len(self._all) - 1, math.floor(len(self._all) * self._max_ejected))
        return frozenset(name for _, name in sorted(resting, reverse=True)[: max(0, most)])  # whose rests end last
