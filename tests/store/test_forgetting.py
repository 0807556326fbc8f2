"""All nodes of a strict store lose their data: the store raises an error and does not count as empty."""

import re
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import StoreAdmin
from holdfast.errors import Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.store.data.map import StoreMap
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

_names = count()
PATIENCE_S = 60.0


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path_factory.mktemp("three"), count=3) as servers:
        yield servers


@pytest.fixture
def nodes(three: QuorumServers) -> QuorumServers:
    three.start()
    three.reset()
    return three


class Known:
    """A store by its name: new clients of it, and its admin."""

    def __init__(self, admin: StoreAdmin, opened: Callable[..., Any]) -> None:
        self.admin = admin
        self._opened = opened
        self._made: list[Any] = []

    def client(self, within_s: float = 20.0) -> Any:
        self._made.append(self._opened(within_s=within_s))
        return self._made[-1]

    @property
    def states(self) -> list[str]:
        return [node.state for node in self.admin.status().nodes]

    def close(self) -> None:
        for one in self._made:
            one.close()


@pytest.fixture(params=["list", "cell"])
def store(
    request: pytest.FixtureRequest, api_name: str, connect: Callable[..., Any], nodes: QuorumServers, tmp_path: Path
) -> Iterator[Known]:
    """Its list stands in code, or its map in a cell."""
    engine = f"sqlite:///{tmp_path}/cells.db"
    client = holdfast.connect(engine)
    name, urls = f"forgets-{next(_names)}", {f"n{number}": server.url for number, server in enumerate(nodes.servers)}
    if request.param == "list":
        admin = StoreAdmin(None, name, map=StoreMap.static(urls, name=name))
        known = Known(admin, lambda **options: open_store(api_name, urls, name=name, **options))
    else:
        admin = StoreAdmin.create(client, name, urls)
        known = Known(admin, lambda **options: open_store(api_name, connect(engine), name=name, **options))
    with client:
        yield known
        known.close()


def _all_at_once(nodes: QuorumServers, store: Known) -> None:
    for server in nodes.servers:
        server.kill()
    nodes.start()


def _one_after_the_other(nodes: QuorumServers, store: Known) -> None:
    """The first two cannot be filled by the third alone; then that forgets as well."""
    first, second, third = nodes.servers
    first.kill()
    second.kill()
    nodes.start()
    eventually(lambda: store.states.count("empty") == 2, PATIENCE_S)
    third.kill()
    third.start()


def _emptied(nodes: QuorumServers, store: Known) -> None:
    """Without a restart: connections stay."""
    nodes.reset()


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("lose", [_all_at_once, _one_after_the_other, _emptied])
def test_a_store_whose_nodes_all_forgot_is_unavailable_until_the_loss_is_accepted(
    store: Known, nodes: QuorumServers, lose: Callable[[QuorumServers, Known], None]
) -> None:
    idle, hasty = store.client(), store.client(within_s=0.3)
    idle.set("k", b"x")
    eventually(lambda: _reads(hasty, b"x"), PATIENCE_S)
    lose(nodes, store)
    with pytest.raises(Unavailable):
        hasty.get("k")
    eventually(lambda: store.states == ["empty"] * 3, PATIENCE_S)
    newcomer = store.client(within_s=0.3)
    for client in (hasty, newcomer):
        for call in (
            lambda client=client: client.get("k"),
            lambda client=client: client.get_many(["k"]),
            lambda client=client: client.cas("k", b"y", version=None),
            lambda client=client: client.get("k", token=1),
        ):
            eventually(partial(_says_that_it_forgot, call), PATIENCE_S)
    status = store.admin.status()
    assert (status.well, sorted(status.lost)) == (False, ["n0", "n1", "n2"])
    store.admin.repair(accept_lost=True)
    eventually(lambda: store.states == ["serving"] * 3, PATIENCE_S)
    assert idle.get("k") is None
    idle.set("k", b"y")
    eventually(lambda: _reads(newcomer, b"y"), PATIENCE_S)
    eventually(lambda: store.states == ["serving"] * 3, PATIENCE_S, "nobody takes that back")


def _says_that_it_forgot(call: Callable[[], object]) -> bool:
    """Once its nodes answer in time."""
    with pytest.raises(Unavailable) as refused:
        call()
    return re.search(r"lost its data.*holdfast store status", str(refused.value)) is not None


def _reads(client: Any, value: bytes) -> bool:
    try:
        return bool(client.get("k") == value)
    except Unavailable:
        return False


def test_the_status_of_a_list_of_servers_founds_no_store(nodes: QuorumServers) -> None:
    urls = [server.url for server in nodes.servers]
    admin = StoreAdmin(None, "looked-at", map=StoreMap.static(urls, name="looked-at"))
    assert {node.state for node in admin.status().nodes} == {"lost its memory, or is new"}
    admin.repair()
    assert [server.command("DBSIZE") for server in nodes.servers] == [b":0\r\n"] * 3
