"""Requests to many nodes from threads and event loops: which replies are awaited, and which are ignored."""

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import random
from typing import Any

import pytest

import holdfast.aio
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.data.map import StoreMap
from holdfast.store.data.marker import RETURNED, SERVING, SYNCED, new_incarnation, unpack
from holdfast.store.data.record import Record, RecordKey, WriteStamp, unpack_value
from holdfast.store.data.requests import (
    UNKNOWN_NODE,
    FetchNewMap,
    JoinStore,
    NodeRefusal,
    NodeRequest,
    NodeRequests,
    ProbeNode,
    ReadRecords,
    ReadValues,
    RecordsReply,
    Round,
    WriteRecords,
    WriteReply,
)
from holdfast.store.transport.async_links import AsyncStoreLink
from holdfast.store.transport.links import StoreLink
from holdfast.store.transport.node_health import NodeHealth
from holdfast.store.transport.servers import NodeServers

pytestmark = pytest.mark.live

PATIENCE_S = 60.0


class Asker:
    """One client of some nodes, on either API."""

    def __init__(self, api_name: str, nodes: Mapping[str, str]) -> None:
        self.map = StoreMap.static(nodes, name="s", replicas=1, write=1, read=1)
        self.health = NodeHealth(nodes, now=time.monotonic, random=random)
        servers = NodeServers("s", self.health, asynchronous=api_name == "aio")
        servers.update(self.map.servers)
        self._runner = asyncio.Runner() if api_name == "aio" else None
        self.link: Any
        if self._runner is None:
            self.link = StoreLink(servers, lambda epoch: self.map)
        else:
            self.link = AsyncStoreLink(servers, self._new_map)

    async def _new_map(self, epoch: int) -> StoreMap:
        return self.map

    def run(self, operation: Any) -> Any:
        outcome = self.link.run(operation, time.monotonic() + PATIENCE_S)
        return self._runner.run(outcome) if self._runner else outcome

    def ask(self, orders: NodeRequests, answered: int | None = None, **options: Any) -> Mapping[str, Any]:
        """One round, until so many answers are there."""
        enough = len(orders) if answered is None else answered
        return self.run(
            one_round(Round(orders, lambda answers: len(answers) >= enough, **{"within_s": 30.0, **options}))
        )

    def enroll(self) -> None:
        for name in self.map.nodes:
            self.ask({name: [JoinStore(self.map.origin, SERVING, new_incarnation(name, RETURNED, "1"))]})

    def place(self, key: bytes) -> RecordKey:
        return RecordKey(self.map.partition(key), key)

    def write(self, nodes: Sequence[str], key: bytes, value: bytes, counter: int = 1) -> Mapping[str, Any]:
        record = Record(WriteStamp(0, counter, 1), value)
        return self.ask({name: [WriteRecords(self.map.origin, [(self.place(key), record)])] for name in nodes})

    def close(self) -> None:
        if self._runner is None:
            self.link.close()
        else:
            self._runner.run(self.link.close())
            self._runner.close()


def one_round(round: Round) -> Generator[Round, Any, Any]:
    return (yield round)


@pytest.fixture
def tracker(api_name: str) -> Iterator[Callable[..., Asker]]:
    made: list[Asker] = []

    def make(nodes: Mapping[str, str], *, enroll: bool = True) -> Asker:
        made.append(Asker(api_name, nodes))
        if enroll:
            made[-1].enroll()
        return made[-1]

    yield make
    for one in made:
        one.close()


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[RedisServer]]:
    folders = [tmp_path_factory.mktemp("a"), tmp_path_factory.mktemp("b")]
    with RedisServer(folders[0]) as a, RedisServer(folders[1]) as b:
        yield [a, b]


@pytest.fixture
def two(pair: list[RedisServer]) -> Iterator[list[RedisServer]]:
    """Two empty servers, to be killed and paused."""
    for server in pair:
        if server.process is None:
            server.start()
        server.command("FLUSHALL")
    yield pair
    for server in pair:
        if server.process is not None:
            server.resume()


def named(servers: Sequence[RedisServer]) -> dict[str, str]:
    return {name: server.url for name, server in zip("ab", servers, strict=True)}


def test_nodes_on_redis_and_in_files_answer_one_round_alike(
    tracker: Callable[..., Asker], two: list[RedisServer], tmp_path: Path
) -> None:
    client = tracker({**named(two), "file": f"sqlite:///{tmp_path}/node.db"})
    done = client.write(["a", "b", "file"], b"k", b"v" * 200_000)
    assert {name: answer[0].outcomes for name, answer in done.items()} == {name: ["kept"] for name in client.map.nodes}
    place, absent = client.place(b"k"), client.place(b"absent")
    orders: list[NodeRequest] = [
        ReadRecords([place, absent]),
        ReadRecords([place], heads=True),
        ProbeNode(client.map.origin),
    ]
    answers = client.ask(dict.fromkeys(("a", "b", "file"), orders))
    for whole, head, pulse in answers.values():
        assert [record.value for record in whole.records] == [b"v" * 200_000, None]
        assert head.records[0].stamp == WriteStamp(0, 1, 1)
        assert unpack(pulse.marker).run_id == pulse.run_id
    assert answers["file"][2].run_id == SYNCED != answers["a"][2].run_id


@pytest.mark.quick_on("aio")
def test_values_that_are_fetched_alone_are_those_that_are_read(
    tracker: Callable[..., Asker], two: list[RedisServer], tmp_path: Path
) -> None:
    client = tracker({"a": two[0].url, "file": f"sqlite:///{tmp_path}/node.db"})
    now_ms = int(time.time() * 1000)
    stamp, fence = WriteStamp(0, 1, 1), WriteStamp(0, 2, 1)
    kept = {
        b"plain": Record(stamp, b"v"),
        b"empty": Record(stamp, b""),
        b"fenced": Record(stamp, b"v", 0, fence),
        b"expires": Record(stamp, b"v", now_ms + 600_000),
        b"expired": Record(stamp, b"v", now_ms - 1000),
        b"both": Record(stamp, b"v", now_ms - 1000, fence),
        b"deleted": Record(stamp, None, now_ms),
    }
    places = {key: client.place(key) for key in (*kept, b"absent", b"long" * 1000)}
    write = WriteRecords(client.map.origin, [(places[key], record) for key, record in kept.items()])
    client.ask({name: [write] for name in client.map.nodes})
    answers = client.ask(
        {name: [ReadRecords([*places.values()]), ReadValues([*places.values()])] for name in client.map.nodes}
    )
    for read, fetched in answers.values():
        values = [unpack_value(data, now_ms) for data in fetched.records]
        assert values == [record.value_at(now_ms) for record in read.records]
        assert values == [b"v", b"", b"v", b"v", None, None, None, None, None]
        assert fetched.marker == read.marker is not None


@pytest.mark.quick_on("aio")
def test_a_round_ends_when_it_is_enough_and_what_comes_late_is_never_taken_for_another_answer(
    tracker: Callable[..., Asker], two: list[RedisServer]
) -> None:
    client = tracker(named(two))
    for name in "ab":
        for number in range(20):
            client.write([name], b"%d" % number, b"value %d" % number)
    two[1].pause()
    for number in range(10):
        answers = client.ask({name: [ReadRecords([client.place(b"%d" % number)])] for name in "ab"}, answered=1)
        assert list(answers) == ["a"]
    two[1].resume()
    for number in range(10, 20):
        answers = client.ask({name: [ReadRecords([client.place(b"%d" % number)])] for name in "ab"})
        assert [answers[name][0].records[0].value for name in "ab"] == [b"value %d" % number] * 2


def test_connections_become_spare_only_when_a_slow_node_has_their_writes(two: list[RedisServer]) -> None:
    with contextlib.closing(Asker("sync", named(two))) as client:
        client.enroll()
        record = Record(WriteStamp(0, 1, 1), b"v" * 8_000_000)
        write = WriteRecords(client.map.origin, [(client.place(b"k"), record)])
        two[1].pause()
        client.ask({"a": [write], "b": [write]}, answered=1)
        (connections,) = client.link._pool

        def stays_idle() -> bool:
            connections.idle_since = -1.0
            client.link.catch_up()
            return connections.idle_since == -1.0

        assert not stays_idle()
        two[1].resume()
        eventually(stays_idle, PATIENCE_S)
        answers = client.ask({"b": [ReadRecords([client.place(b"k")], heads=True)]})
        assert answers["b"][0].records[0].stamp == record.stamp


def test_a_store_on_files_needs_no_thread_of_the_loops_executor(tmp_path: Path) -> None:
    async def main() -> None:
        executor = ThreadPoolExecutor()
        executor.shutdown()
        asyncio.get_running_loop().set_default_executor(executor)
        nodes = [f"sqlite:///{tmp_path}/{name}.db" for name in "abc"]
        async with holdfast.aio.ShardedStore(nodes, within_s=PATIENCE_S) as store:
            await store.set("key", b"value")
            assert await store.get("key") == b"value"

    asyncio.run(main())


def test_a_node_that_hangs_costs_no_more_than_the_round_may_take_and_is_spared_soon(
    tracker: Callable[..., Asker], two: list[RedisServer]
) -> None:
    client = tracker(named(two))
    two[1].pause()
    read = {"b": [ReadRecords([client.place(b"k")])]}
    started = time.monotonic()
    assert client.ask(read, within_s=0.1) == {}
    assert time.monotonic() >= started + 0.1  # a difference of two coarse readings may round to less
    eventually(lambda: client.ask(read, within_s=0.05) == {} and client.health.is_away("b"))
    two[1].resume()
    eventually(lambda: "b" in client.ask(read, within_s=0.5))
    assert not client.health.is_away("b")


def test_another_is_asked_as_well_when_the_first_takes_long_or_is_in_trouble(
    tracker: Callable[..., Asker], two: list[RedisServer]
) -> None:
    client = tracker(named(two))
    read = [ReadRecords([client.place(b"k")])]
    spared: list[dict[str, Any]] = []

    def spare(answers: Mapping[str, Any]) -> NodeRequests:
        spared.append(dict(answers))
        return {"a": read}

    def heard_a(answers: Mapping[str, Any]) -> bool:
        return isinstance(answers.get("a"), list)

    def hedge() -> Mapping[str, Any]:
        return client.run(one_round(Round({"b": read}, heard_a, 30.0, spare, 0.02)))

    def heard_both() -> bool:
        return set(hedge()) == {"a", "b"} and set(spared[-1]) == {"b"}

    eventually(heard_both, what="the first is heard, which is not enough")
    two[1].pause()
    assert set(hedge()) == {"a"}
    assert spared[-1] == {}
    two[1].resume()
    two[1].kill()
    assert set(hedge()) >= {"a"}
    eventually(lambda: isinstance(hedge().get("b"), Unavailable))


def test_a_server_that_was_restarted_is_connected_to_anew_and_its_old_marker_is_worth_nothing(
    tracker: Callable[..., Asker], two: list[RedisServer]
) -> None:
    client = tracker(named(two))
    client.write(["a"], b"k", b"v")
    assert two[0].command("SAVE").startswith(b"+OK")
    two[0].kill()
    broken = client.ask({"a": [ReadRecords([client.place(b"k")])]})["a"]
    assert isinstance(broken, (OutcomeUnknown, Unavailable))
    two[0].start()
    answers: list[Any] = []

    def answered() -> bool:
        answers.append(client.ask({"a": [ReadRecords([client.place(b"k")])]})["a"])
        return isinstance(answers[-1], list)

    eventually(answered)
    assert answers[-1] == [NodeRefusal(UNKNOWN_NODE)], "it came back with a snapshot: writes after it may be gone"
    assert client.write(["a"], b"k", b"w", 2)["a"] == [NodeRefusal(UNKNOWN_NODE)]


def test_an_error_names_the_node_and_says_whether_something_may_have_been_done(
    tracker: Callable[..., Asker], two: list[RedisServer]
) -> None:
    client = tracker(named(two))
    two[0].command("CONFIG", "SET", "maxmemory", "1")
    try:
        refused = client.write(["a", "b"], b"k", b"v")
    finally:
        two[0].command("CONFIG", "SET", "maxmemory", "0")
    assert isinstance(refused["a"], Unavailable)
    assert "node a" in str(refused["a"])
    assert "memory" in str(refused["a"])
    assert refused["b"] == [WriteReply(SERVING, ["kept"], [None])]
    assert not client.health.is_away("a"), "it answers: to refuse is no reason not to be asked"


@pytest.mark.quick_on("aio")
def test_scripts_that_a_server_forgot_are_sent_again_all_of_them(
    tracker: Callable[..., Asker], two: list[RedisServer]
) -> None:
    client = tracker(named(two))
    origin = client.map.origin
    writes = [
        WriteRecords(origin, [(client.place(b"%d" % n), Record(WriteStamp(0, 1, 1), b"%d" % n))]) for n in range(10)
    ]
    two[0].command("SCRIPT", "FLUSH")
    answers = client.ask({"a": [*writes, ReadRecords([client.place(b"3")])], "b": writes})
    assert [answer.outcomes for answer in answers["a"][:10]] == [["kept"]] * 10
    assert isinstance(answers["a"][10], RecordsReply)


def test_a_write_whose_script_a_server_forgot_is_done_there_too_though_another_was_quicker(
    tracker: Callable[..., Asker], two: list[RedisServer]
) -> None:
    client = tracker(named(two))
    client.write(["a", "b"], b"k", b"old")
    two[1].command("SCRIPT", "FLUSH")
    two[1].pause()
    record = Record(WriteStamp(0, 2, 1), b"new")
    orders = {name: [WriteRecords(client.map.origin, [(client.place(b"k"), record)])] for name in "ab"}
    assert list(client.ask(orders, answered=1)) == ["a"]
    two[1].resume()

    def done() -> bool:
        (found,) = client.ask({"b": [ReadRecords([client.place(b"k")])]})["b"]
        return bool(found.records == [record])

    eventually(done)


@pytest.mark.quick_on("aio")
def test_a_first_write_reaches_a_node_that_is_still_being_connected_to_though_another_was_quicker(
    tracker: Callable[..., Asker], two: list[RedisServer], tmp_path: Path
) -> None:
    urls = {"a": two[0].url, "file": f"sqlite:///{tmp_path}/node.db"}
    tracker(urls)
    client = tracker(urls, enroll=False)
    record = Record(WriteStamp(0, 1, 1), b"v")
    orders = {name: [WriteRecords(client.map.origin, [(client.place(b"k"), record)])] for name in ("file", "a")}
    client.ask(orders, answered=1)
    assert client.ask({"a": [ReadRecords([client.place(b"k")])]})["a"][0].records == [record]


@pytest.mark.quick_on("aio")
def test_a_talk_is_given_the_newest_map_when_it_asks(tracker: Callable[..., Asker], two: list[RedisServer]) -> None:
    client = tracker(named(two))

    def operation() -> Generator[Round | FetchNewMap, Any, Any]:
        return (yield FetchNewMap(7))

    assert client.run(operation()) is client.map


def test_threads_share_nothing_and_take_turns_when_they_are_many(two: list[RedisServer]) -> None:
    client = Asker("sync", named(two))
    client.enroll()
    for number in range(40):
        client.write(["a", "b"], b"%d" % number, b"value %d" % number)
    wrong: list[Any] = []

    def work(number: int) -> None:
        for _ in range(50):
            answers = client.ask({name: [ReadRecords([client.place(b"%d" % number)])] for name in "ab"})
            values = [answers[name][0].records[0].value for name in "ab" if isinstance(answers.get(name), list)]
            if values != [b"value %d" % number] * 2:
                wrong.append(answers)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(40)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    client.close()
    assert not wrong
