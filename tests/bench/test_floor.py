"""The C extension that `python -m bench placement` takes as its baseline still builds."""

import pytest

from bench.placement.floor import floor_of
from holdfast.placement import HashRing, kernel


@pytest.mark.skipif(kernel() != "c", reason="the kernel in C was not built here")
def test_the_baseline_builds_and_places_keys_as_the_ring_does() -> None:
    ring = HashRing(["a", "b", "c"])
    keys = [f"key:{number}" for number in range(100)]
    assert floor_of(ring).locate(keys) == [ring.get_node(key) for key in keys]
