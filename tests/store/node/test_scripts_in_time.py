"""What the scripts of a Redis node store, and for how long, to the millisecond."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from random import Random
from typing import Any

import pytest

from holdfast._transport.redis.protocol import ScriptCall, bulk
from holdfast.errors import Misuse
from holdfast.store.data import requests
from holdfast.store.data.floor import NodeFloor
from holdfast.store.data.marker import BEHIND, SERVING
from holdfast.store.data.record import (
    FREED_AFTER_MS,
    GRACE_MS,
    NONE,
    SMALL_BYTES,
    Record,
    RecordKey,
    WriteStamp,
    stored_key,
)
from holdfast.store.node.layout import NodeLimit
from holdfast.store.node.node import StoreNode
from holdfast.store.node.packing import key_prefix, pack
from simulator.backends.store_memory import MemoryKeyValues
from tests.support.stopped_redis import StoppedRedis

pytestmark = pytest.mark.live

PREFIX = key_prefix("shop")
ORIGIN = requests.RequestOrigin("mine", 2)
KEY = RecordKey(1, b"k")
STORED = PREFIX + stored_key(KEY)
LIST = PREFIX + b"expiring"
STAMP = WriteStamp(0, 1, 1)
SMALL = bytes(SMALL_BYTES - len(Record(STAMP, b"").pack()))
LARGE = SMALL + b"!"
JOIN = requests.JoinStore(ORIGIN, SERVING, "one")


class Node(StoppedRedis):
    """A node that has joined the store."""

    def __init__(self, database: int = 0, has_fast_path: bool = True) -> None:
        super().__init__(database)
        self.run_id = "run1"
        self._has_fast_path = has_fast_path
        self.do(JOIN)

    def do(self, request: requests.NodeRequest) -> Any:
        bodies, parse = pack("shop", request)
        payload = b"".join(body if isinstance(body, bytes) else self._encode(body) for body in bodies)
        self.replies = self.exchange(payload, len(bodies))
        return parse(self.replies)

    def _encode(self, call: ScriptCall) -> bytes:
        source = call.script.source
        if not self._has_fast_path:
            source = source.replace(b"if record_count == 1 then", b"if false then")
        script = bulk("EVALSHA") + bulk(self.real.load(source))
        return b"*%d\r\n%b%b%b" % (call.count + 3, script, call.rest, bulk(self.run_id))

    def write(self, record: Record, key: RecordKey = KEY, is_cache: bool = False) -> Any:
        return self.do(requests.WriteRecords(ORIGIN, [(key, record)], is_cache, self.now_ms))

    def read(self) -> Record:
        return self.do(requests.ReadRecords([KEY])).records[0]

    def probe(self, keeps_spare: bool = False) -> requests.ProbeReply:
        return self.do(requests.ProbeNode(ORIGIN, False, self.now_ms, keeps_spare))

    @contextmanager
    def full(self) -> Iterator[None]:
        self.command("CONFIG", "SET", "maxmemory", 1)
        try:
            yield
        finally:
            self.command("CONFIG", "SET", "maxmemory", 0)


def test_the_fast_path_of_a_write_replies_and_stores_what_the_general_path_does() -> None:
    pick = Random(1).choice
    fast_writes = 0
    for _ in range(100):
        fast, general = Node(0), Node(1, has_fast_path=False)
        loses_floor = pick((False, False, False, True))
        for node in fast, general:
            node.do(requests.RaiseFloor(ORIGIN, "one", NodeFloor(0, 1), NodeFloor(10, 10)))
            if loses_floor:
                node.command("DEL", PREFIX + b"floor")
        for step in range(6):
            stamp, fence = (WriteStamp(pick((0, 0, 0, 1)), step + pick((0, 1, 2)), pick((1, 2))) for _ in range(2))
            value = pick((None, b"", SMALL, LARGE))
            record = Record(stamp, value, pick((0, fast.now_ms + 5000)), pick([NONE] * 6 + [fence]))
            origin = pick([ORIGIN] * 20 + [("theirs", 2), ("mine", 1), ("mine", 3)])
            write = requests.WriteRecords(
                requests.RequestOrigin(*origin),
                [(KEY, record)],
                is_cache=pick((False, True)),
                now_ms=pick((0, fast.now_ms - 7)),
                generation=pick((9, 10, 10, 11)),
            )
            fast.run_id = general.run_id = pick(["run1"] * 15 + ["run2"])
            assert fast.do(write) == general.do(write), write
            assert fast.contents() == general.contents(), write
            assert isinstance(general.replies[0], list)
            fast_writes += isinstance(fast.replies[0], bytes)
    assert fast_writes > 75


def test_queues_markers_and_walks_follow_the_clock_as_in_python() -> None:
    pick = Random(2).choice
    node = Node()
    model = StoreNode(MemoryKeyValues(lambda: node.now_ms), lambda: node.now_ms, node.run_id)
    model.do(JOIN)
    for client in range(requests.MOST_TURNS + 2):
        competing = requests.TakeTurn(KEY, client + 10, 4, 2)
        assert node.do(competing) == model.do(competing)
    for step in range(200):
        node.now_ms += pick((0, 1, 2))
        node.run_id = model.run_id = f"run{step // 10}"
        expires_ms = pick((0, node.now_ms, node.now_ms - GRACE_MS, node.now_ms - GRACE_MS + 1))
        for request in (
            JOIN,
            requests.TakeTurn(KEY, pick((1, 2, 3)), 6, 3),
            requests.EndTurn(KEY, pick(range(8))),
            requests.ChangeState(ORIGIN, "one", SERVING, age_ms=pick((None, 5, 2 * node.now_ms))),
            requests.WriteRecords(ORIGIN, [(KEY, Record(WriteStamp(0, step, 1), pick((None, b"v")), expires_ms))]),
            requests.ScanRecords(0, 100, ended_ms=node.now_ms - pick((0, 1))),
            requests.SumRecords(0, 100, pick((False, True))),
        ):
            assert node.do(request) == model.do(request), (step, request)


def test_a_record_is_listed_and_cached_for_the_times_that_python_calculates() -> None:
    behind = (None, -500, 500, 2 * GRACE_MS)
    for value, sender_ms, counter_ms, is_cache in product((None, SMALL, LARGE), behind, (0, 900), (False, True)):
        node = Node()
        node.write(Record(STAMP, b"lasting"))
        sent_ms = 0 if sender_ms is None else node.now_ms - sender_ms
        record = Record(WriteStamp(0, (node.now_ms - counter_ms) * 1000, 1), value, node.now_ms + 5000)
        node.do(requests.WriteRecords(ORIGIN, [(KEY, record)], is_cache, sent_ms))
        left_ms = record.cached_until_ms(node.now_ms, sent_ms) - node.now_ms if is_cache else -1
        assert node.command("PTTL", STORED) == left_ms
        freed_at = b"%d" % record.freed_at_ms(node.now_ms, sent_ms) if value == LARGE else None
        assert node.command("ZSCORE", LIST, stored_key(KEY)) == freed_at


def test_a_new_value_of_a_cache_goes_with_its_key_and_is_not_listed() -> None:
    node = Node()
    node.write(Record(STAMP, LARGE, node.now_ms + 5000), is_cache=True)
    assert node.command("PTTL", STORED) == 5000 + FREED_AFTER_MS
    assert not node.command("EXISTS", LIST)


@pytest.mark.parametrize("freer", ["probe", "write", "sweep"])
def test_a_value_is_freed_when_it_is_due_and_keeps_its_header_and_lifetime(freer: str) -> None:
    for fence, is_cache in product((NONE, WriteStamp(0, 9, 9)), (False, True)):
        node = Node()
        node.write(Record(STAMP, b"lasting"))
        record = Record(WriteStamp(0, 2, 1), b"v" if freer == "sweep" else LARGE, node.now_ms, fence)
        node.write(record, is_cache=is_cache)
        tombstone = record._replace(value=None)
        for passing_ms, left in (FREED_AFTER_MS - 1, record), (1, tombstone), (0, tombstone):
            node.now_ms += passing_ms
            if freer == "write":
                node.write(Record(WriteStamp(0, node.now_ms, 1), LARGE, 2 * node.now_ms), RecordKey(1, b"other"))
            elif freer == "probe":
                node.probe()
            else:
                with node.full():
                    node.probe()
            assert node.command("GET", STORED) == left.pack()
        assert node.command("PTTL", STORED) == (GRACE_MS - FREED_AFTER_MS if is_cache else -1)
        assert node.command("ZSCORE", LIST, stored_key(KEY)) is None


def test_a_sweep_goes_on_when_the_server_has_room_again_and_frees_only_its_own_expired_values() -> None:
    node = Node()
    record = Record(STAMP, b"v", 1)
    expired = [STORED + b"%d" % number for number in range(1500)]
    spared = {
        key_prefix("ship") + stored_key(KEY): record.pack(),
        PREFIX + b"bookmark:move": record.pack(),
        STORED: Record(STAMP, b"lasting").pack(),
        STORED + b"newer": b"\x09",
    }
    node.command("MSET", *(part for pair in (dict.fromkeys(expired, record.pack()) | spared).items() for part in pair))
    node.probe()
    assert set(node.command("MGET", *expired)) == {record.pack()}
    with node.full():
        node.probe()
    node.probe()
    assert set(node.command("MGET", *expired)) == {record._replace(value=None).pack()}
    assert node.command("MGET", *spared) == list(spared.values())


def test_the_list_loses_the_entries_of_evicted_and_dropped_records() -> None:
    node = Node()
    for number in range(20):
        node.command("ZADD", LIST, node.now_ms + 1, f"0001:evicted{number}")
    stamp = WriteStamp(0, 1, 16)
    node.write(Record(stamp, LARGE, node.now_ms + 5000))
    assert node.command("ZCARD", LIST) == node.command("DBSIZE")
    node.do(requests.DropRecords(ORIGIN, [(KEY, stamp)]))
    assert node.command("ZSCORE", LIST, stored_key(KEY)) is None


def test_an_evicted_marker_comes_back_only_from_a_spare_that_is_up_to_date() -> None:
    for keeps_spare in False, True:
        node = Node()
        node.probe(keeps_spare)
        with node.full():
            assert node.do(requests.ChangeState(ORIGIN, "one", BEHIND))
        marker = node.command("GETDEL", PREFIX + b"node")
        assert BEHIND.encode() in marker
        assert node.probe().marker == node.command("GET", PREFIX + b"node") == (marker if keeps_spare else None)


def test_hints_are_limited_in_number_and_in_time() -> None:
    node = Node()
    fill = "for number = 2, ARGV[1] do redis.call('HSET', KEYS[1], number, '') end"
    node.command("EVAL", fill, 1, PREFIX + b"hints:b", requests.MOST_HINTS)
    hint = Record(STAMP, b"v")
    with node.full():
        assert node.do(requests.StoreHints(ORIGIN, "b", [(KEY, hint)])) == 0
    assert node.do(requests.StoreHints(ORIGIN, "b", [(KEY, hint), (RecordKey(1, b"too many"), hint)])) == 1
    assert node.do(requests.StoreHints(ORIGIN, "b", [(KEY, Record(WriteStamp(0, 2, 1), b"later"))])) == 1
    for passing_ms, hinted in (GRACE_MS, ["b"]), (1, []):
        node.now_ms += passing_ms
        assert node.probe().hinted == hinted
    assert not node.command("EXISTS", PREFIX + b"hinted")


@pytest.mark.parametrize("key", [STORED, PREFIX + b"node"])
def test_no_request_changes_what_has_another_layout(key: bytes) -> None:
    node = Node()
    node.write(Record(STAMP, b"v"))
    node.command("SETRANGE", key, 0, "9")
    before = node.contents()
    later = Record(WriteStamp(0, 2, 1), b"later")
    for request in (
        requests.WriteRecords(ORIGIN, [(KEY, later)]),
        requests.WriteChosen(ORIGIN, KEY, later, 1),
        requests.RaiseFence(ORIGIN, KEY, later.stamp),
        requests.ScanRecords(0, 100, ended_ms=1) if key == STORED else JOIN,
    ):
        with pytest.raises(Misuse):
            node.do(request)
    assert node.contents() == before


def test_a_chosen_record_replaces_a_key_that_was_emptied_by_hand() -> None:
    node = Node()
    node.command("SET", STORED, "")
    assert node.do(requests.WriteChosen(ORIGIN, KEY, Record(STAMP, b"v"), 1))
    assert node.read() == Record(STAMP, b"v")


def test_a_peek_reads_within_its_limit_and_keeps_the_value_and_its_lifetime() -> None:
    for expires in False, True:
        node = Node()
        record = Record(STAMP, LARGE, node.now_ms + 5000 if expires else 0)
        node.do(requests.WriteRecords(ORIGIN, [(KEY, record)], True, node.now_ms, usages=[b"IDLETIME 5000"]))
        size = len(record.pack())
        refusal = node.do(requests.ReadRecords([KEY], most_bytes=size - 1, peeks=True))
        assert refusal == requests.NodeRefusal(requests.TOO_LARGE, str(size))
        for most_bytes in 0, size:
            reply = node.do(requests.ReadRecords([KEY], most_bytes=most_bytes, peeks=True))
            assert reply.records == [record]
            assert reply.usages[0].startswith(b"IDLETIME ")
        assert node.command("PTTL", STORED) == (5000 + FREED_AFTER_MS if expires else -1)


def test_a_walk_over_keys_takes_small_pages_of_large_records_and_finds_them_all() -> None:
    node = Node()
    keys = {RecordKey(1, b"%d" % number) for number in range(12)}
    for key in keys:
        node.command("SETRANGE", PREFIX + stored_key(key), NodeLimit.PAGE_BYTES, "!")
    pages = [node.do(requests.ScanRecords(0, 100, keys_only=True))]
    while pages[-1].cursor:
        pages.append(node.do(requests.ScanRecords(pages[-1].cursor, 100, keys_only=True)))
    assert len(pages) > 1
    assert {key for page in pages for key, _ in page.records} == keys
