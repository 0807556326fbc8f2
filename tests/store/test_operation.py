"""What happens to a store over the years: settings and passwords change, servers move, and all are restarted."""

import threading
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest

import holdfast
from holdfast import StoreAdmin
from holdfast.errors import HoldfastError, Misuse, Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.data.map import StoreMap
from tests.support.commands import Commands
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

PATIENCE_S = 60.0
KEYS = [f"key-{number}" for number in range(100)]
KEPT = dict.fromkeys(KEYS, b"x")
_names = count()


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorumServers]:
    """Servers that keep what they have on disk, and may lose the last second in a crash."""
    options = ("--appendonly", "yes", "--appendfsync", "everysec")
    with QuorumServers(tmp_path_factory.mktemp("three"), *options, count=3) as servers:
        yield servers


@pytest.fixture
def nodes(three: QuorumServers) -> QuorumServers:
    three.start()
    three.reset()
    return three


@pytest.fixture
def name() -> str:
    return f"years-{next(_names)}"


@pytest.fixture
def client(tmp_path: Path) -> Iterator[holdfast.sync.Client]:
    with holdfast.connect(f"sqlite:///{tmp_path}/cell.db") as client:
        yield client


def done(server: RedisServer, *words: str) -> None:
    assert server.command(*words).startswith((b"+OK", b":")), words


def urls(nodes: QuorumServers, login: str = "") -> dict[str, str]:
    return {f"n{number}": f"redis://{login}127.0.0.1:{server.port}" for number, server in enumerate(nodes.servers)}


def stop(server: RedisServer) -> None:
    """As a service manager does it: the server gets SIGTERM, and saves what it has."""
    assert server.process is not None
    server.process.terminate()
    server.process.wait()
    server.kill()


# -- eviction


@pytest.mark.quick_on("aio")
def test_a_strict_store_notices_servers_that_evict_keys_and_a_policy_that_changes(
    api_name: str, nodes: QuorumServers, name: str, client: holdfast.sync.Client
) -> None:
    evicting = nodes.servers[1]
    done(evicting, "CONFIG", "SET", "maxmemory", "1gb")
    done(evicting, "CONFIG", "SET", "maxmemory-policy", "volatile-lru")
    admin = StoreAdmin(None, name, map=StoreMap.static(urls(nodes), name=name))
    try:
        with pytest.raises(Misuse, match=r"node n1 .*volatile-lru.*set maxmemory-policy noeviction"):
            open_store(api_name, urls(nodes), name=name).get("k")
        with pytest.raises(Misuse, match=r"node n1 .*set maxmemory-policy noeviction"):
            StoreAdmin.create(client, f"{name}-cell", urls(nodes))
        done(evicting, "CONFIG", "SET", "maxmemory-policy", "noeviction")
        assert len(StoreAdmin.create(client, f"{name}-cell", urls(nodes)).map.nodes) == 3
        store = open_store(api_name, urls(nodes), name=name, within_s=20.0)
        try:
            store.set("k", b"x")
            assert admin.status().well
            done(evicting, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
            assert store.get("k") == b"x"
            status = admin.status()
            assert [node.evicts for node in status.nodes] == ["", "allkeys-lru", ""]
            assert not status.well
        finally:
            store.close()
    finally:
        done(evicting, "CONFIG", "SET", "maxmemory-policy", "noeviction")
        done(evicting, "CONFIG", "SET", "maxmemory", "0")


def fill(store: holdfast.ShardedStore) -> int:
    """Write until the nodes are full, and return how many values they took."""
    for number in count():
        try:
            store.set(f"key-{number}", bytes(20_000))
        except HoldfastError:
            return number
    raise AssertionError


@pytest.mark.slow
def test_servers_join_a_store_whose_nodes_are_full(name: str, client: holdfast.sync.Client, tmp_path: Path) -> None:
    with QuorumServers(tmp_path, "--maxmemory", "6mb", count=5) as servers:
        given = urls(servers)
        admin = StoreAdmin.create(client, name, {node: given[node] for node in ("n0", "n1", "n2")}, partitions=32)
        with holdfast.ShardedStore(client, name=name, within_s=3.0) as store:
            written = fill(store)
            eventually(lambda: any("OOM" in node.trouble for node in admin.status().nodes), PATIENCE_S)
            admin.apply(admin.plan(add={node: given[node] for node in ("n3", "n4")}))
            store.set("new", bytes(20_000))
            assert admin.wait(PATIENCE_S)
            keys = [f"key-{number}" for number in range(written)]
            assert len(store.get_many(keys)) == written > 0


# -- other addresses and passwords


def test_servers_get_another_password_and_clients_follow(
    api_name: str,
    nodes: QuorumServers,
    name: str,
    client: holdfast.sync.Client,
    connect: Callable[..., object],
    tmp_path: Path,
) -> None:
    admin = StoreAdmin.create(client, name, urls(nodes), partitions=16)
    store = open_store(api_name, connect(f"sqlite:///{tmp_path}/cell.db"), name=name, within_s=20.0)
    changed: list[RedisServer] = []
    try:
        store.set_many(KEPT)
        for server in nodes.servers:
            done(server, "ACL", "SETUSER", "default", "resetpass", ">new")
            changed.append(server)
        with pytest.raises(Misuse, match="holdfast store set-url"):
            admin.plan(add={"n0": urls(nodes, ":new@")["n0"]})
        with pytest.raises(Unavailable, match=r"nothing was changed.*refused the user or password"):
            admin.set_urls({"n0": urls(nodes, ":wrong@")["n0"]})
        map = admin.set_urls(urls(nodes, ":new@"))
        assert map == admin.map
        for server in nodes.servers:
            log_in(server, "new", "CLIENT", "KILL", "TYPE", "normal")
        assert store.get_many(KEYS) == KEPT
        assert admin.wait(PATIENCE_S)
        eventually(lambda: store.map() == map)
    finally:
        store.close()
        for server in changed:
            log_in(server, "new", "ACL", "SETUSER", "default", "nopass")


def log_in(server: RedisServer, password: str, *words: str) -> None:
    """Run a command after a login."""
    import redis

    with redis.Redis(port=server.port, password=password) as connection:
        connection.execute_command(*words)


@pytest.mark.parametrize("kind", ["list", "cell"])
def test_a_server_moves_and_keeps_its_data_and_its_place(
    kind: str, nodes: QuorumServers, name: str, client: holdfast.sync.Client, tmp_path: Path
) -> None:
    """The new server has the files of the old one, at another port."""
    given = urls(nodes)
    if kind == "list":
        admin = StoreAdmin(None, name, map=StoreMap.static(given, name=name))
        store = holdfast.ShardedStore(given, name=name, within_s=20.0)
    else:
        admin = StoreAdmin.create(client, name, given, partitions=16)
        store = holdfast.ShardedStore(client, name=name, within_s=20.0)
    former = nodes.servers[2]
    moved = RedisServer(former.folder, *former.arguments)
    with store:
        store.set_many(KEPT)
        other = {"n2": f"redis://127.0.0.1:{moved.port}"}
        with pytest.raises(Unavailable, match="nothing was changed"):
            admin.set_urls(other)
        with pytest.raises(Misuse, match="has the data of another node"):
            admin.set_urls({"n2": given["n1"], "n1": given["n2"]})
        stop(former)
        moved.start()
        try:
            map = admin.set_urls(other)
            assert admin.wait(PATIENCE_S)
            if kind == "cell":
                assert store.get_many(KEYS) == KEPT
            store.close()
            present = map.nodes if kind == "list" else client
            nodes.servers[0].pause()  # so that both others are read
            with holdfast.ShardedStore(present, name=name, within_s=20.0) as newcomer:
                assert newcomer.get_many(KEYS) == KEPT
        finally:
            nodes.servers[0].resume()
            moved.kill()


def test_no_url_leads_to_an_empty_server_or_to_a_second_copy_of_a_node(
    nodes: QuorumServers, name: str, client: holdfast.sync.Client, tmp_path: Path
) -> None:
    folders = [tmp_path / "empty", tmp_path / "copy"]
    for folder in folders:
        folder.mkdir()
    empty, copy = (RedisServer(folder) for folder in folders)
    admin = StoreAdmin.create(client, name, urls(nodes), partitions=16)
    before = admin.map
    empty.start()
    copy.start()
    try:
        with pytest.raises(Misuse, match="has no data for the node n2"):
            admin.set_urls({"n2": empty.url})
        assert empty.command("DBSIZE") == b":0\r\n"
        done(copy, "REPLICAOF", "127.0.0.1", str(nodes.servers[2].port))
        eventually(lambda: b"master_link_status:up" in copy.command("INFO", "replication"))
        done(copy, "REPLICAOF", "NO", "ONE")
        with pytest.raises(
            Misuse, match=r"the node n2, because its old server still runs at 127\.0\.0\.1:\d+: stop it first"
        ):
            admin.set_urls({"n2": copy.url})
        with pytest.raises(Misuse, match="there is no node 'x'"):
            admin.set_urls({"x": copy.url})
        assert admin.map == before
    finally:
        empty.kill()
        copy.kill()


def test_files_move_and_are_not_copied(client: holdfast.sync.Client, name: str, tmp_path: Path) -> None:
    files = {one: f"sqlite:///{tmp_path}/{one}.db" for one in "abc"}
    admin = StoreAdmin.create(client, name, files, partitions=16)
    with holdfast.ShardedStore(client, name=name) as store:
        store.set_many(KEPT)
    with pytest.raises(Misuse, match="is still at"):
        admin.set_urls({"a": f"sqlite:///{tmp_path}/moved.db"})
    for file in tmp_path.glob("a.db*"):
        file.rename(tmp_path / file.name.replace("a.db", "moved.db"))
    admin.set_urls({"a": f"sqlite:///{tmp_path}/moved.db"})
    assert admin.wait(PATIENCE_S)
    with holdfast.ShardedStore(client, name=name) as store:
        assert store.get_many(KEYS) == KEPT
    assert not (tmp_path / "a.db").exists()


# -- restarts


class User(threading.Thread):
    """Writes and reads all the time, and keeps what went wrong."""

    def __init__(self, store: holdfast.ShardedStore) -> None:
        super().__init__()
        self._store, self._stops = store, threading.Event()
        self.wrong: list[str] = []

    def run(self) -> None:
        for number in count():
            if self._stops.is_set():
                return
            value = str(number).encode()
            try:
                self._store.set("used", value)
                if (found := self._store.get("used")) != value:
                    self.wrong.append(f"{found!r} in place of {number}")
            except HoldfastError as error:
                self.wrong.append(repr(error))
            self._stops.wait(0.01)

    def stop(self) -> None:
        self._stops.set()
        self.join()


@pytest.mark.slow
def test_all_nodes_are_restarted_one_after_the_other_and_users_notice_nothing(
    nodes: QuorumServers, name: str, tmp_path: Path
) -> None:
    given = [server.url for server in nodes.servers]
    commands = Commands(tmp_path, f"sqlite:///{tmp_path}/cell.db")
    listed = [word for url in given for word in ("--node", url)]
    with holdfast.ShardedStore(given, name=name, within_s=20.0) as store:
        store.set_many(KEPT)
        user = User(store)
        user.start()
        try:
            for server in nodes.servers:
                stop(server)
                server.start()
                ready = commands.run("store", "wait", name, *listed)
                assert (ready.code, "it can now tolerate the loss of any single node" in ready.complaint) == (
                    0,
                    True,
                ), ready.err
        finally:
            user.stop()
            commands.close()
        assert user.wrong == []
        assert store.get_many(KEYS) == KEPT


def test_the_wait_for_a_node_that_is_down_names_it_and_ends(nodes: QuorumServers, name: str, tmp_path: Path) -> None:
    given = [server.url for server in nodes.servers]
    with holdfast.ShardedStore(given, name=name) as store:
        store.set_many(KEPT)
    nodes.servers[1].kill()
    told: list[str] = []
    admin = StoreAdmin(None, name, map=StoreMap.static(given, name=name))
    assert not admin.wait(0.1, told=told.extend)
    assert told == [f"127.0.0.1:{nodes.servers[1].port}"]


def test_a_list_of_nodes_that_was_lost_is_restored_from_the_nodes(
    client: holdfast.sync.Client, name: str, tmp_path: Path
) -> None:
    files: dict[str, str | holdfast.Server] = {one: f"sqlite:///{tmp_path}/{one}.db" for one in "abcd"}
    files["d"] = holdfast.Server(f"sqlite:///{tmp_path}/d.db", weight=2)
    lost = StoreAdmin.create(client, name, files, partitions=16)
    with (
        holdfast.ShardedStore(client, name=name) as store,
        holdfast.connect(f"sqlite:///{tmp_path}/other.db") as other,
    ):
        store.set_many(KEPT)
        for wrong, options, told in (
            (files, {}, "another number of partitions"),
            (
                {**files, "d": f"sqlite:///{tmp_path}/d.db"},
                {"partitions": 16},
                "assign some keys now on the node .* to other nodes",
            ),
            ({**files, "a": files["b"], "b": files["a"]}, {"partitions": 16}, "had another name"),
        ):
            with pytest.raises(Misuse, match=told):
                StoreAdmin.create(other, name, wrong, adopt=True, **options)
        with pytest.raises(Misuse, match="there is no store"):
            StoreAdmin(other, name).status()
        restored = StoreAdmin.create(other, name, files, partitions=16, adopt=True)
        assert restored.map == lost.map
        with holdfast.ShardedStore(other, name=name) as newcomer:
            assert newcomer.get_many(KEYS) == KEPT
            newcomer.set("k", b"new")
            assert store.get("k") == b"new"
