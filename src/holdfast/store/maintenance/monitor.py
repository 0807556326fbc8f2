"""`NodeMonitor`: probes the nodes of a store for one client, and diagnoses what they need."""

from ..._util.messages import get_logger
from ..data.marker import EMPTY, NEW, NodeMarker, unpack
from ..data.requests import ProbeReply
from ..transport.node_health import PROBE_S
from .access import StoreAccess
from .beats import put_back
from .diagnosis import (
    DELIVER,
    FILL,
    FOUND,
    JOIN,
    MISSED,
    NEW_LIST,
    PUT_BACK,
    Diagnosis,
    NodeNeed,
    counts,
    diagnose,
    reachable,
)
from .eviction import eviction_trouble
from .list_watch import ListWatch
from .probing import ProbeMemory, barred, clock_trouble, probe_all

log = get_logger("holdfast.store")

FOUNDING = ((JOIN, NEW), (FOUND, ""))
"""The maintenance steps that turn new servers into a store."""

ASIDE_S = 3 * PROBE_S
"""For how long a probe sets a node aside. Each later probe extends that, and may come late."""


class NodeMonitor:
    """The results of a client's probes. It passes them on to the client's `NodeHealth`, and changes no record."""

    def __init__(self, access: StoreAccess, *, founds: bool) -> None:
        self._access = access
        self._may_create_store = founds
        self.closing = False
        self._runs = False
        self._is_opening_cache = False  # then a call waits for the probes, and must not wait for a node that hangs
        self.diagnosis = Diagnosis([], {}, {}, {})
        """The result of the last check of all nodes."""
        self.replies: dict[str, ProbeReply] = {}
        self.silent: dict[str, Exception] = {}
        """The nodes that did not answer the last probe, each with its error."""
        self.probed_at = 0.0
        self.lists = ListWatch(access, announces=founds)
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

    def keeps_strictly(self, name: str) -> bool:
        """Return whether the node must not lose writes. A cache's empty node has no tokens to lose."""
        map = self._access.map
        return map.strict and (not map.is_cache or counts(self.diagnosis.markers.get(name)))

    async def probe(self) -> None:
        """Probe all nodes, and diagnose what they need."""
        access = self._access
        asked_at = access.now()
        settings = self._memory.wants_settings(asked_at)
        # In a strict store, an eviction is a loss of data, which no spare may hide.
        with_spare = () if access.map.strict else self._memory.may_evict_marker
        skipped = self.silent if self._is_opening_cache and self.replies else {}
        probes = probe_all(
            access.map,
            [name for name in access.map.servers if name not in skipped],
            settings=settings,
            now_ms=access.now_ms(),
            with_spare=with_spare,
            is_hurried=self._is_opening_cache,
        )
        store = access.map.store
        replies, silent = await access.execute(probes)
        if access.map.store != store:
            # A call has learned the cache's new ID meanwhile. By these older replies, its nodes would seem foreign.
            await self.probe()
            return
        self.silent = skipped | silent
        took_s = access.now() - asked_at
        replies = self._memory.with_policies(replies, asked_at, asked=settings)
        access.learn_time({name: reply.now_ms for name, reply in replies.items()}, took_s)
        if access.map.is_editable:
            await self.lists.exchange(replies, self.silent)
        self.replies = await self._confirmed(replies)
        self._report_replies()  # first, since the history for the diagnosis counts a refusal as a missed write
        self.probed_at = access.now()
        self.diagnosis = self._diagnose()
        self._memory.remember(self.diagnosis.markers, asked_at)
        self._report_diagnosis()
        self._report_troubles()

    def _report_replies(self) -> None:
        """Tell the client's `NodeHealth` what the nodes have said of themselves."""
        health = self._access.health
        if not self._access.map.strict:
            evicting = {name for name, reply in self.replies.items() if reply.is_evicting}
            health.evicting = health.evicting.difference(self.replies) | evicting
        for name, reply in self.replies.items():
            if reply.refuses:
                health.refused_write(name)
            health.ahead_ms[name] = reply.now_ms - self._access.now_ms()
            health.generations[name] = reply.floor.generation

    def _diagnose(self) -> Diagnosis:
        map = self._access.map
        diagnosis = diagnose(map, self.replies, self._memory.history(map, self.probed_at))
        voters = [name for name, marker in reachable(self.replies, diagnosis.markers).items() if counts(marker)]
        is_filling = any(need.what == FILL for need in diagnosis.needs)
        if self.lists.unrepaired(voters) and self.lists.is_alone and not is_filling:
            diagnosis.needs.append(NodeNeed(NEW_LIST))
        if self._may_create_store or not map.is_static:
            return diagnosis
        return diagnosis._replace(needs=[need for need in diagnosis.needs if (need.what, need.detail) not in FOUNDING])

    def _report_diagnosis(self) -> None:
        """Tell the client's `NodeHealth` which nodes to avoid, and which to use again."""
        health = self._access.health
        map = self._access.map
        if self._runs:
            health.barred = barred(map, self.diagnosis)
            if map.is_static and map.strict:
                health.incarnations = self._memory.incarnations
        for name, marker in self.diagnosis.markers.items():
            health.probe_answered(name)
            if marker.state != EMPTY:
                health.lags(name, marker.compared_ms)
        for need in self.diagnosis.needs:
            if need.what in (DELIVER, MISSED) or (need.what == PUT_BACK and not map.strict):
                health.set_aside(need.node, ASIDE_S)
        for name in health.refusing.intersection(self.replies):
            if not self.replies[name].refuses:
                health.accepted_write(name)

    def _report_troubles(self) -> None:
        """Warn of the nodes that need an operator, and have a strict store avoid those that evict keys."""
        for name, why in self.diagnosis.unusable.items():
            self.warn(name, f"node {name} {why}")
        warns = self._may_create_store  # admin tools, which create no store, print warnings of their own
        for name in self.diagnosis.markers:
            if warns and (why := clock_trouble(name, self.replies)):
                self.warn(f"{name} clock", f"node {name} {why}")
            is_strict = self.keeps_strictly(name)
            if why := eviction_trouble(self.replies[name], strict=is_strict):
                if is_strict:
                    self._access.health.set_aside(name, ASIDE_S)
                if warns:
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
