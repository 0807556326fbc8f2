"""All keys of a store are listed, counted, exported and restored while it is in use, and while a node is away."""

from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

import pytest

from holdfast._util.clock import wall
from holdfast.errors import Misuse, Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.store.client.bulk import Restored, StoredItem
from holdfast.store.client.operations import StoreOperations
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

_names = count()
KEYS = [f"user:{number:04}".encode() for number in range(700)]
OTHERS = [b"other:1", b"user", b"*", b"user:[0]", b"\0\xff\n"]


@pytest.fixture(scope="module")
def five(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path_factory.mktemp("bulk")) as servers:
        yield servers


@pytest.fixture
def new_store(api_name: str, five: QuorumServers) -> Iterator[Callable[..., Any]]:
    made: list[Any] = []
    number = next(_names)

    def new_store(preset: str = "", name: str = "one", **options: Any) -> Any:
        urls = [server.url for server in five.servers]
        made.append(open_store(api_name, urls, preset=preset, name=f"{name}-{number}", within_s=30.0, **options))
        return made[-1]

    yield new_store
    for one in made:
        one.close()


def everything(store: Any, method: str, *args: Any, between: Callable[[], None] = lambda: None) -> list[Any]:
    """Call a method that returns an iterator, and return all that it yields.

    Call ``between`` before every hundredth item.
    """
    found: list[Any] = []

    def add(item: Any) -> None:
        if len(found) % 100 == 0:
            between()
        found.append(item)

    async def collect() -> None:
        async for item in getattr(store._inner, method)(*args):
            add(item)

    if hasattr(store, "_loop"):
        store._loop.run(collect())
    else:
        for item in getattr(store, method)(*args):
            add(item)
    return found


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("preset", ["", "cache"])
def test_each_key_is_listed_once(new_store: Callable[..., Any], preset: str) -> None:
    store = new_store(preset)
    assert everything(store, "scan") == []
    store.set_many(dict.fromkeys([*KEYS, *OTHERS], b"v"))
    store.set("gone", b"v", ttl_s=0.001)
    store.delete_many(KEYS[:100])
    eventually(lambda: store.get("gone") is None)
    live = sorted([*KEYS[100:], *OTHERS])
    assert sorted(everything(store, "scan")) == live
    assert store.keys() == live
    assert store.count() == len(live)
    assert sorted(everything(store, "scan", "user:")) == [*KEYS[100:], b"user:[0]"]
    assert store.keys("user:[") == [b"user:[0]"]
    assert store.count(b"*") == 1
    assert store.count("nothing") == 0


@pytest.mark.quick_on("aio")
def test_what_is_exported_can_be_restored_with_its_lifetimes(new_store: Callable[..., Any]) -> None:
    store, other = new_store(), new_store(name="other")
    began = wall()
    store.set_many({key: b"<%b>" % key for key in KEYS})
    store.set_many({"user:0001": b"short", "large": b"v" * 3_000_000}, ttl_s=600)
    items = everything(store, "export")
    assert len(items) == len({item.key for item in items}) == len(KEYS) + 1
    assert {item.key for item in everything(store, "export", "l")} == {b"large"}
    other.set("user:0002", b"new")
    assert other.restore(items) == Restored(written=len(KEYS), kept=1)
    assert other.get_many(["user:0000", "user:0002"]) == {"user:0000": b"<user:0000>", "user:0002": b"new"}
    assert began + 599 < other.entry("user:0001").expires_at < wall() + 601
    assert other.restore(items) == Restored(same=len(KEYS), kept=1)
    other.clear()
    assert other.restore(items) == Restored(written=len(items)), "what was deleted can be restored"
    other.set("user:0002", b"newer")
    assert other.restore(items, replace=True) == Restored(written=1, same=len(KEYS))
    assert other.get("user:0002") == b"<user:0002>"


@pytest.mark.quick_on("aio")
def test_an_export_can_be_passed_to_restore_as_it_is(new_store: Callable[..., Any]) -> None:
    store = new_store()  # a second one would have another event loop
    store.set_many(dict.fromkeys(KEYS, b"v"))
    assert store.restore(getattr(store, "_inner", store).export()) == Restored(same=len(KEYS))


def test_items_can_come_from_anywhere(new_store: Callable[..., Any]) -> None:
    store = new_store()
    later = wall() + 600
    items = [("a", b"1"), (b"b", b"2", None), StoredItem(b"c", b"3", later), ("d", b"4", 7.0), ("a", b"last")]
    assert store.restore(iter(items)) == Restored(written=3, expired=1)
    assert store.get_many(["a", "b", "c", "d"]) == {"a": b"last", "b": b"2", "c": b"3"}
    assert store.restore([("e", b"5", 0), ("f", b"6", -1.0), ("g", b"7", 1e18)]) == Restored(written=1, expired=2)
    assert store.get_many(["e", "f", "g"]) == {"g": b"7"}
    for wrong in (["a"], [("a", b"1", "soon")], [("a", "text")], [b"ab"]):
        with pytest.raises(Misuse):
            store.restore(wrong)


@pytest.mark.quick_on("aio")
def test_a_scan_goes_on_though_the_servers_close_its_connections(
    new_store: Callable[..., Any], five: QuorumServers
) -> None:
    """They do so after a while if the loop takes its time for each key."""
    store = new_store()
    store.set_many(dict.fromkeys(KEYS, b"v"))

    def close_connections() -> None:
        for server in five.servers:
            server.command("CLIENT", "KILL", "TYPE", "normal")

    assert sorted(everything(store, "scan", between=close_connections)) == KEYS


@pytest.mark.parametrize("preset", ["", "cache"])
def test_keys_can_be_deleted_while_they_are_listed(new_store: Callable[..., Any], preset: str) -> None:
    store = new_store(preset)
    store.set_many(dict.fromkeys(KEYS, b"v"))
    for key in everything(store, "scan", "user:00"):
        store.delete(key)
    assert store.keys() == KEYS[100:]


@pytest.mark.parametrize("preset", ["", "cache"])
def test_a_write_after_a_copy_counts_and_a_later_copy_does_not_replace_it(
    new_store: Callable[..., Any], preset: str
) -> None:
    store = new_store(preset)
    for number in range(20):
        store.restore([(f"k{number}", b"copy")])
        store.set(f"k{number}", b"written")
        assert store.restore([(f"k{number}", b"later copy")]) == Restored(kept=1)
        assert store.get(f"k{number}") == b"written"
    assert store.restore([("n", b"1")]) == Restored(written=1)
    assert store.restore([("n", b"2")]) == Restored(written=1), "a copy replaces an earlier one"
    assert store.incr("n") == 3


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["", "cache"])
def test_all_keys_are_found_though_a_node_is_away(
    new_store: Callable[..., Any], five: QuorumServers, preset: str
) -> None:
    store = new_store(preset)
    store.set_many(dict.fromkeys(KEYS, b"v"))
    eventually(lambda: store.count() == len(KEYS))
    if preset:
        eventually(lambda: sum(int(server.command("DBSIZE")[1:]) for server in five.servers) >= 2 * len(KEYS))
    five.servers[0].pause()
    try:
        assert sorted(set(everything(store, "scan"))) == KEYS
        assert store.count() == len(KEYS)
        five.servers[1].pause()
        with pytest.raises(Unavailable, match="cannot list all keys, because too few nodes answer"):
            store.count()
    finally:
        for server in five.servers[:2]:
            server.resume()
    eventually(lambda: _counts(store))


def _counts(store: Any) -> bool:
    try:
        return bool(store.count() == len(KEYS))
    except Unavailable:
        return False


def test_each_part_of_a_large_call_has_the_whole_timeout(
    new_store: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    store, deadlines = new_store(), []

    def noting(real: Any) -> Any:
        return lambda operations, until, *args: deadlines.append(until) or real(operations, until, *args)

    for name in ("set_many", "get_many", "delete_many"):
        monkeypatch.setattr(StoreOperations, name, noting(getattr(StoreOperations, name)))
    values = {f"user:{number}": b"x" for number in range(2001)}
    with pytest.raises(Misuse, match="must be bytes"):
        store.set_many({**values, "last": "text"})
    assert not deadlines
    store.set_many(values)
    assert store.get_many(iter(values)) == values
    store.delete_many(values)
    assert len(set(deadlines)) == 9
    assert not store.get_many(values)
