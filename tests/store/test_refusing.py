"""A node answers reads but refuses writes, for each possible reason: no client reads an old value from it."""

import contextlib
import re
import socket
import sqlite3
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest

from holdfast import StoreAdmin
from holdfast.engines.sqlite import key_values
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import SYNCED, QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.data.map import StoreMap
from holdfast.store.data.record import RecordKey, stored_key, unpack
from holdfast.store.node.packing import key_prefix
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

_names = count()
KEYS = [f"key-{number}" for number in range(60)]
DELETED, OVERWRITTEN = KEYS[:30], KEYS[30:]
NOW = dict.fromkeys(OVERWRITTEN, b"new")
PATIENCE_S = 60.0

type Undo = Callable[[], object]
type Refuse = Callable[[RedisServer, RedisServer], Undo]


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path_factory.mktemp("three"), count=3) as servers:
        yield servers


@pytest.fixture
def nodes(three: QuorumServers) -> QuorumServers:
    three.start()
    three.reset()
    return three


def done(server: RedisServer, *words: str) -> None:
    assert server.command(*words).startswith((b"+OK", b"+Background")), words


def _out_of_memory(server: RedisServer, other: RedisServer) -> Undo:
    done(server, "CONFIG", "SET", "maxmemory", "1")
    return lambda: done(server, "CONFIG", "SET", "maxmemory", "0")


def _too_few_replicas(server: RedisServer, other: RedisServer) -> Undo:
    done(server, "CONFIG", "SET", "min-replicas-to-write", "1")
    return lambda: done(server, "CONFIG", "SET", "min-replicas-to-write", "0")


def _demoted(server: RedisServer, other: RedisServer) -> Undo:
    """To follow a primary that is not there: a port of ours at which nobody listens."""
    place = socket.socket()
    place.bind(("127.0.0.1", 0))
    done(server, "REPLICAOF", "127.0.0.1", str(place.getsockname()[1]))

    def promote() -> None:
        done(server, "REPLICAOF", "NO", "ONE")
        place.close()

    return promote


def _follows_another_node(server: RedisServer, other: RedisServer) -> Undo:
    """It gets all that the other one has, its marker as well."""
    done(server, "REPLICAOF", "127.0.0.1", str(other.port))
    eventually(lambda: b"master_link_status:up" in server.command("INFO", "replication"))
    return lambda: done(server, "REPLICAOF", "NO", "ONE")


def _cannot_save(server: RedisServer, other: RedisServer) -> Undo:
    """Where its snapshot belongs is a folder."""
    in_the_way = server.folder / "dump.rdb"
    in_the_way.unlink(missing_ok=True)
    in_the_way.mkdir()
    done(server, "CONFIG", "SET", "save", "3600 1000000")
    done(server, "BGSAVE")
    eventually(lambda: b"rdb_last_bgsave_status:err" in server.command("INFO", "persistence"))

    def mend() -> None:
        in_the_way.rmdir()
        done(server, "CONFIG", "SET", "save", "")

    return mend


def _may_not_write(server: RedisServer, other: RedisServer) -> Undo:
    done(server, "ACL", "SETUSER", "default", "-@write")
    return lambda: done(server, "ACL", "SETUSER", "default", "+@all")


def _may_run_no_scripts(server: RedisServer, other: RedisServer) -> Undo:
    done(server, "ACL", "SETUSER", "default", "-@scripting")
    return lambda: done(server, "ACL", "SETUSER", "default", "+@all")


WAYS = [
    _out_of_memory,
    _too_few_replicas,
    _demoted,
    _follows_another_node,
    _cannot_save,
    _may_not_write,
    _may_run_no_scripts,
]


@pytest.mark.parametrize(
    ("api_name", "refuse"),
    [
        pytest.param(("sync", "aio")[at % 2], way, marks=() if way is _out_of_memory else pytest.mark.slow)
        for at, way in enumerate(WAYS)
    ],
)
def test_a_cache_gives_no_old_values_of_a_node_that_refuses_writes_and_fills_it_up_again(
    api_name: str, refuse: Refuse, nodes: QuorumServers
) -> None:
    """On two nodes, each of which has everything."""
    name, urls = f"refuses-{next(_names)}", [server.url for server in nodes.servers[:2]]
    admin = StoreAdmin(None, name, map=StoreMap.static(urls, name=name, replicas=2, write=1, read=1))
    writer, reader = (open_store(api_name, urls, preset="cache", name=name, within_s=30.0) for _ in range(2))
    refusing, other = nodes.servers[:2]
    try:
        writer.set_many(dict.fromkeys(KEYS, b"old"))
        eventually(lambda: reader.get_many(KEYS) == dict.fromkeys(KEYS, b"old"))
        eventually(lambda: admin.repair() == 0, PATIENCE_S)
        mend = refuse(refusing, other)
        try:
            for key in DELETED:
                writer.delete(key)
            writer.set_many(NOW)
            assert writer.get_many(KEYS) == NOW
            eventually(lambda: reader.get_many(KEYS) == NOW, PATIENCE_S, "others learn of it")
            assert [reader.get(key) for key in KEYS] == [NOW.get(key) for key in KEYS]
            told = {node.url: node for node in admin.status().nodes}[refusing.url]
            assert told.trouble
            assert not admin.status().well
        finally:
            mend()
        eventually(lambda: admin.status().well, PATIENCE_S)
        other.kill()
        eventually(lambda: reader.get_many(KEYS) == NOW, PATIENCE_S, "it has what it missed")
    finally:
        writer.close()
        reader.close()


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("refuse", [_out_of_memory, _demoted])
def test_a_strict_store_does_all_it_can_with_a_node_that_refuses_writes(
    api_name: str, refuse: Refuse, nodes: QuorumServers
) -> None:
    name, urls = f"refuses-{next(_names)}", [server.url for server in nodes.servers]
    store, hasty = (open_store(api_name, urls, name=name, within_s=within_s) for within_s in (20.0, 0.3))
    mends: list[Undo] = []
    try:
        store.set_many(dict.fromkeys(KEYS, b"old"))
        mends.append(refuse(nodes.servers[0], nodes.servers[2]))
        for key in DELETED:
            store.delete(key)
        store.set_many(NOW)
        assert store.get_many(KEYS) == NOW
        assert store.cas("key-0", b"1", version=None).value == b"1"
        store.put("key-1", b"2", token=7)
        assert [store.get(key) for key in KEYS[:3]] == [b"1", b"2", None]
        mends.append(refuse(nodes.servers[1], nodes.servers[2]))

        def names_it() -> bool:
            with pytest.raises((Unavailable, OutcomeUnknown)) as refused:
                hasty.set("key-3", b"3")
            return re.search(r"node 127\.0\.0\.1:\d+: ", str(refused.value)) is not None

        eventually(names_it)  # once it answers in time
    finally:
        for mend in mends:
            mend()
        store.close()
        hasty.close()


@pytest.mark.slow
def test_a_file_that_cannot_be_written_to_gives_no_old_values_either(
    api_name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_values, "BUSY_S", 0.01)
    files = [tmp_path / "a.db", tmp_path / "b.db"]
    cache = open_store(api_name, [f"sqlite://{file}" for file in files], preset="cache", within_s=30.0)
    try:
        cache.set_many(dict.fromkeys(KEYS, b"old"))
        with contextlib.closing(sqlite3.connect(files[0], isolation_level=None)) as another:
            another.execute("BEGIN IMMEDIATE")
            for key in DELETED:
                cache.delete(key)
            cache.set_many(NOW)
            assert cache.get_many(KEYS) == NOW
            assert [cache.get(key) for key in KEYS] == [NOW.get(key) for key in KEYS]
        admin = StoreAdmin(None, "cache", map=cache.map())
        eventually(lambda: admin.status().well, PATIENCE_S)
        with contextlib.closing(sqlite3.connect(files[0])) as there:
            kept = there.execute("SELECT key, value FROM kept WHERE space LIKE '%/records'").fetchall()
        assert {key[5:].decode(): unpack(value).value for key, value in kept} == dict.fromkeys(DELETED) | NOW
    finally:
        cache.close()


def _held_back(proxy: TcpProxy, server: RedisServer) -> Undo:
    """Its connections take the deletion, and break before it has arrived."""
    proxy.hold_back(b"doomed")
    return lambda: (proxy.happened.wait(PATIENCE_S), proxy.cut(), proxy.heal())


def _dead(proxy: TcpProxy, server: RedisServer) -> Undo:
    """It comes back with all that it had."""
    server.kill()
    return server.start


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("lose", [_held_back, _dead])
def test_one_deletion_that_did_not_arrive_is_made_up_for(
    api_name: str, lose: Callable[[TcpProxy, RedisServer], Undo], tmp_path: Path
) -> None:
    """Nobody waits for the second node of a cache, and nothing else was written that could show what it missed."""
    with QuorumServers(tmp_path, *SYNCED, count=2) as servers, contextlib.ExitStack() as closing:
        proxies = [TcpProxy(server.port) for server in servers.servers]
        for proxy in proxies:
            closing.callback(proxy.close)
        urls = {f"n{number}": proxy.url for number, proxy in enumerate(proxies)}
        writer, reader = (open_store(api_name, urls, preset="cache", within_s=30.0) for _ in range(2))
        closing.callback(writer.close)
        closing.callback(reader.close)
        first = writer.map().sets(writer.map().partition("doomed"))[0][0]
        number = int(first[1:])
        writer.set("doomed", b"old")
        eventually(lambda: all(b"doomed" in server.command("KEYS", "*:doomed") for server in servers.servers))
        assert reader.get("doomed") == b"old"
        back = lose(proxies[number], servers.servers[number])
        writer.delete("doomed")
        back()
        eventually(lambda: reader.get("doomed") is None, PATIENCE_S)
        place = RecordKey(writer.map().partition("doomed"), b"doomed")
        flags = ("GETRANGE", (key_prefix("cache") + stored_key(place)).decode(), "1", "1")
        eventually(
            lambda: servers.servers[number].command(*flags) == b"$1\r\n\x01\r\n", PATIENCE_S, "it is deleted there"
        )
