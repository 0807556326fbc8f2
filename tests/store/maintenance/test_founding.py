"""A list of nodes is founded once: servers that lost their data are not taken for new ones."""

from collections.abc import Callable

import pytest

from holdfast.errors import Unavailable
from holdfast.store.data.map import Server, StoreMap
from holdfast.store.data.marker import EMPTY, NEW, RETURNED, SERVING, new_incarnation
from holdfast.store.data.requests import ChangeState, JoinStore, NodeRequest
from holdfast.store.maintenance import diagnosis
from holdfast.store.maintenance.founding import FOUNDING_MS
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.node_states import accept_loss
from holdfast.store.protocol.register import WriteItem
from tests.support import store_nodes
from tests.support.store_access import MemoryAccess, Nodes, drive, put

THREE = {name: f"redis://{name}" for name in "abc"}


@pytest.fixture
def map() -> StoreMap:
    return StoreMap.static(THREE, partitions=8)


@pytest.fixture
def nodes() -> Nodes:
    return Nodes("abc")


@pytest.fixture
def new_keeper(nodes: Nodes, map: StoreMap) -> Callable[..., StoreMaintainer]:
    """Clients that know of nothing yet."""
    seeds = iter(range(1, 100))
    return lambda **options: StoreMaintainer(MemoryAccess(nodes, options.pop("map", map), seed=next(seeds)), **options)


def states(nodes: Nodes) -> set[str]:
    return {nodes.state(name) for name in nodes.boxes}


def goes_on(nodes: Nodes, *keepers: StoreMaintainer, seconds: int = 20) -> None:
    for _ in range(seconds):
        for maintainer in keepers:
            drive(maintainer.round())
        nodes.now_s += 1.0


def _all_at_once(nodes: Nodes, between: Callable[[], None]) -> None:
    nodes.lose_memory(*"abc")


def _one_after_the_other(nodes: Nodes, between: Callable[[], None]) -> None:
    for name in "abc":
        nodes.lose_memory(name)
        between()


def _two_and_then_the_third(nodes: Nodes, between: Callable[[], None]) -> None:
    nodes.lose_memory("a", "b")
    between()
    nodes.lose_memory("c")


def _all_while_one_stays_down(nodes: Nodes, between: Callable[[], None]) -> None:
    nodes.lose_memory(*"abc")
    nodes.down.add("b")
    between()
    nodes.down.clear()


@pytest.mark.parametrize("newcomer", [False, True], ids=["alone", "with one who knew nothing"])
@pytest.mark.parametrize(
    "lose", [_all_at_once, _one_after_the_other, _two_and_then_the_third, _all_while_one_stays_down]
)
def test_nodes_that_all_forgot_are_no_new_store_to_a_client_that_saw_them_serve(
    nodes: Nodes, new_keeper: Callable[..., StoreMaintainer], lose: Callable[..., None], newcomer: bool
) -> None:
    maintainer = new_keeper()
    drive(maintainer.begin())
    keepers = [new_keeper(), maintainer] if newcomer else [maintainer]
    lose(nodes, lambda: goes_on(nodes, *keepers, seconds=1))
    goes_on(nodes, *keepers)
    assert states(nodes) == {EMPTY}
    goes_on(nodes, new_keeper())
    assert states(nodes) == {EMPTY}, "nor to one that comes when nobody is left who saw it"


def test_one_node_that_has_its_memory_is_enough_for_a_newcomer(
    nodes: Nodes, new_keeper: Callable[..., StoreMaintainer]
) -> None:
    drive(new_keeper().begin())
    nodes.lose_memory("a", "b")
    goes_on(nodes, new_keeper(), seconds=1)
    nodes.lose_memory("c")
    goes_on(nodes, new_keeper())
    assert states(nodes) == {EMPTY}


def test_a_new_list_on_servers_that_have_just_been_started_waits_until_others_had_time_to_object(
    nodes: Nodes, new_keeper: Callable[..., StoreMaintainer]
) -> None:
    nodes.lose_memory(*"abc")
    newcomer, began = new_keeper(), nodes.now_s
    drive(newcomer.round())
    assert states(nodes) == {""}
    drive(newcomer.begin())
    assert states(nodes) == {SERVING}
    assert FOUNDING_MS / 1000 <= nodes.now_s - began <= FOUNDING_MS / 1000 + 1


def test_a_store_that_a_newcomer_founded_on_forgetful_nodes_is_taken_back(
    nodes: Nodes, new_keeper: Callable[..., StoreMaintainer], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client does that if the servers hide how long they have been up."""
    maintainer = new_keeper()
    drive(maintainer.begin())
    nodes.lose_memory(*"abc")
    with monkeypatch.context() as hidden:
        hidden.setattr(diagnosis, "young_ms", lambda map, replies: 0)
        drive(new_keeper().begin())
    assert states(nodes) == {SERVING}
    nodes.now_s += 1.0
    goes_on(nodes, maintainer)
    assert states(nodes) == {EMPTY}


def test_nodes_that_were_filled_one_after_the_other_stay(
    nodes: Nodes, map: StoreMap, new_keeper: Callable[..., StoreMaintainer]
) -> None:
    """All have new lives then as well, and a client of an earlier release lets each begin as a new node's."""
    absent, maintainer = new_keeper(), new_keeper()
    drive(absent.begin())
    drive(maintainer.begin())
    put(nodes, map, "k", b"x", 1)
    for name in "abc":
        nodes.lose_memory(name)
        nodes.do(name, JoinStore(map.origin, EMPTY, new_incarnation(name, NEW, "9")))
        other = new_keeper()
        for _ in range(40):
            goes_on(nodes, other, seconds=1)
            if nodes.state(name) == SERVING:
                break
    goes_on(nodes, absent)
    assert states(nodes) == {SERVING}
    assert set(nodes.holders(map, "k")) == set("abc")


def test_an_accepted_loss_is_no_mistake_to_who_saw_the_store_before(
    nodes: Nodes, map: StoreMap, new_keeper: Callable[..., StoreMaintainer]
) -> None:
    maintainer = new_keeper()
    drive(maintainer.begin())
    nodes.lose_memory(*"abc")
    drive(accept_loss(MemoryAccess(nodes, map)))
    assert states(nodes) == {SERVING}
    goes_on(nodes, maintainer)
    assert states(nodes) == {SERVING}


def test_a_client_that_only_inspects_a_list_leaves_new_servers_alone(
    nodes: Nodes, new_keeper: Callable[..., StoreMaintainer]
) -> None:
    goes_on(nodes, new_keeper(founds=False))
    assert states(nodes) == {""}


def test_a_founder_that_is_slow_finds_its_store_founded(
    nodes: Nodes, new_keeper: Callable[..., StoreMaintainer]
) -> None:
    """Others look on while it lets one node serve after the other, and take none for a node that forgot."""
    founder, others = new_keeper(), [new_keeper() for _ in range(3)]

    def look_on(name: str, order: NodeRequest) -> None:
        if isinstance(order, ChangeState | JoinStore):
            nodes.before = lambda name, order: None
            for other in others:
                drive(other.round())
            nodes.before = look_on

    nodes.before = look_on
    drive(founder.begin())
    goes_on(nodes, founder, *others)
    assert states(nodes) == {SERVING}


def test_a_cache_begins_anew_at_once(nodes: Nodes, new_keeper: Callable[..., StoreMaintainer]) -> None:
    maintainer = new_keeper(map=StoreMap.static(THREE, replicas=2, write=1, read=1, partitions=8))
    drive(maintainer.begin())
    nodes.lose_memory(*"abc")
    drive(maintainer.round())
    assert states(nodes) == {SERVING}


def test_clients_never_found_a_store_whose_map_is_in_a_cell(
    nodes: Nodes, new_keeper: Callable[..., StoreMaintainer]
) -> None:
    map = StoreMap("s", "of-a-cell", {name: Server(url) for name, url in THREE.items()}, partitions=8)
    drive(accept_loss(MemoryAccess(nodes, map), NEW))
    maintainer = new_keeper(map=map)
    goes_on(nodes, maintainer, seconds=1)
    assert states(nodes) == {SERVING}
    nodes.lose_memory(*"abc")
    goes_on(nodes, new_keeper(map=map), maintainer)
    assert states(nodes) == {EMPTY}
    assert {nodes.marker(name).began_as for name in "abc"} <= {NEW, RETURNED}  # type: ignore[union-attr]


def test_a_client_reads_nothing_from_nodes_that_another_took_for_new_before_it_looked() -> None:
    client = store_nodes.Nodes("abc").client()
    client.run(client.registers.set(WriteItem(b"k", b"x"), client.until()))
    client.health.incarnations = {name: new_incarnation(name, NEW, "before") for name in "abc"}
    with pytest.raises(Unavailable, match="seems to have lost its data"):
        client.run(client.registers.get(b"k", client.until()))
    client.health.incarnations = {}
    assert client.run(client.registers.get(b"k", client.until())).value == b"x", (
        "without a maintainer, the nodes decide"
    )


def test_a_store_whose_nodes_lose_their_data_right_after_its_creation_is_not_created_again(
    nodes: Nodes, new_keeper: Callable[..., StoreMaintainer]
) -> None:
    """Another thread may have written as soon as they served, before this client checks them once more."""
    served: set[str] = set()

    def fail_when_all_serve(name: str, order: NodeRequest) -> None:
        if isinstance(order, ChangeState) and order.state == SERVING:
            served.add(name)
        elif served == set("abc"):
            nodes.down.update("abc")

    nodes.before = fail_when_all_serve
    maintainer = new_keeper()
    drive(maintainer.round())
    assert served == nodes.down == set("abc")
    nodes.before = lambda name, order: None
    nodes.lose_memory(*"abc")
    nodes.down.clear()
    goes_on(nodes, maintainer)
    assert states(nodes) == {"empty"}
