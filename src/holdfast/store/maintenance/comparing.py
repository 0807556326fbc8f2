"""`Comparison`, a pass that makes the nodes alike: it sums up each partition, and copies in those that differ."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from ..data.marker import BEHIND, SERVING
from ..data.requests import ChangeState, Operation, SumRecords, SumReply
from .access import StoreAccess
from .bookmark import Bookmark, identities
from .diagnosis import REPAIR, counts, to_compare
from .eviction import EvictionRules
from .monitor import NodeMonitor
from .repair import PAGE, CopyJob, CopyPage, copy_page
from .sending import send


class Compared(NamedTuple):
    """The result of a `Comparison`."""

    differed: int
    """How many partitions differed."""
    complete: list[str]
    """The nodes that have all writes from before the pass began."""
    was_resumed: bool
    """Whether an earlier program had begun the pass. It then says nothing about the writes since."""


class Comparison:
    """One client's work on a comparison of the nodes. It begins from the last probe of ``monitor``."""

    def __init__(
        self,
        access: StoreAccess,
        monitor: NodeMonitor,
        *,
        effort: float,
        between: Callable[[CopyPage], Awaitable[None]],
    ) -> None:
        self._access = access
        self._monitor = monitor
        self._effort = effort
        self._between = between
        self._map = access.map
        self._probed_at = monitor.probed_at
        self._ages = monitor.diagnosis.ages
        markers = monitor.diagnosis.markers
        self._markers = {name: markers[name] for name in monitor.writable if counts(markers[name])}
        self._nodes = identities(self._markers, monitor.replies)
        self._bookmark = Bookmark(access, REPAIR, self._map, self._nodes)

    async def run(self, *, resumes: bool, before_end: Callable[[], Awaitable[None]] | None = None) -> Compared:
        """Do the pass, or with ``resumes`` the rest of an interrupted one.

        ``before_end`` is awaited if the pass has a bookmark, while the nodes still show that it is needed.
        """
        map = self._map
        earlier_ms = await self._begin(resumes=resumes)
        eviction = self._eviction_rules()
        # A cache with one copy of each key has nothing to compare, and strict sums would remove its keys' lifetimes.
        has_single_copies = map.is_cache and map.strict and not map.moving
        # Each node evicts other keys, so their checksums would differ anyway.
        sums = {name: {} if eviction or has_single_copies else await self._sums(name) for name in self._markers}
        differing, complete = to_compare(map, sums, all_differ=eviction is not None)
        # While a partition moves, only its old nodes are sure to have every write.
        sources = {
            partition: [name for name in present if name in map.sets(partition)[0]]
            for partition, present in differing.items()
        }
        job = CopyJob(map, sources, differing, self._access, fills=False, eviction=eviction)
        for source in job.scanned:
            await self._scan(f"copy {source}", partial(copy_page, job, source))
        if before_end is not None and self._bookmark.is_stored:
            await before_end()
        up_to_date = [name for name in await self._unchanged(complete) if await self._set_age(name, earlier_ms or 0)]
        await self._bookmark.drop()
        differed = len(eviction.differing if eviction else differing)
        return Compared(differed, up_to_date, was_resumed=earlier_ms is not None)

    def _eviction_rules(self) -> EvictionRules | None:
        evicting = self._access.health.evicting.intersection(self._markers)
        return EvictionRules(evicting, self._behind()) if evicting else None

    def _behind(self) -> list[str]:
        return [name for name, marker in self._markers.items() if marker.state == BEHIND]

    async def _begin(self, *, resumes: bool) -> int | None:
        """Go on from the bookmark, and return how long before the probe that pass began. Or begin anew: None."""
        bookmark = self._bookmark
        probed_ms = self._access.now_ms() - self._since_probe_ms()
        is_loaded = await bookmark.load()
        if resumes and is_loaded:
            earlier_ms: int = probed_ms - bookmark.facts["began_ms"]
            # A pass is of no use any more if all nodes were compared since it began.
            if 0 <= earlier_ms <= max(self._ages[name] for name in self._markers):
                return earlier_ms
        bookmark.restart()
        bookmark.facts = {"began_ms": probed_ms, "behind": self._behind(), "sums": {}}
        return None

    async def _unchanged(self, names: set[str]) -> list[str]:
        """Probe again, and return those of ``names`` that have neither restarted nor lost data during the pass."""
        await self._monitor.probe()
        markers = {name: marker for name, marker in self._monitor.diagnosis.markers.items() if counts(marker)}
        nodes = identities(markers, self._monitor.replies)
        return [name for name in sorted(names) if nodes.get(name) == self._nodes[name]]

    async def note_missed_writes(self, name: str) -> None:
        """Keep an interrupted pass from declaring the node up to date, since it has missed further writes."""
        bookmark = self._bookmark
        if await bookmark.load() and name in bookmark.facts["behind"]:
            bookmark.facts["behind"].remove(name)
            await bookmark.save()

    async def _set_age(self, name: str, earlier_ms: int) -> bool:
        """Set the node's age, if it still has its incarnation. The pass began ``earlier_ms`` before this client's part.

        The age counts from the start, since the node may have missed writes to keys that were already compared.
        """
        marker = self._markers[name]
        if self._ages[name] < earlier_ms:
            return False  # a later pass has overtaken this one
        has_fallen_behind = marker.state == BEHIND and name not in self._bookmark.facts["behind"]
        state = BEHIND if has_fallen_behind else SERVING
        change = ChangeState(self._map.origin, marker.incarnation, state, age_ms=earlier_ms + self._since_probe_ms())
        return bool(await self._access.execute(send(name, change)))

    def _since_probe_ms(self) -> int:
        return int((self._access.now() - self._probed_at) * 1000)

    async def _sums(self, name: str) -> dict[int, int]:
        """Return the checksum of each partition on the node ``name``."""
        sums: dict[str, int] = self._bookmark.facts["sums"].setdefault(name, {})

        def add_page(cursor: int) -> Operation[CopyPage]:
            reply: SumReply = yield from send(name, SumRecords(cursor, PAGE, not self._map.strict))
            for partition, part in reply.sums.items():
                sums[str(partition)] = (sums.get(str(partition), 0) + part) % (1 << 48)
            return CopyPage(reply.cursor)

        await self._scan(f"sum {name}", add_page)
        return {int(partition): checksum for partition, checksum in sums.items()}

    async def _scan(self, scan: str, page: Callable[[int], Operation[CopyPage]]) -> None:
        await self._bookmark.scan(scan, page, effort=self._effort, between=self._between)
