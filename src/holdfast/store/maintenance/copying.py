"""`NodeCopier`, which does the slow part of a store's maintenance: hints, fills, comparisons and purges."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial

from ..._util.messages import get_logger
from ...errors import Unavailable
from ..data.marker import RETURNED, SERVING, SETTLE_S, STALE
from ..data.record import GRACE_MS
from ..data.requests import Operation, Round, SumRecords, SumReply, all_answered
from ..transport.node_health import PROBE_S
from .access import StoreAccess, all_pages
from .barrier import announce, shut_out
from .diagnosis import CLAIMED_MS, DELIVER, REPAIR_MS, counts, same_incarnations, to_compare, to_fill
from .node_states import begin_again, claim, fall_behind, serve
from .purging import Purge
from .repair import PAGE, CopyJob, CopyPage, copy_page, deliver_page, drop_page
from .repair_turn import RepairTurn
from .sending import send
from .survey import NodeSurvey

log = get_logger("holdfast.store")

FILL_TRIES = 5


class NodeCopier:
    """One piece of slow maintenance. It begins from the last probe of ``survey``, and renews ``turn`` as it goes."""

    def __init__(self, access: StoreAccess, survey: NodeSurvey, turn: RepairTurn, effort: float) -> None:
        self._access, self._survey, self._turn, self._effort = access, survey, turn, effort
        self._map, self._began_at = access.map, survey.probed_at
        self._before, self._replies = survey.diagnosis, survey.replies
        self._reachable = survey.reachable
        self._claimed: tuple[str, str] | None = None  # the node that is being filled, and its incarnation
        self._claimed_at = access.now()

    async def deliver(self, name: str) -> None:
        """Deliver the writes that other nodes have kept for the node ``name``."""
        marker = self._before.markers.get(name)
        if marker is not None and marker.state == SERVING:
            # The hints may be only some of the writes that it missed.
            await fall_behind(self._access, self._map, name, marker.incarnation)
        map, markers = self._map, self._before.markers
        kept = {at: {one for names in map.sets(at) for one in names} for at in range(map.partitions)}
        sources = {at: sorted(one for one in kept[at] if counts(markers.get(one))) for at in kept if name in kept[at]}
        job = CopyJob(map, sources, dict.fromkeys(sources, (name,)), self._access)
        for need in self._before.needs:
            if (need.what, need.node) == (DELIVER, name):
                await self._pages(partial(deliver_page, job, need.detail, name))

    async def fill(self, name: str, incarnation: str, save_map: Callable[[], Awaitable[None]] | None = None) -> None:
        """Copy data from the other nodes to an empty one, and let it serve, unless it loses its data again.

        The mover passes ``save_map``, which fails unless its map is the latest.
        """
        access, map, before = self._access, self._map, self._before
        # A claim from the future was made while the node's clock was ahead.
        if abs(self._replies[name].now_ms - before.markers[name].compared_ms) <= CLAIMED_MS:
            return  # A client of an earlier release takes no turn, and shows its work only by its claim.
        sources = to_fill(map, name, self._reachable if map.strict else before.markers, is_latest=bool(save_map))
        if sources is None:
            command = map.command("repair", "--accept-loss")
            self._survey.warn(
                name,
                f"node {name} was restarted or lost its data, and too few intact nodes are available to restore it: "
                f"wait until the missing nodes are back, or accept that some writes may be lost ({command})",
            )
            return
        job = CopyJob(map, sources, dict.fromkeys(sources, (name,)), access, empty=name)
        log.info("store %s: node %s is being filled with data from the other nodes", map.name, name)
        if map.strict or before.markers[name].began_as == STALE:
            incarnation = await self._empty(name, incarnation)
        await self._claim(name, incarnation)
        if save_map is not None:
            await save_map()
        await self._copy(job)
        for _ in range(FILL_TRIES):
            await self._survey.probe()
            if self._survey.silent.keys().isdisjoint((name, *job.scanned)):
                break
        if not self._kept_data(job.scanned) or self._restarted(name) or access.map.origin != map.origin:
            raise Unavailable(
                f"copying data to node {name} has to start over, because another node lost its data or the "
                "store's node list changed during the copy. It will be retried automatically"
            )
        # The copy is only as fresh as the stalest node that it came from. But a cache's node must not count as
        # outdated after a long fill, which would start it all again.
        then_ms, now_ms = (
            max((seen.ages[source] for source in job.scanned), default=0) for seen in (before, self._survey.diagnosis)
        )
        if await serve(access, map, name, incarnation, min(then_ms + self._elapsed_ms(), now_ms + REPAIR_MS)):
            log.info("store %s: node %s has its data back, and serves again", map.name, name)

    async def _empty(self, name: str, incarnation: str) -> str:
        """Delete all records of a node, and return the incarnation under which it is to be filled.

        The first new incarnation keeps an earlier fill from granting the vote. The second makes late deletions void.
        """
        access, map = self._access, self._map
        incarnation = await self._claim(name, await begin_again(access, map, name, incarnation, STALE))
        if map.strict:
            # After this, each write that the node has acknowledged is on a source, or can never reach a quorum.
            markers = {other: marker for other, marker in self._reachable.items() if counts(marker)}
            markers[name] = self._before.markers[name]._replace(incarnation=incarnation)
            generation = await access.execute(announce(map, markers))
            await self._pause(SETTLE_S)
            await access.execute(shut_out(map, markers, generation))
        await self._pages(partial(drop_page, map, name, lambda _: False, incarnation=incarnation))
        return await begin_again(access, map, name, incarnation, RETURNED)

    async def purge(self, without: Collection[str] = ()) -> None:
        """Purge the keys of a strict store whose grace is over, and do not wait for the nodes ``without``."""
        if self._map.strict:
            now_ms, is_full = self._access.now_ms(), any(self._replies[name].refuses for name in self._reachable)
            purge = Purge(self._access, self._reachable, self._pause, without)
            await purge.run(now_ms - GRACE_MS, deleted_ms=now_ms if is_full else 0)

    async def compare(self) -> tuple[int, list[str]]:
        """Make the nodes alike. Return how many partitions differed, and the nodes that now have all earlier writes."""
        access, map, markers = self._access, self._map, self._before.markers
        writable = [name for name in markers if not self._replies[name].refuses]
        names = [name for name in writable if counts(markers[name])]
        sums = {name: await self._sums(name) for name in names}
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

    async def _sums(self, name: str) -> Mapping[int, int]:
        """Return the checksum of each partition on the node ``name``."""
        sums: defaultdict[int, int] = defaultdict(int)

        def add_page(cursor: int) -> Operation[CopyPage]:
            reply: SumReply = yield from send(name, SumRecords(cursor, PAGE, not self._map.strict))
            for partition, part in reply.sums.items():
                sums[partition] = (sums[partition] + part) % (1 << 48)
            return CopyPage(reply.cursor)

        await self._pages(add_page)
        return sums

    async def _copy(self, job: CopyJob) -> None:
        for source in job.scanned:
            await self._pages(partial(copy_page, job, source))

    async def _pages(self, page: Callable[[int], Operation[CopyPage]]) -> None:
        def patiently(cursor: int) -> Operation[CopyPage]:
            # A fill that fails starts from nothing, so it repeats a page. It checks its sources at the end.
            for _ in range(FILL_TRIES - 1 if self._claimed else 0):
                with suppress(Unavailable):
                    return (yield from page(cursor))
                yield Round({}, partial(all_answered, 1), PROBE_S / 2)
            return (yield from page(cursor))

        await all_pages(self._access, patiently, effort=self._effort, between=lambda _: self._pause(0))

    async def _pause(self, for_s: float) -> None:
        """Wait for ``for_s``. Meanwhile, and at least once, go on with the probes, and renew the turn and the claim."""
        access, survey = self._access, self._survey
        until = access.now() + for_s
        while True:
            if survey.closing:
                raise Unavailable("this client is closed")
            if access.now() - survey.probed_at > PROBE_S:
                await survey.probe()
            await self._turn.renew(survey.reachable)
            if self._claimed and access.now() - self._claimed_at > CLAIMED_MS / 3000:
                await self._claim(*self._claimed)
            if access.now() >= until - 0.001:
                return
            await access.sleep(min(PROBE_S / 2, until - access.now()))

    async def _claim(self, name: str, incarnation: str) -> str:
        self._claimed, self._claimed_at = (name, incarnation), self._access.now()
        is_own = True
        with suppress(Unavailable):  # the next page tells whether the node is gone
            is_own = await claim(self._access, self._map, name, incarnation)
        if not is_own or not incarnation:
            raise Unavailable(
                "restoring a node's data from the other nodes has to start over, because the node was wiped partway "
                "through, or another client has taken over"
            )
        return incarnation
