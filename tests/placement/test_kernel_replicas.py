"""`get_nodes` finds the same nodes in C as `iterate_nodes` does in Python, and refuses the same arguments."""

import inspect
import uuid

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast import Misuse
from holdfast.placement import HashRing, Ketama, Node
from holdfast.placement.registry import ALGORITHMS
from tests.support.kernels import PY, names_of

KEYS = st.lists(st.text() | st.binary() | st.integers(-(2**70), 2**70) | st.uuids(), min_size=1, max_size=5)
NODES = st.lists(
    st.builds(Node, st.sampled_from([1, 1, 2, 7]), st.sampled_from([None, "north", "south", "west"])),
    min_size=1,
    max_size=20,
)


def assert_same_nodes(placement, keys):
    placement.get_nodes("first use", 1)  # the kernel answers from the second call on
    for key in keys:
        order = list(placement.iterate_nodes(key))
        for n in range(1, len(order) + 2):
            assert placement.get_nodes(key, n, allow_fewer=True) == order[:n]
            # The kernel leaves an iterator to Python.
            down = names_of(20)[n % 3 :: 5]
            expected = placement.get_nodes(key, n, exclude=iter(down), allow_fewer=True)
            assert placement.get_nodes(key, n, exclude=set(down), allow_fewer=True) == expected


@pytest.mark.parametrize("algorithm", ["ring", "rendezvous", "jump", "choose", "anchor", "maglev", "multiprobe"])
@given(nodes=NODES, has_zones=st.booleans(), removed=st.sets(st.integers(1, 19), max_size=4), keys=KEYS)
def test_replicas_are_the_first_nodes_of_the_keys_order(algorithm, nodes, has_zones, removed, keys):
    kind = ALGORITHMS[algorithm]
    names = names_of(len(nodes))
    placement = kind(
        {
            name: Node(node.weight if kind.weighted else 1, node.zone if has_zones else None)
            for name, node in zip(names, nodes, strict=True)
        }
    )
    assert_same_nodes(placement, keys)
    if kind.removes_any:
        for slot in sorted(removed & set(range(len(names)))):
            placement.remove_node(names[slot])
        assert_same_nodes(placement, keys)


@pytest.mark.parametrize("zone", [None, "north"])
def test_a_node_without_points_is_still_a_replica(zone):
    ring = Ketama({"a": Node(10_000, zone), "b": Node(10_000), "tiny": Node(1, zone)})
    assert len(set(ring._table.finder.owners)) == 2
    assert_same_nodes(ring, range(50))


@pytest.fixture
def ring():
    ring = HashRing(names_of(5))
    ring.get_nodes("first use", 1)
    return ring


def test_arguments_may_be_named(ring):
    key = uuid.UUID(int=7)
    order = list(ring.iterate_nodes(key))
    assert ring.get_nodes(n=2, key=key, exclude=frozenset()) == order[:2]
    assert ring.get_nodes(key, n=2, exclude=iter(order[:1])) == order[1:3]


@pytest.mark.parametrize("n", [0, -1, 6, 2**32 + 1, 2**70, True, 2.0, "2", None])
def test_a_wrong_number_of_nodes_is_refused(ring, n):
    with pytest.raises(Misuse, match="n must be"):
        ring.get_nodes("key", n)


@pytest.mark.parametrize("exclude", ["unknown", [7], ("unknown", None), {b"unknown"}])
def test_a_wrong_exclude_is_refused_although_it_hits_no_replica(ring, exclude):
    with pytest.raises(Misuse, match="exclude must"):
        ring.get_nodes("key", 2, exclude=exclude)


@pytest.mark.parametrize("key", [None, 1.5, "\ud800"])
def test_a_wrong_key_is_refused(ring, key):
    with pytest.raises(Misuse, match="key"):
        ring.get_nodes(key, 2)


@pytest.mark.parametrize(
    ("args", "named"), [(("key",), {}), (("key", 2, ()), {}), (("key", 2), {"n": 2}), (("key", 2), {"without": ()})]
)
def test_a_wrong_call_raises_type_error(ring, args, named):
    with pytest.raises(TypeError, match="get_nodes"):
        ring.get_nodes(*args, **named)


def test_both_kernels_have_the_same_help():
    assert inspect.getdoc(HashRing.get_nodes).split() == inspect.getdoc(PY.Lookup.get_nodes).split()
