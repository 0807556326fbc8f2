"""The store on real nodes, with both APIs: acknowledged writes are kept, even if a node is down."""

import asyncio
import contextlib
import inspect
import os
import re
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import StoreAdmin, aio
from holdfast.errors import HoldfastError, Misuse, OutcomeUnknown, StaleToken, Unavailable, Unsupported
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.store.data.validation import MOST_KEY_BYTES, MOST_VALUE_BYTES
from tests.support.least_privilege import as_user, make_redis_user
from tests.support.own_threads import watch_own_threads
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

_names = count()


@pytest.fixture(scope="module")
def five(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path_factory.mktemp("five")) as servers:
        yield servers


@pytest.fixture
def nodes(five: QuorumServers) -> Iterator[QuorumServers]:
    """Five empty servers, to be killed and paused."""
    five.start()
    five.reset()
    yield five
    for server in five.servers:
        if server.process is not None:
            server.resume()


@pytest.fixture
def new_store(api_name: str, nodes: QuorumServers) -> Iterator[Callable[..., Any]]:
    """Stores of this test on the five, closed at the end."""
    made: list[Any] = []
    name = f"test-{next(_names)}"

    def new_store(*, of: Any = None, **options: Any) -> Any:
        urls = [server.url for server in nodes.servers] if of is None else of
        made.append(open_store(api_name, urls, **{"name": name, "within_s": 30.0, **options}))
        return made[-1]

    yield new_store
    for one in made:
        one.close()


@pytest.fixture
def new_lock(api_name: str, new_store: Callable[..., Any]) -> Iterator[Callable[[str, Any], Any]]:
    """A client for locks, to be used by a store."""
    made: list[Callable[[], Any]] = []

    def new_lock(url: str, store: Any) -> Any:
        if api_name == "sync":
            client: Any = holdfast.connect(url)
            made.append(client.close)
        else:
            client = aio.connect(url)
            made.append(lambda: store._loop.run(client.aclose()))
        return client

    yield new_lock
    for close in made:
        close()


@pytest.fixture
def store(new_store: Callable[..., Any]) -> Any:
    return new_store()


def test_both_apis_have_the_same_names_and_signatures() -> None:
    pairs = {"close": "aclose", "__enter__": "__aenter__", "__exit__": "__aexit__"}
    blocking, tasks = holdfast.ShardedStore, aio.ShardedStore
    names = [name for name, one in vars(blocking).items() if callable(one) and not re.match("_[^_]|__init_sub", name)]
    assert {"get", "set", "delete", "get_many", "set_many", "cas", "put", "get_or_fill", "entry"} <= set(names)
    for name in names:
        here = inspect.signature(getattr(blocking, name))
        there = inspect.signature(getattr(tasks, pairs.get(name, name)))
        assert list(here.parameters) == list(there.parameters), name
        defaults = [[one.default for one in side.parameters.values()] for side in (here, there)]
        assert defaults[0] == defaults[1], name


# -- values


@pytest.mark.parametrize("preset", ["", "cache"])
def test_a_value_is_read_until_it_is_overwritten_or_deleted(new_store: Callable[..., Any], preset: str) -> None:
    store = new_store(preset=preset)
    assert store.get("k") is None
    for value in (b"one", b"", bytes(range(256)) * 8192):
        store.set("k", value)
        assert store.get(b"k") == value, "text is its UTF-8"
    store.delete("k")
    assert store.get("k") is None
    assert store.entry("k") is None
    store.set("k", b"again")
    assert store.get("k") == b"again"


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("preset", ["", "cache"])
def test_a_value_is_gone_when_its_time_is_over(new_store: Callable[..., Any], preset: str) -> None:
    store = new_store(preset=preset)
    began = time.time()
    store.set_many({"short": b"v", "long": b"v"}, ttl_s=600)
    assert began + 599 < store.entry("long").expires_at < time.time() + 601
    store.set("short", b"v", ttl_s=0.5)
    eventually(lambda: store.get("short") is None)
    assert time.time() >= began + 0.5
    assert store.get_many(["short", "long"]) == {"long": b"v"}
    store.set("long", b"v")
    assert store.entry("long").expires_at is None


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("preset", ["", "cache"])
def test_many_are_written_and_read_together_each_on_as_many_nodes_as_it_is_to_have(
    new_store: Callable[..., Any], nodes: QuorumServers, preset: str
) -> None:
    store = new_store(preset=preset)
    values = {f"key {number}": b"value %d" % number for number in range(1500)}
    store.set_many(values)
    assert store.get_many([*values, "absent"]) == values
    store.set_many({})
    assert store.get_many([]) == {}
    copies = 2 if preset else 3

    def kept() -> int:
        return sum(len(_scan(server)) for server in nodes.servers)

    eventually(lambda: kept() == copies * len(values), what="what is not waited for is written all the same")
    assert all(len(_scan(server)) > copies * len(values) / 10 for server in nodes.servers)


def _scan(server: Any) -> list[Any]:
    import redis

    with redis.Redis(port=server.port) as client:
        return list(client.scan_iter(match=b"holdfast:store:*:????:*", count=1000))


def test_clear_leaves_nothing_though_a_node_is_dead(nodes: QuorumServers, store: Any) -> None:
    keys = [f"k{number}" for number in range(600)]  # more than a page of a node
    store.set_many(dict.fromkeys(keys, b"v"))
    nodes.servers[1].kill()
    store.clear()
    assert store.get_many(keys) == {}
    store.set("k1", b"again")
    assert store.get_many(keys) == {"k1": b"again"}


def test_compare_and_set_writes_over_the_version_it_was_given_and_over_no_other(store: Any) -> None:
    first = store.cas("k", b"1", version=None)
    assert first.value == b"1"
    assert store.cas("k", b"2", version=None) is None
    second = store.cas("k", b"2", version=first.version)
    assert store.entry("k") == second
    assert store.cas("k", b"3", version=first.version) is None
    assert store.get("k") == b"2"
    store.delete("k")
    assert store.cas("k", b"3", version=second.version) is None
    assert store.cas("k", b"4", version=None).value == b"4"


def test_concurrent_compare_and_sets_lose_no_update(
    new_store: Callable[..., Any],
) -> None:
    stores = [new_store(), new_store()]
    stores[0].set("k", b"")

    def add(store: Any, tag: bytes) -> None:
        while True:
            there = store.entry("k")
            if tag in there.value:  # an unknown outcome was a success
                return
            with contextlib.suppress(OutcomeUnknown):
                if store.cas("k", there.value + tag, version=there.version):
                    return

    def add_some(number: int) -> None:
        for each in range(8):
            add(stores[number % 2], b"<%d.%d>" % (number, each))

    threads = [threading.Thread(target=add_some, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    tags = stores[1].get("k").split(b">")[:-1]
    assert sorted(tags) == sorted(b"<%d.%d" % (number, each) for number in range(4) for each in range(8))


def test_no_client_starves_when_all_compare_and_set_one_key(
    new_store: Callable[..., Any],
) -> None:
    stores = [new_store() for _ in range(3)]
    stores[0].set("count", b"0")
    done, failed = [0, 0, 0], list[Exception]()

    def raise_it(at: int) -> None:
        store = stores[at]
        try:
            while min(done) < 200:
                there = store.entry("count")
                with contextlib.suppress(OutcomeUnknown):
                    done[at] += store.cas("count", b"%d" % (int(there.value) + 1), version=there.version) is not None
        except Exception as error:
            failed.append(error)
            done[at] = 200

    threads = [threading.Thread(target=raise_it, args=(at,)) for at in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not failed
    assert int(stores[0].get("count")) >= 600


@pytest.mark.quick_on("aio")
def test_a_former_holder_cannot_write_once_the_next_holder_has_read(store: Any) -> None:
    with holdfast.connect("memory://") as hf:
        first = hf.lock("k").acquire()
        store.put("k", b"first", token=first)
        first.release()
        second = hf.lock("k").acquire()
        assert store.get("k", token=second) == b"first"
        with pytest.raises(StaleToken):
            store.put("k", b"late", token=first)
        assert store.entry("k", token=second).value == b"first"
        store.put("k", b"second", token=second.token)
        assert store.get("k") == b"second"
        second.release()


# -- what goes wrong


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("preset", ["", "cache"])
def test_when_a_node_dies_nothing_fails_and_a_strict_store_has_lost_nothing(
    new_store: Callable[..., Any], nodes: QuorumServers, preset: str
) -> None:
    store = new_store(preset=preset, keep=False)
    values = {f"key {number}": b"value %d" % number for number in range(200)}
    store.set_many(values)
    if preset:  # so that both copies are there, and not only the one that is waited for
        eventually(lambda: sum(len(_scan(server)) for server in nodes.servers) == 2 * len(values))
    nodes.servers[2].kill()
    for key, value in values.items():
        assert store.get(key) == value
        store.set(key, value + b"!")
    assert store.get_many(values) == {key: value + b"!" for key, value in values.items()}


@pytest.mark.quick_on("aio")
def test_a_node_that_hangs_holds_up_no_operation_for_long(store: Any, nodes: QuorumServers) -> None:
    """All return although it never answers, and most do not even notice: it is asked no more, but now and then."""
    keys = [f"key {number}" for number in range(100)]
    store.set_many(dict.fromkeys(keys, b"old"))
    hangs = nodes.servers[1]

    def is_spared() -> bool:
        before = [_reads(server) for server in nodes.servers]
        hangs.pause()
        for key in keys:
            store.set(key, b"new")
            assert store.get(key) == b"new"
        hangs.resume()
        hangs.command("PING")  # so that it has read what it was sent meanwhile
        asked = [_reads(server) - was for server, was in zip(nodes.servers, before, strict=True)]
        return asked[1] < sorted(asked)[2] / 2

    eventually(is_spared)


def test_with_all_nodes_down_there_is_an_error_in_time_and_afterwards_all_goes_on(
    new_store: Callable[..., Any], nodes: QuorumServers
) -> None:
    new_store().set("k", b"v")
    store = new_store(within_s=1.0)
    found: list[Any] = []

    def reads() -> bool:
        try:
            found.append(store.get("k"))
        except HoldfastError:
            return False
        return True

    eventually(reads)
    for server in nodes.servers:
        server.pause()
    with pytest.raises(Unavailable, match=r"127\.0\.0\.1:\d+ (did not answer|has not replied)"):
        store.get("k")
    with pytest.raises((Unavailable, OutcomeUnknown)):
        store.set("k", b"w")
    for server in nodes.servers:
        server.resume()
    eventually(reads)
    assert found[-1] in (b"v", b"w")


def test_a_server_out_of_memory_is_named_and_what_was_acknowledged_stands(
    new_store: Callable[..., Any], nodes: QuorumServers
) -> None:
    store, impatient = new_store(), new_store(within_s=1.0)
    store.set_many({"k": b"v", "large": b"v"})
    for server in nodes.servers:
        server.command("CONFIG", "SET", "maxmemory", "1")
    try:
        store.delete("large")  # else nobody could make room
        assert store.get("large") is None
        with pytest.raises((Unavailable, OutcomeUnknown), match=r"node 127\.0\.0\.1:\d+.*memory"):
            impatient.set("k", b"w")
    finally:
        for server in nodes.servers:
            server.command("CONFIG", "SET", "maxmemory", "0")
    assert store.get("k") == b"v"
    store.set("k", b"x")
    assert store.get("k") == b"x"


@pytest.mark.parametrize(
    ("call", "says"),
    [
        (lambda store: store.set("k", b"v" * (MOST_VALUE_BYTES + 1)), "too large"),
        (lambda store: store.set("k", "text"), "bytes"),
        (lambda store: store.get("k" * (MOST_KEY_BYTES + 1)), "too long"),
        (lambda store: store.get(7), "str or bytes"),
        (lambda store: store.get_many("key"), "a list"),
        (lambda store: store.get("\ud800"), "surrogate"),
        (lambda store: store.set("k", b"v", ttl_s=0), "ttl_s"),
        (lambda store: store.set("k", b"v", ttl_s=True), "ttl_s"),
        (lambda store: store.set_many({"a": b"v", "b": None}), "bytes"),
        (lambda store: store.put("k", b"v", token=0), "token"),
        (lambda store: store.get("k", token="7"), "token"),
        (lambda store: store.cas("k", b"v", version=7), "version"),
    ],
)
def test_a_bad_argument_is_refused_before_anything_is_sent(
    store: Any, call: Callable[[Any], object], says: str
) -> None:
    with pytest.raises(Misuse, match=says):
        call(store)


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"replicas": 6}, "6 replicas"),
        ({"write": 4}, "write"),
        ({"within_s": 0}, "within_s"),
        ({"try_s": 0}, "^try_s"),
        ({"local_s": True}, "^local_s"),
        ({"max_ejected": 2}, "max_ejected"),
        ({"name": ""}, "name"),
        ({"of": ["redis://127.0.0.1:1", "redis://127.0.0.1:1", "redis://127.0.0.1:2"]}, "twice|one server"),
        ({"of": "redis://127.0.0.1:1"}, "list"),
    ],
)
def test_bad_settings_are_refused_when_the_store_is_made(
    new_store: Callable[..., Any], options: dict[str, Any], says: str
) -> None:
    with pytest.raises(Misuse, match=says):
        new_store(**options)


def test_nodes_refuse_a_client_with_another_list_of_nodes(
    new_store: Callable[..., Any], store: Any, nodes: QuorumServers
) -> None:
    store.set("k", b"v")
    other = new_store(of=[server.url for server in nodes.servers[:3]], within_s=1.0)
    with pytest.raises(Misuse, match="another store"):
        other.set("k", b"w")
    assert store.get("k") == b"v"


@pytest.mark.quick_on("aio")
def test_two_names_for_one_server_are_refused_though_they_look_different(
    new_store: Callable[..., Any], nodes: QuorumServers
) -> None:
    first, second, *_ = [server.url for server in nodes.servers]
    with pytest.raises(Misuse, match="the same server is listed under two names"):
        new_store(of=[first, first.replace("127.0.0.1", "localhost"), second], name="alias").set("k", b"v")


def test_a_cache_says_that_it_can_neither_fence_nor_compare(new_store: Callable[..., Any]) -> None:
    store = new_store(preset="cache")
    for call in (
        lambda: store.cas("k", b"v", version=None),
        lambda: store.put("k", b"v", token=1),
        lambda: store.get("k", token=1),
    ):
        with pytest.raises(Unsupported, match="does not work in a cache"):
            call()


# -- herds


@pytest.mark.parametrize("elsewhere", [False, True])
def test_a_value_that_many_callers_want_is_computed_once(
    api_name, new_store, new_lock, elsewhere, tmp_path, monkeypatch
) -> None:
    # On a busy machine, creating the database can take so long that a caller goes on without the lock.
    monkeypatch.setattr("holdfast.store.client.fill_lock.REACH_S", 60.0)
    store = new_store()
    made: list[int] = []

    def fill() -> bytes:
        made.append(1)
        time.sleep(0.2)
        return b"made"

    async def fill_async() -> bytes:
        return fill()

    herd = [(store, None)] * 10
    if elsewhere:  # as two processes have it: nothing in common but the nodes and the lock
        stores = [new_store(), new_store()]
        locks = [new_lock(f"sqlite:///{tmp_path}/locks.db", one) for one in stores]
        herd = list(zip(stores, locks, strict=True)) * 5
    found: list[bytes] = []

    def want(store: Any, lock: Any) -> None:
        found.append(store.get_or_fill("k", fill if api_name == "sync" else fill_async, ttl_s=60, lock=lock, wait_s=60))

    threads = [threading.Thread(target=want, args=one) for one in herd]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert found == [b"made"] * 10
    assert len(made) == 1


@pytest.mark.quick_on("aio")
def test_a_fill_does_not_overwrite_a_value_that_was_set_meanwhile(api_name: str, new_store: Any) -> None:
    store = new_store()
    other = new_store()

    def fill() -> bytes:
        other.set("k", b"newer")
        return b"outdated"

    async def fill_async() -> bytes:
        return await asyncio.to_thread(fill)

    assert store.get_or_fill("k", fill if api_name == "sync" else fill_async) == b"newer"
    assert store.get("k") == b"newer"


@pytest.mark.quick_on("aio")
def test_a_failed_computation_does_not_block_other_callers(api_name: str, store: Any) -> None:
    def fail() -> bytes:
        raise ZeroDivisionError

    async def fail_async() -> bytes:
        return fail()

    async def make_async() -> bytes:
        return b"made"

    with pytest.raises(ZeroDivisionError):
        store.get_or_fill("k", fail if api_name == "sync" else fail_async)
    assert store.get_or_fill("k", (lambda: b"made") if api_name == "sync" else make_async) == b"made"
    assert store.get("k") == b"made"


def test_reads_of_a_key_that_all_want_are_spread_over_its_nodes(
    new_store: Callable[..., Any], nodes: QuorumServers
) -> None:
    store = new_store(preset="cache", spread=True, keep=False)
    store.set("k", b"v")
    eventually(lambda: sum(len(_scan(server)) for server in nodes.servers) == 2)

    def spread() -> bool:
        """A read asks one node, and another one only if that is late."""
        before = [_reads(server) for server in nodes.servers]
        for _ in range(100):
            assert store.get("k") == b"v"
        asked = [_reads(server) - was for server, was in zip(nodes.servers, before, strict=True)]
        return sum(number >= 20 for number in asked) == 2 and sum(asked) < 130

    eventually(spread)


def _reads(server: Any) -> int:
    found = re.search(rb"cmdstat_mget:calls=(\d+)", server.command("INFO", "commandstats"))
    return int(found[1]) if found else 0


# -- nodes that change


@pytest.mark.quick_on("aio")
def test_a_client_of_either_api_learns_of_new_nodes_while_it_works(
    api_name: str, connect: Callable[..., Any], new_store: Callable[..., Any], nodes: QuorumServers, tmp_path: Path
) -> None:
    url, name = f"sqlite:///{tmp_path}/cells.db", f"grows-{api_name}"
    urls = {f"n{number}": server.url for number, server in enumerate(nodes.servers)}
    with holdfast.connect(url) as client:
        admin = StoreAdmin.create(client, name, dict(list(urls.items())[:4]))
        store = new_store(of=connect(url), name=name)
        values = {f"key {number}": b"value %d" % number for number in range(100)}
        store.set_many(values)
        changes = threading.Thread(target=lambda: admin.apply(admin.plan(add={"n4": urls["n4"]}), effort=1.0))
        changes.start()
        while changes.is_alive():
            for key in list(values)[:10]:
                values[key] += b"!"
                store.set(key, values[key])
            assert store.get_many(values) == values
        changes.join()
        eventually(lambda: store.map().epoch == admin.map.epoch)
        assert sorted(store.map().nodes) == sorted(urls)
        assert not store.map().moving
        assert store.get_many(values) == values


# -- values kept near


@pytest.mark.quick_on("aio")
def test_the_local_cache_answers_until_the_key_is_written(new_store: Callable[..., Any], nodes: QuorumServers) -> None:
    near, other = new_store(local=100, local_s=600), new_store()
    values = {f"key {number}": b"value %d" % number for number in range(20)}
    other.set_many(values)

    def asked_nobody() -> bool:
        before = _commands(nodes)
        for _ in range(20):
            assert near.get("key 1") == b"value 1"
            assert near.get_many(values) == values
        return _commands(nodes) - before < 200

    eventually(asked_nobody, what="what was read stays near, once the nodes are listened to")
    for write in (
        lambda: other.set("key 1", b"new"),
        lambda: other.delete("key 1"),
        lambda: other.cas("key 1", b"newer", version=None),
        lambda: other.put("key 1", b"newest", token=9),
    ):
        write()
        eventually(lambda: near.get("key 1") == other.get("key 1"))
    near.set("key 1", b"mine")
    assert near.get("key 1") == b"mine", "whoever writes need not wait to be told"
    near.set("key 1", b"short", ttl_s=0.3)
    eventually(lambda: near.get("key 1") is None)
    assert near.get_many(["key 1", "key 2"]) == {"key 2": b"value 2"}


def _commands(nodes: QuorumServers) -> int:
    return sum(_reads(server) for server in nodes.servers)


@pytest.mark.quick_on("aio")
def test_the_user_of_the_guide_to_least_privilege_is_refused_nothing(
    new_store: Callable[..., Any], nodes: QuorumServers
) -> None:
    make_redis_user(nodes.servers, "the nodes of a [store](store.md)")
    near = new_store(of=[as_user(server.url, "app:s3cret") for server in nodes.servers], local=100, local_s=600)
    near.set("k", b"old")

    def asked_nobody() -> bool:
        before = _commands(nodes)
        assert all(near.get("k") == b"old" for _ in range(50))
        return _commands(nodes) == before

    eventually(asked_nobody)
    near.put("k", b"fenced", token=9)
    near.clear()
    assert [server.command("ACL", "LOG") for server in nodes.servers] == [b"*0\r\n"] * 5


def test_the_local_cache_drops_its_values_when_a_node_goes_silent(
    new_store: Callable[..., Any], nodes: QuorumServers
) -> None:
    near, other = new_store(preset="cache", local=100, local_s=600), new_store(preset="cache")
    near.set("k", b"old")

    def asked_nobody() -> bool:
        before = _commands(nodes)
        assert all(near.get("k") == b"old" for _ in range(50))
        return _commands(nodes) == before

    eventually(asked_nobody)
    for server in nodes.servers:
        server.command("CLIENT", "KILL", "TYPE", "pubsub")
    other.set("k", b"new")
    eventually(lambda: near.get("k") == b"new")


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize(("local", "says"), [(-1, "local"), (True, "local"), ("many", "local")])
def test_how_much_is_kept_near_is_checked(new_store: Callable[..., Any], local: Any, says: str) -> None:
    with pytest.raises(Misuse, match=says):
        new_store(local=local)


# -- a life


def test_nodes_in_files_need_no_server_and_no_client_library(tmp_path: Path) -> None:
    code = f"""
import sys, holdfast
store = holdfast.ShardedStore([f"sqlite:///{tmp_path.as_posix()}/{{n}}.db" for n in range(5)])
store.set("k", b"v")
entry = store.entry("k")
assert store.cas("k", b"w", version=entry.version).value == store.get("k") == b"w"
store.put("k", b"x", token=7)
assert store.get_many(["k", "absent"]) == {{"k": b"x"}}
store.close()
print("redis" in sys.modules)
"""
    told = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert told == "False\n"
    files = {f"sqlite:///{tmp_path}/{number}.db" for number in range(5)}
    with holdfast.ShardedStore(sorted(files)) as store:
        assert store.get("k") == b"x", "another process finds it"


@pytest.mark.quick_on("aio")
def test_nodes_in_files_serve_both_apis(new_store: Callable[..., Any], tmp_path: Path) -> None:
    store = new_store(of=[f"sqlite:///{tmp_path}/{number}.db" for number in range(3)])
    store.set_many({"a": b"1", "b": b"2"})
    store.delete("a")
    assert store.get_many(["a", "b"]) == {"b": b"2"}


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_a_forked_child_and_its_parent_use_the_store_side_by_side(nodes: QuorumServers) -> None:
    with holdfast.ShardedStore([server.url for server in nodes.servers], name="fork", within_s=10.0) as store:
        store.set("k", b"parent")
        child = os.fork()
        if child == 0:
            try:
                right = store.get("k") == b"parent"
                store.set("child", b"was here")
                store.close()
                os._exit(0 if right else 1)
            except BaseException:
                os._exit(2)
        for _ in range(100):
            assert store.get("k") == b"parent"
        assert os.waitpid(child, 0)[1] == 0
        assert store.get("child") == b"was here"


def test_a_closed_store_says_so_and_leaves_no_thread(nodes: QuorumServers, monkeypatch) -> None:
    own_threads = watch_own_threads(monkeypatch)
    store = holdfast.ShardedStore([server.url for server in nodes.servers], name="close")
    store.set("k", b"v")
    assert own_threads()
    store.close()
    store.close()
    eventually(lambda: not own_threads())
    with pytest.raises(Misuse, match="closed"):
        store.get("k")


@pytest.mark.parametrize("options", [{}, {"keep": False}, {"local": 10}])
def test_a_store_that_is_thrown_away_ends_its_background(nodes, options, monkeypatch) -> None:
    own_threads = watch_own_threads(monkeypatch)
    store = holdfast.ShardedStore([server.url for server in nodes.servers], name="gone", **options)
    store.set("k", b"v")
    assert bool(own_threads()) == options.get("keep", True)
    del store
    eventually(lambda: not own_threads())
