"""Anti-entropy: copies records to the nodes that lack them, one page at a time.

A page of keys is read from one node, and all nodes involved report their stamps for it. So each record is sent once,
however many nodes are scanned. A copy keeps its stamp, and carries the highest fence of any replica.

A value that is on too few nodes and below a fence may never have been acknowledged, and the nodes with that fence
refuse it. A leftover must not spread. For both, `settle` writes the key again through CASPaxos.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from ...errors import Misuse, Unavailable
from ..data import marker as markers
from ..data.leftovers import may_have_leftovers, sift
from ..data.map import StoreMap
from ..data.record import (
    FENCED,
    GRACE_MS,
    KEPT,
    NONE,
    Record,
    RecordKey,
    WriteStamp,
    highest_stamp,
    newest_of,
    replaces,
)
from ..data.requests import (
    DropHints,
    DropRecords,
    Operation,
    ProbeNode,
    ProbeReply,
    ReadHints,
    ReadRecords,
    RecordsReply,
    ScanRecords,
    ScanReply,
    WriteRecords,
    WriteReply,
)
from ..protocol import caspaxos
from ..protocol.background import StoreClient, begin_run
from .sending import MapOutdated, checked, send, send_all

PAGE = 250
"""How many records one request scans. Redis needs less than a millisecond for them."""

ROUND_BYTES = 1 << 20
"""The approximate size of one batch of values."""

FIRST_VALUES, MOST_VALUES = 8, 128
"""How many values a batch has. The first is small, because the values' sizes are not known yet."""

TRIES = 5
"""How often `settle` tries before it gives up."""


class CopyJob(NamedTuple):
    """The source and target nodes of each partition, for `copy_page`."""

    map: StoreMap
    # Every acknowledged write of a partition is on at least one of its sources.
    sources: Mapping[int, Sequence[str]]
    targets: Mapping[int, Sequence[str]]
    client: StoreClient
    # If False, a target that is no source gets only later records of the keys that it has. The mover brings the rest.
    fills: bool = True

    @property
    def scanned(self) -> list[str]:
        """The names of all sources, sorted."""
        return sorted({name for names in self.sources.values() for name in names})


class CopyPage(NamedTuple):
    """The next cursor (0 at the end), and how many keys a page had, and how many copies and bytes were sent."""

    cursor: int
    seen: int
    sent: int = 0
    size: int = 0


def copy_page(job: CopyJob, name: str, cursor: int) -> Operation[CopyPage]:
    """Copy one page of the records of the node ``name`` to the targets that lack them."""
    scanned: ScanReply = yield from send(name, ScanRecords(cursor, PAGE))
    keys = sorted({key for key, _ in scanned.records if name in job.sources.get(key.partition, ())})
    missing, unsettled = yield from _compare_page(job, keys)
    sent, size, refused = yield from _send_copies(job, missing)
    for key in (*unsettled, *refused):
        yield from settle(job, key)
    return CopyPage(scanned.cursor, len(scanned.records), sent, size)


class _MissingCopies(NamedTuple):
    key: RecordKey
    source: str
    stamp: WriteStamp
    fence: WriteStamp
    targets: Sequence[str]


def _compare_page(job: CopyJob, keys: Sequence[RecordKey]) -> Operation[tuple[list[_MissingCopies], list[RecordKey]]]:
    asked: defaultdict[str, list[RecordKey]] = defaultdict(list)
    for key in keys:
        for name in dict.fromkeys((*job.sources[key.partition], *job.targets[key.partition])):
            asked[name].append(key)
    answers = yield from send_all({name: [ReadRecords(some, heads=True)] for name, some in asked.items()})
    heads: defaultdict[RecordKey, dict[str, Record]] = defaultdict(dict)
    compared_ms: dict[str, int] = {}
    for name, some in asked.items():
        reply: RecordsReply = checked(name, answers[name])[0]
        marker = _checked_marker(job.map, name, reply.marker)
        if marker.state != markers.EMPTY:
            compared_ms[name] = marker.compared_ms
        for key, head in zip(some, reply.records, strict=True):
            heads[key][name] = head
    missing: list[_MissingCopies] = []
    unsettled: list[RecordKey] = []
    leftovers = yield from _leftovers(job, heads, compared_ms)
    for key in keys:
        copies = None if key in leftovers else _compare(job, key, heads[key])
        if copies is None:
            unsettled.append(key)
        elif copies.targets:
            missing.append(copies)
    return missing, unsettled


def _leftovers(
    job: CopyJob, heads: Mapping[RecordKey, Mapping[str, Record]], compared_ms: Mapping[str, int]
) -> Operation[set[RecordKey]]:
    """Return the keys whose newest record is a leftover."""
    map, now_ms = job.map, job.client.now_ms()
    if not may_have_leftovers(map, compared_ms.values(), now_ms):
        return set()
    votes = {key: {name: some[name] for name in some if name in compared_ms} for key, some in heads.items()}
    newest = {key: newest_of(some.values()) for key, some in votes.items() if some}
    ages = job.client.health.ages
    doubted = [key for key in newest if sift(map, map.sets(key.partition), votes[key], compared_ms, ages, now_ms)]
    if doubted:
        votes.update(zip(doubted, (yield from begin_run(job.client, map).read(doubted, heads=True)), strict=True))
    return {key for key, head in newest.items() if all(replaces(head, one) for one in votes[key].values())}


def _checked_marker(map: StoreMap, name: str, data: bytes | None) -> markers.NodeMarker:
    if data is None:
        raise Unavailable(f"node {name} lost its data, so it cannot take part in copying the store's data now")
    marker = markers.unpack(data)
    if marker.store != map.store:
        raise Misuse(f"cannot copy the store's data: node {name} {markers.belongs_elsewhere(marker.store)}")
    if marker.epoch > map.epoch:
        raise MapOutdated(
            f"this client's list of the store's nodes is outdated: node {name} already has version "
            f"{marker.epoch} of the list"
        )
    return marker


def _compare(job: CopyJob, key: RecordKey, heads: Mapping[str, Record]) -> _MissingCopies | None:
    sources, targets = job.sources[key.partition], job.targets[key.partition]
    newest = newest_of(heads.values())
    source = next(name for name in (*sources, *targets) if heads[name] is newest)
    stamp, fence = heads[source].stamp, max(head.fence for head in heads.values())
    lacking = [name for name in targets if heads[name].stamp != stamp or heads[name].fence < fence]
    if not job.fills:
        lacking = [name for name in lacking if name in sources or heads[name].stamp != NONE]
    if lacking and NONE < stamp < fence:
        confirmed = sum(heads[name].stamp == stamp for name in sources) >= job.map.write
        if not confirmed or any(heads[name].stamp != stamp < heads[name].fence for name in lacking):
            return None
    return _MissingCopies(key, source, stamp, fence, lacking)


def _send_copies(job: CopyJob, missing: Sequence[_MissingCopies]) -> Operation[tuple[int, int, list[RecordKey]]]:
    """Return how many copies and bytes were sent, and the keys that a fence keeps from being copied."""
    sent = size = start = 0
    refused: list[RecordKey] = []
    count = FIRST_VALUES
    while start < len(missing):
        batch = missing[start : start + count]
        start += count
        records = yield from _read_values(batch)
        written: defaultdict[str, list[tuple[RecordKey, Record]]] = defaultdict(list)
        for copies, record in zip(batch, records, strict=True):
            fence = max(copies.fence, record.fence)
            if record.stamp != copies.stamp and record.stamp < fence:
                # A client has overwritten the key meanwhile.
                refused.append(copies.key)
                continue
            for name in copies.targets:
                written[name].append((copies.key, record._replace(fence=fence)))
        write = partial(WriteRecords, job.map.origin, now_ms=job.client.now_ms())
        answers = yield from send_all({name: [write(some)] for name, some in written.items()})
        for name, some in written.items():
            reply: WriteReply = checked(name, answers[name])[0]
            refused += [key for (key, _), outcome in zip(some, reply.outcomes, strict=True) if outcome == FENCED]
            sent += len(some)
        read = sum(
            len(record.value or b"") + len(copies.key.key) for copies, record in zip(batch, records, strict=True)
        )
        size += read
        count = next_count(count, read)
    return sent, size, list(dict.fromkeys(refused))


def next_count(count: int, size: int) -> int:
    """Return how many values the next batch gets, after one with ``count`` values of ``size`` bytes in all."""
    return max(1, min(MOST_VALUES, 2 * count, ROUND_BYTES * count // max(1, size)))


def _read_values(missing: Sequence[_MissingCopies]) -> Operation[list[Record]]:
    asked: defaultdict[str, list[int]] = defaultdict(list)
    for index, copies in enumerate(missing):
        asked[copies.source].append(index)
    requests = {name: [ReadRecords([missing[index].key for index in indexes])] for name, indexes in asked.items()}
    answers = yield from send_all(requests)
    records: dict[int, Record] = {}
    for name, indexes in asked.items():
        reply: RecordsReply = checked(name, answers[name])[0]
        records.update(zip(indexes, reply.records, strict=True))
    return [records[index] for index in range(len(missing))]


def settle(job: CopyJob, key: RecordKey) -> Operation[None]:
    """Write ``key`` again to a quorum and to the job's targets. Raise `Unavailable` if that fails."""
    sources, targets = frozenset(job.sources[key.partition]), job.targets[key.partition]
    names = sorted(sources.union(targets))
    for _ in range(TRIES):
        answers = yield from send_all({name: [ReadRecords([key], heads=True)] for name in names})
        highest = highest_stamp(checked(name, answers[name])[0].records[0] for name in names)
        record = yield from caspaxos.rewrite(begin_run(job.client, job.map), key, highest, sources)
        answers = yield from send_all({name: [WriteRecords(job.map.origin, [(key, record)])] for name in targets})
        if all(checked(name, answers[name])[0].outcomes[0] == KEPT for name in targets):
            return
    raise Unavailable(
        f"the replicas of the key {key.key[:40]!r} on {', '.join(names)} still differ after several attempts "
        "to repair them, since clients keep writing the key; try again later"
    )


def deliver_page(map: StoreMap, holder: str, name: str, cursor: int) -> Operation[CopyPage]:
    """Deliver one page of the hints that ``holder`` keeps for the node ``name``, and delete them there."""
    scanned: ScanReply = yield from send(holder, ReadHints(name, cursor, PAGE))
    probed: ProbeReply = yield from send(holder, ProbeNode(map.origin, settings=False))
    # An older value may have been deleted since, and the tombstone be gone. If not, the repair that follows brings it.
    oldest = (probed.now_ms - GRACE_MS // 2) * 1000
    hints = [
        (key, record)
        for key, record in scanned.records
        if (record.stamp.counter > oldest or record.value is None)
        and any(name in names for names in map.sets(key.partition))
    ]
    size, start, count = 0, 0, FIRST_VALUES
    while start < len(hints):
        batch = hints[start : start + count]
        start += count
        yield from send(name, WriteRecords(map.origin, batch))
        written = sum(len(record.value or b"") for _, record in batch)
        size += written
        count = next_count(count, written)
    if scanned.records:
        yield from send(holder, DropHints(name, [(key, record.stamp) for key, record in scanned.records]))
    return CopyPage(scanned.cursor, len(scanned.records), len(hints), size)


def drop_page(
    map: StoreMap, name: str, keeps: Callable[[int], bool], cursor: int, incarnation: str = ""
) -> Operation[CopyPage]:
    """Delete one page of the node's keys, except in the partitions that it ``keeps``.

    With an ``incarnation``, a node that has another one by now keeps everything.
    """
    scanned: ScanReply = yield from send(name, ScanRecords(cursor, PAGE))
    dropped = [(key, head.stamp) for key, head in scanned.records if not keeps(key.partition)]
    if dropped:
        yield from send(name, DropRecords(map.origin, dropped, incarnation))
    return CopyPage(scanned.cursor, len(scanned.records))
