"""Frees the memory of keys that were deleted or have expired, once all their replicas agree.

This follows the deletion of CASPaxos. No clock is part of the argument why nothing old wins. Clocks decide when a value
expires, and when a purge is *attempted*: an hour after the key ended.

Each node has a *generation*, which it shows with its records, and a *floor*. A write carries the lowest generation of
the replies that it rests on, and a node refuses it below its floor. A *barrier* gives the nodes a
generation above all that they have shown, and then raises their floors to it. So afterwards they accept no write, retry
or copy that rests on anything read before. A hint is no write: it only names a key to copy.

A purge takes two steps. Before each, it reads all replicas of the key, passes a barrier, and reads them again. It goes
on only if all have the same stamp and none has changed, and a node obeys only if its record is still that one. Nothing
is purged between the two reads: a new generation comes before them, and a node obeys only the client that gave it its
latest one.

1. The tombstone, or the expired value, becomes a *bare fence*. No replica has anything older, and the fence refuses it,
   so the tombstone has nothing left to outvote. Writers still see the fence, and exceed it.
2. The fence is dropped. Since the second barrier, nobody can write the tombstone or anything older. A new write may now
   get a lower stamp, and wins all the same, since what is left on other replicas has no stamp. A promise always changes
   a bare fence, so none is dropped.

A write that a floor refuses goes through CASPaxos. If it may be on some node and is not the newest record, its outcome
is unknown.

A node that is away holds up the purge of its keys. An operator can leave it out, if each key keeps a write quorum. The
barrier then includes all other nodes, and records there that this one needs the new floor. Each read quorum includes
one of them, so the node has no vote until it is filled.

A fill (`filling`) gives the node an incarnation of its own, passes a barrier, deletes each record that a copy would not
write again, and copies from so many others that they have each acknowledged write. One request grants the vote, if
incarnation and epoch are still those of the fill. A write that the node acknowledged before its loss is on a source by
the barrier, or is refused there and never gets a quorum. A promise counts only under a generation that its client knew
before, so the same holds for it.

A move stops all purges, so old replicas only ever lose. A fill copies from the old and the new ones, however far its
map says the move is; only the mover, who knows, needs just the old ones. A write that follows a new map first asks the
present nodes for their floor, and the mover passes that floor on to the new nodes.

A cache heeds no floors. Its nodes drop a tombstone after an hour, and one of an expired value as soon as no older value
could live. So a node that was compared half an hour before another is read last, and is emptied and filled. So is a
node of a strict store that only releases without floors have compared, whose generation is 0.

Expired values keep only their header. A sorted set lists the large ones by their expiry, and probes and writes cut off
those that are due. The probes of a full node go through all keys for the small ones.

**Progress.** Maintenance ends as long as the nodes stay up, and each program lives for one step: a page of a copy, or
a batch of a purge. Four things could keep it from ending:

- *Clients.* A copy has to bring a node only as far as the key was at its first look. Clients' writes do that too. If
  they do not, a later record is copied, or a chosen one is stored below the fence (``repair._copy_contested``). So no
  copy has to win a race for a busy key. A purge skips a key that changes, and ``clear()`` dates a tombstone ahead.
- *Distance.* A batch ends by its estimated time as well as by its size. A floor rises at most once in `SETTLE_S` for
  each purge, and a copy that it refuses is repeated only for the keys that are left.
- *Other maintenance.* Only another barrier stops a batch, and only a batch or the start of a fill has a barrier. The
  client that was stopped waits for a random and growing time, in which the other finishes. A purge waits for a move.
- *Short lives.* Each pass keeps a `Bookmark` on a node, and the next program goes on from there. A purge's bookmark
  only says where to look for keys: each batch has its own reads and barriers, so the argument above needs no bookmark.
  A fill saves its `FillProgress` on its node, and passes only one barrier, however many programs take part. It begins
  anew only after a restart, a loss, a step of a move or a purge without the node, and then keeps what it has copied.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from functools import partial

from ..._util.pauses import AROUND, GrowingPause
from ...errors import Misuse, Unavailable
from ..data.floor import NodeFloor, merged
from ..data.map import StoreMap, server_named
from ..data.marker import SETTLE_S, NodeMarker
from ..data.record import NONE, Record, RecordKey, WriteStamp, newest_of
from ..data.requests import Operation, PurgeRecords, ScanRecords, ScanReply, WriteRecords
from .access import StoreAccess
from .barrier import announce, read_floors, shut_out
from .bookmark import Bookmark
from .diagnosis import counts, diagnose, reachable
from .probing import probe
from .repair import PAGE, Heads, read_heads
from .sending import send, send_each

BATCH = 50_000
"""About how many keys share their barriers. The client keeps their headers in memory."""

BATCH_BYTES = 16 * 1024 * 1024
"""About how many bytes these keys may have, since each can have 64 KiB."""

BATCH_S = 15.0
"""About how long the requests of a batch may take. A program that ends during a batch has wasted that time."""

ROUNDS_PER_PAGE = 8
"""How many round trips a page of keys needs on its way through a batch."""

TRIES = 6
"""How often a batch is tried if other clients' barriers stop it."""

type Stamps = dict[str, tuple[WriteStamp, WriteStamp]]
"""For each replica of a key: the stamp of its record, and the higher of that and its fence."""

_NO_RECORD = NONE, NONE


class _PurgeBatch:
    """The keys that share their barriers."""

    def __init__(self) -> None:
        self.keys: set[RecordKey] = set()
        self.cursors: dict[str, int] = {}
        """How far the scan of each node has come, which counts only once `keys` are purged."""
        self._key_bytes = 0
        self._pages = 0
        self._scan_s = 0.0

    def add_page(self, keys: set[RecordKey], *, took_s: float) -> None:
        self._key_bytes += sum(len(key.key) for key in keys - self.keys)
        self.keys |= keys
        self._pages += 1
        self._scan_s += took_s

    @property
    def is_full(self) -> bool:
        round_s = self._scan_s / self._pages
        purge_s = round_s * ROUNDS_PER_PAGE * len(self.keys) / PAGE
        return len(self.keys) >= BATCH or self._key_bytes >= BATCH_BYTES or self._scan_s + purge_s >= BATCH_S


class Purge:
    """One pass over the nodes that have these ``markers`` and a vote, which leaves out the nodes ``without``.

    ``pause`` is awaited between pages with 0, and inside each barrier with the seconds to wait.
    """

    def __init__(
        self,
        access: StoreAccess,
        markers: Mapping[str, NodeMarker],
        pause: Callable[[float], Awaitable[None]],
        without: Collection[str] = (),
    ) -> None:
        self._access = access
        self._map = access.map
        self._pause = pause
        self._without = frozenset(without)
        self._markers = {name: marker for name, marker in markers.items() if counts(marker) and name not in without}
        self._replicas = _replicas(self._map, self._markers.keys(), self._without)
        self._generation = 0  # the latest that this client has announced; its barriers are above all earlier ones

    async def run(
        self, ended_ms: int, *, keeps_tokens: bool = False, deleted_ms: int = 0, bookmark: Bookmark | None = None
    ) -> None:
        """Purge the keys that had ended by ``ended_ms``, but with ``keeps_tokens`` none that has a token.

        Of the keys that were deleted by ``deleted_ms``, all replicas get the tombstone, which frees their values. The
        pass goes on from ``bookmark``, and drops it at the end.
        """
        access = self._access
        bookmark = bookmark or Bookmark(access, "", self._map, {})  # no node keeps this one
        # The barrier must be above each earlier one of a node that is left out, whichever others took part in that.
        others = [name for name, server in self._map.nodes.items() if server.weight and name not in self._without]
        if self._without and (away := [name for name in others if name not in self._markers]):
            raise Unavailable(f"nothing was purged, since {', '.join(away)} must be in service, or be left out too")

        def is_due(head: Record) -> bool:
            return head.has_ended(ended_ms) and not (keeps_tokens and head.highest.token)

        batch = _PurgeBatch()
        for name in self._markers if self._replicas else ():
            cursor = bookmark.cursor(name)
            while cursor is not None:
                asked_at = access.now()
                scan = ScanRecords(cursor, PAGE, ended_ms=max(ended_ms, deleted_ms))
                page: ScanReply = await access.execute(send(name, scan))
                keys = {key for key, _ in page.records if name in self._replicas.get(key.partition, ())}
                batch.add_page(keys, took_s=access.now() - asked_at)
                batch.cursors[name] = page.cursor
                cursor = page.cursor or None
                await self._pause(0)
                # Without keys, a batch only advances the bookmark.
                if batch.is_full or not batch.keys:
                    await self._finish_batch(batch, is_due, bookmark)
                    batch = _PurgeBatch()
        await self._finish_batch(batch, is_due, bookmark)
        await bookmark.drop()

    async def _finish_batch(self, batch: _PurgeBatch, is_due: Callable[[Record], bool], bookmark: Bookmark) -> None:
        """Purge the keys of ``batch``, and then advance the bookmark to its cursors."""
        if batch.keys:
            await bookmark.save()  # so that the next program knows of this pass, even if no batch is finished
            await self._purge_patiently(sorted(batch.keys), is_due)
        for name, cursor in batch.cursors.items():
            bookmark.advance(name, cursor)
        if batch.cursors:
            await bookmark.save_if_due()

    async def _purge_patiently(self, keys: Sequence[RecordKey], is_due: Callable[[Record], bool]) -> None:
        """Purge ``keys``, and start again whenever another client has begun a barrier, or ended an earlier one."""
        for tries in range(1, TRIES + 1):
            floor = merged((await self._access.execute(read_floors(self._markers))).values())
            try:
                await self._purge(keys, is_due)
            except Unavailable:
                if tries == TRIES or not await self._has_met_another_barrier(floor):
                    raise
            else:
                # Nodes ignore the last step silently. After the last try, the other client's purge has to do.
                if tries == TRIES or not await self._has_met_another_barrier(floor):
                    return
            pause = GrowingPause(SETTLE_S, 8 * SETTLE_S, jitter=AROUND)
            await self._pause(pause.jittered_s(tries, self._access.random()))

    async def _has_met_another_barrier(self, then: NodeFloor) -> bool:
        now = merged((await self._access.execute(read_floors(self._markers))).values())
        return now.generation != max(then.generation, self._generation) or then.least < now.least <= then.generation

    async def _purge(self, keys: Sequence[RecordKey], is_due: Callable[[Record], bool]) -> None:
        """Take each key through its two steps: to a bare fence, and then to nothing.

        A node obeys only the client that has announced its generation. So nothing is purged between the two reads of a
        step, and a record that looks the same has not changed.
        """
        execute = self._access.execute
        self._generation = await execute(announce(self._map, self._markers))
        for page in _pages(keys):
            await self._pause(0)
            await execute(self._spread(page, is_due))
        for _ in range(2):
            before = await self._agreed_stamps(keys, is_due)
            keys = [key for key, stamps in before.items() if set(stamps.values()) != {_NO_RECORD}]
            if not keys:
                return
            self._generation = await execute(announce(self._map, self._markers, self._generation, self._without))
            await self._pause(SETTLE_S)
            await execute(shut_out(self._map, self._markers, self._generation))
            for page in _pages(keys):
                await self._purge_unchanged(page, before)

    async def _agreed_stamps(
        self, keys: Sequence[RecordKey], is_due: Callable[[Record], bool]
    ) -> dict[RecordKey, Stamps]:
        """Read ``keys`` before a barrier. Return the stamps of those that are the same, and due, on all replicas."""
        found: dict[RecordKey, Stamps] = {}
        for page in _pages(keys):
            for key, heads in (await self._heads(page)).items():
                agree = len({head.stamp for head in heads.values()}) == 1
                if agree and all(is_due(head) for head in heads.values()):
                    found[key] = _stamps(heads)
        return found

    async def _purge_unchanged(self, keys: Sequence[RecordKey], before: Mapping[RecordKey, Stamps]) -> None:
        """Read ``keys`` after the barrier, and take those one step further that are still as ``before``."""
        after = await self._heads(keys)
        by_node: defaultdict[str, list[tuple[RecordKey, WriteStamp, WriteStamp]]] = defaultdict(list)
        for key in keys:
            if _stamps(after[key]) == before[key]:
                for name, stamps in before[key].items():
                    by_node[name].append((key, *stamps))
        purges = {name: PurgeRecords(self._map.origin, self._generation, purged) for name, purged in by_node.items()}
        await self._access.execute(send_each(purges))

    def _spread(self, keys: Sequence[RecordKey], is_due: Callable[[Record], bool]) -> Operation[None]:
        """Send the replicas the tombstones that they lack. No comparison reaches a full node, but it accepts these."""
        heads, generation = yield from self._read(keys)
        lacking: defaultdict[str, list[tuple[RecordKey, Record]]] = defaultdict(list)
        for key, replicas in heads.items():
            newest = newest_of(replicas.values())
            if not is_due(newest) and newest.value is not None:
                continue
            for name, head in replicas.items():
                if head.stamp != newest.stamp:
                    lacking[name].append((key, newest._replace(value=None)))
        write = partial(WriteRecords, self._map.origin, is_cache=not self._map.strict, generation=generation)
        yield from send_each({name: write(records) for name, records in lacking.items()})

    async def _heads(self, keys: Sequence[RecordKey]) -> Heads:
        await self._pause(0)
        return (await self._access.execute(self._read(keys)))[0]

    def _read(self, keys: Sequence[RecordKey]) -> Operation[tuple[Heads, int]]:
        return read_heads(self._map, {key: self._replicas[key.partition] for key in keys})


async def make_room(access: StoreAccess) -> None:
    """Purge what has ended and has no token, without waiting for its grace, if a node is nearly full."""
    map = access.map
    began_ms = access.now_ms()
    replies = await access.execute(probe(map))
    is_hinted = any(reply.hinted for reply in replies.values())  # in a cache, no floor shuts a hint out
    if any(reply.is_tight for reply in replies.values()) and (map.strict or not is_hinted):
        markers = reachable(replies, diagnose(map, replies).markers)
        await Purge(access, markers, access.sleep).run(began_ms, keeps_tokens=True)


def _replicas(map: StoreMap, present: Collection[str], without: frozenset[str]) -> dict[int, list[str]]:
    """Return the nodes of each partition that can be purged. None can during a move, whose new nodes lack records."""
    found: dict[int, list[str]] = {}
    if map.moving:
        return found
    for partition in range(map.partitions):
        names = [name for name in map.sets(partition)[0] if name not in without]
        if all(name in present for name in names) and len(names) >= map.write:
            found[partition] = names
    return found


def check_without(map: StoreMap, without: Collection[str]) -> None:
    """Raise `Misuse` unless each key keeps a quorum that knows of it, if the nodes ``without`` lose their vote."""
    for name in without:
        server_named(map.servers, name)
    if map.moving:
        raise Misuse(f"nothing is purged during a change of nodes: finish that first, with {map.command('apply')}")
    if not map.strict:
        raise Misuse("the nodes of a cache free their memory by themselves, so no node has to be left out")
    if len(_replicas(map, map.servers, frozenset(without))) < map.partitions:
        raise Misuse(
            f"without {', '.join(sorted(without))}, some keys would have fewer than {map.write} nodes: bring a node "
            "back first"
        )


def _stamps(heads: Mapping[str, Record]) -> Stamps:
    return {name: (head.stamp, head.highest) for name, head in heads.items()}


def _pages(keys: Sequence[RecordKey]) -> Iterator[Sequence[RecordKey]]:
    return (keys[start : start + PAGE] for start in range(0, len(keys), PAGE))
