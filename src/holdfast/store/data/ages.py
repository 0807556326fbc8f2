"""Decides which nodes were away for so long that they may have values whose tombstones the others have purged. No I/O.

Each answer with records says when its node was last compared with the others. A node *lags* if that was long before
another one was. Clocks differ, so that is only a suspicion. A probe of all nodes decides whether the node is
*outdated*, and then its records do not count.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from statistics import median, median_low
from typing import NamedTuple

from ...errors import Unavailable
from .map import StoreMap
from .marker import EMPTY, unpack
from .record import GRACE_MS
from .requests import Answers, Operation, ProbeNode, ProbeReply, Round, all_answered

JUDGED_S = 2.0
"""For how many seconds the result of a probe stands."""


def lagging(compared_ms: Mapping[str, int]) -> frozenset[str]:
    """Return the nodes that were last compared more than half a grace before another one was."""
    latest_ms = max(compared_ms.values(), default=0)
    return frozenset(name for name, at_ms in compared_ms.items() if latest_ms - at_ms > GRACE_MS // 2)


def is_outdated(
    map: StoreMap, name: str, age_ms: int, ages_ms: Mapping[str, int], silent: Collection[str] = ()
) -> bool:
    """Return whether a node is more than half a grace older than others that can replace all its data.

    ``ages_ms`` has the age of each node that has its data. ``silent`` nodes may turn out to be such nodes. Where the
    others cannot replace it, the node may have the last copy of a write, and so it keeps its vote.
    """
    fresher = {other for other, other_ms in ages_ms.items() if age_ms - other_ms > GRACE_MS // 2} - {name}
    if not fresher:
        return False
    able, needed = fresher.union(silent) - {name}, map.covering if map.strict else 1
    kept = (map.sets(partition)[0] for partition in range(map.partitions))
    return all(
        not fresher.isdisjoint(names) and len(able.intersection(names)) >= needed for names in kept if name in names
    )


def away_too_long(name: str) -> Unavailable:
    """Return the reason why the records of an outdated node do not count."""
    return Unavailable(
        f"node {name} was out of touch for too long, so its data is too old to use; a repair refills it when the "
        "other nodes answer"
    )


def clock_trouble(name: str, replies: Mapping[str, ProbeReply]) -> str:
    """Return what is wrong with a node's clock, or "" if it is within a quarter of the grace of the median."""
    ahead_ms = replies[name].now_ms - median(reply.now_ms for reply in replies.values())
    if abs(ahead_ms) <= GRACE_MS // 4:
        return ""
    how = "ahead of" if ahead_ms > 0 else "behind"
    return f"has a clock that is {abs(ahead_ms) / 60_000:,.0f} minutes {how} the nodes' median: check the clocks"


class _Verdict(NamedTuple):
    lagging: frozenset[str]
    outdated: frozenset[str]
    until: float


class NodeAges:
    """What one client knows of the nodes' ages. Its threads share it, so its fields are replaced and never changed."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._compared_ms: Mapping[str, int] = {}
        self._ahead_ms: Mapping[str, int] = {}  # how far each node's clock was ahead of the median
        self.lagging: frozenset[str] = frozenset()
        self._verdict = _Verdict(self.lagging, self.lagging, now())

    def note(self, name: str, compared_ms: int) -> None:
        """Record what an answer of a node that has its data says about its last comparison."""
        if self._compared_ms.get(name) != compared_ms:
            self._compared_ms = {**self._compared_ms, name: compared_ms}
            self.lagging = lagging(self.by_one_clock(self._compared_ms))

    def learn(self, map: StoreMap, replies: Mapping[str, ProbeReply]) -> frozenset[str]:
        """Judge all nodes by their replies to a probe, and return those that are outdated."""
        silent = map.servers.keys() - replies.keys()
        compared_ms = {name: at_ms for name, at_ms in self._compared_ms.items() if name in silent}
        for name, reply in replies.items():
            marker = unpack(reply.marker) if reply.marker else None
            if marker and (marker.store, marker.run_id) == (map.store, reply.run_id) and marker.state != EMPTY:
                compared_ms[name] = marker.compared_ms
        now_ms = median_low([reply.now_ms for reply in replies.values()] or [0])
        self._ahead_ms = {**self._ahead_ms, **{name: reply.now_ms - now_ms for name, reply in replies.items()}}
        self._compared_ms = compared_ms
        times_ms = self.by_one_clock(compared_ms)
        self.lagging = suspects = lagging(times_ms)
        ages_ms = {name: now_ms - at_ms for name, at_ms in times_ms.items()}
        outdated = frozenset(name for name in suspects if is_outdated(map, name, ages_ms[name], ages_ms, silent))
        self._verdict = _Verdict(suspects, outdated, self._now() + JUDGED_S)
        return outdated

    @property
    def with_data(self) -> Collection[str]:
        """The nodes that had their data when they last answered."""
        return self._compared_ms.keys()

    def is_outdated(self, name: str) -> bool:
        """Return whether a recent probe has shown that a node is outdated."""
        return name in (self._judged() or ())

    def suspects(self, compared_ms: Mapping[str, int]) -> frozenset[str]:
        """Return the nodes that lag by what their answers said, even if a probe has seen them emptied since."""
        for name, at_ms in compared_ms.items():
            self.note(name, at_ms)
        return self.lagging.intersection(compared_ms)

    def outdated_among(self, suspects: frozenset[str], map: StoreMap, within_s: float) -> Operation[frozenset[str]]:
        """Return which of the `suspects` are outdated. Probe all nodes, unless a recent probe decides."""
        if not suspects:
            return suspects
        outdated = self._judged()
        if outdated is None:
            probes = dict.fromkeys(map.servers, (ProbeNode(map.origin, settings=False),))
            answers: Answers = yield Round(probes, partial(all_answered, len(probes)), within_s)
            replies = {name: answer[0] for name, answer in answers.items() if not isinstance(answer, Exception)}
            # A suspect that has been emptied or refilled meanwhile gave its answer before that.
            outdated = self.learn(map, replies) | (suspects - self.lagging)
        return suspects & outdated

    def _judged(self) -> frozenset[str] | None:
        verdict = self._verdict
        return verdict.outdated if verdict.lagging == self.lagging and self._now() < verdict.until else None

    def by_one_clock(self, times_ms: Mapping[str, int]) -> dict[str, int]:
        """Convert a time of each node from its own clock to the median of the clocks."""
        return {name: at_ms - self._ahead_ms.get(name, 0) for name, at_ms in times_ms.items()}
