"""`NodeCopier`, which does the slow part of a store's maintenance: it delivers hints, fills nodes and compares them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from ..._util.messages import get_logger
from ...errors import Unavailable
from ..data.marker import RETURNED, SERVING
from ..data.record import GRACE_MS
from ..data.requests import Operation, SumRecords, SumReply
from ..transport.node_health import PROBE_S
from .access import RepairCounts, StoreAccess, all_pages
from .diagnosis import CLAIMED_MS, DELIVER, REPAIR_MS, counts, same_incarnations, to_compare, to_fill
from .node_states import begin_again, claim, fall_behind, serve
from .repair import PAGE, CopyJob, CopyPage, copy_page, deliver_page, drop_page
from .repair_turn import RepairTurn
from .sending import send
from .survey import NodeSurvey

log = get_logger("holdfast.store")


class NodeCopier:
    """One piece of slow maintenance. It begins from the last probe of ``survey``, and renews ``turn`` as it goes."""

    def __init__(
        self, access: StoreAccess, survey: NodeSurvey, turn: RepairTurn, counts: RepairCounts, effort: float
    ) -> None:
        self._access, self._survey, self._turn, self._counts, self._effort = access, survey, turn, counts, effort
        self._map, self._began_at = access.map, survey.probed_at
        self._before, self._replies = survey.diagnosis, survey.replies

    async def deliver(self, name: str) -> None:
        """Deliver the writes that other nodes have kept for the node ``name``."""
        marker = self._before.markers.get(name)
        if marker is not None and marker.state == SERVING:
            # The hints may be only some of the writes that it missed.
            await fall_behind(self._access, self._map, name, marker.incarnation)
        for need in self._before.needs:
            if (need.what, need.node) == (DELIVER, name):
                await self._pages(partial(deliver_page, self._map, need.detail, name))

    async def clear(self, name: str, incarnation: str) -> None:
        """Delete the data of a node that was away for too long, unless its incarnation has changed."""
        renew_claim = partial(claim, self._access, self._map, name, incarnation)
        if await renew_claim():
            await self._pages(
                partial(drop_page, self._map, name, lambda _: False, incarnation=incarnation), renew_claim
            )
            await begin_again(self._access, self._map, name, incarnation, RETURNED)

    async def fill(self, name: str, incarnation: str) -> None:
        """Copy data from the other nodes to an empty one, and let it serve, unless it loses its data again."""
        access, map, before = self._access, self._map, self._before
        # A claim from the future was made while the node's clock was ahead.
        if abs(self._replies[name].now_ms - before.markers[name].compared_ms) <= CLAIMED_MS:
            return  # A client of an earlier release takes no turn, and shows its work only by its claim.
        sources = to_fill(map, name, before.markers)
        if sources is None:
            command = map.command("repair", "--accept-loss")
            self._survey.warn(
                name,
                f"node {name} was restarted or lost its data, and too few intact nodes are available to restore it: "
                f"wait until the missing nodes are back, or accept that some writes may be lost ({command})",
            )
            return
        job = CopyJob(map, sources, dict.fromkeys(sources, (name,)), access)
        # The claim makes the node's old records look new, so the tombstones that they lack must start a new grace too.
        for source in job.scanned:
            await self._sums(source, renews=True)
        renew_claim = partial(claim, access, map, name, incarnation)
        if not await renew_claim():
            return
        log.info("store %s: node %s is being filled with data from the other nodes", map.name, name)
        await self._copy(job, renew_claim)
        await self._survey.probe()
        if not self._kept_data(job.scanned) or self._restarted(name) or access.map.origin != map.origin:
            raise Unavailable(
                f"copying data to node {name} has to start over, because another node lost its data or the "
                "store's node list changed during the copy. It will be retried automatically"
            )
        # The copy is only as fresh as the stalest node that it came from. But comparisons during a long fill have kept
        # the tombstones, so the node need not count as outdated, which would start it all again.
        then_ms, now_ms = (
            max((seen.ages[source] for source in job.scanned), default=0) for seen in (before, self._survey.diagnosis)
        )
        if await serve(access, map, name, incarnation, min(then_ms + self._elapsed_ms(), now_ms + REPAIR_MS)):
            log.info("store %s: node %s has its data back, and serves again", map.name, name)

    async def compare(self) -> tuple[int, list[str]]:
        """Make the nodes alike. Return how many partitions differed, and the nodes that now have all earlier writes."""
        access, map, markers = self._access, self._map, self._before.markers
        writable = [name for name in markers if not self._replies[name].refuses]
        names = [name for name in writable if counts(markers[name])]
        # Absent nodes that share a partition cannot be emptied and filled on their return, so they need the tombstones.
        # So does an empty node, which is not compared while it is being filled.
        _, comparable = to_compare(map, {name: {} for name in names})
        renews = len(comparable) < len(writable)
        sums = {name: await self._sums(name, renews=renews) for name in names}
        differing, complete = to_compare(map, sums)
        sources = {at: [name for name in present if name in map.sets(at)[0]] for at, present in differing.items()}
        await self._copy(CopyJob(map, sources, differing, access, fills=False))
        await self._survey.probe()
        # A node's age counts from the start, since it may have missed writes to keys that were already compared.
        return len(differing), [
            name
            for name in sorted(complete)
            if self._kept_data([name]) and await serve(access, map, name, markers[name].incarnation, self._elapsed_ms())
        ]

    def _elapsed_ms(self) -> int:
        return int((self._access.now() - self._began_at) * 1000)

    def _kept_data(self, names: list[str]) -> bool:
        same = same_incarnations(names, self._before.markers, self._survey.diagnosis.markers)
        return same and not any(map(self._restarted, names))

    def _restarted(self, name: str) -> bool:
        reply = self._survey.replies.get(name)
        return reply is None or reply.process != self._replies[name].process

    async def _sums(self, name: str, *, renews: bool) -> Mapping[int, int]:
        """Return the checksum of each partition on the node ``name``, which renews or purges its tombstones."""
        sums: defaultdict[int, int] = defaultdict(int)
        # Any node that missed a deletion of before this time lags behind this one, with a margin for the clocks.
        purges_before_ms = max(0, self._before.markers[name].compared_ms - GRACE_MS * 3 // 4)

        def add_page(cursor: int) -> Operation[CopyPage]:
            reply: SumReply = yield from send(name, SumRecords(cursor, PAGE, renews, purges_before_ms))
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
        """Go through a node's records. Between pages, go on with the probes, and renew the turn and the claim."""
        access, survey = self._access, self._survey
        claimed_at = access.now()

        async def between() -> None:
            nonlocal claimed_at
            if survey.closing:
                raise Unavailable("this client is closed")
            if access.now() - survey.probed_at > PROBE_S:
                await survey.probe()
            await self._turn.renew(survey.writable)
            if renew_claim is not None and access.now() - claimed_at > CLAIMED_MS / 3000:
                claimed_at = access.now()
                if not await renew_claim():
                    raise Unavailable(
                        "restoring a node's data from the other nodes has to start over, because the node "
                        "was wiped partway through"
                    )

        await all_pages(access, page, self._counts, effort=self._effort, between=between)
