"""Probes the nodes of a store for their state, and remembers what earlier probes of this client showed."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from ...errors import Misuse, OutcomeUnknown, Unavailable
from ..data.map import StoreMap
from ..data.marker import NodeMarker
from ..data.requests import Operation, ProbeNode, ProbeReply
from ..transport.node_health import NodeHealth
from .diagnosis import AGED, Diagnosis, counts
from .founding import LATELY_S, NodeHistory
from .sending import send_all

PROBE_WITHIN_S = 1.0
"""How long a node has to answer a probe."""


def probe(map: StoreMap) -> Operation[dict[str, ProbeReply]]:
    """Ask all servers of the store for their state.

    Return the replies by server; those that do not answer are left out.
    """
    replies, _ = yield from probe_all(map)
    return replies


def probe_all(map: StoreMap, *, settings: bool = True) -> Operation[tuple[dict[str, ProbeReply], dict[str, Exception]]]:
    """Ask all servers of the store for their state. Return the replies and the errors by server."""
    # A node whose connection broke is asked a second time. `settings` says whether to ask each server for
    # its eviction policy as well.
    requests = {name: [ProbeNode(map.origin, settings)] for name in map.servers}
    answers: dict[str, Any] = yield from send_all(requests, PROBE_WITHIN_S)
    broken = {name: requests[name] for name, answer in answers.items() if isinstance(answer, OutcomeUnknown)}
    answers.update((yield from send_all(broken, PROBE_WITHIN_S)))
    silent = {name: answer for name, answer in answers.items() if isinstance(answer, Exception)}
    return {name: answer[0] for name, answer in answers.items() if name not in silent}, silent


def barred(diagnosis: Diagnosis) -> dict[str, Exception]:
    """Return the store's servers whose replies must not count towards a quorum, each with
    an exception that says why.
    """
    found: dict[str, Exception] = {
        name: Misuse(f"the store cannot use node {name}, because that node {why}")
        for name, why in diagnosis.unusable.items()
    }
    for need in diagnosis.needs:
        if need.what == AGED:
            found[need.node] = Unavailable(
                f"node {need.node} was out of touch for too long, so its data is too old to use; it will be "
                "refilled from the other nodes automatically"
            )
    return found


SETTINGS_S = 10.0
"""How often a client asks the nodes for their eviction policies, which somebody may change while they run."""


class ProbeMemory:
    """What a client remembers from earlier health checks of a store's servers.

    A server can lose its data, for example in a restart. To detect that, the client remembers when it last saw each
    server in service. It also remembers each server's Redis eviction policy.
    """

    def __init__(self, health: NodeHealth) -> None:
        self._health = health
        # For each node: which ID it had when it was last seen with its data intact, and when that was. A node gets a
        # new ID whenever it loses its data.
        self._served: dict[str, tuple[str, float]] = {}
        self._policies: dict[str, str] = {}
        self._settings_at = -math.inf

    def wants_settings(self, now: float) -> bool:
        """Return whether it is time to read the Redis servers' eviction policies again, as
        part of the next health check.
        """
        return now - self._settings_at >= SETTINGS_S

    def with_policies(self, replies: dict[str, ProbeReply], now: float, *, asked: bool) -> dict[str, ProbeReply]:
        if asked:
            self._settings_at = now
            self._policies.update({name: reply.evicts for name, reply in replies.items()})
            return replies
        return {name: reply._replace(evicts=self._policies.get(name, "")) for name, reply in replies.items()}

    def remember(self, markers: Mapping[str, NodeMarker], now: float) -> None:
        """Remember which servers had their data intact at the time ``now``, so that a later data loss can be noticed.

        ``markers`` maps each server to the status that it reported.
        """
        self._served.update({name: (marker.incarnation, now) for name, marker in markers.items() if counts(marker)})

    @property
    def incarnations(self) -> dict[str, str]:
        return {name: incarnation for name, (incarnation, _) in self._served.items()}

    def history(self, map: StoreMap, now: float) -> NodeHistory:
        """Return a `NodeHistory` that sums up what this client has seen of the store's servers, as of the time ``now``.

        It says which servers passed a recent health check with no sign of data loss. It also says how long ago each
        server last missed a write. ``map`` is the store's list of servers.
        """
        lately = {name for name, (_, at) in self._served.items() if now - at < LATELY_S}
        # With overlapping quorums (`strict`), only a write that the node refused counts as missed. A cache
        # reads from a single node, so it must be more careful. There, a write also counts as missed if the node
        # merely failed to confirm it.
        missed_s = self._health.refused_s if map.strict else self._health.missed_s
        return NodeHistory(self.incarnations, lately, {name: missed_s(name) * 1000 for name in map.servers})
