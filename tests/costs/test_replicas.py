"""`get_nodes` executes as many bytecodes as `record.toml` says: none, because the kernel finds the replicas."""

import tomllib
from pathlib import Path

import pytest

from holdfast.placement import Node
from holdfast.placement.registry import ALGORITHMS
from tests.support.bytecodes import counting
from tests.support.kernels import names_of, needs_c

RECORD = tomllib.loads(Path(__file__).with_name("record.toml").read_text())["replicas"]


@needs_c
@pytest.mark.parametrize("zones", [[None], ["north", "south", "west"]], ids=["no zones", "three zones"])
@pytest.mark.parametrize("count", [10, 100])
@pytest.mark.parametrize("algorithm", RECORD)
def test_three_replicas_cost_what_is_recorded(algorithm, count, zones):
    nodes = {name: Node(zone=zones[slot % len(zones)]) for slot, name in enumerate(names_of(count))}
    placement = ALGORITHMS[algorithm](nodes)
    with counting() as first_use:
        placement.get_nodes("first use", 3)
    with counting() as counts:
        for number in range(100):
            replicas = placement.get_nodes(f"user:{number}", 3)
            placement.get_nodes(f"user:{number}", 3, exclude=nodes.keys() - replicas)
    assert first_use.total() > 0
    assert counts.total() == RECORD[algorithm]
