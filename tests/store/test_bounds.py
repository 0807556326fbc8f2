"""Large values make neither hints, replies nor the backlog of a slow node grow beyond their bounds."""

import select
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import redis

from holdfast import OutcomeUnknown, ShardedStore, Unavailable
from holdfast._transport.redis.nodes import async_connections, connections
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.store.client.bulk import Restored, StoredItem
from holdfast.store.client.operations import StoreOperations
from holdfast.store.data import batches
from holdfast.store.data.hint import MOST_HINT_BYTES
from holdfast.store.data.map import StoreMap
from holdfast.store.data.record import HEAD_BYTES
from holdfast.store.data.requests import ReadHints, WriteRecords
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.protocol.register import RegisterProtocol, WriteItem
from holdfast.store.transport import async_links, links
from holdfast.store.transport.round_progress import RoundProgress
from tests.support import store_access
from tests.support.store_live import open_store

LIMIT = 64 * 1024
CACHE = {"replicas": 2, "write": 1, "read": 1}
FAST_READS = {"replicas": 2, "write": 2, "read": 1}
# The large values come last, so that the small ones mislead a reader that guesses.
VALUES = {b"%03d" % number: b"%03d" % number * (1 if number < 100 else 5000) for number in range(160)}

_names = count()


@pytest.fixture(scope="module")
def five(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path_factory.mktemp("bounds")) as servers:
        yield servers


@pytest.fixture(params=["redis", "sqlite"])
def urls(request: pytest.FixtureRequest, tmp_path: Path) -> list[str]:
    if request.param == "sqlite":
        return [f"sqlite:///{tmp_path}/{name}.db" for name in "abc"]
    return [server.url for server in request.getfixturevalue("five").servers[:3]]


@pytest.fixture
def reply_sizes(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Lower the limit of a batch to `LIMIT`, and list the bytes of the values in each reply from now on."""
    sizes: list[int] = []
    received = RoundProgress.received

    def measure(progress: RoundProgress, name: str, answer: Any) -> None:
        for reply in answer if isinstance(answer, list) else ():
            values = (getattr(record, "value", record) for record in getattr(reply, "records", ()))
            sizes.append(sum(len(value) for value in values if isinstance(value, bytes)))
        received(progress, name, answer)

    monkeypatch.setattr(batches, "MOST_BYTES_AT_ONCE", LIMIT)
    monkeypatch.setattr(RoundProgress, "received", measure)
    return sizes


@pytest.mark.live
@pytest.mark.parametrize("options", [{}, FAST_READS, {"local": 10}], ids=["strict", "fast reads", "local"])
def test_get_many_reads_large_values_in_replies_of_bounded_size(
    api_name: str, urls: list[str], options: dict[str, Any], reply_sizes: list[int]
) -> None:
    with closing(open_store(api_name, urls, name=f"s{next(_names)}", within_s=30.0, keep=False, **options)) as store:
        store.set_many(VALUES)
        assert store.get_many([*VALUES, b"absent"]) == VALUES
        assert 15_000 <= max(reply_sizes) <= LIMIT
        store.set("huge", bytes(2 * LIMIT))
        assert store.get_many(["huge", "absent", b"huge"]) == dict.fromkeys(["huge", b"huge"], bytes(2 * LIMIT))


@pytest.mark.live
def test_export_and_restore_read_large_values_in_replies_of_bounded_size(
    urls: list[str], reply_sizes: list[int]
) -> None:
    with ShardedStore(urls, name=f"s{next(_names)}", within_s=30.0, keep=False) as store:
        store.set_many(VALUES)
        assert {item.key: item.value for item in store.export()} == VALUES
        assert store.restore(StoredItem(key, b"other") for key in VALUES) == Restored(kept=len(VALUES))
    assert 15_000 <= max(reply_sizes) <= LIMIT


@pytest.mark.live
def test_a_partly_written_batch_never_reports_that_nothing_was_written(
    urls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    set_many = StoreOperations.set_many

    def fail_the_last(operations: StoreOperations, until: float, values: Any, ttl_s: None) -> Any:
        if len(values) == 1:
            raise Unavailable("all nodes are down")
        return set_many(operations, until, values, ttl_s)

    monkeypatch.setattr(batches, "MOST_AT_ONCE", 2)
    monkeypatch.setattr(StoreOperations, "set_many", fail_the_last)
    with ShardedStore(urls, name=f"s{next(_names)}", within_s=30.0, keep=False) as store:
        with pytest.raises(OutcomeUnknown, match="some keys are written"):
            store.set_many(dict.fromkeys("abc", b"v"))
        assert store.get_many(list("abc")) == dict.fromkeys("ab", b"v")


@pytest.mark.live
def test_a_reply_that_waits_in_its_socket_counts_although_the_client_was_slow(
    five: QuorumServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = links.StoreConnections._send

    def send_and_stall(thread: Any, progress: RoundProgress, requests: Any) -> None:
        send(thread, progress, requests)
        for node in requests:
            select.select([thread._redis.open[node].sock], [], [], 30)
        progress.until = 0.0

    with ShardedStore([five.servers[0].url], name=f"s{next(_names)}", replicas=1, write=1, read=1, keep=False) as store:
        store.set("k", b"v")
        monkeypatch.setattr(links.StoreConnections, "_send", send_and_stall)
        assert store.get("k") == b"v"


@pytest.mark.parametrize("options", [{}, CACHE], ids=["strict", "cache"])
def test_a_node_that_was_away_gets_large_values_that_its_hints_did_not_hold(options: dict[str, Any]) -> None:
    nodes = store_access.Nodes("abcd")
    map = StoreMap.static({name: f"redis://{name}" for name in "abcd"}, **options)
    store_access.serving(nodes, map)
    access = store_access.MemoryAccess(nodes, map)
    registers = RegisterProtocol(map, access.health, wall_ms=nodes.now_ms, random=access.random)
    values = {key: key.encode() * 5000 for key in keys_on(map, "d")}
    for key in values:
        store_access.put(nodes, map, key, b"older", 1)
    nodes.down.add("d")
    access.health.failed("d")
    items = [WriteItem(key.encode(), value) for key, value in values.items()]
    nodes.run(registers.set_many(items, nodes.now_s + 2))

    hints = [hint for name in "abc" for hint in nodes.do(name, ReadHints("d", 0, 1000)).records]
    assert {key.key.decode() for key, _ in hints} == values.keys()
    assert all(len(record.pack()) <= HEAD_BYTES + MOST_HINT_BYTES for _, record in hints)

    nodes.down.clear()
    maintainer = StoreMaintainer(store_access.MemoryAccess(nodes, map, seed=2))
    for _ in range(30):
        store_access.drive(maintainer.round())
        nodes.now_s += 1
    assert {key: nodes.record("d", map, key).value for key in values} == values


def test_a_fill_copies_large_values_in_batches_of_bounded_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batches, "MOST_BYTES_AT_ONCE", LIMIT)
    nodes = store_access.Nodes("abc")
    map = StoreMap.static({name: f"redis://{name}" for name in "abc"})
    store_access.serving(nodes, map)
    values = {key.decode(): value for key, value in VALUES.items()}
    for key, value in values.items():
        store_access.put(nodes, map, key, value, 1)
    nodes.lose_memory("c")
    nodes.done.clear()
    maintainer = StoreMaintainer(store_access.MemoryAccess(nodes, map))
    for _ in range(30):
        store_access.drive(maintainer.round())
        nodes.now_s += 1
    assert {key: nodes.record("c", map, key).value for key in values} == values
    writes = [request.records for _, request in nodes.done if isinstance(request, WriteRecords)]
    assert max(sum(len(record.value or b"") for _, record in records) for records in writes) <= LIMIT


def keys_on(map: StoreMap, name: str) -> list[str]:
    """Return some keys that the node ``name`` keeps."""
    return [key for key in (f"key{number}" for number in range(30)) if name in map.sets(map.partition(key))[0]]


@pytest.mark.live
def test_writes_to_a_slow_node_do_not_pile_up_in_the_client(
    api_name: str, five: QuorumServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (links, async_links):
        monkeypatch.setattr(module, "MOST_LATE_BYTES", 1 << 20)
    # The node stands for one that answers just often enough to keep its connection, and never counts as failed.
    for module in (connections, async_connections):
        monkeypatch.setattr(module, "SILENT_S", 600.0)
    monkeypatch.setattr("holdfast.store.transport.node_health.NodeHealth.timed_out", lambda health, name: None)
    slow = five.servers[2]
    name = f"s{next(_names)}"
    value = bytes(1 << 20)
    urls = [server.url for server in five.servers[:3]]
    with (
        closing(open_store(api_name, urls, name=name, within_s=30.0, keep=False)) as store,
        redis.Redis.from_url(slow.url) as server,
    ):
        store.set("first", b"")
        slow.pause()
        try:
            for number in range(40):
                store.set(f"large{number}", value)
        finally:
            slow.resume()

        def gets_writes_again() -> bool:
            store.set("last", b"")
            return bool(server.keys(f"holdfast:store:{name}:*:last"))

        eventually(gets_writes_again)
        # The sockets' buffers take some megabytes too.
        assert 0 < len(server.keys(f"holdfast:store:{name}:*:large*")) < 20
