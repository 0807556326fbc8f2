"""Rebalancing: moves the data of a store to a new list of nodes, while the store is in use.

- Each node that will receive a partition deletes what it has of it. No client writes it there yet.
- A map with the old and the new nodes is saved, under the next epoch.
- The nodes are told that epoch, until clients with the old map can no longer reach a quorum.
- Every read and write now needs a quorum of the old and of the new nodes. The mover copies the earlier data.
- When all partitions have moved, a map with only the new nodes is saved, again under the next epoch.

If the mover is killed, another one continues from the `Bookmark` of each step. The last step deletes the old copies,
and the maintenance of any client finishes that.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Protocol

from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from ..data.floor import merged
from ..data.map import Servers, StoreMap
from ..data.marker import NEW, RETURNED, SERVING, NodeMarker, belongs_elsewhere, new_incarnation, unpack
from ..data.requests import ChangeState, JoinStore, ProbeReply, WriteRecords, WriteReply
from .access import EFFORT, StoreAccess, random_id
from .barrier import raise_floors, read_floors, sound_floors
from .bookmark import SAVE_S, Bookmark, identities
from .diagnosis import complete, counts, diagnose
from .eviction import eviction_trouble
from .maintainer import StoreMaintainer
from .map_cell import ChangeProgress
from .probing import probe
from .repair import CopyJob, CopyPage, copy_page
from .sending import checked, send, send_all
from .strays import CLEAN_UP, clean_up, drop_strays

PATIENCE_S = 30.0
"""How long the mover tries without any progress before it gives up. It can be started again."""

PAUSE_S = 0.5

REPORT_S = 2.0
"""How often a rebalancing saves its progress, in seconds."""

TROUBLE = (Unavailable, OutcomeUnknown)


class MapStorage(Protocol):
    """Where the mover keeps the map and its progress."""

    @property
    def map(self) -> StoreMap:
        """The map as it was last loaded or saved."""
        ...

    async def write(self, map: StoreMap, progress: ChangeProgress | None = None) -> None:
        """Save the map and the progress where all clients can load them."""
        ...


class DataMover:
    """One change of a store's nodes. ``on_progress`` is called after each page of keys."""

    def __init__(
        self,
        access: StoreAccess,
        storage: MapStorage,
        *,
        wall: Callable[[], float],
        effort: float = EFFORT,
        patience_s: float = PATIENCE_S,
        on_progress: Callable[[ChangeProgress], object] | None = None,
    ) -> None:
        if not 0 < effort <= 1:
            raise Misuse(
                f"effort (the fraction of the time spent on copying data) must be above 0 and at most 1, not {effort!r}"
            )
        self._access = access
        self._storage = storage
        self._wall = wall
        self._effort = effort
        self._patience_s = patience_s
        self._on_progress = on_progress
        self.copies = self._size = 0
        """How many records and bytes have been sent."""
        self.partitions = 0
        """How many partitions have to move."""
        self._most_pages = 0  # of any pass since the last partition was done
        self._began = wall()
        self._reported_at = access.now()

    async def begin(self, after: Servers) -> None:
        """Begin a change to the nodes ``after``.

        Raise `Misuse` if it is not possible, and `Unavailable` if a node that is to receive data does not answer.
        """
        map = self._storage.map
        changed = map.begun(after)
        self._access.add_servers(changed.servers)
        bookmarks = await self._prepare(map, changed)
        self.partitions = len(_moving(changed))
        await self._write(changed)
        for bookmark in bookmarks:
            await bookmark.drop()

    async def carry_out(self) -> None:
        """Move the data and finish the change, which another process may have begun.

        Raise `Unavailable` if there is no progress. No data is lost then, and the change can be continued later.
        """
        map = self._storage.map
        if not map.moving:
            return
        self._access.use_map(map)
        self.partitions = len(_moving(replace(map, done=frozenset())))
        await self._announce_epoch(map)
        await self._move()
        before = self._storage.map
        finished = self._storage.map.finished()
        _, nodes = await self._usable_nodes(before)
        staying = {name: identity for name, identity in nodes.items() if name in finished.servers}
        bookmark = Bookmark(self._access, CLEAN_UP, finished, staying)
        await bookmark.save()  # first, since nothing else shows afterwards that the clean-up is still to do
        await self._storage.write(finished, self._progress(finished))
        await self._clean_up(before, finished, bookmark)
        self._access.use_map(finished)

    async def _prepare(self, map: StoreMap, changed: StoreMap) -> list[Bookmark]:
        """Make the nodes ready that are to receive data, and return the bookmark of each."""
        began = self._access.now()
        bookmarks: list[Bookmark] = []
        replies = await self._access.execute(probe(changed))
        ages = diagnose(map, replies).ages
        oldest_ms = max(ages.values(), default=0)
        floor = merged(replies[name].floor for name in ages)
        for name in sorted(_gaining(changed)):
            reply = _usable_reply(map, name, replies.get(name))
            incarnation = new_incarnation(name, RETURNED if reply.marker else NEW, random_id(self._access))
            marker = await self._join(map, name, reply, incarnation)
            # Under the present epoch, it accepts no late write to a partition that it once had.
            await self._access.execute(send(name, WriteRecords(map.origin, [])))
            bookmark = Bookmark(self._access, "prepare", map, identities({name: marker}, replies))
            bookmarks.append(bookmark)
            await bookmark.load()
            await drop_strays(bookmark, map, name, effort=self._effort, between=self._report)
            if self._access.now() - began >= SAVE_S:
                await bookmark.save()
            if name not in map.nodes:
                # It has no records now, so it has missed no purge, even if a node of its name did.
                floors = await self._access.execute(read_floors([name]))
                await self._access.execute(raise_floors(map, {name: marker}, floors, floor.admitting))
                change = ChangeState(map.origin, marker.incarnation, SERVING, incarnation, oldest_ms)
                await self._access.execute(send(name, change))
        return bookmarks

    async def _join(self, map: StoreMap, name: str, reply: ProbeReply, incarnation: str) -> NodeMarker:
        """Return the marker of a node that is to receive data. A new server gets one, with ``incarnation``."""
        marker = unpack(reply.marker) if reply.marker else None
        if marker is None or (marker.run_id != reply.run_id and marker.store == map.store):
            if name in map.nodes:
                raise Unavailable(
                    f"node {name} lost its data: wait until its data has been copied back from the other nodes"
                )
            marker = unpack(await self._access.execute(send(name, JoinStore(map.origin, SERVING, incarnation))))
        if marker.store != map.store:
            raise Misuse(f"cannot move data to node {name}, because that node {belongs_elsewhere(marker.store)}")
        if not marker.belongs_to(name):
            raise Misuse(
                f"the server given for node {name} already belongs to a node with another name: two nodes "
                "of a store cannot share a server, so check the URL"
            )
        return marker

    async def _announce_epoch(self, map: StoreMap) -> None:
        """Tell so many nodes the new epoch that clients with the old map find no quorum."""
        needed = map.replicas - min(map.write, map.read) + 1 if map.strict else 0
        sets = _old_sets(map)
        until = self._access.now() + self._patience_s
        while True:
            informed = await self._tell_epoch(map, map.servers)
            short = [names for names in sets if sum(name in informed for name in names) < needed]
            if not short:
                return
            if self._access.now() > until:
                unconfirmed = sorted({name for names in short for name in names if name not in informed})
                raise Unavailable(
                    f"cannot continue changing the store's nodes, because {', '.join(unconfirmed)} did not confirm it, "
                    f"and so too few nodes have received the new node list (version {map.epoch}); bring the "
                    "missing nodes back and try again"
                )
            await self._access.sleep(PAUSE_S)

    async def _move(self) -> None:
        """Copy until every partition has moved. Raise `Unavailable` if there is no progress for too long."""
        until = self._access.now() + self._patience_s
        why: HoldfastError = Unavailable(
            "too few nodes are answering to move some of the data; check that the old and the new nodes are running"
        )
        while pending := _moving(self._storage.map):
            pages_before = self._most_pages
            try:
                await self._move_once(pending)
            except TROUBLE as trouble:
                why = trouble
            if len(_moving(self._storage.map)) < len(pending):
                self._most_pages = 0
                until = self._access.now() + self._patience_s
            elif self._most_pages > pages_before:
                until = self._access.now() + self._patience_s
            elif self._access.now() > until:
                raise Unavailable(
                    f"moving the data to the store's new nodes makes no progress and was stopped ({why}); "
                    "continue it later with `holdfast store apply`"
                ) from why
            else:
                maintainer = StoreMaintainer(self._access, effort=self._effort, founds=False)
                await maintainer.fill_for_move(partial(self._write, self._storage.map))
                await self._access.sleep(PAUSE_S * (0.5 + self._access.random()))

    async def _move_once(self, pending: Sequence[int]) -> None:
        map = self._storage.map
        await self._tell_epoch(map, map.servers)
        markers, nodes = await self._usable_nodes(map)
        job = to_move(map, pending, markers, self._access)
        await self._pass_floors_on(job, markers)
        scanned: set[str] = set()
        await self._finish(job, scanned, nodes)
        # The same nodes give each partition the same sources and targets, so the pages of an earlier mover count.
        bookmark = Bookmark(self._access, "move", map, nodes)
        await bookmark.load()

        async def after_page(page: CopyPage) -> None:
            self._most_pages = max(self._most_pages, bookmark.pages)
            await self._report(page)

        for source in job.scanned:
            await bookmark.scan(source, partial(copy_page, job, source), effort=self._effort, between=after_page)
            scanned.add(source)
            await self._finish(job, scanned, nodes)
        await bookmark.drop()

    async def _pass_floors_on(self, job: CopyJob, markers: dict[str, NodeMarker]) -> None:
        """Raise the floors of the new nodes, so that they refuse what the old ones would. No purge raises any now."""
        new = {name for at in job.targets for name in job.map.sets(at)[1] if counts(markers.get(name))}
        floors = await self._access.execute(
            sound_floors({name: markers[name] for name in (*sorted(new), *job.scanned)})
        )
        known = merged(floors.values())
        lower = {name: floor for name, floor in floors.items() if name in new and floor != known}
        await self._access.execute(raise_floors(job.map, markers, lower, known))

    async def _finish(self, job: CopyJob, scanned: set[str], before: dict[str, str]) -> None:
        """Save as moved each partition whose sources are all ``scanned``, if its nodes are still as ``before``."""
        done = self._storage.map.done
        ready = [
            partition
            for partition, sources in job.sources.items()
            if partition not in done and scanned.issuperset(sources)
        ]
        if not ready:
            return
        _, after = await self._usable_nodes(job.map)
        unchanged = {name for name, identity in after.items() if before.get(name) == identity}
        moved = [
            partition for partition in ready if unchanged.issuperset((*job.sources[partition], *job.targets[partition]))
        ]
        if moved:
            await self._write(self._storage.map.with_done(moved))

    async def _clean_up(self, before: StoreMap, map: StoreMap, bookmark: Bookmark) -> None:
        """Delete the partitions that have moved from their old nodes."""
        await self._tell_epoch(map, before.servers)
        # The nodes that have left come first, since no later program knows them.
        names = sorted(before.servers, key=lambda name: name in map.servers)
        await clean_up(bookmark, map, names, effort=self._effort, between=self._report)
        await bookmark.drop()

    async def _tell_epoch(self, map: StoreMap, names: Iterable[str]) -> set[str]:
        # An empty write tells a node the epoch.
        answers = await self._access.execute(send_all({name: [WriteRecords(map.origin, [])] for name in names}))
        return {name for name, answer in answers.items() if _was_done(name, answer)}

    async def _usable_nodes(self, map: StoreMap) -> tuple[dict[str, NodeMarker], dict[str, str]]:
        """Return the markers and the `identities` of the nodes that can take part in a copy."""
        replies = await self._access.execute(probe(map))
        # A node with an earlier epoch still accepts the writes of outdated clients, which a copy from it would miss.
        markers = {
            name: marker
            for name, marker in diagnose(map, replies).markers.items()
            if marker.epoch == map.epoch and counts(marker)
        }
        return markers, identities(markers, replies)

    async def _report(self, page: CopyPage) -> None:
        """Count a page, call ``on_progress``, and save the progress every `REPORT_S`."""
        self.copies += page.sent
        self._size += page.size
        if self._on_progress is not None:
            self._on_progress(self._progress(self._storage.map))
        if self._storage.map.moving and self._access.now() - self._reported_at > REPORT_S:
            await self._write(self._storage.map)

    async def _write(self, map: StoreMap) -> None:
        self._reported_at = self._access.now()
        await self._storage.write(map, self._progress(map))
        self._access.use_map(map)

    def _progress(self, map: StoreMap) -> ChangeProgress:
        done = self.partitions - len(_moving(map))
        return ChangeProgress(done, self.partitions, self.copies, self._size, self._began, self._wall())


def to_move(map: StoreMap, pending: Iterable[int], markers: dict[str, NodeMarker], client: StoreAccess) -> CopyJob:
    """Choose the sources and targets of the ``pending`` partitions. Those with too few available nodes are left out."""
    sources: dict[int, Sequence[str]] = {}
    targets: dict[int, Sequence[str]] = {}
    for partition in pending:
        old, new = map.sets(partition)
        found = complete(map, old, "", markers)
        if found is None:
            continue
        joining = [name for name in new if name not in old]
        able = [name for name in new if counts(markers.get(name))]
        if not set(joining) <= set(able):
            # A new node is unavailable. The data must still reach a write quorum, so all available nodes get it.
            if len(able) < (map.write if map.strict else 1):
                continue
            joining = able
        sources[partition] = found
        targets[partition] = joining
    return CopyJob(map, sources, targets, client, is_move=True)


def _usable_reply(map: StoreMap, name: str, reply: ProbeReply | None) -> ProbeReply:
    """Return the ``reply`` of a node that is to receive data. Raise an error if it is silent, or would evict keys."""
    if reply is None:
        raise Unavailable(
            f"node {name} does not answer, but this change of the store's nodes would move data to "
            "it: start the node, or plan the change without it"
        )
    if name not in map.nodes and map.strict and (why := eviction_trouble(reply, strict=True)):
        raise Misuse(f"node {name} cannot be added to the store, because it {why}")
    return reply


def _moving(map: StoreMap) -> list[int]:
    return [partition for partition in range(map.partitions) if len(map.sets(partition)) > 1]


def _old_sets(map: StoreMap) -> set[tuple[str, ...]]:
    whole = replace(map, done=frozenset())
    return {whole.sets(partition)[0] for partition in range(map.partitions)}


def _gaining(changed: StoreMap) -> set[str]:
    return {
        name
        for partition in _moving(changed)
        for name in changed.sets(partition)[1]
        if name not in changed.sets(partition)[0]
    }


def _was_done(name: str, answer: object) -> bool:
    try:
        return isinstance(checked(name, answer)[0], WriteReply)
    except Unavailable:
        return False
