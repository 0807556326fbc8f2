"""Probes the nodes of a store for their state, and remembers what earlier probes of this client showed."""

import math
from collections.abc import Container, Iterable, Mapping
from statistics import median
from typing import Any

from ...errors import Misuse, OutcomeUnknown, Unavailable
from ..data.map import StoreMap
from ..data.marker import NodeMarker
from ..data.requests import Operation, ProbeNode, ProbeReply
from ..transport.node_health import MOST_CONNECT_S, NodeHealth
from .diagnosis import AGED, PUT_BACK, Diagnosis, counts
from .founding import LATELY_S, NodeHistory
from .sending import send_all

PROBE_WITHIN_S = 1.0
"""How long a node has to answer a probe."""


def probe(map: StoreMap) -> Operation[dict[str, ProbeReply]]:
    """Probe all nodes, and return the replies of those that answer."""
    replies, _ = yield from probe_all(map, map.servers)
    return replies


def probe_all(
    map: StoreMap,
    names: Iterable[str],
    *,
    settings: bool = True,
    now_ms: int = 0,
    within_s: float = PROBE_WITHIN_S,
    with_spare: Container[str] = (),
    is_hurried: bool = False,
) -> Operation[tuple[dict[str, ProbeReply], dict[str, Exception]]]:
    """Probe these nodes, and return the replies and the errors. After a broken connection, ask again.

    A probe that ``is_hurried`` waits only briefly for the rest, once a node has answered.
    """
    requests = {name: [ProbeNode(map.origin, settings, now_ms, name in with_spare)] for name in names}
    answers: dict[str, Any] = yield from send_all(requests, within_s, enough_s=MOST_CONNECT_S if is_hurried else None)
    broken = {name: requests[name] for name, answer in answers.items() if isinstance(answer, OutcomeUnknown)}
    answers.update((yield from send_all(broken, within_s)))
    silent = {name: answer for name, answer in answers.items() if isinstance(answer, Exception)}
    return {name: answer[0] for name, answer in answers.items() if name not in silent}, silent


def barred(map: StoreMap, diagnosis: Diagnosis) -> dict[str, Exception]:
    """Return the nodes that must not count towards a quorum, each with the reason."""
    found: dict[str, Exception] = {
        name: Misuse(f"the store cannot use node {name}, because that node {why}")
        for name, why in diagnosis.unusable.items()
    }
    if not map.strict:
        return found  # a cache reads the others last, and gives misses for their old values
    for need in diagnosis.needs:
        if need.what == AGED:
            found[need.node] = Unavailable(
                f"node {need.node} was out of touch for too long, so its data is too old to use; it will be "
                "refilled from the other nodes automatically"
            )
        elif need.what == PUT_BACK:
            found[need.node] = Unavailable(f"node {need.node} was put back from a snapshot, and has to be filled first")
    return found


def clock_trouble(name: str, replies: Mapping[str, ProbeReply]) -> str:
    """Return what is wrong with a node's clock, or "" if it is within a quarter of an hour of the median."""
    ahead_ms = replies[name].now_ms - median(reply.now_ms for reply in replies.values())
    if abs(ahead_ms) <= 900_000:
        return ""
    how = "ahead of" if ahead_ms > 0 else "behind"
    return f"has a clock that is {abs(ahead_ms) / 60_000:,.0f} minutes {how} the nodes' median: check the clocks"


SETTINGS_S = 10.0
"""How often a client asks the nodes for their eviction policies, which somebody may change while they run."""


class ProbeMemory:
    """The incarnations and eviction policies that a client's earlier probes have shown."""

    def __init__(self, health: NodeHealth) -> None:
        self._health = health
        # For each node, the incarnation with which it was last seen with its data, and when.
        self._served: dict[str, tuple[str, float]] = {}
        self._emptied: dict[str, tuple[str, float]] = {}  # likewise, but when it was first seen empty
        self._policies: dict[str, str] = {}
        self._is_evicting: dict[str, bool] = {}
        self._settings_at = -math.inf

    @property
    def may_evict_marker(self) -> set[str]:
        """The nodes whose policy also evicts keys without a TTL."""
        return {name for name, policy in self._policies.items() if policy.startswith("allkeys-")}

    def wants_settings(self, now: float) -> bool:
        return now - self._settings_at >= SETTINGS_S

    def with_policies(self, replies: dict[str, ProbeReply], now: float, *, asked: bool) -> dict[str, ProbeReply]:
        if asked:
            self._settings_at = now
            self._policies.update({name: reply.evicts for name, reply in replies.items()})
            self._is_evicting.update({name: reply.is_evicting for name, reply in replies.items()})
            return replies
        return {
            name: reply._replace(evicts=self._policies.get(name, ""), is_evicting=self._is_evicting.get(name, False))
            for name, reply in replies.items()
        }

    def remember(self, markers: Mapping[str, NodeMarker], now: float) -> None:
        self._served.update({name: (marker.incarnation, now) for name, marker in markers.items() if counts(marker)})
        for name, marker in markers.items():
            if not counts(marker) and self._emptied.get(name, ("",))[0] != marker.incarnation:
                self._emptied[name] = marker.incarnation, now

    @property
    def incarnations(self) -> dict[str, str]:
        return {name: incarnation for name, (incarnation, _) in self._served.items()}

    def history(self, map: StoreMap, now: float) -> NodeHistory:
        lately = {name for name, (_, at) in self._served.items() if now - at < LATELY_S}
        missed_ms = {name: self._health.missed_s(name) * 1000 for name in map.servers}
        for name, (_, at) in self._emptied.items():
            # In a strict store, filling a node also gives it the writes that it missed before it was found empty.
            if map.strict and missed_ms.get(name, 0) > (now - at) * 1000:
                del missed_ms[name]
        return NodeHistory(self.incarnations, lately, missed_ms)
