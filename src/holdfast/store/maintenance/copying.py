"""`NodeCopier`, which does the slow part of a store's maintenance: hints, fills, comparisons and purges."""

from collections.abc import Awaitable, Callable, Collection
from functools import partial

from ...errors import Unavailable
from ..data.marker import SERVING
from ..data.record import GRACE_MS
from ..data.requests import Operation
from ..transport.node_health import PROBE_S
from .access import StoreAccess, all_pages
from .bookmark import Bookmark, identities
from .comparing import Compared, Comparison
from .diagnosis import DELIVER, PURGE, counts
from .filling import NodeFill
from .list_repair import ListRepair
from .monitor import NodeMonitor
from .node_states import fall_behind
from .purging import Purge
from .repair import CopyJob, CopyPage, deliver_page
from .repair_lease import RepairLease
from .strays import CLEAN_UP, clean_up

PURGE_WITHOUT = "purge-without"
"""The task of a purge that leaves nodes out. Only an operator's next command goes on with it."""


class NodeCopier:
    """One piece of slow maintenance. It begins from the last probe of ``monitor``, and renews ``lease`` as it goes."""

    def __init__(self, access: StoreAccess, monitor: NodeMonitor, lease: RepairLease, effort: float) -> None:
        self._access = access
        self._monitor = monitor
        self._lease = lease
        self._effort = effort
        self._map = access.map
        self._before = monitor.diagnosis
        self._replies = monitor.replies
        self._reachable = monitor.reachable

    async def deliver(self, name: str) -> None:
        """Deliver the writes that other nodes have kept for the node ``name``."""
        marker = self._before.markers.get(name)
        if marker is not None and marker.state == SERVING:
            # The hints may be only some of the writes that it missed.
            await fall_behind(self._access, self._map, name, marker.incarnation)
        await self._comparison().note_missed_writes(name)
        map = self._map
        voters = {other for other, other_marker in self._before.markers.items() if counts(other_marker)}
        sources: dict[int, list[str]] = {}
        for partition in range(map.partitions):
            replicas = {replica for names in map.sets(partition) for replica in names}
            if name in replicas:
                sources[partition] = sorted(replicas & voters)
        job = CopyJob(map, sources, dict.fromkeys(sources, (name,)), self._access)
        for need in self._before.needs:
            if (need.what, need.node) == (DELIVER, name):
                await self._pages(partial(deliver_page, job, need.detail, name))

    async def fill(self, name: str, incarnation: str, save_map: Callable[[], Awaitable[None]] | None = None) -> None:
        """Fill the node if it still has this incarnation. `NodeFill.run` has the rest."""
        marker = self._before.markers.get(name)
        if marker is not None and marker.incarnation == incarnation and not counts(marker):
            await NodeFill(self._access, self._monitor, name, pause=self._pause, effort=self._effort).run(save_map)

    async def fit_to_list(self) -> None:
        """Repair a cache whose list of servers was edited."""
        await ListRepair(self._access, self._monitor, pause=self._pause, effort=self._effort).run()

    async def purge(self, without: Collection[str] = ()) -> None:
        """Purge the keys of a strict store whose grace is over, and do not wait for the nodes ``without``."""
        if not self._map.strict:
            return
        # An ordinary purge passes over the keys of a node that is away, so the two kinds cannot share a bookmark.
        bookmark = self._bookmark(PURGE_WITHOUT if without else PURGE, without)
        is_resumed = await bookmark.load()
        await self._purge_from(bookmark, without)
        if without and is_resumed:
            # No routine purge follows that would find the keys which have ended since the pass began.
            bookmark.restart()
            await self._purge_from(bookmark, without)

    async def _purge_from(self, bookmark: Bookmark, without: Collection[str]) -> None:
        now_ms = self._access.now_ms()
        is_full = any(self._replies[name].refuses for name in self._reachable)
        purge = Purge(self._access, self._reachable, self._pause, without)
        await purge.run(now_ms - GRACE_MS, deleted_ms=now_ms if is_full else 0, bookmark=bookmark)

    async def compare(self, *, resumes: bool = True, precedes_purge: bool = False) -> Compared:
        """Make the nodes alike. With ``precedes_purge``, a long pass leaves word that a purge is to follow."""
        before_end = self._ask_for_purge if precedes_purge and self._map.strict else None
        return await self._comparison().run(resumes=resumes, before_end=before_end)

    async def clean_up(self) -> None:
        """Delete the old copies that an interrupted move has left."""
        bookmark = self._bookmark(CLEAN_UP)
        await bookmark.load()
        names = [name for name, marker in self._reachable.items() if counts(marker)]
        await clean_up(bookmark, self._map, names, effort=self._effort, between=lambda _: self._pause(0))
        if not self._monitor.closing:
            await bookmark.drop()

    async def is_unfinished(self, task: str) -> bool:
        """Return whether a program has begun `PURGE` or `CLEAN_UP`, and this one could go on with it."""
        if self._map.moving:
            return False
        bookmark = self._bookmark(task)
        await bookmark.load()
        return bookmark.is_stored

    async def _ask_for_purge(self) -> None:
        bookmark = self._bookmark(PURGE)
        if not await bookmark.load():
            await bookmark.save()

    def _bookmark(self, task: str, without: Collection[str] = ()) -> Bookmark:
        markers = {name: marker for name, marker in self._reachable.items() if counts(marker) and name not in without}
        return Bookmark(self._access, task, self._map, identities(markers, self._replies))

    def _comparison(self) -> Comparison:
        return Comparison(self._access, self._monitor, effort=self._effort, between=lambda _: self._pause(0))

    async def _pages(self, page: Callable[[int], Operation[CopyPage]]) -> None:
        async def do_page(cursor: int) -> CopyPage:
            return await self._access.execute(page(cursor))

        await all_pages(self._access, do_page, effort=self._effort, between=lambda _: self._pause(0))

    async def _pause(self, for_s: float) -> None:
        """Wait for ``for_s``. Meanwhile, and at least once, go on with the probes, and renew the lease."""
        access = self._access
        monitor = self._monitor
        until = access.now() + for_s
        while True:
            if monitor.closing:
                raise Unavailable("this client is closed")
            if access.now() - monitor.probed_at > PROBE_S:
                await monitor.probe()
            await self._lease.renew(monitor.reachable)
            if access.now() >= until - 0.001:
                return
            await access.sleep(min(PROBE_S / 2, until - access.now()))
