"""Anti-entropy: copies records to the nodes that lack them, one page at a time.

A page of keys is read from one node, and all nodes involved report their stamps for it. So each record is sent once,
however many nodes are scanned. A copy keeps its stamp, and carries the highest fence of any replica.

A value that is on too few nodes and below a fence may never have been acknowledged, and the nodes with that fence
refuse it. So `settle` writes the key again through CASPaxos. A busy key often looks like that, but needs no `settle`:
see `_copy_contested`.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from ...errors import Misuse, Unavailable
from ..data import marker as markers
from ..data.batches import ReplyTooLarge, most_reply_bytes
from ..data.floor import check_votes
from ..data.map import StoreMap
from ..data.record import FENCED, GRACE_MS, KEPT, NONE, Record, RecordKey, WriteStamp, highest_stamp, newest_of
from ..data.requests import (
    DropHints,
    DropRecords,
    Operation,
    ReadHints,
    ReadRecords,
    RecordsReply,
    ScanRecords,
    ScanReply,
    WriteChosen,
    WriteRecords,
    WriteReply,
)
from ..protocol import caspaxos
from ..protocol.background import StoreClient, begin_run
from .eviction import EvictionRules
from .sending import BelowFloor, MapOutdated, checked, send, send_all, send_each

PAGE = 250
"""How many records one request scans. Redis needs less than a millisecond for them."""

ROUND_BYTES = 1 << 20
"""The approximate size of one batch of values."""

FIRST_VALUES = 8
"""How many values the first batch has. It is small, because the values' sizes are not known yet."""

MOST_VALUES = 128
"""How many values a batch has at most."""

TRIES = 5
"""How often a copy is tried that the writes of clients or a barrier get in the way of."""

type Heads = dict[RecordKey, dict[str, Record]]
"""For each key, its record or header on each of some nodes."""

type Usages = dict[RecordKey, bytes]
"""The `RecordsReply.usages` by key."""


class CopyJob(NamedTuple):
    """The source and target nodes of each partition, for `copy_page`."""

    map: StoreMap
    # Every acknowledged write of a partition is on at least one of its sources.
    sources: Mapping[int, Sequence[str]]
    targets: Mapping[int, Sequence[str]]
    client: StoreClient
    # If False, a target that is no source gets only later records of the keys that it has. The mover brings the rest.
    fills: bool = True
    # The target that is being filled. It is the only node that needs no vote.
    empty: str = ""
    # The incarnation under which that target is being filled.
    incarnation: str = ""
    # Whether this is the mover's job, whose map is the latest.
    is_move: bool = False
    # Only the comparison of a cache whose nodes are evicting has these.
    eviction: EvictionRules | None = None

    @property
    def peeks(self) -> bool:
        """Whether the job's reads must not count as uses of the keys."""
        return bool(self.client.health.evicting)

    @property
    def scanned(self) -> list[str]:
        """The names of all sources, sorted."""
        return sorted({name for names in self.sources.values() for name in names})


class CopyPage(NamedTuple):
    """The next cursor (0 at the end), and how many copies and bytes were sent for one page."""

    cursor: int
    sent: int = 0
    size: int = 0


def copy_page(job: CopyJob, name: str, cursor: int) -> Operation[CopyPage]:
    """Copy one page of the records of the node ``name`` to the targets that lack them."""
    scanned: ScanReply = yield from send(name, ScanRecords(cursor, PAGE, keys_only=job.peeks))
    keys = sorted({key for key, _ in scanned.records if _is_scanned(job, name, key.partition)})
    sent, size = yield from _copy_keys(job, keys)
    return CopyPage(scanned.cursor, sent, size)


def _is_scanned(job: CopyJob, name: str, partition: int) -> bool:
    """Return whether the job has to look at the keys that this node has of the partition."""
    if name not in job.sources.get(partition, ()):
        return False
    if job.map.is_outranked(name, partition):
        return False  # a key that only this node has may have been deleted
    if job.map.is_history_lost:
        return False  # the `ListRepair` would take a copy for a confirmation
    targets = job.targets[partition]
    # Among settled nodes, only a key that two of them have can need a copy. The scan of the earlier node finds it.
    return not (job.eviction and job.eviction.settled.issuperset(targets) and name == targets[-1])


def _copy_keys(job: CopyJob, keys: Sequence[RecordKey], tries: int = TRIES) -> Operation[tuple[int, int]]:
    """Return how many copies and bytes were sent."""
    heads, generation = yield from read_heads(job.map, _involved(job, keys), job.empty, peeks=job.peeks)
    if job.eviction:
        keys = yield from _drop_doubtful(job.map, job.eviction, heads)
        job.eviction.differing.update(key.partition for key in keys if _lacking(job, key, heads[key]))
    compared = {key: _compare(job, key, heads[key]) for key in keys}
    try:
        missing = [copies for copies in compared.values() if copies and copies.targets]
        sent, size, refused = yield from _send_copies(job, missing, generation)
        unconfirmed = [key for key, copies in compared.items() if copies is None]
        yield from _copy_contested(job, {key: heads[key] for key in (*unconfirmed, *refused)})
    except BelowFloor:
        if tries <= 1:
            raise
        return (yield from _copy_keys(job, keys, tries - 1))
    return sent, size


def _drop_doubtful(map: StoreMap, rules: EvictionRules, heads: Heads) -> Operation[list[RecordKey]]:
    """Drop the values that may have been deleted, and return the other keys."""
    dropped: defaultdict[str, list[tuple[RecordKey, WriteStamp]]] = defaultdict(list)
    for key, replicas in heads.items():
        for name in rules.doubtful(replicas):
            dropped[name].append((key, replicas[name].stamp))
            rules.differing.add(key.partition)
    yield from send_each({name: DropRecords(map.origin, records) for name, records in dropped.items()})
    return [key for key, replicas in heads.items() if not rules.doubtful(replicas)]


def _involved(job: CopyJob, keys: Iterable[RecordKey]) -> dict[RecordKey, Collection[str]]:
    return {key: dict.fromkeys((*job.sources[key.partition], *job.targets[key.partition])) for key in keys}


class _MissingCopies(NamedTuple):
    key: RecordKey
    source: str
    stamp: WriteStamp
    fence: WriteStamp
    targets: Sequence[str]


def read_heads(
    map: StoreMap,
    nodes: Mapping[RecordKey, Collection[str]],
    empty: str = "",
    *,
    with_values: bool = False,
    peeks: bool = False,
) -> Operation[tuple[Heads, int]]:
    """Return the headers that these ``nodes`` have of each key, and the generation of a write that rests on them.

    Raise `Unavailable` if a node other than ``empty`` has no vote.
    """
    asked: defaultdict[str, list[RecordKey]] = defaultdict(list)
    for key, names in nodes.items():
        for name in names:
            asked[name].append(key)
    reads = {
        name: _read_whole(keys, peeks=peeks) if with_values else ReadRecords(keys, heads=True, peeks=peeks)
        for name, keys in asked.items()
    }
    while True:
        replies = yield from send_each(reads)
        check_votes({name: reply.floor for name, reply in replies.items() if name != empty})
        least = max((reply.floor.least for reply in replies.values()), default=0)
        # Under an earlier epoch, a node could still take part in a purge that the new nodes know nothing of.
        lagging = [
            name
            for name, reply in replies.items()
            if _checked_marker(map, name, reply, empty).epoch < map.epoch or reply.floor.generation < least
        ]
        if not lagging:
            break
        for name in lagging:
            yield from send(name, WriteRecords(map.origin, (), generation=least))
    heads: defaultdict[RecordKey, dict[str, Record]] = defaultdict(dict)
    for name, keys in asked.items():
        for key, head in zip(keys, replies[name].records, strict=True):
            heads[key][name] = head
    return heads, min((reply.floor.generation for reply in replies.values()), default=0)


def _checked_marker(map: StoreMap, name: str, reply: RecordsReply, empty: str) -> markers.NodeMarker:
    marker = None if reply.marker is None else markers.unpack(reply.marker)
    if marker is None or (marker.state == markers.EMPTY and name != empty):
        raise Unavailable(f"node {name} lost its data, so it cannot take part in copying the store's data now")
    if marker.store != map.store:
        raise Misuse(f"cannot copy the store's data: node {name} {markers.belongs_elsewhere(marker.store)}")
    if marker.epoch > map.epoch:
        raise MapOutdated(
            f"this client's list of the store's nodes is outdated: node {name} already has version "
            f"{marker.epoch} of the list"
        )
    return marker


def _compare(job: CopyJob, key: RecordKey, heads: Mapping[str, Record]) -> _MissingCopies | None:
    """Return the copies of ``key`` that are missing, or None if a plain copy will not do (see `_copy_contested`)."""
    sources = job.sources[key.partition]
    targets = job.targets[key.partition]
    newest = newest_of(heads.values())
    source = next(name for name in (*sources, *targets) if heads[name] is newest)
    stamp = newest.stamp
    fence = _highest_fence(heads)
    lacking = _lacking(job, key, heads)
    if newest.value is not None and job.map.is_outranked(source, key.partition):
        # An update of an absent key counts from 1, so a value that was deleted before it would seem to be newer.
        lacking = [name for name in lacking if heads[name].fence == NONE]
    if lacking and NONE < stamp < fence:
        is_on_a_quorum = sum(heads[name].stamp == stamp for name in sources) >= job.map.write
        is_fenced_off = any(heads[name].stamp != stamp and stamp < heads[name].fence for name in lacking)
        if not is_on_a_quorum or is_fenced_off:
            return None
    return _MissingCopies(key, source, stamp, fence, lacking)


def _lacking(job: CopyJob, key: RecordKey, heads: Mapping[str, Record]) -> list[str]:
    """Return the targets that are to get the newest of these records, or the highest fence."""
    stamp = newest_of(heads.values()).stamp
    fence = _highest_fence(heads)
    lacking = [name for name in job.targets[key.partition] if heads[name].stamp != stamp or heads[name].fence < fence]
    if job.eviction:
        lacking = [name for name in lacking if not job.eviction.stays_absent(name, heads)]
    return [name for name in lacking if job.fills or name in job.sources[key.partition] or heads[name].stamp != NONE]


def _highest_fence(heads: Mapping[str, Record]) -> WriteStamp:
    return max(head.fence for head in heads.values())


def _send_copies(
    job: CopyJob, missing: Sequence[_MissingCopies], generation: int
) -> Operation[tuple[int, int, list[RecordKey]]]:
    """Return how many copies and bytes were sent, and the keys that a fence keeps from being copied."""
    sent = size = start = 0
    refused: list[RecordKey] = []
    count = FIRST_VALUES
    while start < len(missing):
        batch = missing[start : start + count]
        try:
            records, usages = yield from _read_values(job, batch)
        except ReplyTooLarge as refusal:
            count = refusal.fitting(len(batch))
            continue
        start += count
        written: defaultdict[str, list[tuple[RecordKey, Record]]] = defaultdict(list)
        for copies, record in zip(batch, records, strict=True):
            if job.peeks and record.stamp == NONE:
                # The source has evicted the record meanwhile, and the targets must not keep what it replaced.
                drop = DropRecords(job.map.origin, [(copies.key, copies.stamp)])
                yield from send_each(dict.fromkeys(copies.targets, drop))
                continue
            fence = max(copies.fence, record.fence)
            if record.stamp != copies.stamp and record.stamp < fence:
                # A client has overwritten the key meanwhile.
                refused.append(copies.key)
                continue
            for name in copies.targets:
                written[name].append((copies.key, record._replace(fence=fence)))
        replies = yield from send_each({name: _write(job, generation, some, usages) for name, some in written.items()})
        for name, some in written.items():
            outcomes = zip(some, replies[name].outcomes, strict=True)
            refused += [key for (key, _), outcome in outcomes if outcome == FENCED]
            sent += len(some)
        read = sum(
            len(record.value or b"") + len(copies.key.key) for copies, record in zip(batch, records, strict=True)
        )
        size += read
        count = next_count(count, read)
    return sent, size, list(dict.fromkeys(refused))


def _write(
    job: CopyJob, generation: int, records: Sequence[tuple[RecordKey, Record]], usages: Usages | None = None
) -> WriteRecords:
    return WriteRecords(
        job.map.origin,
        records,
        is_cache=not job.map.strict,
        now_ms=job.client.now_ms(),
        generation=generation,
        usages=[usages.get(key, b"") for key, _ in records] if usages else (),
    )


def next_count(count: int, size: int) -> int:
    """Return how many values the next batch gets, after one with ``count`` values of ``size`` bytes in all."""
    return max(1, min(MOST_VALUES, 2 * count, ROUND_BYTES * count // max(1, size)))


def _read_whole(keys: Sequence[RecordKey], *, peeks: bool) -> ReadRecords:
    return ReadRecords(keys, most_bytes=most_reply_bytes(len(keys)), peeks=peeks)


def _read_values(job: CopyJob, missing: Sequence[_MissingCopies]) -> Operation[tuple[list[Record], Usages]]:
    asked: defaultdict[str, list[RecordKey]] = defaultdict(list)
    for copies in missing:
        asked[copies.source].append(copies.key)
    records: dict[RecordKey, Record] = {}
    usages: Usages = {}
    reads = {name: _read_whole(keys, peeks=job.peeks) for name, keys in asked.items()}
    for name, reply in (yield from send_each(reads)).items():
        marker = _checked_marker(job.map, name, reply, job.empty)
        if name == job.empty and marker.incarnation != job.incarnation:
            # Its records may be those of an old snapshot. Written back, they would outlast the sifting of a later fill.
            raise Unavailable(f"node {name} has lost its data again, or another client has filled it")
        records.update(zip(asked[name], reply.records, strict=True))
        usages.update(zip(asked[name], reply.usages, strict=False))
    return [records[copies.key] for copies in missing], usages


def _copy_contested(job: CopyJob, first: Heads) -> Operation[None]:
    """Bring the targets as far as the ``first`` headers of each key, which a plain copy could not.

    The goal stays the same while clients go on writing, so their writes only help. `settle` would have to win a race
    against them, which a distant client never does. So it is left to the keys that have not changed between two looks.
    """
    seen, _ = yield from read_heads(job.map, _involved(job, first), job.empty, peeks=job.peeks)
    keys = [key for key in first if not _has_caught_up(job, key, first[key], seen[key])]
    count = FIRST_VALUES
    while keys:
        batch = keys[:count]
        keys = keys[count:]
        size = 0
        try:
            for _ in range(TRIES):
                if batch:
                    batch, size = yield from _look_again(job, batch, first, seen)
        except ReplyTooLarge as refusal:
            keys = batch + keys
            count = refusal.fitting(len(batch))
            continue
        for key in batch:
            yield from settle(job, key)
        count = next_count(count, size)


def _look_again(
    job: CopyJob, keys: Sequence[RecordKey], first: Heads, seen: Heads
) -> Operation[tuple[list[RecordKey], int]]:
    """Read whole records, and send those that may be sent. Return the keys that are left, and the bytes read."""
    found, generation = yield from read_heads(
        job.map, _involved(job, keys), job.empty, with_values=True, peeks=job.peeks
    )
    requests: defaultdict[str, list[WriteRecords | WriteChosen]] = defaultdict(list)
    sent: defaultdict[str, list[RecordKey]] = defaultdict(list)
    left: set[RecordKey] = set()
    quiet: list[RecordKey] = []
    for key in keys:
        records = found[key]
        heads = {name: record.without_value() for name, record in records.items()}
        has_changed = heads != {name: head.without_value() for name, head in seen[key].items()}
        seen[key] = heads
        if _has_caught_up(job, key, first[key], heads):
            continue
        newest = newest_of(records.values())._replace(fence=_highest_fence(heads))
        is_on_source = any(heads[name].stamp == newest.stamp for name in job.sources[key.partition])
        request: WriteRecords | WriteChosen
        if _is_chosen(job, key, heads):
            request = WriteChosen(job.map.origin, key, newest, generation)
        elif not has_changed:
            quiet.append(key)
            continue
        elif is_on_source and newest.stamp >= _highest_fence(first[key]):
            # A promise that a target has lost, or was never asked for, is no higher than the first fence. The target
            # keeps any later promise by itself. So this copy does no more than the client's own write could have.
            request = _write(job, generation, [(key, newest)])
        else:
            left.add(key)
            continue
        for name in _lacking(job, key, heads):
            requests[name].append(request)
            sent[name].append(key)
    for name, answer in (yield from send_all(requests)).items():
        for key, reply in zip(sent[name], checked(name, answer), strict=True):
            if isinstance(reply, WriteReply) and reply.outcomes[0] == FENCED:
                left.add(key)
    for key in quiet:
        yield from settle(job, key)
    return sorted(left), sum(len(record.value or b"") for records in found.values() for record in records.values())


def _has_caught_up(job: CopyJob, key: RecordKey, first: Mapping[str, Record], now: Mapping[str, Record]) -> bool:
    """Return whether no target is behind the ``first`` headers any more, or behind those of ``now``."""
    stamp = newest_of(first.values()).stamp
    fence = _highest_fence(first)
    return all(now[name].stamp >= stamp and now[name].fence >= fence for name in _lacking(job, key, now))


def _is_chosen(job: CopyJob, key: RecordKey, heads: Mapping[str, Record]) -> bool:
    """Return whether a write quorum has the newest record. Whoever has raised a fence above it has then seen it."""
    stamp = newest_of(heads.values()).stamp
    holders = {name for name in job.sources[key.partition] if heads[name].stamp == stamp}
    # Once a partition has moved, clients ask only its new nodes. Only the mover knows that this is not so yet.
    sets = job.map.sets(key.partition)[: 1 if job.is_move else None]
    return job.map.strict and all(len(holders.intersection(names)) >= job.map.write for names in sets)


def settle(job: CopyJob, key: RecordKey) -> Operation[None]:
    """Write ``key`` again to a quorum and to the job's targets. Raise `Unavailable` if that fails."""
    sources = frozenset(job.sources[key.partition])
    targets = job.targets[key.partition]
    names = sorted(sources.union(targets))
    for _ in range(TRIES):
        replies = yield from send_each(dict.fromkeys(names, ReadRecords([key], heads=True)))
        highest = highest_stamp(reply.records[0] for reply in replies.values())
        run = begin_run(job.client, job.map)
        record = yield from caspaxos.rewrite(run, key, highest, sources)
        answers = yield from send_all({name: [_write(job, run.generation, [(key, record)])] for name in targets})
        if all(checked(name, answers[name])[0].outcomes[0] == KEPT for name in targets):
            return
    raise Unavailable(
        f"the replicas of the key {key.key[:40]!r} on {', '.join(names)} still differ after several attempts "
        "to repair them, since clients keep writing the key; try again later"
    )


def deliver_page(job: CopyJob, holder: str, name: str, cursor: int) -> Operation[CopyPage]:
    """Deliver one page of the hints that ``holder`` keeps for the node ``name``, and delete them there.

    A hint may be older than a purge. So in a strict store it only names the key, which is copied from its replicas.
    """
    scanned: ScanReply = yield from send(holder, ReadHints(name, cursor, PAGE))
    hints = [(key, record) for key, record in scanned.records if key.partition in job.targets]
    if job.map.strict:
        sent, size = yield from _copy_keys(job, [key for key, _ in hints])
    else:
        oldest = (job.client.now_ms() - GRACE_MS // 2) * 1000  # the tombstone of an older value may be gone
        hints = [(key, record) for key, record in hints if record.stamp.counter > oldest or record.value is None]
        if job.map.unproven:
            # The holder may have been off the list while a key was deleted, so its values only remove older ones.
            values = [(key, record.stamp) for key, record in hints if record.value is not None]
            hints = [(key, record) for key, record in hints if record.value is None]
            if values:
                yield from send(name, DropRecords(job.map.origin, values))
        sent = 0
        size = 0
        count = FIRST_VALUES
        while batch := hints[sent : sent + count]:
            yield from send(name, _write(job, 0, batch))
            written = sum(len(record.value or b"") for _, record in batch)
            sent += len(batch)
            size += written
            count = next_count(count, written)
    if scanned.records:
        yield from send(holder, DropHints(name, [(key, record.stamp) for key, record in scanned.records]))
    return CopyPage(scanned.cursor, sent, size)


def with_heads(
    name: str, page: Sequence[tuple[RecordKey, Record]], *, peeks: bool
) -> Operation[list[tuple[RecordKey, Record]]]:
    """Read the headers that a scan of this node with ``keys_only`` has left out."""
    keys = [key for key, _ in page]
    reply: RecordsReply = yield from send(name, ReadRecords(keys, heads=True, peeks=peeks))
    return list(zip(keys, reply.records, strict=True))


def drop_page(
    map: StoreMap, name: str, keeps: Callable[[int], bool], cursor: int, incarnation: str = ""
) -> Operation[CopyPage]:
    """Delete one page of the node's keys, except in the partitions that it ``keeps``.

    With an ``incarnation``, a node that has another one by now keeps everything.
    """
    scanned: ScanReply = yield from send(name, ScanRecords(cursor, PAGE, keys_only=not map.strict))
    strays = [(key, head) for key, head in scanned.records if not keeps(key.partition)]
    if strays and not map.strict:
        strays = yield from with_heads(name, strays, peeks=False)
    dropped = [(key, head.stamp) for key, head in strays]
    if dropped:
        yield from send(name, DropRecords(map.origin, dropped, incarnation))
    return CopyPage(scanned.cursor)
