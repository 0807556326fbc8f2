"""`ListRepair`, which makes the nodes of a cache fit its list of servers, once all other lists are gone.

It deletes the strays, and each record of an unproven node that no proven node confirms. Then it copies what the
unproven nodes lack. A stray is never handed on: the key may have been deleted since, and the tombstone evicted. A stray
only shows that the older records of its key are outdated.

If the history of the lists was lost, no node is proven. A record that all its nodes have then stays: one of them has
got each write, if the servers were changed one at a time.

A value that only an unproven node has is dropped, unless it was written over five seconds after the old list was last
used. Such values exist if the key's other node was down during the deploy.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial

from ...errors import Unavailable
from ..data.list_history import LAST_WRITES_MS
from ..data.record import NONE, Record, RecordKey, WriteStamp
from ..data.requests import DropRecords, Operation, ScanRecords, ScanReply
from .access import StoreAccess
from .bookmark import Bookmark, identities
from .diagnosis import NEW_LIST, counts
from .monitor import NodeMonitor
from .repair import PAGE, CopyJob, CopyPage, copy_page, read_heads, with_heads
from .sending import send, send_each


class ListRepair:
    """One client's work on that repair. It begins from the last probe of ``monitor``."""

    def __init__(
        self, access: StoreAccess, monitor: NodeMonitor, *, pause: Callable[[float], Awaitable[None]], effort: float
    ) -> None:
        self._access = access
        self._monitor = monitor
        self._pause = pause
        self._effort = effort
        self._map = access.map
        self._other_use_ms = monitor.lists.other_use_ms
        self._markers = {name: marker for name, marker in monitor.reachable.items() if counts(marker)}

    async def run(self) -> None:
        """Do the repair, or the rest of an interrupted one. Raise `Unavailable` if it has to be tried again."""
        monitor = self._monitor
        bookmark = Bookmark(self._access, NEW_LIST, self._map, identities(self._markers, monitor.replies))
        facts = {"other_use_ms": self._other_use_ms}
        if await bookmark.load() and bookmark.facts != facts:
            bookmark.restart()
        bookmark.facts = facts
        scan = partial(bookmark.scan, effort=self._effort, between=self._between)
        for name in monitor.lists.unrepaired(self._markers):
            await scan(f"sift {name}", partial(self._sift_page, name))
        writable = monitor.writable
        sources = {partition: self._owners(partition) for partition in self._map.unproven}
        targets = {partition: [name for name in names if name in writable] for partition, names in sources.items()}
        job = CopyJob(replace(self._map, unproven={}, is_history_lost=False), sources, targets, self._access)
        for name in job.scanned:
            await scan(f"copy {name}", partial(copy_page, job, name))
        await monitor.lists.note_repair(self._markers, self._other_use_ms)
        await bookmark.drop()

    async def _between(self, _: CopyPage) -> None:
        await self._pause(0)
        if self._monitor.lists.other_use_ms != self._other_use_ms:
            raise Unavailable("a program uses the cache with another list of servers again")

    def _owners(self, partition: int) -> list[str]:
        return [name for name in self._map.sets(partition)[0] if name in self._markers]

    def _sift_page(self, name: str, cursor: int) -> Operation[CopyPage]:
        map = self._map
        peeks = bool(self._access.health.evicting)
        scanned: ScanReply = yield from send(name, ScanRecords(cursor, PAGE, keys_only=True))
        doubtful = [(key, head) for key, head in scanned.records if name not in map.proven(key.partition)]
        # The owners are read afterwards, or the primary of a busy counter could seem to be behind this node.
        doubtful = yield from with_heads(name, doubtful, peeks=peeks)
        heads, _ = yield from read_heads(map, {key: self._owners(key.partition) for key, _ in doubtful}, peeks=peeks)
        dropped = [(key, own.stamp) for key, own in doubtful if not self._stays(name, key, own, heads.get(key, {}))]
        outdated: defaultdict[str, list[tuple[RecordKey, WriteStamp]]] = defaultdict(list)
        for key, stamp in dropped:
            for owner, head in heads.get(key, {}).items():
                if NONE < head.stamp < stamp:
                    outdated[owner].append((key, head.stamp))
        # The older records go first, since after an interruption nothing else would show that they are outdated.
        yield from send_each({owner: DropRecords(map.origin, records) for owner, records in outdated.items()})
        if dropped:
            yield from send(name, DropRecords(map.origin, dropped))
        return CopyPage(scanned.cursor)

    def _stays(self, name: str, key: RecordKey, own: Record, owners: Mapping[str, Record]) -> bool:
        if name not in owners:
            return False
        is_after_change = own.stamp.counter / 1000 > self._other_use_ms + LAST_WRITES_MS
        copies = sum(head.stamp == own.stamp for head in owners.values())
        if self._map.is_history_lost and copies == self._map.replicas:
            return True
        confirmed = [owners[owner].stamp for owner in self._map.proven(key.partition) if owner in owners]
        return own.value is None or is_after_change or own.stamp in confirmed
