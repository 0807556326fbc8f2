"""A key's order of nodes is that of the scores' definition, although C finds its beginning."""

from hypothesis import given, settings
from hypothesis import strategies as st

from holdfast.placement import Node
from holdfast.placement._kernel import mix, xxh64
from holdfast.placement.scores import NATIVE_STEPS, Scores, minus_log2

MOST = 2 * NATIVE_STEPS
EQUAL = st.lists(st.sampled_from([None, 1.0]), max_size=MOST)
UNEQUAL = st.lists(st.sampled_from([None, 1.0, 2.5, 1000.0, 5e-324, 1e308]), max_size=MOST)


@settings(max_examples=200, deadline=None)
@given(st.integers(0, MOST), EQUAL | UNEQUAL, st.integers(0, 2**64 - 1))
def test_nodes_come_in_the_order_of_their_scores(more, weights, key_hash):
    weights = [*weights, *[1.0] * (more + 1)]  # None stands for an empty slot
    names = tuple(None if weight is None else f"node-{slot}" for slot, weight in enumerate(weights))
    nodes = {name: Node(weight) for name, weight in zip(names, weights, strict=True) if name is not None}

    def score(name):
        number = mix(key_hash ^ xxh64(name.encode(), 0))
        return minus_log2(number) / nodes[name].weight, -number

    assert [names[slot] for slot in Scores(names, nodes).walk(key_hash)] == sorted(nodes, key=score)
