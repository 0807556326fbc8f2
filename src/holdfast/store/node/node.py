"""What a node does, in Python, on any `KeyValues`. SQLite nodes and the simulator use it.

Redis servers run the Lua scripts instead, which follow the same steps. tests/store/node/test_scripts.py
checks that the two implementations agree.
"""

import hashlib
import re
import struct
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import Any, Protocol

from ..data import beat as beats
from ..data import floor as floors
from ..data import marker as markers
from ..data import record as records
from ..data import requests
from ..data.floor import NodeFloor
from ..data.marker import EMPTY, SERVING, SYNCED, NodeMarker
from ..data.record import (
    FENCED,
    GRACE_MS,
    HEAD_BYTES,
    KEPT,
    NONE,
    SMALL_BYTES,
    Record,
    RecordKey,
    WriteStamp,
    record_key,
    stored_key,
)
from ..data.requests import NodeRefusal
from .layout import NodeLimit

# The spaces of a node's storage.
RECORDS = "records"  # the users' keys and values
EXPIRING = "expiring"  # for each large value that expires, when it may be replaced by a tombstone
ITSELF = "node"  # the bookmarks, the marker, the floor, and the progress of a fill
BEATS = "beats"  # the node's own `NodeBeat`, and copies of those of other nodes
TURNS = "turns"  # the queues of clients that wait to update a key
HINTS = "hints:"  # followed by a node's name: the hints for that node

_MARKER = b"node"
_FLOOR = b"floor"
_FILL = b"fill"
_SUMMED = struct.Struct(">3Q")


class KeyValues(Protocol):
    """The storage of one node: keys and values, in namespaces called spaces."""

    def get(self, space: str, key: bytes) -> bytes | None:
        """Return the value of a key, or None if there is none or it has expired."""
        ...

    def size(self, space: str, key: bytes) -> int:
        """Return the length of a key's value, or 0 if `get` would return None."""
        ...

    def put(self, space: str, key: bytes, value: bytes, until_ms: int) -> None:
        """Store a value that expires at ``until_ms``, or never for 0."""
        ...

    def until_ms(self, space: str, key: bytes) -> int:
        """Return when a key that exists expires, or 0 for never."""
        ...

    def drop(self, space: str, key: bytes) -> None:
        """Delete a key, if it exists."""
        ...

    def scan(
        self, space: str, cursor: int, limit: int, size: int | None = None
    ) -> tuple[int, Iterable[tuple[bytes, bytes]]]:
        """Return the next cursor and one page. A scan begins with the cursor 0, and ends when that returns.

        Every key that exists throughout the scan is returned. With ``size``, each value is cut to that many bytes.
        """
        ...

    def count(self, space: str) -> int:
        """Return the number of keys in a space."""
        ...

    def spaces(self) -> Iterable[str]:
        """Return the names of all spaces that have keys."""
        ...


class StoreNode:
    """One node, which carries out requests. The caller wraps each in a transaction."""

    def __init__(self, storage: KeyValues, now_ms: Callable[[], int], run_id: str = SYNCED) -> None:
        self.run_id = run_id
        self.process = ""
        """What a probe reports as `ProbeReply.process`."""
        self._storage = storage
        self._now_ms = now_ms
        self._freed_to = 0

    def do(self, request: requests.NodeRequest) -> Any:
        """Execute a request, and return the reply. Raise `Misuse` for data of another layout."""
        handler = getattr(self, _method_for(type(request).__name__))
        origin = getattr(request, "origin", None)
        if origin is None or isinstance(request, requests.ProbeNode | requests.JoinStore):
            return handler(request)
        marker = self._admit(origin)
        is_cache_write = isinstance(request, requests.WriteRecords) and request.is_cache
        if is_cache_write and marker == NodeRefusal(requests.UNKNOWN_NODE):
            marker = self._admit_unjoined(origin)
        return marker if isinstance(marker, NodeRefusal) else handler(request, marker)

    def free_expired(self, most: int = 250) -> None:
        """Look at the next ``most`` large values that expire, and replace those that are due by tombstones."""
        storage = self._storage
        now_ms = self._now_ms()
        self._freed_to, listed = storage.scan(EXPIRING, self._freed_to, most)
        for name in [name for name, due_ms in listed if int(due_ms) <= now_ms]:
            storage.drop(EXPIRING, name)
            data = storage.get(RECORDS, name) or b""
            record = records.unpack(data[:HEAD_BYTES])
            if len(data) > SMALL_BYTES and record.value is not None and record.value_at(now_ms) is None:
                storage.put(RECORDS, name, record._replace(value=None).pack(), storage.until_ms(RECORDS, name))

    def _read_records(self, request: requests.ReadRecords) -> requests.RecordsReply | NodeRefusal:
        marker = self._storage.get(ITSELF, _MARKER)
        if marker is not None and markers.unpack(marker).run_id != self.run_id:
            if not request.is_cache:
                return NodeRefusal(requests.UNKNOWN_NODE)
            marker = markers.as_empty(marker)
        found = self._stored(request.keys, request.most_bytes, heads=request.heads)
        if isinstance(found, NodeRefusal):
            return found
        return requests.RecordsReply(marker, list(map(records.unpack, found)), self._floor())

    def _read_values(self, request: requests.ReadValues) -> requests.ValuesReply | NodeRefusal:
        reply = self._read_records(requests.ReadRecords(()))
        if isinstance(reply, NodeRefusal):
            return reply
        found = self._stored([RecordKey(*key) for key in request.keys], request.most_bytes, heads=False)
        return found if isinstance(found, NodeRefusal) else requests.ValuesReply(reply.marker, found)

    def _stored(self, keys: Sequence[RecordKey], most_bytes: int, *, heads: bool) -> list[bytes | None] | NodeRefusal:
        """Return the packed records of ``keys``, or a refusal if they have more than ``most_bytes``."""
        names = [stored_key(key) for key in keys]
        if most_bytes and not heads:
            size = sum(self._storage.size(RECORDS, name) for name in names)
            if size > most_bytes:
                return NodeRefusal(requests.TOO_LARGE, str(size))
        found = (self._storage.get(RECORDS, name) for name in names)
        return [data[:HEAD_BYTES] if data and heads else data for data in found]

    def _write_records(self, request: requests.WriteRecords, marker: NodeMarker) -> requests.WriteReply | NodeRefusal:
        if not request.records:
            self._adopt(request.generation)
        elif not request.is_cache and request.generation < self._floor().least:
            return NodeRefusal(requests.BELOW_FLOOR)
        outcomes: list[str] = []
        highest: list[WriteStamp | None] = []
        for key, new in request.records:
            old = self._record(key)
            outcome, record = records.accept(old, new)
            if record is not old:
                self._write(key, record, request.now_ms, is_cache=request.is_cache)
            outcomes.append(outcome)
            highest.append(None if outcome == KEPT else record.highest)
        return requests.WriteReply(marker.state, outcomes, highest)

    def _raise_fence(self, request: requests.RaiseFence, marker: NodeMarker) -> requests.FenceReply:
        old = self._record(request.key)
        outcome, record = records.promise(old, request.fence)
        if record is not old:
            self._write(request.key, record)
        elif outcome == FENCED:
            record = record.without_value()
        return requests.FenceReply(marker.state, outcome, record, self._adopt(request.generation))

    def _take_turn(self, request: requests.TakeTurn) -> int:
        client = request.client
        now_ms = self._now_ms()
        queue = {waiter: ends for waiter, ends in self._queue(request.key).items() if waiter == client or ends > now_ms}
        ahead = list(queue).index(client) if client in queue else len(queue)
        if ahead < requests.MOST_TURNS:
            queue[client] = now_ms + (request.wait_ms if ahead else request.for_ms)
            self._keep_queue(request.key, queue)
        return ahead

    def _end_turn(self, request: requests.EndTurn) -> bool:
        queue = self._queue(request.key)
        if request.client not in queue:
            return False
        first = next(iter(queue)) == request.client
        del queue[request.client]
        self._keep_queue(request.key, queue)
        return first

    def _queue(self, key: RecordKey) -> dict[int, int]:
        """Return the clients that wait to update ``key``, in order, each with the time at which its place expires."""
        numbers = [int(number) for number in (self._storage.get(TURNS, stored_key(key)) or b"").split()]
        return dict(zip(numbers[::2], numbers[1::2], strict=True))

    def _keep_queue(self, key: RecordKey, queue: dict[int, int]) -> None:
        if queue:
            data = b" ".join(b"%d %d" % place for place in queue.items())
            self._storage.put(TURNS, stored_key(key), data, max(queue.values()))
        else:
            self._storage.drop(TURNS, stored_key(key))

    def _store_hints(self, request: requests.StoreHints, _: NodeMarker) -> int:
        space = HINTS + request.node
        kept = 0
        room = requests.MOST_HINTS - self._storage.count(space)
        for key, new in request.records:
            data = self._storage.get(space, stored_key(key))
            is_stored = room > 0 if data is None else records.unpack(data).stamp < new.stamp
            if is_stored:
                if data is None:
                    room -= 1
                self._storage.put(space, stored_key(key), new.pack(), self._now_ms() + GRACE_MS)
                kept += 1
        return kept

    def _probe_node(self, request: requests.ProbeNode) -> requests.ProbeReply:
        hinted = sorted(space.removeprefix(HINTS) for space in self._storage.spaces() if space.startswith(HINTS))
        _, rows = self._storage.scan(BEATS, 0, self._storage.count(BEATS) + 1)
        kept = {node.decode(): beats.unpack(data) for node, data in rows}
        marker = self._storage.get(ITSELF, _MARKER)
        fill = self._storage.get(ITSELF, _FILL) if f" {EMPTY} ".encode() in (marker or b"") else None
        return requests.ProbeReply(
            marker,
            hinted,
            self._now_ms(),
            self.run_id,
            process=self.process,
            beats=kept,
            floor=self._floor(),
            fill=fill or b"",
        )

    def _keep_beats(self, request: requests.KeepBeats, _: NodeMarker) -> bool:
        for node, beat in request.beats.items():
            data = self._storage.get(BEATS, node.encode())
            stored_ms = 0 if data is None else beats.unpack(data).at_ms
            if stored_ms < request.follows_ms:
                return False
            if stored_ms <= beat.at_ms:
                self._storage.put(BEATS, node.encode(), beat.pack(), 0)
        return True

    def _join_store(self, request: requests.JoinStore) -> bytes:
        data = self._storage.get(ITSELF, _MARKER)
        compared_ms = self._now_ms()
        store, epoch = request.origin
        if data is not None and markers.unpack(data).store != request.replaces:
            marker = markers.unpack(data)
            if marker.run_id == self.run_id or marker.store != store:
                return data
            epoch = max(epoch, marker.epoch)
            compared_ms = marker.compared_ms
        else:
            self._adopt(1)
        return self._write_marker(
            NodeMarker(store, epoch, request.state, request.incarnation, self.run_id, compared_ms)
        )

    def _change_state(self, request: requests.ChangeState, marker: NodeMarker) -> bool:
        if marker.incarnation != request.incarnation:
            return False
        incarnation = request.new_incarnation or request.incarnation
        compared_ms = marker.compared_ms if request.age_ms is None else max(0, self._now_ms() - request.age_ms)
        self._write_marker(marker._replace(state=request.state, incarnation=incarnation, compared_ms=compared_ms))
        if request.fill:
            self._storage.put(ITSELF, _FILL, request.fill, 0)
        elif marker.state == EMPTY and request.state != EMPTY:
            self._storage.drop(ITSELF, _FILL)
        if request.state == SERVING:
            self._adopt(1)
        return True

    def _raise_floor(self, request: requests.RaiseFloor, marker: NodeMarker) -> bool:
        if (marker.incarnation, self._floor()) != (request.incarnation, request.present):
            return False
        self._storage.put(ITSELF, _FLOOR, request.raised.pack(), 0)
        return True

    def _scan_records(self, request: requests.ScanRecords) -> requests.ScanReply:
        page = self._page(RECORDS, request.cursor, request.limit, HEAD_BYTES if request.heads else None)
        found = [(key, record) for key, record in page.records if key.key.startswith(request.prefix)]
        if request.ended_ms:
            found = [(key, record) for key, record in found if record.has_ended(request.ended_ms)]
        return requests.ScanReply(page.cursor, found)

    def _sum_records(self, request: requests.SumRecords) -> requests.SumReply:
        storage = self._storage
        overdue_ms = self._now_ms() - GRACE_MS
        cursor, found = storage.scan(RECORDS, request.cursor, request.limit, HEAD_BYTES)
        sums: dict[int, int] = {}
        for name, data in list(found):
            partition, key = record_key(name)
            head = records.unpack(data)
            if not request.is_cache and storage.until_ms(RECORDS, name) and (whole := storage.get(RECORDS, name)):
                storage.put(RECORDS, name, whole, 0)
            if request.is_cache and 0 < head.expires_ms <= overdue_ms:
                storage.drop(RECORDS, name)
            elif head.stamp != NONE:
                sums[partition] = (sums.get(partition, 0) + summand(key, head.stamp)) % (1 << NodeLimit.SUM_BITS)
        return requests.SumReply(cursor, sums)

    def _read_hints(self, request: requests.ReadHints) -> requests.ScanReply:
        return self._page(HINTS + request.node, request.cursor, request.limit, None)

    def _drop_hints(self, request: requests.DropHints) -> int:
        return self._drop(HINTS + request.node, request.records)

    def _drop_records(self, request: requests.DropRecords, marker: NodeMarker) -> int:
        if request.incarnation not in ("", marker.incarnation):
            return 0  # a late request of a fill that has gone on, or has been replaced
        return self._drop(RECORDS, request.records)

    def _purge_records(self, request: requests.PurgeRecords, _: NodeMarker) -> int:
        if request.generation != self._floor().generation:
            return 0  # another client has begun a barrier since
        purged = 0
        for key, stamp, highest in request.records:
            record = self._record(key)
            if (record.stamp, record.highest) == (stamp, highest):
                purged += 1
                if stamp == NONE:
                    self._storage.drop(RECORDS, stored_key(key))
                else:
                    self._write(key, Record(NONE, None, 0, highest))
        return purged

    def _write_chosen(self, request: requests.WriteChosen, _: NodeMarker) -> bool | NodeRefusal:
        if request.generation < self._floor().least:
            return NodeRefusal(requests.BELOW_FLOOR)
        stored = self._record(request.key)
        newest = request.record if request.record.stamp > stored.stamp else stored
        self._write(request.key, newest._replace(fence=max(stored.fence, request.record.fence)))
        return True

    def _read_bookmark(self, request: requests.ReadBookmark) -> bytes:
        return self._storage.get(ITSELF, b"bookmark:" + request.task.encode()) or b""

    def _keep_bookmark(self, request: requests.KeepBookmark) -> bool:
        name = b"bookmark:" + request.task.encode()
        if request.data:
            expires_ms = self._now_ms() + request.lifetime_ms if request.lifetime_ms else 0
            self._storage.put(ITSELF, name, request.data, expires_ms)
        else:
            self._storage.drop(ITSELF, name)
        return True

    def _admit(self, origin: requests.RequestOrigin) -> NodeMarker | NodeRefusal:
        """Return the marker, or refuse another store's request, an earlier epoch's, or any after a loss of data."""
        data = self._storage.get(ITSELF, _MARKER)
        if data is None:
            return NodeRefusal(requests.UNKNOWN_NODE)
        marker = markers.unpack(data)
        if marker.store != origin.store:
            return NodeRefusal(requests.FOREIGN, marker.store)
        if marker.run_id != self.run_id:
            return NodeRefusal(requests.UNKNOWN_NODE)
        if marker.epoch > origin.epoch:
            return NodeRefusal(requests.CLIENT_OUTDATED, str(marker.epoch))
        if marker.epoch < origin.epoch:
            marker = marker._replace(epoch=origin.epoch)
            self._write_marker(marker)
        return marker

    def _admit_unjoined(self, origin: requests.RequestOrigin) -> NodeMarker | NodeRefusal:
        """Admit a cache's write to a node that has not joined the store since it started. It counts as empty."""
        data = self._storage.get(ITSELF, _MARKER)
        epoch = origin.epoch if data is None else markers.unpack(data).epoch
        if epoch > origin.epoch:
            return NodeRefusal(requests.CLIENT_OUTDATED, str(epoch))
        return NodeMarker(origin.store, epoch, EMPTY, "", self.run_id, 0)

    def _write_marker(self, marker: NodeMarker) -> bytes:
        data = marker.pack()
        self._storage.put(ITSELF, _MARKER, data, 0)
        return data

    def _floor(self) -> NodeFloor:
        return floors.unpack(self._storage.get(ITSELF, _FLOOR))

    def _adopt(self, generation: int) -> NodeFloor:
        """Raise the node's generation to at least ``generation``, and return its floor."""
        floor = self._floor()
        if floor.generation < generation:
            floor = floor._replace(generation=generation)
            self._storage.put(ITSELF, _FLOOR, floor.pack(), 0)
        return floor

    def _record(self, key: RecordKey) -> Record:
        return records.unpack(self._storage.get(RECORDS, stored_key(key)))

    def _write(self, key: RecordKey, record: Record, sent_ms: int = 0, *, is_cache: bool = False) -> None:
        name = stored_key(key)
        data = record.pack()
        now_ms = self._now_ms()
        is_listed = record.value is not None and record.expires_ms > 0 and len(data) > SMALL_BYTES
        if is_listed:
            self.free_expired(NodeLimit.FREED_BY_WRITE)
        until_ms = record.cached_until_ms(now_ms, sent_ms) if is_cache else 0
        self._storage.put(RECORDS, name, data, until_ms)
        if is_listed:
            self._storage.put(EXPIRING, name, b"%d" % record.freed_at_ms(now_ms, sent_ms), until_ms)

    def _page(self, space: str, cursor: int, limit: int, size: int | None) -> requests.ScanReply:
        cursor, found = self._storage.scan(space, cursor, limit, size)
        return requests.ScanReply(cursor, [(record_key(key), records.unpack(data)) for key, data in found])

    def _drop(self, space: str, stamps: Sequence[tuple[RecordKey, WriteStamp]]) -> int:
        dropped = 0
        for key, stamp in stamps:
            data = self._storage.get(space, stored_key(key))
            if data is not None and records.unpack(data[:HEAD_BYTES]).stamp <= stamp:
                self._storage.drop(space, stored_key(key))
                dropped += 1
        return dropped


@cache
def _method_for(request: str) -> str:
    """Return the name of the method for a class of requests, such as ``_read_records`` for `ReadRecords`."""
    return re.sub("[A-Z]", r"_\g<0>", request).lower()


def summand(key: bytes, stamp: WriteStamp) -> int:
    """Return what a record adds to the checksum of its partition."""
    digest = hashlib.sha1(key + _SUMMED.pack(*stamp), usedforsecurity=False)
    return int.from_bytes(digest.digest()[: NodeLimit.SUM_BITS // 8])
