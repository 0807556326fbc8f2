"""The placement algorithms among which `holdfast choose ring` chooses: their features and measured figures."""

import math
from dataclasses import dataclass
from typing import NamedTuple

from ...placement import ALGORITHMS
from ...placement.maglev import is_prime
from . import shipped


def table_size(nodes: int) -> int:
    """Return a table size for Maglev: a prime of at least 65,537, and at least 100 times the number of nodes."""
    return next(size for size in range(max(65_537, 100 * nodes), 1 << 32) if is_prime(size))


@dataclass(frozen=True, slots=True)
class Algorithm:
    """An algorithm that can be recommended. ``algorithm`` is its name in `placement.ALGORITHMS`.

    ``places_as`` names a program, such as twemproxy, that maps each key to the same node.
    """

    key: str
    title: str
    algorithm: str
    maker: str
    """The class or function that makes it, as sample code writes it."""
    good_for: str
    ranges: bool = False
    places_as: str = ""
    capacity: bool = False
    moves_more_with_zones: bool = False
    note: str = ""

    def options(self, nodes: int) -> dict[str, int]:
        """Return the recommended options for this many nodes. A capacity leaves room for twice as many."""
        if self.capacity:
            return {"capacity": 2 * nodes}
        return {"table_size": table_size(nodes)} if self.key == "maglev" else {}

    def code_for(self, nodes: int) -> str:
        options = "".join(f", {name}={value}" for name, value in self.options(nodes).items())
        return f"{self.maker}(nodes{options})"

    @property
    def to_agree_on(self) -> int:
        """What clients must agree on: 0 for the names of the nodes, 1 for their order too, 2 also for ``capacity``."""
        return 2 if self.capacity else int(ALGORITHMS[self.algorithm].ordered)

    @property
    def abilities(self) -> int:
        """How many of these it has: weights, the removal of any node, and plans by ranges of hashes."""
        kind = ALGORITHMS[self.algorithm]
        return sum((kind.weighted, kind.removes_any, self.ranges))


CANDIDATES = (
    Algorithm(
        "ring",
        "HashRing",
        "ring",
        "HashRing",
        "general use; it can list the ranges of hashes that move when nodes change",
        ranges=True,
    ),
    Algorithm(
        "rendezvous",
        "Rendezvous",
        "rendezvous",
        "Rendezvous",
        "few nodes, exact weights",
        note="each lookup computes a score for every node, so it is slow with many nodes",
    ),
    Algorithm(
        "multiprobe",
        "MultiProbe",
        "multiprobe",
        "MultiProbe",
        "very many nodes, when each client knows only the nodes' names",
        note=(
            "MultiProbe keeps any node from being overloaded, but some may get too few keys: with two or three "
            "nodes, loads may differ a lot"
        ),
    ),
    Algorithm(
        "maglev",
        "Maglev",
        "maglev",
        "Maglev",
        "load balancers that need fast lookups and even loads",
        note="Maglev rebuilds its whole lookup table on every change of the nodes",
    ),
    Algorithm("jump", "Jump", "jump", "Jump", "numbered shards"),
    Algorithm(
        "choose",
        "Choose",
        "choose",
        "Choose",
        "unweighted nodes that are often added and removed",
        note=(
            "lookups become much slower once most nodes have been removed; if that happens, start afresh with "
            "Choose(nodes)"
        ),
    ),
    Algorithm(
        "anchor",
        "Anchor",
        "anchor",
        "Anchor",
        "fast lookups with a fixed capacity",
        capacity=True,
        moves_more_with_zones=True,
        note="capacity= is the maximum number of nodes; changing it later moves most keys",
    ),
    Algorithm(
        "ketama-libmemcached",
        "ketama, as libmemcached",
        "ketama",
        "placement.ketama_libmemcached",
        "data that memcached clients have stored",
        places_as="libmemcached",
    ),
    Algorithm(
        "ketama-twemproxy",
        "ketama, as twemproxy",
        "ketama",
        "placement.ketama_twemproxy",
        "data that was stored through twemproxy",
        places_as="twemproxy",
    ),
    Algorithm(
        "envoy-ring",
        "Envoy's ring",
        "envoy-ring",
        "placement.envoy_ring_hash",
        "requests that Envoy routes with RING_HASH",
        places_as="envoy-ring",
    ),
    Algorithm(
        "envoy-maglev",
        "Envoy's Maglev",
        "maglev",
        "placement.envoy_maglev",
        "requests that Envoy routes with MAGLEV",
        places_as="envoy-maglev",
    ),
)


class RingFigures(NamedTuple):
    """The measured speed, memory and balance of an algorithm."""

    one_ns: float
    batch_ns: float
    bytes_per_node: float
    build_ms: float
    change_ms: float
    excess: float | None
    """The load of the busiest node, divided by the load that it would have with a perfect algorithm."""
    moved: float | None
    """The keys that move when a node is removed, divided by those that it had. The ideal is 1."""
    strays: float
    """The fraction of the moves that went from one unchanged node to another."""


def shipped_ring_figures(nodes: int) -> tuple[int, dict[str, RingFigures]]:
    """Return the measured number of nodes that is closest to ``nodes``, and each algorithm's figures for it."""
    tables = {
        int(table.title.split()[0].replace(",", "")): table for table in shipped.tables("placement", "All algorithms")
    }
    size = min(tables, key=lambda measured_nodes: abs(math.log(measured_nodes / nodes)))
    table = tables[size]
    measured = [algorithm for algorithm in CANDIDATES if algorithm.title in table.rows]
    return size, {algorithm.key: _figures_in_row(table, algorithm.title) for algorithm in measured}


def _figures_in_row(table: shipped.MeasuredTable, row: str) -> RingFigures:
    def figure(column: str) -> float:
        return table.figure(row, column) or 0.0

    # The cell has the busiest node's load, and may add that of a perfect algorithm. With too few keys, it is empty.
    loads = table.numbers(row, "max / mean")
    perfect = loads[1] if len(loads) > 1 else 1.0
    return RingFigures(
        one_ns=figure("get_node, hot, ns"),
        batch_ns=figure("batch, cold, ns"),
        bytes_per_node=figure("bytes / node"),
        build_ms=figure("build ms"),
        change_ms=figure("remove ms"),
        excess=max(1.0, loads[0] / perfect) if loads else None,
        moved=table.figure(row, "remove"),
        strays=figure("between others"),
    )
