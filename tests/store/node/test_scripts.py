"""A Redis node and a node in memory give the same replies to the same requests."""

import time
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from holdfast._transport.redis.connections import RedisConnection
from holdfast._transport.redis.protocol import ScriptCall, bulk
from holdfast._transport.redis.target import target_at
from holdfast.errors import Misuse
from holdfast.store.data import marker as markers
from holdfast.store.data.beat import NodeBeat
from holdfast.store.data.floor import NodeFloor
from holdfast.store.data.record import MOST, NONE, Record, RecordKey, WriteStamp
from holdfast.store.data.requests import (
    TOO_LARGE,
    UNKNOWN_NODE,
    ChangeState,
    DropHints,
    DropRecords,
    EndTurn,
    FenceReply,
    JoinStore,
    KeepBeats,
    KeepBookmark,
    NodeRefusal,
    NodeRequest,
    ProbeNode,
    ProbeReply,
    PurgeRecords,
    RaiseFence,
    RaiseFloor,
    ReadBookmark,
    ReadHints,
    ReadRecords,
    ReadValues,
    RecordsReply,
    RequestOrigin,
    ScanRecords,
    StoreHints,
    SumRecords,
    TakeTurn,
    WriteChosen,
    WriteRecords,
    WriteReply,
)
from holdfast.store.node.node import StoreNode
from holdfast.store.node.packing import pack
from simulator.backends.store_memory import MemoryKeyValues

pytestmark = pytest.mark.live

NAME = "shop [a]*?\\"
STEPS = 3000
BOOKMARKS = (b"", b"here", b"further")
HOUR_MS = 3_600_000


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class RedisNode:
    """One connection, as a link has it; ``run`` as if its server had told."""

    def __init__(self, url: str, name: str = NAME) -> None:
        self.run = "run1"
        self.replies: list[Any] = []
        self._name = name
        self._wire = RedisConnection(target_at(url, False), 5.0)

    def do(self, order: NodeRequest) -> Any:
        bodies, parse = pack(self._name, order)
        payload = b"".join(body if isinstance(body, bytes) else self._with_run(body) for body in bodies)
        self.replies = self._wire.exchange(payload, len(bodies), 10.0)
        try:
            answer = parse(self.replies)
        except Misuse as another_release:
            return another_release
        if isinstance(answer, RecordsReply) and answer.marker and markers.unpack(answer.marker).run_id != self.run:
            return NodeRefusal(UNKNOWN_NODE)
        return answer

    def _with_run(self, body: ScriptCall) -> bytes:
        return b"*%d\r\n%b%b%b" % (body.count + 3, body.script.by_text, body.rest, bulk(self.run))

    def raw(self, *args: bytes) -> Any:
        return self._wire.exchange(b"*%d\r\n%b" % (len(args), b"".join(map(bulk, args))), 1, 5.0)[0]

    def close(self) -> None:
        self._wire.close()


@pytest.fixture
def node(redis_url: str) -> Iterator[RedisNode]:
    made = RedisNode(redis_url)
    yield made
    made.close()


class Orders:
    """Random ones over few keys and stamps, so that they meet."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.began_us = (now_ms() - 60_000) * 1000
        self.keys = [
            RecordKey(number * 1000 % 1024, key) for number, key in enumerate((b"a", b"\0:\r\n\xff", b"b" * 300))
        ]

    def stamp(self) -> WriteStamp:
        some = (0, 1, 2, 255, 256, 2**32, self.began_us, MOST - 1, MOST)
        return WriteStamp(*(self.random.choice(some) for _ in range(3)))

    def record(self) -> Record:
        pick = self.random.choice
        stamp = self.stamp()
        fence = pick((NONE, NONE, stamp, self.stamp()))
        expires_ms = pick((0, 0, now_ms() + HOUR_MS, now_ms() - HOUR_MS // 2, now_ms() - 2 * HOUR_MS))
        return Record(stamp, pick((None, b"", b"v", b"\0" * 100)), expires_ms, fence)

    def some(self) -> list[tuple[RecordKey, Record]]:
        return [(place, self.record()) for place in self.random.sample(self.keys, self.random.randrange(4))]

    def stamped(self) -> list[tuple[RecordKey, WriteStamp]]:
        return [(place, self.stamp()) for place, _ in self.some()]

    def origin(self) -> RequestOrigin:
        return RequestOrigin(
            self.random.choice(("mine", "mine", "mine", "mine", "theirs")), 1 + self.random.randrange(3)
        )

    def life(self) -> str:
        return self.random.choice(("one", "two"))

    def any(self, reference: StoreNode) -> NodeRequest:
        pick, origin = self.random.choice, self.origin()
        present = reference.do(ProbeNode(origin)).floor
        generation = max(0, present.least + pick((-1, 0, 0, 0, 1, 3)))
        match self.random.randrange(26):
            case 23:
                return WriteChosen(origin, pick(self.keys), self.record(), generation)
            case 24:
                return KeepBookmark(pick(("repair", "move")), pick(BOOKMARKS))
            case 25:
                return ReadBookmark(pick(("repair", "move")))
            case 19 | 20:
                raised = NodeFloor(generation, generation + pick((0, 1)), pick(({}, {"ü y": 9, "x": 10})))
                return RaiseFloor(origin, self.life(), pick((present, present, raised)), raised)
            case 21 | 22:
                heads = getattr(reference.do(ReadRecords(self.keys)), "records", [self.record()] * 3)
                seen = [pick((head, head, head._replace(fence=self.stamp()), self.record())) for head in heads]
                return PurgeRecords(
                    origin,
                    present.generation - pick((0, 0, 0, 1)),
                    [(k, at.stamp, at.highest) for k, at in zip(self.keys, seen, strict=True)],
                )
            case 18:
                beat = NodeBeat(pick((0, 9, 10, 1_800_000_000_000)), pick(("", "one")), pick(("", "run1")))
                return KeepBeats(origin, {pick(("x", "ü y")): beat}, pick((0, 0, 10)))
            case 0 | 1 | 2 | 3:
                return WriteRecords(origin, self.some(), generation=generation)
            case 4 | 5 | 6:
                return RaiseFence(origin, pick(self.keys), self.stamp(), generation)
            case 7 | 8:
                return ReadRecords(self.keys, heads=self.random.random() < 0.5, most_bytes=pick((0, 10_000)))
            case 9:
                hints = [(key, pick((record, record, Record(NONE, None)))) for key, record in self.some()]
                return StoreHints(origin, pick(("x", "ü y")), hints)
            case 10:
                return JoinStore(origin, markers.SERVING, self.life())
            case 11:
                return ChangeState(
                    origin,
                    self.life(),
                    pick((markers.BEHIND, markers.EMPTY, markers.SERVING)),
                    pick(("", "one", "two")),
                    pick((None, 0)),
                    pick((b"", b"", b"half", b"nearly all")),
                )
            case 12:
                return ProbeNode(origin)
            case 13:
                return DropHints(pick(("x", "ü y")), self.stamped())
            case 14:
                return DropRecords(origin, self.stamped(), pick(("", "", self.life())))
            case 15:
                return TakeTurn(pick(self.keys), pick((1, 2, 3)), HOUR_MS, HOUR_MS)
            case 16:
                return EndTurn(pick(self.keys), pick((1, 2, 3)))
            case _:
                return SumRecords(0, 100, pick((False, False, True)))


def without_times(answer: Any) -> Any:
    """Clocks of two nodes differ by a little."""
    match answer:
        case ProbeReply():
            assert abs(answer.now_ms - now_ms()) < 60_000
            return answer._replace(now_ms=0, up_ms=None, marker=without_times(answer.marker))
        case RecordsReply():
            return answer._replace(marker=without_times(answer.marker))
        case bytes() if answer not in BOOKMARKS:
            return markers.unpack(answer)._replace(compared_ms=0)
        case _:
            return answer


def all_of(node: RedisNode | StoreNode, first: ScanRecords | ReadHints | SumRecords) -> dict[Any, Any]:
    """What a whole walk brings."""
    found: dict[Any, Any] = {}
    cursor = 0
    for _ in range(1000):
        part = node.do(first._replace(cursor=cursor))
        if isinstance(first, SumRecords):
            for partition, one in part.sums.items():
                found[partition] = (found.get(partition, 0) + one) % 2**48
        else:
            found.update(part.records)
        cursor = part.cursor
        if not cursor:
            return found
    raise AssertionError("a walk does not end")


def test_a_node_in_memory_answers_as_the_scripts_do(node: RedisNode) -> None:
    orders, reference = Orders(Random(8)), StoreNode(MemoryKeyValues(now_ms), now_ms, node.run)
    met: set[str] = set()
    for step in range(STEPS):
        order = orders.any(reference)
        if step % 200 == 0:
            node.run = reference.run_id = f"run{step}"  # a restart
        if step % 400 == 0:
            node.raw(b"FLUSHALL")
            reference = StoreNode(MemoryKeyValues(now_ms), now_ms, node.run)
        said, expected = without_times(node.do(order)), without_times(reference.do(order))
        assert said == expected, f"step {step}: {order}"
        match said:
            case NodeRefusal():
                met.add(said.why)
            case WriteReply():
                met.update(said.outcomes)
            case FenceReply():
                met.add(f"promise {said.outcome}")
            case _:
                pass
        if step % 50 == 0:
            scans = ScanRecords(0, 2), ScanRecords(0, 2, heads=False), ScanRecords(0, 2, ended_ms=now_ms() - HOUR_MS)
            for walk in (*scans, SumRecords(0, 2), ReadHints("x", 0, 2)):
                assert all_of(node, walk) == all_of(reference, walk), f"step {step}"
    assert met == {"unknown", "foreign", "later", "floor", "kept", "newer", "fenced", "promise kept", "promise fenced"}


def test_single_values_are_written_by_the_same_rules_as_others(node: RedisNode) -> None:
    """The script has a short cut for them, which random requests of all kinds seldom take."""
    orders, reference = Orders(Random(9)), StoreNode(MemoryKeyValues(now_ms), now_ms, node.run)
    origin, pick = RequestOrigin("mine", 1), orders.random.choice
    for one in (node, reference):
        one.do(JoinStore(origin, markers.SERVING, "one"))
        one.do(RaiseFloor(origin, "one", NodeFloor(0, 1), NodeFloor(10, 10)))
    for step in range(600):
        key = RecordKey(1, b"%d" % (step // 4))
        stamp, fence = (WriteStamp(pick((0, 0, 1)), pick((1, 2, 3)), pick((1, 2))) for _ in range(2))
        written = orders.record()._replace(stamp=stamp, fence=pick((NONE, NONE, fence)))
        write = WriteRecords(origin, [(key, written)], generation=pick((9, 10, 10, 11)))
        assert node.do(write) == reference.do(write), f"step {step}: {write}"
        (record,) = node.do(ReadRecords([key])).records
        assert [record] == reference.do(ReadRecords([key])).records, f"step {step}: {write}"
        assert node.raw(b"PTTL", f"holdfast:store:{NAME}:0001:".encode() + key.key) < 0, "time alone purges nothing"


@pytest.mark.parametrize("read", [ReadRecords, ReadValues])
def test_a_node_refuses_to_send_more_bytes_than_the_reader_allows(node: RedisNode, read: Any) -> None:
    origin, keys = RequestOrigin("mine", 1), [RecordKey(1, b"%d" % number) for number in range(3)]
    for tried in (node, StoreNode(MemoryKeyValues(now_ms), now_ms, node.run)):
        tried.do(JoinStore(origin, markers.SERVING, "one"))
        tried.do(WriteRecords(origin, [(key, Record(WriteStamp(0, 1, 1), bytes(10_000))) for key in keys[::2]]))
        assert tried.do(read(keys, most_bytes=21_000)) == tried.do(read(keys))
        refusal = tried.do(read(keys, most_bytes=20_000))
        assert refusal.why == TOO_LARGE
        assert 20_000 < int(refusal.said) < 21_000


def test_a_plain_write_of_one_value_takes_the_short_cut(node: RedisNode) -> None:
    origin = RequestOrigin("mine", 1)
    node.do(JoinStore(origin, markers.SERVING, "one"))
    for counter, expires_ms in enumerate((0, now_ms() + HOUR_MS, 0), 1):
        node.do(WriteRecords(origin, [(RecordKey(1, b"k"), Record(WriteStamp(0, counter, 1), b"v", expires_ms))]))
        assert node.replies == [markers.SERVING.encode()], "the full script replies with a list"


def test_a_probe_tells_the_uptime_of_an_empty_server_and_the_process_of_a_synced_one(node: RedisNode) -> None:
    """A new store is not founded on servers that have only just started, since they may have lost an old one."""
    origin = RequestOrigin("mine", 1)
    empty = node.do(ProbeNode(origin))
    assert (empty.marker, empty.up_ms is None, empty.process) == (None, False, "")
    node.do(JoinStore(origin, markers.SERVING, "one"))
    node.run = "synced"
    joined = node.do(ProbeNode(origin))
    assert joined.up_ms is None
    assert f"run_id:{joined.process}\r\n".encode() in node.raw(b"INFO", b"server")


@pytest.mark.parametrize("behind_ms", [0, 5 * HOUR_MS])
def test_a_cache_keeps_a_tombstone_for_an_hour_however_wrong_a_clients_clock(node: RedisNode, behind_ms: int) -> None:
    origin, key, stored = RequestOrigin("mine", 1), RecordKey(2, b"k"), f"holdfast:store:{NAME}:0002:k".encode()
    node.do(JoinStore(origin, markers.SERVING, "one"))
    sent_ms = now_ms() - behind_ms
    node.do(WriteRecords(origin, [(key, Record(WriteStamp(0, 1, 1), None, sent_ms))], True, sent_ms))
    assert HOUR_MS - 60_000 < node.raw(b"PTTL", stored) <= HOUR_MS
    node.do(WriteRecords(origin, [(key, Record(WriteStamp(0, 2, 1), b"again"))], True, sent_ms))
    assert node.raw(b"PTTL", stored) == -1, "a value that is written again does not go with the old one"


@pytest.mark.parametrize("is_cache", [False, True])
def test_a_comparison_ends_the_long_lifetime_that_an_earlier_release_gave_a_tombstone(
    node: RedisNode, is_cache: bool
) -> None:
    origin, stored = RequestOrigin("mine", 1), f"holdfast:store:{NAME}:0001:k".encode()
    node.do(JoinStore(origin, markers.SERVING, "one"))
    node.raw(b"SET", stored, Record(WriteStamp(0, 1, 1), None, now_ms() - 2 * HOUR_MS).pack(), b"EX", b"2000000")
    assert bool(all_of(node, SumRecords(0, 100, is_cache))) != is_cache
    assert node.raw(b"PTTL", stored) == (-2 if is_cache else -1)


def test_a_full_node_takes_part_in_a_purge(node: RedisNode) -> None:
    origin, key, stamp = RequestOrigin("mine", 1), RecordKey(1, b"k"), WriteStamp(7, 1, 1)
    node.do(JoinStore(origin, markers.SERVING, "one"))
    node.do(WriteRecords(origin, [(key, Record(stamp, bytes(1000), now_ms() - 2 * HOUR_MS))]))
    node.raw(b"CONFIG", b"SET", b"maxmemory", b"1")
    try:
        assert node.do(TakeTurn(key, 1, HOUR_MS, 0)) == 0
        assert node.do(RaiseFloor(origin, "one", NodeFloor(0, 1), NodeFloor(2, 2))) is True
        for seen, left in ((stamp, Record(NONE, None, 0, stamp)), (NONE, Record(NONE, None))):
            assert node.do(PurgeRecords(origin, 2, [(key, seen, stamp)])) == 1
            assert node.do(ReadRecords([key]))[1:3] == ([left], NodeFloor(2, 2))
    finally:
        node.raw(b"CONFIG", b"SET", b"maxmemory", b"0")
    assert not node.raw(b"EXISTS", *(f"holdfast:store:{NAME}:{one}".encode() for one in ("0001:k", "expiring")))


def test_a_full_node_frees_expired_values_and_keeps_their_tombstones(node: RedisNode) -> None:
    origin, prefix = RequestOrigin("mine", 1), f"holdfast:store:{NAME}:".encode()
    node.do(JoinStore(origin, markers.SERVING, "one"))
    keys = [RecordKey(1, b"%d" % number) for number in range(4)]
    stamp, fence = WriteStamp(0, now_ms() * 1000, 1), WriteStamp(0, now_ms() * 1000, 2)
    later = stamp._replace(counter=stamp.counter + 1)
    ended = Record(stamp, bytes(1000), now_ms() + 300)
    fenced, renewed, lasting = (
        ended._replace(fence=fence),
        Record(later, bytes(1000), now_ms() + HOUR_MS),
        Record(later, bytes(1000)),
    )
    node.do(WriteRecords(origin, list(zip(keys, (ended, fenced, ended, ended), strict=True))))
    node.do(WriteRecords(origin, [(keys[2], renewed), (keys[3], lasting)]))
    node.raw(b"CONFIG", b"SET", b"maxmemory", b"1")
    try:
        while node.raw(b"ZCARD", prefix + b"expiring") > 1:
            assert "OOM" in node.do(ProbeNode(origin)).refuses
            time.sleep(0.05)
    finally:
        node.raw(b"CONFIG", b"SET", b"maxmemory", b"0")
    freed = [ended._replace(value=None), fenced._replace(value=None)]
    assert node.do(ReadRecords(keys)).records == [*freed, renewed, lasting]
    assert node.raw(b"PTTL", prefix + b"0001:0") == -1
    node.do(WriteRecords(origin, [(keys[2], Record(later._replace(token=1), None, now_ms()))]))
    assert not node.raw(b"EXISTS", prefix + b"expiring")


def test_a_value_is_freed_only_once_it_has_expired_for_the_node_and_for_the_client(node: RedisNode) -> None:
    origin, keys, stamp = RequestOrigin("mine", 1), [RecordKey(1, b"ended"), RecordKey(1, b"live")], WriteStamp(0, 1, 1)
    ended, live = Record(stamp, b"v", now_ms() - HOUR_MS // 4), Record(stamp, bytes(1000), now_ms() + HOUR_MS // 4)
    node.do(JoinStore(origin, markers.SERVING, "one"))
    node.do(WriteRecords(origin, list(zip(keys, (ended, live), strict=True))))
    node.raw(b"ZADD", f"holdfast:store:{NAME}:expiring".encode(), b"1", b"0001:live")  # left by an earlier value
    node.raw(b"CONFIG", b"SET", b"maxmemory", b"1")
    try:
        for client_ms, left in ((now_ms() - HOUR_MS, ended), (now_ms() + HOUR_MS, ended._replace(value=None))):
            node.do(ProbeNode(origin, False, client_ms))
            assert node.do(ReadRecords(keys)).records == [left, live]
    finally:
        node.raw(b"CONFIG", b"SET", b"maxmemory", b"0")


@pytest.mark.parametrize(("former_ms", "kept_ms"), [(None, 60_000), (600_000, 600_000), (0, HOUR_MS + 60_000)])
def test_a_cache_keeps_an_expired_key_only_while_the_value_that_it_replaced_could_live(
    node: RedisNode, former_ms: int | None, kept_ms: int
) -> None:
    origin, key = RequestOrigin("mine", 1), RecordKey(1, b"k")
    node.do(JoinStore(origin, markers.SERVING, "one"))
    for number, for_ms in enumerate((former_ms, 60_000)):
        if for_ms is not None:
            record = Record(WriteStamp(0, now_ms() * 1000 + number, 1), b"v", for_ms and now_ms() + for_ms)
            node.do(WriteRecords(origin, [(key, record)], is_cache=True))
    assert abs(node.raw(b"PTTL", f"holdfast:store:{NAME}:0001:k".encode()) - kept_ms) < 30_000


def test_a_comparison_leaves_the_short_lived_values_of_a_cache_alone(node: RedisNode) -> None:
    origin, record = RequestOrigin("mine", 1), Record(WriteStamp(0, now_ms() * 1000, 1), b"v", now_ms() + 60_000)
    node.do(JoinStore(origin, markers.SERVING, "one"))
    node.do(WriteRecords(origin, [(RecordKey(1, b"k"), record)], is_cache=True))
    all_of(node, SumRecords(0, 100, is_cache=True))
    assert node.raw(b"PTTL", f"holdfast:store:{NAME}:0001:k".encode()) < 90_000


@pytest.mark.parametrize("name", [NAME.replace("[a]", "a"), f"{NAME}:2024"])
def test_a_walk_leaves_other_stores_alone(node: RedisNode, redis_url: str, name: str) -> None:
    other = RedisNode(redis_url, name)
    try:
        for one in (node, other):
            one.do(JoinStore(RequestOrigin("mine", 1), markers.SERVING, "one"))
        other.do(WriteRecords(RequestOrigin("mine", 1), [(RecordKey(7, b"k"), Record(WriteStamp(0, 1, 1), b"theirs"))]))
        node.raw(b"SET", b"unrelated", b"1")
        assert all_of(node, ScanRecords(0, 100)) == {}
        assert list(all_of(other, ScanRecords(0, 100))) == [RecordKey(7, b"k")]
    finally:
        other.close()


def test_a_key_that_was_emptied_by_hand_is_absent_for_reads_and_walks(node: RedisNode) -> None:
    origin, emptied, kept = RequestOrigin("mine", 1), RecordKey(1, b"emptied"), RecordKey(1, b"kept")
    node.do(JoinStore(origin, markers.SERVING, "one"))
    node.do(WriteRecords(origin, [(key, Record(WriteStamp(0, 1, 1), b"v", now_ms())) for key in (emptied, kept)]))
    node.raw(b"SET", f"holdfast:store:{NAME}:0001:emptied".encode(), b"")
    assert node.do(ReadRecords([emptied], heads=True)).records == [Record(NONE, None)]
    for walk in ScanRecords(0, 100), ScanRecords(0, 100, heads=False), ScanRecords(0, 100, ended_ms=now_ms() + HOUR_MS):
        assert list(all_of(node, walk)) == [kept]


def test_a_record_of_another_release_is_told_and_not_overwritten(node: RedisNode) -> None:
    origin, place = RequestOrigin("mine", 1), RecordKey(1, b"k")
    node.do(JoinStore(origin, markers.SERVING, "one"))
    key = f"holdfast:store:{NAME}:0001:k".encode()
    node.raw(b"SET", key, b"\x09" + bytes(60))
    for order in (
        ReadRecords([place]),
        ReadRecords([place], heads=True),
        WriteRecords(origin, [(place, Record(WriteStamp(0, 1, 1), b"v"))]),
        RaiseFence(origin, place, WriteStamp(0, 1, 1)),
    ):
        answer = node.do(order)
        assert isinstance(answer, Misuse), order
        assert "written by a newer release" in str(answer)
    assert node.raw(b"GET", key) == b"\x09" + bytes(60)
