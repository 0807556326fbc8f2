"""Counters of a store, and lifetimes of values, with several clients whose clocks differ."""

import threading
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

import pytest

from holdfast._util.clock import wall
from holdfast.errors import Misuse
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.store.client.operations import StoreOperations
from holdfast.store.protocol import update_queue
from holdfast.store.transport import node_health
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

_names = count()


@pytest.fixture(scope="module")
def urls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    with QuorumServers(tmp_path_factory.mktemp("counters")) as servers:
        yield [server.url for server in servers.servers]


@pytest.fixture
def new_store(api_name: str, urls: list[str]) -> Iterator[Callable[..., Any]]:
    made: list[Any] = []
    name = f"counters-{next(_names)}"

    def new_store(preset: str = "", **options: Any) -> Any:
        made.append(open_store(api_name, urls, preset=preset, name=name, within_s=60.0, **options))
        return made[-1]

    yield new_store
    for one in made:
        one.close()


@pytest.mark.parametrize("preset", ["", "cache"])
def test_no_count_of_many_clients_is_lost(
    new_store: Callable[..., Any], preset: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A client that stalls loses its turn, and may then get `OutcomeUnknown`. The simulator covers that.
    monkeypatch.setattr(update_queue, "TURN_MS", 30_000)
    monkeypatch.setattr(update_queue, "WAIT_MS", 30_000)
    monkeypatch.setattr(node_health, "LEAST_TRY_S", 10.0)
    monkeypatch.setattr(node_health, "LEAST_CONNECT_S", 10.0)
    monkeypatch.setattr(node_health, "MOST_CONNECT_S", 10.0)
    stores = [new_store(preset, try_s=10.0) for _ in range(4)]
    totals: list[int] = []

    def add(store: Any) -> None:
        totals.extend(store.incr("n") for _ in range(50))

    threads = [threading.Thread(target=add, args=(store,)) for store in stores]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(totals) == list(range(1, 201))
    assert stores[0].get("n") == b"200"
    assert stores[1].decr("n", 201) == -1
    assert stores[2].incr("n", 11) == 10


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("preset", ["", "cache"])
def test_a_counter_keeps_the_lifetime_that_it_began_with(new_store: Callable[..., Any], preset: str) -> None:
    store = new_store(preset)
    assert store.incr("n", ttl_s=600) == 1
    ends = store.entry("n").expires_at
    assert store.incr("n", ttl_s=6000) == 2
    assert store.entry("n").expires_at == ends
    store.incr("for ever")
    assert store.entry("for ever").expires_at is None
    store.incr("short", 7, ttl_s=0.5)
    eventually(lambda: store.get("short") is None)
    assert store.incr("short") == 1


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("preset", ["", "cache"])
def test_only_whole_numbers_are_counted(new_store: Callable[..., Any], preset: str) -> None:
    store = new_store(preset)
    store.set("name", b"Ada")
    with pytest.raises(Misuse, match=r"b'name': its value b'Ada' is not a whole number written in decimal digits"):
        store.incr("name")
    assert store.get("name") == b"Ada"
    for wrong in (1.5, "1", None, True):
        with pytest.raises(Misuse, match="by must be a whole number"):
            store.incr("n", wrong)
        with pytest.raises(Misuse, match="by must be a whole number"):
            store.decr("n", wrong)


@pytest.mark.quick_on("aio")
def test_compare_and_set_keeps_the_lifetime_unless_it_gets_another(new_store: Callable[..., Any]) -> None:
    store = new_store()
    store.set("k", b"1", ttl_s=600)
    found = store.entry("k")
    second = store.cas("k", b"2", version=found.version)
    assert second.expires_at == found.expires_at == store.entry("k").expires_at
    third = store.cas("k", b"3", version=second.version, ttl_s=6000)
    assert third.expires_at > found.expires_at + 5000
    assert store.cas("k", b"4", version=third.version, ttl_s=None).expires_at is None
    assert store.cas("new", b"1", version=None).expires_at is None


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("preset", ["", "cache"])
@pytest.mark.parametrize("wrong_s", [-300, 300])
def test_a_lifetime_is_as_long_for_everyone_though_a_clock_is_wrong(
    new_store: Callable[..., Any], preset: str, wrong_s: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrong, right = new_store(preset), new_store(preset)
    began = wall()
    with monkeypatch.context() as patch:
        patch.setattr("holdfast.store.client.state.wall", lambda: wall() + wrong_s)
        wrong.set("k", b"v", ttl_s=60)
    for store, ahead_s in ((right, 0), (wrong, wrong_s)):
        assert store.get("k") == b"v"
        assert began + 59 < store.entry("k").expires_at - ahead_s < wall() + 61
    wrong.set("k", b"v", ttl_s=0.5)
    eventually(lambda: right.get("k") is None)
    right.set("k", b"v", ttl_s=60)
    assert wrong.get("k") == b"v"


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("method", ["set", "update"])
def test_a_lifetime_is_right_at_once_after_the_clock_has_jumped(
    new_store: Callable[..., Any], method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    jumped, right, jump_s = new_store(keep=False), new_store(), 0  # without keep, nothing corrects it in the background
    with monkeypatch.context() as patch:
        patch.setattr("holdfast.store.client.state.wall", lambda: wall() + jump_s)
        jumped.get("k")
    began, jump_s = wall(), 3600
    getattr(jumped, method)("k", b"v" if method == "set" else lambda old: b"v", ttl_s=600)
    assert began + 500 < right.entry("k").expires_at < wall() + 700


def test_one_client_runs_its_updates_of_a_key_one_at_a_time(
    new_store: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    store, update, steps = new_store(), StoreOperations.update, []

    def watched(*args: Any) -> Any:
        steps.append("begin")
        result = yield from update(*args)
        steps.append("end")
        return result

    def append() -> None:
        for _ in range(10):
            store.update("k", lambda old: (old or b"") + b"x")

    monkeypatch.setattr(StoreOperations, "update", watched)
    threads = [threading.Thread(target=append) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert steps == ["begin", "end"] * 40
    assert store.get("k") == b"x" * 40
