"""Lists the keys of a store page by page, while the store is in use.

The scan reads enough nodes of each partition to see every acknowledged write. If too few are available, it fails,
unless the store is set up as a cache.

The nodes are scanned one after the other. To report each key only once, the scan also looks up each page's keys on the
nodes still to come:

- If they all have the same version, the key is skipped for now. The last node reports it.
- If the versions differ, the newest one decides right away whether the key exists. The scan remembers the key, and
  skips it on the later nodes.

A node may fail during the scan, or a partition may move away from it. That partition is then read again from other
nodes, and its keys may be reported twice.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from ...errors import Misuse, Unavailable
from ..data import marker as markers
from ..data.floor import NodeFloor, merged, missed_purge
from ..data.record import Record, RecordKey, WriteStamp, newest_of
from ..data.requests import FetchNewMap, NodeRequests, Operation, ReadRecords, RecordsReply, ScanRecords, ScanReply
from ..maintenance.sending import NoAnswer, checked, send_all
from ..protocol.background import WITHIN_S, StoreClient
from ..protocol.cache_rules import SCAN_WAIT_S, doubted_before_ms, has_new_id, unproven_before_ms, without_doubtful

PAGE = 500
"""About how many keys one request reads. Redis needs about a millisecond for them."""


class KeyPage(NamedTuple):
    keys: list[RecordKey]
    again: frozenset[int] = frozenset()
    """The partitions whose scan begins anew, so that their keys may come twice."""
    stamps: Sequence[WriteStamp] = ()
    """The stamp of each key."""


class KeyScan:
    """A scan of the keys with a prefix. With ``copied``, it finds only imported values that no client has changed."""

    def __init__(self, context: StoreClient, prefix: bytes, *, copied: bool = False) -> None:
        self._context = context
        self._prefix = prefix
        self._copied = copied
        self._map = context.map
        self._failed: dict[str, Exception] = {}
        self._late: set[str] = set()  # the nodes of a cache that have been silent for `SCAN_WAIT_S`
        # The nodes still to scan, each with the partitions to list from it.
        self._reads: list[tuple[str, set[int]]] = []
        self._cursor = 0
        self._floors: dict[str, NodeFloor] = {}  # of the nodes that have answered
        self._doubted_ms: dict[str, int] = {}  # likewise, in a cache
        self._decided: set[RecordKey] = set()
        self._plan(range(self._map.partitions))

    @property
    def done(self) -> bool:
        return not self._reads

    def next_page(self) -> Operation[KeyPage]:
        """Fetch the next page, which may be empty. Raise `Unavailable` if keys could be missed."""
        name, partitions = self._reads[0]
        try:
            page = yield from self._read(name)
            found = {
                key: self._trusted(name, key, head)
                for key, head in page.records
                if key.partition in partitions and key.key.startswith(self._prefix) and key not in self._decided
            }
            later = yield from self._found_later(found)
        except NodeFailed as error:
            return KeyPage([], self._fail(error))
        if self._context.map is not self._map:
            # The map has changed, so keys may have moved off this node before it answered.
            return KeyPage([], self._moved_away())
        self._cursor = page.cursor
        if not page.cursor:
            self._reads.pop(0)
        listed = self._listed(found, later)
        return KeyPage(list(listed), stamps=list(listed.values()))

    def _listed(
        self, found: Mapping[RecordKey, Record], later: Mapping[RecordKey, list[Record]]
    ) -> dict[RecordKey, WriteStamp]:
        """Return the keys to report from this node's records, given those of the nodes still to come."""
        now_ms = self._context.now_ms()
        keys: dict[RecordKey, WriteStamp] = {}
        for key, head in found.items():
            newest = head
            if others := later.get(key):
                if all(other.stamp == head.stamp for other in others):
                    continue
                newest = newest_of((head, *others))
                self._decided.add(key)
            if newest.value_at(now_ms) is not None and (not self._copied or newest.stamp.is_copy):
                keys[key] = newest.stamp
        return keys

    def _plan(self, partitions: Iterable[int]) -> None:
        """Choose the nodes from which to list ``partitions``, and prefer those that are up to date."""
        map = self._map
        health = self._context.health
        needed = map.covering
        able = [name for name in map.servers if name not in self._failed and name not in health.barred]
        able.sort(key=lambda name: not health.is_current(name))
        chosen: defaultdict[str, set[int]] = defaultdict(set)
        for partition in partitions:
            owners = [name for name in able if name in map.sets(partition)[0]]
            names = ([name for name in owners if name not in self._late] or owners)[:needed]
            if len(names) < (needed if map.strict else 1):
                why = "; ".join(str(error) for error in self._failed.values())
                raise Unavailable(
                    f"store {map.name!r}: cannot list all keys, because too few nodes answer; of the nodes "
                    f"needed, {why or 'none is ready'}"
                ) from None  # the message has the reason of each node
            for name in names:
                chosen[name].add(partition)
        self._reads += [(name, chosen[name]) for name in able if name in chosen]

    def _again(self, partitions: frozenset[int]) -> frozenset[int]:
        """Plan the scan of ``partitions`` anew, and return them."""
        first = self._reads[0]
        for _, planned in self._reads:
            planned -= partitions
        self._reads = [read for read in self._reads if read[1]]
        if not self._reads or self._reads[0] is not first:
            self._cursor = 0  # the cursor belonged to a read that was dropped
        self._decided = {key for key in self._decided if key.partition not in partitions}
        self._plan(partitions)
        return partitions

    def _fail(self, error: NodeFailed) -> frozenset[int]:
        """Give up a node. Plan its partitions anew, and return them."""
        if isinstance(error, _NodeLate):
            self._late.add(error.node)
        else:
            self._failed[error.node] = error
        read = frozenset(partition for name, planned in self._reads if name == error.node for partition in planned)
        return self._again(read)

    def _moved_away(self) -> frozenset[int]:
        """Switch to the new map. Plan the partitions anew that have left their planned nodes, and return them."""
        self._map = map = self._context.map
        moved = frozenset(
            partition
            for name, partitions in self._reads
            for partition in partitions
            if not any(name in names for names in map.sets(partition))
        )
        return self._again(moved) if moved else moved

    def _read(self, name: str) -> Operation[ScanReply]:
        read_marker = ReadRecords((), is_cache=self._map.is_cache)
        answers = yield from self._ask({name: (ScanRecords(self._cursor, PAGE, prefix=self._prefix), read_marker)})
        page, reply = self._replies(name, answers[name])
        epoch = self._check_node(name, reply)
        if epoch > self._context.map.epoch:
            yield FetchNewMap(epoch)
            if self._context.map.epoch < epoch:
                raise NodeFailed(name, f"node {name} has the later epoch {epoch}")
        return page  # type: ignore[no-any-return]

    def _found_later(self, found: Mapping[RecordKey, Record]) -> Operation[dict[RecordKey, list[Record]]]:
        """Return the headers that the nodes still to come have for these keys."""
        asked: defaultdict[str, list[RecordKey]] = defaultdict(list)
        for name, partitions in self._reads[1:]:
            keys = [key for key in found if key.partition in partitions]
            if keys:
                asked[name] += keys
        reads = {name: (ReadRecords(keys, heads=True, is_cache=self._map.is_cache),) for name, keys in asked.items()}
        answers = yield from self._ask(reads)
        later: dict[RecordKey, list[Record]] = {}
        for name, keys in asked.items():
            (reply,) = self._replies(name, answers[name])
            self._check_node(name, reply)
            for key, head in zip(keys, reply.records, strict=True):
                later.setdefault(key, []).append(self._trusted(name, key, head))
        return later

    def _ask(self, requests: NodeRequests) -> Operation[dict[str, Any]]:
        if self._map.strict or self._late.intersection(requests):
            return (yield from ask(requests))
        answers = yield from ask(requests, SCAN_WAIT_S)
        for name, answer in answers.items():
            if isinstance(answer, NoAnswer):
                raise _NodeLate(name, str(answer))
        return answers

    def _trusted(self, name: str, key: RecordKey, head: Record) -> Record:
        """Return the header that a read of the key would get from this node."""
        before_ms = max(self._doubted_ms.get(name, 0), unproven_before_ms(self._map, name, key.partition))
        return without_doubtful(head, before_ms)

    def _replies(self, name: str, answer: Any) -> Sequence[Any]:
        try:
            return checked(name, answer)
        except Unavailable as error:
            raise NodeFailed(name, str(error)) from error

    def _check_node(self, name: str, reply: RecordsReply) -> int:
        """Raise `NodeFailed` unless the records of the node count. Return its epoch."""
        marker = None if reply.marker is None else markers.unpack(reply.marker)
        if not self._map.is_cache and (marker is None or marker.state == markers.EMPTY):
            raise NodeFailed(name, f"node {name} lost its data")
        if marker is not None and marker.store != self._map.store and not has_new_id(self._map, marker):
            raise Misuse(
                f"cannot list the keys of this store, because the server of node {name} "
                f"{markers.belongs_elsewhere(marker.store)}"
            )
        if self._map.is_cache or marker is None:
            self._doubted_ms[name] = doubted_before_ms(self._context.health, name, marker)
            return self._map.epoch if marker is None else marker.epoch
        self._floors[name] = reply.floor
        known = merged(self._floors.values())
        # This reply may show that a node which has answered before has missed a purge.
        excluded = next((other for other, floor in self._floors.items() if known.excludes(other, floor)), None)
        if excluded is not None:
            del self._floors[excluded]
            raise NodeFailed(excluded, missed_purge(excluded))
        return marker.epoch


def ask(requests: NodeRequests, within_s: float = WITHIN_S) -> Operation[dict[str, Any]]:
    """Send reads to several nodes. One that fails without a timeout is retried once: its connection may have been
    closed.
    """
    answers = yield from send_all(requests, within_s)
    broken = {
        name: requests[name]
        for name, answer in answers.items()
        if isinstance(answer, Exception) and not isinstance(answer, NoAnswer)
    }
    answers.update((yield from send_all(broken, within_s)))
    return answers


class NodeFailed(Unavailable):
    """Raised if a node of the store cannot be read."""

    def __init__(self, node: str, why: str) -> None:
        super().__init__(why)
        self.node = node


class _NodeLate(NodeFailed):
    """Raised if a node of a cache has been silent for `SCAN_WAIT_S`."""
