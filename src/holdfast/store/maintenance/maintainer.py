"""Background maintenance of a replicated store. It checks the servers' health, brings empty servers into the store,
copies data to them, and repairs replicas that differ.

Every client runs its own `StoreMaintainer`, and there is no leader. Two clients may therefore do the same work at once.
That is harmless, because servers ignore outdated requests. A request is outdated if the server has lost its data since,
or if the list of servers has changed.

Duplicate work is also rare. Each client waits for a random time before it starts. A client that copies data to a server
also leaves a mark there, which tells the others to stay away.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial

from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from ...messages import get_logger
from ..data.marker import NEW, RETURNED, SERVING, SETTLE_S, STALE, NodeMarker
from ..data.record import GRACE_MS
from ..data.requests import Operation, ProbeReply, SumRecords, SumReply
from ..transport.node_health import PROBE_S
from .access import EFFORT, RepairCounts, StoreAccess, all_pages, check_effort
from .diagnosis import (
    AGED,
    CLAIMED_MS,
    CLEAR,
    DELIVER,
    FILL,
    FORGOT,
    FOUND,
    JOIN,
    MISSED,
    OVERDUE,
    REFRESH_MAP,
    REPAIR_MS,
    Diagnosis,
    NodeNeed,
    counts,
    diagnose,
    to_compare,
    to_fill,
)
from .eviction import eviction_trouble
from .node_states import begin_again, claim, fall_behind, join, serve, serve_all
from .probing import ProbeMemory, barred, probe_all
from .repair import PAGE, CopyJob, CopyPage, copy_page, deliver_page, drop_page
from .sending import MapOutdated, send

log = get_logger("holdfast.store")

MOST_DELAY_S = 2.0
"""The maximum random delay in seconds before a client first attempts a maintenance task, such as a repair. The delay
makes it unlikely that several clients start the same task at once.
"""

OVERDUE_S = REPAIR_MS / 2000
"""The maximum random delay in seconds before a client starts a routine repair of the store. Usually the client with the
shortest delay does the repair, and the other clients then skip it.
"""

TROUBLE = (Unavailable, OutcomeUnknown, MapOutdated)
"""Errors after which the maintenance tries again later."""

AT_ONCE = (JOIN, FOUND, FORGOT, AGED, MISSED, REFRESH_MAP)
"""The quick kinds of background maintenance on a store's servers, such as adding an empty server or
flagging one for repair. A client does these immediately. It starts longer work after a random delay, so
that clients do not duplicate it.
"""

FOUNDING = ((JOIN, NEW), (FOUND, ""))
"""The maintenance steps that turn new servers into a store."""


class StoreMaintainer:
    """A background worker that checks the servers of a replicated store, and copies data to
    those that are missing some.
    """

    def __init__(self, access: StoreAccess, *, effort: float = EFFORT, founds: bool = True) -> None:
        # `effort` throttles repairs of replicas: with 0.25, a repair works for a quarter of the time.
        check_effort(effort)
        self._access, self._effort, self._may_create_store = access, effort, founds
        self.counts = RepairCounts()
        self.closing = self._runs = False
        self.diagnosis = Diagnosis([], {}, {}, {})
        """The result of the last check of all nodes."""
        self.replies: dict[str, ProbeReply] = {}
        """Each server's reply to the latest health check, by server name."""
        self.silent: dict[str, Exception] = {}
        """The servers that did not answer the latest health check, each with its error."""
        self._memory = ProbeMemory(access.health)
        self._due: dict[NodeNeed, float] = {}
        self._tries: Counter[NodeNeed] = Counter()
        self._probed_at = 0.0
        self._warnings: dict[str, str] = {}  # the last warning logged about each node or topic, to avoid repeats

    async def begin(self) -> None:
        """Run the first health check of the store's servers, when a client starts.

        Quick fixes are made right away. For example, the store is created if all its servers are new. Slow work, such
        as copying data, is left to background maintenance.
        """
        await self.round()
        # Freshly started servers may be empty because they crashed, and creating a new store on them would hide that
        # data loss. Wait a few seconds, so that clients that were using them can notice the loss and record it.
        until = self._access.now() + 2 * SETTLE_S
        while self._may_create_store and self.diagnosis.young_ms and self._access.now() < until:
            await self._access.sleep(self.diagnosis.young_ms / 1000)
            await self.round()
        map, unattended_ms = self._access.map, min(self.diagnosis.ages.values(), default=0)
        if map.strict and unattended_ms > GRACE_MS:
            hours = unattended_ms / 3_600_000
            self._warn(
                "",
                (
                    f"the store's replicas have not been repaired for {hours:.1f} hours, so a replica that "
                    "missed a deletion may bring the value back. Repairs are automatic only while a client "
                    f"is running. At other times, run `{map.command('repair')}` twice an hour"
                ),
            )

    async def run(self) -> None:
        """Check the store's servers about once a second, and repair or refill those that need it.
        Run until the client closes.
        """
        self._runs = True
        while not self.closing:
            try:
                await self.round()
            except TROUBLE as trouble:
                log.info(
                    "store %s: maintenance of its nodes failed, and will be tried again: %s",
                    self._access.map.name,
                    trouble,
                )
            except HoldfastError as error:
                self._warn("", str(error))
            await self._access.sleep(PROBE_S * (0.75 + self._access.random() / 2))

    async def round(self) -> None:
        """Run one round of background maintenance: probe all servers of the store, and carry out the tasks that are
        due, such as refilling a server that lost its data.
        """
        await self.probe()
        failed: set[NodeNeed] = set()
        # One maintenance task can make the next one necessary, so repeat. A new server takes three passes: to add it,
        # to put it into service, and to confirm that it is in service.
        for _ in range(3):
            quick = [need for need in self.diagnosis.needs if need.what in AT_ONCE and need not in failed]
            if not quick:
                break
            for need in quick:
                if not await self._try(need):
                    failed.add(need)
            await self.probe()
        now = self._access.now()
        for need in [need for need in self.diagnosis.needs if self._due.get(need, now + 1) <= now]:
            self._due.pop(need, None)
            self._tries[need] += 1
            await self._try(need)

    async def probe(self) -> None:
        """Run a health check on all servers of the replicated store. Work out which tasks are needed, such as
        restoring a server's lost data.
        """
        # The result is stored in `self.diagnosis`.
        access, health = self._access, self._access.health
        asked_at = access.now()
        settings = self._memory.wants_settings(asked_at)
        replies, self.silent = await access.execute(probe_all(access.map, settings=settings))
        self.replies = replies = self._memory.with_policies(replies, asked_at, asked=settings)
        for name, reply in replies.items():
            if reply.refuses:
                health.refused_write(name)
        self._probed_at = now = access.now()
        access.learn_time({name: reply.now_ms for name, reply in replies.items()}, now - asked_at)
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
        for name in diagnosis.markers:
            health.probe_answered(name)
        for need in diagnosis.needs:
            if need.what in (DELIVER, MISSED):
                # This server has missed writes, so avoid reading from it for a while. Each health check extends that
                # time until the server has caught up. Three check intervals leave room for a late check.
                health.set_aside(need.node, 3 * PROBE_S)
        for name in health.refusing.intersection(replies):
            if not replies[name].refuses:
                health.accepted_write(name)
        for name, why in diagnosis.unusable.items():
            self._warn(name, f"node {name} {why}")
        for name in diagnosis.markers:
            if why := eviction_trouble(replies[name], strict=access.map.strict):
                # The Redis server `name` may silently evict keys when its memory is full, so move it to the
                # back of the order for reads.
                health.set_aside(name, 3 * PROBE_S)
                # Warn about key eviction, except in admin tools, which print a warning of their own. Only those tools
                # have `_may_create_store` set to False.
                if self._may_create_store:
                    self._warn(f"{name} evicts", f"node {name} {why}")
        due = self._due
        self._tries = Counter({need: tries for need, tries in self._tries.items() if need in diagnosis.needs})
        self._due = {need: due[need] if need in due else now + self._delay_s(need) for need in diagnosis.needs}

    def _delay_s(self, need: NodeNeed) -> float:
        """Return how many seconds to wait before starting a maintenance task, such as restoring a server's data.

        Every client of the replicated store sees the same ``need`` for the task. The delay is random, so that
        they rarely start it at once.
        """
        chance = self._access.random()
        if need.detail == OVERDUE:
            return chance * OVERDUE_S
        # Back off exponentially, with jitter. Wait `SETTLE_S` seconds longer if the task is to restore a wiped server
        # (`FILL`). Writes from just before the wipe need that time to reach the replicas that it will be restored from.
        return (SETTLE_S if need.what == FILL else 0.0) + chance * MOST_DELAY_S * 2.0 ** min(self._tries[need], 4)

    async def _try(self, need: NodeNeed) -> bool:
        try:
            await self._meet(need)
        except TROUBLE as trouble:
            name = self._access.map.name
            log.info(
                "store %s: the maintenance step %r for %s failed, and will be tried again: %s",
                name,
                need.what,
                need.node or "all nodes",
                trouble,
            )
            return False
        return True

    async def _meet(self, need: NodeNeed) -> None:
        access, map = self._access, self._access.map
        store, name, incarnation = map.name, need.node, need.detail
        if need.what == REFRESH_MAP:
            await access.refresh_map()
        elif need.what == JOIN:
            await join(access, map, name, need.detail)
            log.info(
                "store %s: node %s joins the store, and has no data yet. The reason is '%s' ('first' means "
                "that the node is new, 'back' that it lost its data, and 'stale' that its data was too old "
                "to keep)",
                store,
                name,
                need.detail,
            )
        elif need.what == FOUND:
            # A client detects data loss when a server that it remembers as used turns up empty. So remember these
            # servers as used now, before they can accept a write and lose it.
            new = {name: marker._replace(state=SERVING) for name, marker in self.diagnosis.markers.items()}
            self._memory.remember(new, access.now())
            await serve_all(access, map, self.diagnosis.markers)
            log.info("store %s: initialized as a new store on servers that had no data", store)
        elif need.what == FORGOT:
            await begin_again(access, map, name, incarnation, RETURNED)
            log.warning(
                "store %s: node %s lost its data and was mistaken for a new node; its data will be copied "
                "back from the other nodes automatically",
                store,
                name,
            )
        elif need.what == AGED:
            await begin_again(access, map, name, incarnation, STALE)
            log.warning(
                "store %s: node %s was out of touch with the other nodes for too long, so its data will be "
                "discarded and copied from them again",
                store,
                name,
            )
        elif need.what == MISSED:
            await fall_behind(access, map, name, incarnation)
        elif need.what == CLEAR:
            await self._clear(name, incarnation)
        elif need.what == FILL:
            await self._fill(name, incarnation)
        elif need.what == DELIVER:
            await self._deliver(name, holder=need.detail)
        else:
            await self.repair()

    async def fill_all(self, within_s: float) -> None:
        """Restore the data of all servers that are new or were wiped, by copying it from the other replicas.

        Retry until no server is left that can be restored. No new attempt starts after ``within_s`` seconds.
        """
        until = self._access.now() + within_s
        while self._access.now() < until and any(map(self._can_be_filled, self.diagnosis.needs)):
            await self._access.sleep(PROBE_S / 2)
            await self.round()

    def _can_be_filled(self, need: NodeNeed) -> bool:
        if need.what == FILL:
            return to_fill(self._access.map, need.node, self.diagnosis.markers) is not None
        return need.what == CLEAR

    # The following methods do the slow maintenance work, such as copying data between servers.

    async def _deliver(self, name: str, holder: str) -> None:
        """Deliver the writes that the server ``name`` missed. The server ``holder`` has kept them in the meantime."""
        map, marker = self._access.map, self.diagnosis.markers.get(name)
        if marker is not None and marker.state == SERVING:
            # `holder` may have kept only some of the writes that `name` missed, so also mark
            # `name` as needing a full repair.
            await fall_behind(self._access, map, name, marker.incarnation)
        await self._pages(partial(deliver_page, map, holder, name))

    async def _clear(self, name: str, incarnation: str) -> None:
        """Wipe the server ``name``, which has fallen too far behind the other replicas. It can then get
        a fresh copy of their data.

        ``incarnation`` is the ID that the server is expected to have. If the ID has changed, the server was already
        reset, and nothing is deleted.
        """
        access, map = self._access, self._access.map
        if not await claim(access, map, name, incarnation):
            return

        def keeps_nothing(_: int) -> bool:
            return False

        renew_claim = partial(claim, access, map, name, incarnation)
        await self._pages(partial(drop_page, map, name, keeps_nothing), renew_claim)
        await begin_again(access, map, name, incarnation, RETURNED)

    async def _fill(self, name: str, incarnation: str) -> None:
        """Copy data from the other replicas to the empty server ``name``, and then put that server back into service.

        ``incarnation`` is the ID that the caller last saw on the server. If the server loses its data again during the
        copy, its ID changes, and it stays out of service.
        """
        access, map, before = self._access, self._access.map, self.diagnosis
        # While a client restores a server, it sends that server heartbeats. `ages` then holds the milliseconds since
        # the last one. A recent heartbeat suggests that another client is already doing this work.
        if before.ages.get(name, 0) <= CLAIMED_MS:
            # An unreachable server also ends up here: it is missing from `ages`, so the lookup gives 0.
            return
        sources = to_fill(map, name, before.markers)
        if sources is None:
            command = map.command("repair", "--accept-loss")
            advice = f"wait until the missing nodes are back, or accept that some writes may be lost ({command})"
            self._warn(
                name,
                (
                    f"node {name} was restarted or lost its data, and too few intact nodes are available to "
                    f"restore it: {advice}"
                ),
            )
            return
        if not await claim(access, map, name, incarnation):
            return
        log.info("store %s: node %s is being filled with data from the other nodes", map.name, name)
        job = CopyJob(map, sources, dict.fromkeys(sources, (name,)), access.random)
        await self._copy(job, partial(claim, access, map, name, incarnation))
        await self.probe()
        if (
            not same_incarnations(job.scanned, before.markers, self.diagnosis.markers)
            or access.map.origin != map.origin
        ):
            raise Unavailable(
                f"copying data to node {name} has to start over, because another node lost its data or the "
                "store's node list changed during the copy. It will be retried automatically"
            )
        # The copied data is only as fresh as the stalest replica that it came from. So the restored server inherits
        # that replica's age, the time since it was last up to date.
        oldest_ms = max((before.ages[source] for source in job.scanned), default=0)
        if await serve(access, map, name, incarnation, oldest_ms):
            log.info("store %s: node %s has its data back, and serves again", map.name, name)

    async def repair(self) -> int:
        """Compare the replicas of all data, and update those that are outdated.

        Keys are compared in groups, called partitions. Return the number of partitions whose replicas differed.
        """
        access, map, before = self._access, self._access.map, dict(self.diagnosis.markers)
        writable = [name for name in before if not self.replies[name].refuses]
        sums = {name: await self._sums(name) for name in writable if counts(before[name])}
        differing, complete = to_compare(map, sums)
        await self._copy(CopyJob(map, differing, differing, access.random))
        await self.probe()
        for name in sorted(complete):
            if same_incarnations([name], before, self.diagnosis.markers):
                await serve(access, map, name, before[name].incarnation, age_ms=0)
        return len(differing)

    async def _sums(self, name: str) -> Mapping[int, int]:
        """Return a checksum for each partition (group of keys) that is stored on the server ``name``."""
        sums: defaultdict[int, int] = defaultdict(int)

        def add_page(cursor: int) -> Operation[CopyPage]:
            reply: SumReply = yield from send(name, SumRecords(cursor, PAGE))
            for partition, part in reply.sums.items():
                sums[partition] = (sums[partition] + part) % (1 << 48)
            return CopyPage(reply.cursor, 0)

        await self._pages(add_page)
        return sums

    async def _copy(self, job: CopyJob, renew_claim: Callable[[], Awaitable[bool]] | None = None) -> None:
        for source in job.scanned:
            await self._pages(partial(copy_page, job, source), renew_claim)

    async def _pages(
        self, page: Callable[[int], Operation[CopyPage]], renew_claim: Callable[[], Awaitable[bool]] | None = None
    ) -> None:
        """Go through a server's records in batches, for example to copy them. ``page(cursor)`` builds
        the requests for one batch.

        This can take long, so health checks continue between batches. ``renew_claim`` is an optional heartbeat
        callback, which tells other clients that the work is still under way.
        """
        claimed_at = self._access.now()

        async def between() -> None:
            nonlocal claimed_at
            if self.closing:
                raise Unavailable("this client is closed")
            if self._access.now() - self._probed_at > PROBE_S:
                await self.probe()
            if renew_claim is not None and self._access.now() - claimed_at > CLAIMED_MS / 3000:
                claimed_at = self._access.now()
                if not await renew_claim():
                    raise Unavailable(
                        "restoring a node's data from the other nodes has to start over, because the node "
                        "was wiped partway through"
                    )

        await all_pages(self._access, page, self.counts, effort=self._effort, between=between)

    def _warn(self, name: str, what: str) -> None:
        """Log a warning about a server, unless it equals the last one."""
        if self._warnings.get(name) != what:
            self._warnings[name] = what
            log.warning("store %s needs attention: %s", self._access.map.name, what)


def same_incarnations(names: Iterable[str], before: Mapping[str, NodeMarker], after: Mapping[str, NodeMarker]) -> bool:
    """Return whether each of the servers ``names`` has kept its data between two checks.

    A server's incarnation is an id that changes whenever it loses its data.
    """
    # `before` and `after` come from an earlier and a later health check. Each maps a server's name to
    # the status that it reported.
    return all(
        name in before and name in after and before[name].incarnation == after[name].incarnation and counts(after[name])
        for name in names
    )
