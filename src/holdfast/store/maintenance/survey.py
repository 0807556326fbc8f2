"""`NodeSurvey`: what one client knows about the nodes of a store from its probes, and what they need."""

from __future__ import annotations

from ..._util.messages import get_logger
from ..data.marker import EMPTY, NEW, NodeMarker, unpack
from ..data.requests import ProbeReply
from ..transport.node_health import PROBE_S
from .access import StoreAccess
from .beats import put_back
from .diagnosis import DELIVER, FOUND, JOIN, MISSED, Diagnosis, diagnose, reachable
from .eviction import eviction_trouble
from .probing import ProbeMemory, barred, clock_trouble, probe_all

log = get_logger("holdfast.store")

FOUNDING = ((JOIN, NEW), (FOUND, ""))
"""The maintenance steps that turn new servers into a store."""


class NodeSurvey:
    """The results of a client's probes. It passes them on to the client's `NodeHealth`, and changes no node."""

    def __init__(self, access: StoreAccess, *, founds: bool) -> None:
        self._access, self._may_create_store = access, founds
        self.closing = self._runs = False
        self.diagnosis = Diagnosis([], {}, {}, {})
        """The result of the last check of all nodes."""
        self.replies: dict[str, ProbeReply] = {}
        self.silent: dict[str, Exception] = {}
        """The nodes that did not answer the last probe, each with its error."""
        self.probed_at = 0.0
        self._memory = ProbeMemory(access.health)
        self._warnings: dict[str, str] = {}  # the last one for each node or topic

    @property
    def writable(self) -> list[str]:
        """The nodes of the store that answered the last probe, and accept writes."""
        return [name for name in self.diagnosis.markers if not self.replies[name].refuses]

    @property
    def reachable(self) -> dict[str, NodeMarker]:
        """The markers of the nodes that are `writable`, or only full."""
        return reachable(self.replies, self.diagnosis.markers)

    async def probe(self) -> None:
        """Probe all nodes, and diagnose what they need."""
        access, health = self._access, self._access.health
        asked_at = access.now()
        settings = self._memory.wants_settings(asked_at)
        probes = probe_all(access.map, access.map.servers, settings=settings, now_ms=access.now_ms())
        replies, self.silent = await access.execute(probes)
        took_s = access.now() - asked_at
        replies = self._memory.with_policies(replies, asked_at, asked=settings)
        access.learn_time({name: reply.now_ms for name, reply in replies.items()}, took_s)
        self.replies = replies = await self._confirmed(replies)
        for name, reply in replies.items():
            if reply.refuses:
                health.refused_write(name)
        self.probed_at = now = access.now()
        health.ahead_ms.update((name, reply.now_ms - access.now_ms()) for name, reply in replies.items())
        health.generations.update((name, reply.floor.generation) for name, reply in replies.items())
        diagnosis = diagnose(access.map, replies, self._memory.history(access.map, now))
        if not self._may_create_store and access.map.is_static:
            needs = [need for need in diagnosis.needs if (need.what, need.detail) not in FOUNDING]
            diagnosis = diagnosis._replace(needs=needs)
        self.diagnosis = diagnosis
        self._memory.remember(diagnosis.markers, asked_at)
        if self._runs:
            health.barred = barred(diagnosis)
            if access.map.is_static and access.map.strict:
                health.incarnations = self._memory.incarnations
        for name, marker in diagnosis.markers.items():
            health.probe_answered(name)
            if marker.state != EMPTY:
                health.lags(name, marker.compared_ms)
        for need in diagnosis.needs:
            if need.what in (DELIVER, MISSED):
                # Each probe extends this until the node has caught up. Three intervals leave room for a late probe.
                health.set_aside(need.node, 3 * PROBE_S)
        for name in health.refusing.intersection(replies):
            if not replies[name].refuses:
                health.accepted_write(name)
        for name, why in diagnosis.unusable.items():
            self.warn(name, f"node {name} {why}")
        for name in diagnosis.markers:
            # Admin tools, which create no store, print warnings of their own.
            if self._may_create_store and (why := clock_trouble(name, replies)):
                self.warn(f"{name} clock", f"node {name} {why}")
            if why := eviction_trouble(replies[name], strict=access.map.strict):
                health.set_aside(name, 3 * PROBE_S)
                if self._may_create_store:
                    self.warn(f"{name} evicts", f"node {name} {why}")

    async def _confirmed(self, replies: dict[str, ProbeReply]) -> dict[str, ProbeReply]:
        """Read the beats of nodes that seem to be put back once more, now that their copies have been read."""
        map = self._access.map
        markers = {name: unpack(reply.marker) for name, reply in replies.items() if reply.marker}
        suspects = put_back(replies, markers)
        if not suspects:
            return replies
        again, silent = await self._access.execute(probe_all(map, suspects, settings=False))
        self.silent |= silent
        for name, reply in again.items():
            if name in reply.beats:
                replies[name] = replies[name]._replace(beats={**replies[name].beats, name: reply.beats[name]})
        return {name: reply for name, reply in replies.items() if name not in silent}

    def warn(self, name: str, what: str) -> None:
        """Log a warning about a node, unless it equals the last one."""
        if self._warnings.get(name) != what:
            self._warnings[name] = what
            log.warning("store %s needs attention: %s", self._access.map.name, what)
