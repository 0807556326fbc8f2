"""Schedules the maintenance of a store's nodes.

Every client runs a `StoreMaintainer`, and does the quick steps as soon as it sees that they are needed. Slow work,
which goes through all records, is done by the one client that gets the `RepairLease` for it. It does no harm if two
clients do the same after all, because each request names the epoch and the incarnation that it is meant for.

All nodes are probed about once a second, and ``diagnose`` decides what they need: to join, to be filled, to get their
hints, or to be compared. The lease lasts five seconds, so only the probes grow with the number of clients.

Nodes are compared by a checksum of every partition, at least every ten minutes, and each gets only what it lacks. A
node is compared within seconds if it is known to have missed a write, has hints waiting, or was restarted. One that was
put back from a snapshot has no vote until it is filled.

Slow work that a program has not finished goes on from its `Bookmark`. The nodes' markers show that a comparison is
still needed. For a purge and for the clean-up after a move, only the bookmark does, so each client looks for those.
"""

from collections.abc import Awaitable, Callable, Collection
from typing import NamedTuple

from ..._util.messages import get_logger
from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from ..data.marker import NEW, RETURNED, SERVING, SETTLE_S, STALE
from ..transport.node_health import PROBE_S
from .access import EFFORT, StoreAccess
from .barrier import level_generations
from .beats import keep_beats
from .comparing import Compared
from .copying import NodeCopier
from .diagnosis import (
    AGED,
    CLAIMED_MS,
    DELIVER,
    FILL,
    FORGOT,
    FOUND,
    JOIN,
    MISSED,
    MOST_OVERDUE_MS,
    NEW_LIST,
    OVERDUE,
    PURGE,
    PUT_BACK,
    REFRESH_MAP,
    REPAIR,
    REPAIR_MS,
    NodeNeed,
    counts,
    to_fill,
)
from .monitor import NodeMonitor
from .node_states import begin_again, fall_behind, join, serve_all
from .repair_lease import LEASE_S, RepairLease
from .sending import MapOutdated
from .strays import CLEAN_UP

log = get_logger("holdfast.store")

_JOINS = {
    NEW: "joins the store",
    RETURNED: "joins the store again, and may lack some or all of its data",
    STALE: "joins the store again, and may have outdated data",
}
"""What the log says of a node that joins, by how it begins."""

MOST_DELAY_S = 2.0
"""The longest random delay before a client asks for the lease on slow work, so that clients rarely ask together."""

MOST_REST_S = 30.0
"""The longest pause between two attempts at work that does not help."""

FOUNDING_WITHIN_S = 2 * SETTLE_S
"""The longest wait for a founding."""

LOOK_S = 20.0
"""How often a client looks for a purge or a clean-up that another program has left unfinished."""

TROUBLE = (Unavailable, OutcomeUnknown, MapOutdated)
"""Errors after which the maintenance tries again later."""

AT_ONCE = (JOIN, FOUND, FORGOT, PUT_BACK, AGED, MISSED, REFRESH_MAP)
"""The quick steps, which need no lease."""

_LOSES_VOTE = {
    FORGOT: (
        RETURNED,
        "lost its data and was mistaken for a new node; its data will be copied back from the others automatically",
    ),
    AGED: (
        STALE,
        "was out of touch with the other nodes for too long, so its data will be discarded and copied from them again",
    ),
    PUT_BACK: (RETURNED, "was put back from a snapshot; it serves again once the other nodes have filled it"),
}
"""The needs that make a node start out empty, each with the reason for its marker and the one for the log."""


class _Rest(NamedTuple):
    """A pause after work that did not help. The client keeps its lease, so that the pause holds for all clients."""

    lease: RepairLease
    until: float
    nodes: frozenset[str]
    """The nodes that could help. The pause ends when they change."""


class StoreMaintainer(NodeMonitor):
    """A client's background worker, which probes the nodes of a store and does what they need."""

    def __init__(self, access: StoreAccess, *, effort: float = EFFORT, founds: bool = True) -> None:
        super().__init__(access, founds=founds)
        self._effort = effort
        self.compared_at: dict[str, float] = {}
        """For each node, when this client began the last comparison that left the node with all earlier writes."""
        self._due: dict[NodeNeed, float] = {}
        self._needed_since: dict[str, float] = {}
        self._rests: dict[str, _Rest] = {}
        self._purge_at = 0.0  # repairs for missed writes can be so frequent that none is ever overdue
        self._look_at = access.now() + LEASE_S  # by then, the lease of a program that this one replaces is over

    async def begin(self) -> None:
        """Do the first round, with the quick steps such as founding the store. Slow work is left to `run`.

        A cache needs no founding for its plain calls, and leaves `found_when_due` to the background.
        """
        self._is_opening_cache = self._access.map.is_cache and self._may_create_store
        try:
            await self.round()
        finally:
            self._is_opening_cache = False
        if not self._access.map.is_cache:
            await self.found_when_due()

    @property
    def is_founding_due(self) -> bool:
        """Whether the servers have just started. They may have crashed, and their clients need time to record that."""
        return self._may_create_store and self.diagnosis.young_ms > 0 and not self.closing

    async def found_when_due(self) -> None:
        """Wait until the store may be founded on servers that have just started, and then do that."""
        until = self._access.now() + FOUNDING_WITHIN_S
        while self.is_founding_due and self._access.now() < until:
            await self._access.sleep(self.diagnosis.young_ms / 1000)
            await self.round()

    async def run(self) -> None:
        """Do a round about once a second, until the client closes."""
        self._runs = True
        while not self.closing:
            try:
                await self.round()
                await self._go_on_with_unfinished()
            except TROUBLE as trouble:
                log.info(
                    "store %s: maintenance of its nodes failed, and will be tried again: %s",
                    self._access.map.name,
                    trouble,
                )
            except HoldfastError as error:
                self.warn("", str(error))
            await self._access.sleep(PROBE_S * (0.75 + self._access.random() / 2))

    async def watch_edit(self) -> None:
        """Only probe, until others have repaired an edited cache. All clients then agree on each key's primary."""
        while self.lists.is_unsettled and not self.closing:
            await self._try(NodeNeed(NEW_LIST), self.probe())
            await self._access.sleep(PROBE_S)

    async def round(self) -> None:
        """Probe all nodes, and do the steps that are due."""
        await self.probe()
        failed: set[NodeNeed] = set()
        # One step can make the next one necessary. A new node takes three: to join, to serve, and to confirm that.
        for _ in range(3):
            quick = [need for need in self.diagnosis.needs if need.what in AT_ONCE and need not in failed]
            if not quick:
                break
            for need in quick:
                if not await self._try(need, self._meet(need)):
                    failed.add(need)
            await self.probe()
        await self._access.execute(keep_beats(self._access.map, self.replies, self.diagnosis.markers))
        floors = {name: self.replies[name].floor for name in self.reachable}
        await self._access.execute(level_generations(self._access.map, floors))
        await self._schedule()
        now = self._access.now()
        for need in [need for need, at in self._due.items() if at <= now]:
            if need in self.diagnosis.needs and _task(need) not in self._rests:
                await self._work(need)

    async def _schedule(self) -> None:
        """Give each slow need a time, and renew or end the rests."""
        now = self._access.now()
        due = self._due
        since = self._needed_since
        slow = [need for need in self.diagnosis.needs if need.what not in AT_ONCE]
        self._due = {need: due[need] if need in due else now + self._delay_s(need) for need in slow}
        self._needed_since = {_task(need): since.get(_task(need), now) for need in slow}
        for task, rest in list(self._rests.items()):
            if task in self._needed_since and now < rest.until and rest.nodes == self._helpers():
                await rest.lease.renew(self.reachable)
            else:
                await self._rests.pop(task).lease.end()
                self._due |= {need: now + self._delay_s(need) for need in slow if _task(need) == task}

    def _delay_s(self, need: NodeNeed) -> float:
        chance = self._access.random()
        if need.detail == OVERDUE:
            # The delay counts from when the repair became due, or programs with short lives would rarely reach its end.
            ages_ms = [self.diagnosis.ages[name] for name in self._helpers()]
            overdue_s = (max(ages_ms, default=REPAIR_MS) - REPAIR_MS) / 1000
            return max(chance * MOST_DELAY_S, chance * MOST_OVERDUE_MS / 1000 - overdue_s)
        # Clients skip a node that has returned until their next probe, so an earlier copy would have to be repeated.
        # An empty node counts as claimed when it has just joined.
        return {FILL: CLAIMED_MS / 1000, REPAIR: PROBE_S}.get(need.what, 0.0) + chance * MOST_DELAY_S

    def _helpers(self) -> frozenset[str]:
        return frozenset(name for name in self.writable if counts(self.diagnosis.markers[name]))

    async def _work(self, need: NodeNeed) -> None:
        """Do slow work, unless another client has the lease or has just done it."""
        access = self._access
        task = _task(need)
        lease = RepairLease(access, task)
        if not await lease.take(self.reachable):
            self._due[need] = access.now() + max(LEASE_S / 2, self._delay_s(need))
            return
        await self.probe()
        if need in self.diagnosis.needs:
            await self._try(need, self._copy(need, lease))
            await self.probe()
        if need in self.diagnosis.needs:
            rest_s = min(MOST_REST_S, (access.now() - self._needed_since[task]) / 2)
            self._rests[task] = _Rest(lease, access.now() + rest_s, self._helpers())
        else:
            del self._due[need]
            await lease.end()

    async def _copy(self, need: NodeNeed, lease: RepairLease) -> None:
        if need.what == FILL:
            await self._copier(lease).fill(need.node, need.detail)
        elif need.what == DELIVER:
            await self._copier(lease).deliver(need.node)
        elif need.what == NEW_LIST:
            await self._deliver_all(lease)  # afterwards, a hint could bring back a value that the repair has deleted
            await self._copier(lease).fit_to_list()
        else:
            if need.what == REPAIR:
                await self._finish_purge(lease)
            purges = need.what == PURGE or need.detail == OVERDUE or self._access.now() >= self._purge_at
            if need.what == REPAIR:
                await self._compare(lease, precedes_purge=purges)
            if purges:
                await self._purge(lease)

    async def _finish_purge(self, lease: RepairLease) -> None:
        """Finish an interrupted purge. Otherwise a node that keeps falling behind could take all programs' time."""
        if await self._copier(lease).is_unfinished(PURGE):
            await self._try(NodeNeed(PURGE), self._purge(lease))
            await self.probe()

    async def _go_on_with_unfinished(self) -> None:
        """Finish a purge or a clean-up that nobody works on, unless a fill is waiting."""
        is_fill_due = any(need.what == FILL and _task(need) not in self._rests for need in self._due)
        if is_fill_due or self._access.now() < self._look_at:
            return
        self._look_at = self._access.now() + LOOK_S
        for task in (CLEAN_UP, PURGE):
            # A purge runs under the lease of the repair that it follows.
            lease = RepairLease(self._access, _task(NodeNeed(REPAIR if task == PURGE else task)))
            if await self._copier(lease).is_unfinished(task) and await lease.take(self.reachable):
                work = self._purge(lease) if task == PURGE else self._copier(lease).clean_up()
                await self._try(NodeNeed(task), work)
                await lease.end()

    async def _try(self, need: NodeNeed, step: Awaitable[None]) -> bool:
        try:
            await step
        except TROUBLE as trouble:
            log.info(
                "store %s: the maintenance step %r for %s failed, and will be tried again: %s",
                self._access.map.name,
                need.what,
                need.node or "all nodes",
                trouble,
            )
            return False
        return True

    async def _meet(self, need: NodeNeed) -> None:
        access = self._access
        map = self._access.map
        store = map.name
        name = need.node
        incarnation = need.detail
        if need.what == REFRESH_MAP:
            await access.refresh_map()
        elif need.what == JOIN:
            await join(access, map, name, need.detail)
            log.info("store %s: node %s %s", store, name, _JOINS[need.detail])
        elif need.what == FOUND:
            # Remember the nodes as used before they can accept a write and lose it.
            new = {name: marker._replace(state=SERVING) for name, marker in self.diagnosis.markers.items()}
            self._memory.remember(new, access.now())
            await serve_all(access, map, self.diagnosis.markers)
            log.info("store %s: initialized as a new store on servers that had no data", store)
        elif need.what in _LOSES_VOTE:
            began_as, why = _LOSES_VOTE[need.what]
            await begin_again(access, map, name, incarnation, began_as)
            log.warning("store %s: node %s %s", store, name, why)
        else:
            await fall_behind(access, map, name, incarnation)

    async def fill_all(self, within_s: float) -> None:
        """Fill all empty nodes that can be filled. No new attempt starts after ``within_s``."""
        until = self._access.now() + within_s
        while self._access.now() < until and any(map(self._can_be_filled, self.diagnosis.needs)):
            await self._access.sleep(PROBE_S / 2)
            await self.round()

    async def fill_for_move(self, save_map: Callable[[], Awaitable[None]]) -> None:
        """Fill the nodes that only the mover can, since it alone knows that their partitions have not moved yet."""
        await self.round()
        for need in [need for need in self.diagnosis.needs if need.what == FILL and not self._can_be_filled(need)]:
            copier = self._copier(RepairLease(self._access, _task(need)))
            await self._try(need, copier.fill(need.node, need.detail, save_map))

    def _can_be_filled(self, need: NodeNeed) -> bool:
        map = self._access.map
        return need.what == FILL and to_fill(map, need.node, self.reachable) is not None

    async def repair(self, *, purges: bool = True, without: Collection[str] = ()) -> int:
        """Compare the nodes now, whoever has the lease, and return the number of partitions that differed.

        What earlier programs have begun is finished first, so that calls which are cut short still get it done.
        """
        lease = RepairLease(self._access, _task(NodeNeed(REPAIR)))
        await lease.take(self.reachable)
        if purges and await self._copier(lease).is_unfinished(CLEAN_UP):
            await self._copier(lease).clean_up()
        if purges and not without:
            await self._finish_purge(lease)
        if NodeNeed(NEW_LIST) in self.diagnosis.needs:
            await self._copy(NodeNeed(NEW_LIST), lease)
        differed = 0
        for resumes in (True, False):
            compared = await self._compare(lease, resumes=resumes, precedes_purge=purges and not without)
            differed = max(differed, compared.differed)
            if purges:
                await self._purge(lease, without)
            if not compared.was_resumed:
                break
        await lease.end()
        return differed

    async def _purge(self, lease: RepairLease, without: Collection[str] = ()) -> None:
        self._purge_at = self._access.now() + REPAIR_MS / 1000
        await self._copier(lease).purge(without)

    async def _deliver_all(self, lease: RepairLease) -> None:
        deliveries = {need.node: need for need in self.diagnosis.needs if need.what == DELIVER}
        for delivery in deliveries.values():
            await self._try(delivery, self._copy(delivery, lease))
        if deliveries and self._access.health.evicting:
            await self.probe()  # a delivery marks its node as behind, which the `EvictionRules` have to know

    async def _compare(self, lease: RepairLease, *, resumes: bool = True, precedes_purge: bool) -> Compared:
        # Hints come first, since a delivery afterwards would call for another comparison.
        await self._deliver_all(lease)
        began_at = self.probed_at
        compared = await self._copier(lease).compare(resumes=resumes, precedes_purge=precedes_purge)
        if not compared.was_resumed:
            self.compared_at |= dict.fromkeys(compared.complete, began_at)
        return compared

    def _copier(self, lease: RepairLease) -> NodeCopier:
        return NodeCopier(self._access, self, lease, self._effort)


def _task(need: NodeNeed) -> str:
    return f"{need.what} {need.node}"
