"""Nodes are added and removed while a store is in use. If the mover is killed, another one continues."""

import contextlib
import json
import threading
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import StoreAdmin
from holdfast.errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.store.data.map import StoreMap
from tests.support.commands import Commands

pytestmark = pytest.mark.live

_names = count()
KEYS = [f"key-{number}" for number in range(400)]


@pytest.fixture(scope="module")
def six(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path_factory.mktemp("six"), count=6) as servers:
        yield servers


@pytest.fixture
def nodes(six: QuorumServers) -> Iterator[QuorumServers]:
    six.start()
    six.reset()
    yield six
    for server in six.servers:
        if server.process is not None:
            server.resume()


@pytest.fixture
def name() -> str:
    return f"changing-{next(_names)}"


@pytest.fixture
def cell_url(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/cell.db"


@pytest.fixture
def client(cell_url: str) -> Iterator[holdfast.sync.Client]:
    with holdfast.connect(cell_url) as client:
        yield client


type NewStore = Callable[..., holdfast.ShardedStore]


@pytest.fixture
def new_store(cell_url: str, name: str) -> Iterator[NewStore]:
    """Users of the store in the cell, each with a client of its own."""
    with contextlib.ExitStack() as made:

        def new_store(**options: Any) -> holdfast.ShardedStore:
            client = made.enter_context(holdfast.connect(cell_url))
            return made.enter_context(holdfast.ShardedStore(client, name=name, **{"within_s": 20.0, **options}))

        yield new_store


def some(nodes: QuorumServers, *numbers: int) -> dict[str, str]:
    return {f"n{number}": nodes.servers[number].url for number in numbers}


def has(nodes: QuorumServers, number: int) -> int:
    """Return how many records that server has."""
    reply = nodes.servers[number].command("EVAL", "return #redis.call('KEYS', 'holdfast:store:*:0???:*')", "0")
    return int(reply[1:])


class Writer(threading.Thread):
    """Writes and reads on, and keeps what it was told."""

    def __init__(self, store: holdfast.ShardedStore) -> None:
        super().__init__()
        self._store = store
        self._stop_it = threading.Event()
        self.written: dict[str, int] = {}
        self.wrong: list[str] = []
        self.rounds = 0

    def run(self) -> None:
        for number in count(1):
            for key in KEYS[:40]:
                if self._stop_it.is_set():
                    return
                try:
                    self._store.set(key, str(number).encode())
                    self.written[key] = number
                    found = self._store.get(key)
                except Unavailable, OutcomeUnknown:
                    continue
                except HoldfastError as wrong:
                    self.wrong.append(repr(wrong))
                    return
                if found != str(number).encode():
                    self.wrong.append(f"{key} is {found!r} after {number} was written")
            self.rounds = number

    def stop(self) -> None:
        self._stop_it.set()
        self.join()
        assert not self.wrong


def test_a_node_joins_and_another_leaves_while_the_store_is_in_use(
    nodes: QuorumServers, client: holdfast.sync.Client, name: str, new_store: NewStore
) -> None:
    admin = StoreAdmin.create(client, name, some(nodes, 0, 1, 2, 3), partitions=64)
    store = new_store()
    store.set_many(dict.fromkeys(KEYS, b"x"))
    writer = Writer(new_store())
    writer.start()
    try:
        joined = admin.apply(admin.plan(add=some(nodes, 4)))
        assert set(joined.nodes) == set(some(nodes, 0, 1, 2, 3, 4))
        left = admin.apply(admin.plan(remove=["n1"]))
        before = writer.rounds
        eventually(lambda: writer.rounds > before)
    finally:
        writer.stop()
    assert not left.moving
    found = store.get_many(KEYS)
    assert all(found[key] == b"x" for key in KEYS[40:])
    assert all(int(found[key]) >= number for key, number in writer.written.items())
    eventually(lambda: store.map() == left)
    assert has(nodes, 1) == 0
    assert has(nodes, 4) > 0
    eventually(lambda: admin.status().well)


def test_no_more_is_moved_than_was_planned(
    nodes: QuorumServers, client: holdfast.sync.Client, name: str, new_store: NewStore
) -> None:
    admin = StoreAdmin.create(client, name, some(nodes, 0, 1, 2, 3), partitions=64)
    store = new_store()
    store.set_many(dict.fromkeys(KEYS, b"x"))
    eventually(lambda: sum(has(nodes, number) for number in range(4)) == 3 * len(KEYS))
    planned = admin.plan(add=some(nodes, 4))
    said: list[int] = []
    map = admin.apply(planned, told=lambda progress: said.append(progress.copies))
    new = sum("n4" in map.sets(map.partition(key))[0] for key in KEYS)
    assert said[-1] == new == has(nodes, 4)
    assert sum(has(nodes, number) for number in range(5)) == 3 * len(KEYS)


def test_a_dead_node_is_replaced(
    nodes: QuorumServers, client: holdfast.sync.Client, name: str, new_store: NewStore
) -> None:
    admin = StoreAdmin.create(client, name, some(nodes, 0, 1, 2, 3), partitions=64)
    store = new_store()
    store.set_many(dict.fromkeys(KEYS, b"x"))
    nodes.servers[2].kill()
    assert not admin.status().well
    map = admin.apply(admin.plan(add=some(nodes, 4), remove=["n2"]))
    assert set(map.nodes) == {"n0", "n1", "n3", "n4"}
    nodes.servers[0].kill()  # the next one may go at once
    assert store.get_many(KEYS) == dict.fromkeys(KEYS, b"x")


def test_a_mover_that_was_killed_is_gone_on_with_by_another(
    nodes: QuorumServers,
    client: holdfast.sync.Client,
    name: str,
    new_store: NewStore,
    tmp_path: Path,
    cell_url: str,
) -> None:
    admin = StoreAdmin.create(client, name, some(nodes, 0, 1, 2, 3), partitions=64)
    store = new_store()
    store.set_many(dict.fromkeys(KEYS, b"x"))
    commands = Commands(tmp_path, cell_url)
    try:
        applying = commands.start("store", "apply", name, "--add", f"n4={nodes.servers[4].url}", "--effort", "0.01")
        eventually(lambda: has(nodes, 4) > 0)
        applying.kill()
        applying.wait()
        assert admin.map.moving
        assert admin.status().progress is not None
        store.set(KEYS[0], b"y")
        done = commands.run("store", "apply", name)  # waits for nobody: the dead one's lease is over first
        while done.code == 75:
            done = commands.run("store", "apply", name)
        assert done.code == 0, done.err
        assert "done: the store" in done.err
    finally:
        commands.close()
    assert not admin.map.moving
    assert store.get_many(KEYS) == {**dict.fromkeys(KEYS, b"x"), KEYS[0]: b"y"}


def test_a_client_that_hears_of_nothing_learns_of_a_change_from_the_nodes(
    nodes: QuorumServers, client: holdfast.sync.Client, name: str, new_store: NewStore
) -> None:
    admin = StoreAdmin.create(client, name, some(nodes, 0, 1, 2, 3), partitions=64)
    store = new_store(keep=False)
    store.set("k", b"1")
    old = store.map()
    map = admin.apply(admin.plan(add=some(nodes, 4, 5), remove=["n0"]))
    assert map.epoch == old.epoch + 2
    for number, key in enumerate(KEYS):
        store.set(key, b"%d" % number)
        assert store.get(key) == b"%d" % number
    assert store.map() == map
    assert has(nodes, 0) == 0


def test_files_are_nodes_as_well(client: holdfast.sync.Client, name: str, tmp_path: Path) -> None:
    files = {f"f{number}": f"sqlite:///{tmp_path}/node-{number}.db" for number in range(4)}
    three = {key: url for key, url in files.items() if key != "f3"}
    admin = StoreAdmin.create(client, name, three, partitions=16)
    with holdfast.ShardedStore(client, name=name) as store:
        store.set_many(dict.fromkeys(KEYS[:50], b"x"))
        map = admin.apply(admin.plan(add={"f3": files["f3"]}, drain=["f0"]))
        assert map.nodes["f0"].weight == 0
        assert store.get_many(KEYS[:50]) == dict.fromkeys(KEYS[:50], b"x")


# -- what is refused


def test_a_store_is_not_founded_on_nodes_that_are_not_all_there(
    nodes: QuorumServers, client: holdfast.sync.Client, name: str, new_store: NewStore
) -> None:
    nodes.servers[2].kill()
    with pytest.raises(Unavailable, match="did not answer: n2;"):
        StoreAdmin.create(client, name, some(nodes, 0, 1, 2))
    with pytest.raises(Misuse, match="there is no store"):
        new_store().get("k")
    StoreAdmin.create(client, name, some(nodes, 0, 1, 3))  # also with others, if the first list was mistaken
    new_store().set("k", b"x")


def test_a_store_is_not_founded_on_another_stores_nodes(
    nodes: QuorumServers, client: holdfast.sync.Client, name: str
) -> None:
    with holdfast.ShardedStore(some(nodes, 0, 1, 2), name=name) as other:
        other.set("k", b"x")
        with pytest.raises(Misuse, match="keeps the data of another store"):
            StoreAdmin.create(client, name, some(nodes, 2, 3, 4))
        assert other.get("k") == b"x"


def test_a_second_store_of_a_name_and_two_names_for_one_server_are_refused(
    nodes: QuorumServers, client: holdfast.sync.Client, name: str
) -> None:
    StoreAdmin.create(client, name, some(nodes, 0, 1, 2))
    with pytest.raises(Misuse, match="already exists on this engine, with different nodes or settings"):
        StoreAdmin.create(client, name, some(nodes, 3, 4, 5))
    twice = {**some(nodes, 3, 4), "n5": nodes.servers[4].url.replace("127.0.0.1", "localhost")}
    with pytest.raises(Misuse, match="the same server is listed under two names"):
        StoreAdmin.create(client, f"{name}-2", twice)


def test_a_plan_that_is_out_of_date_is_refused(nodes: QuorumServers, client: holdfast.sync.Client, name: str) -> None:
    admin = StoreAdmin.create(client, name, some(nodes, 0, 1, 2, 3), partitions=16)
    planned = admin.plan(drain=["n0"])
    admin.apply(admin.plan(add=some(nodes, 4)))
    with pytest.raises(Misuse, match="plan it again"):
        admin.apply(planned)


def test_nodes_of_a_list_do_not_change(nodes: QuorumServers) -> None:
    map = StoreMap.static(some(nodes, 0, 1, 2))
    with pytest.raises(Misuse, match="store's nodes cannot change"):
        StoreAdmin(None, "store", map=map).apply()


# -- the command


@pytest.mark.slow
def test_the_command_founds_plans_applies_shows_and_repairs(
    nodes: QuorumServers, tmp_path: Path, cell_url: str
) -> None:
    commands = Commands(tmp_path, cell_url)
    urls = [server.url for server in nodes.servers]
    try:
        given = [word for url in urls[:3] for word in ("--node", url)]
        assert commands.run("store", "create", "s", *given, "--partitions", "32").code == 0
        done = commands.run("store", "status", "s")
        assert done.code == 0, done.err
        assert done.out.count("serving") == 3
        add = f"new={urls[3]},weight=2,zone=z"
        done = commands.run("store", "plan", "s", "--add", add)
        assert "new joins" in done.out
        done = commands.run("store", "apply", "s", "--add", add)
        assert (done.code, done.complaint) == (
            0,
            "holdfast: done: the store s has 4 nodes now (epoch 3)",
        )
        told = json.loads(commands.run("store", "status", "s", "--json").out)
        assert [node["state"] for node in told["nodes"]] == ["serving"] * 4
        assert {node["name"]: node["weight"] for node in told["nodes"]}["new"] == 2
        assert commands.run("store", "repair", "s").complaint == "holdfast: all copies were equal"
        nodes.servers[3].command("FLUSHALL")
        filled = "holdfast: these nodes lacked their data, and were filled from the others: new"
        assert commands.run("store", "repair", "s").complaint == filled
        nodes.servers[0].kill()
        done = commands.run("store", "status", "s")
        assert done.code == 1
        assert "does not answer" in done.out
        done = commands.run("store", "repair", "s")
        assert done.code == 1
        assert "the repair skipped these nodes, because they are not in service: " in done.err
    finally:
        commands.close()


def test_the_command_looks_after_a_list_of_nodes_as_well(nodes: QuorumServers, tmp_path: Path, cell_url: str) -> None:
    given = [word for url in some(nodes, 0, 1, 2).values() for word in ("--node", url)]
    commands = Commands(tmp_path, cell_url)
    try:
        with holdfast.ShardedStore(some(nodes, 0, 1, 2).values(), name="listed") as store:
            store.set("k", b"x")
            done = commands.run("store", "status", "listed", *given)
            assert (done.code, done.out.count("serving")) == (0, 3)
            assert commands.run("store", "repair", "listed", *given).code == 0
            other = commands.run("store", "status", "listed", *given, "--read", "3")
            assert other.code == 2
            assert "another store" in other.complaint
    finally:
        commands.close()


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (("create", "s", "--node", "redis://a"), "3 replicas need at least 3 nodes"),
        (("create", "s", "--node", "http://a"), "cannot be a node of a store"),
        (
            ("create", "s", "--node", "redis://a,colour=red"),
            "a weight and a zone, as in 'redis://host,weight=2,zone=eu'",
        ),
        (("create", "s", "--node", "redis://a", "--node", "redis://a"), "is given twice"),
        (("status", "s"), "there is no store 's' on this engine"),
        (("apply", "s", "--remove", "x"), "there is no store 's' on this engine"),
        (("apply", "s", "--weight", "x"), "NODE=WEIGHT"),
    ],
)
def test_a_bad_command_is_refused_in_one_line(tmp_path: Path, cell_url: str, words: tuple[str, ...], told: str) -> None:
    commands = Commands(tmp_path, cell_url)
    try:
        done = commands.run("store", *words)
        assert done.code == 2
        assert told in done.complaint
    finally:
        commands.close()
