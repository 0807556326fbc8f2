"""The kernel in C leaks no memory, and Python collects a placement that refers to itself."""

import gc
import tracemalloc
import weakref
from array import array
from typing import Any

from tests.support.kernels import C, Third, each_kernel, lookup, many_keys, names_of, needs_c, outcome, ring_of


@needs_c
def test_nothing_leaks() -> None:
    names = names_of(30)
    some = [*many_keys(2000), "x" * 500]

    def everything() -> None:
        ring = ring_of(C, names)
        view = lookup(C, ring, names, None)
        bigger = ring.changed(0, [1, 2, 3], ring.points[:5], names)
        list(bigger.walk(5))
        next(bigger.walk(5))
        view._table = C.Table(bigger, names, None, {"some": "state"})
        view.locate(some)
        view.locate_slots(iter(some))
        view.locate(array("q", range(3000)))
        lookup(C, Third(), names, lambda data: len(data) + (1 << 60)).locate(some)
        for ask in (
            lambda: view.get_node("a", exclude=["b"]),
            lambda: view.get_node(None),
            lambda: view.locate([*some, None]),
            lambda: view.locate(key for key in [*some, None]),
            lambda: C.Ring([1], [0, 1], names),
            lambda: C.Ring([1, -1], [0, 0], names),
            lambda: C.Ring([1, 1], [0, 1], ("a", None)),
            lambda: ring.changed(0, [None], [], names),
            lambda: ring.changed(0, [], ring.points, names),
            lambda: ring.changed(-1, [], [], names),
            lambda: ring.find(-1),
            lambda: ring.walk("a"),
            lambda: C.hash_key("\ud800"),
            lambda: C.points_of(b"a", 5, 2**33),
            lambda: view.nothing,
        ):
            outcome(ask)

    everything()
    gc.collect()
    tracemalloc.start()
    try:
        sizes = []
        for _ in range(6):
            for _ in range(5):
                everything()
            gc.collect()
            sizes.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    assert sizes[-1] - sizes[1] < 20_000, sizes  # one of its rings is larger


@each_kernel
def test_a_lookup_in_a_cycle_is_collected(kernel: Any) -> None:
    names = names_of(2)
    view = lookup(kernel, ring_of(kernel, names), names)
    view._table = kernel.Table(view._table.finder, names, None, {"itself": view})
    gone = weakref.ref(view)
    del view
    gc.collect()
    assert gone() is None
