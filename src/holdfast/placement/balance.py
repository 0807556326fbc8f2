"""Measures how evenly keys are spread over nodes. It compares each node's fraction of the keys with the fraction
expected from its weight.
"""

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from itertools import chain
from typing import NamedTuple

from .base import Placement
from .moves import CIRCLE, fair_copies
from .node import Node
from .ring import HashRing

SAMPLE = 1 << 16
"""The sample size for algorithms whose shares cannot be computed exactly."""


class NodeLoad(NamedTuple):
    """A node's fraction of all data, copies included, and the fraction that matches its weight."""

    share: float
    fair: float

    @property
    def excess(self) -> float:
        """The share divided by the fair one: 1.1 means 10 % too much."""
        return self.share / self.fair if self.fair else 0.0


class Balance(NamedTuple):
    """The load of each node. ``source`` is ``exact``, ``sample``, or ``keys`` if the user's own were counted."""

    loads: dict[str, NodeLoad]
    source: str
    copies: int

    @property
    def busiest(self) -> str:
        """The name of the node that has the most data in relation to its weight."""
        return max(self.loads, key=lambda name: self.loads[name].excess)


def balance(placement: Placement, replicas: int = 1) -> Balance:
    """Return each node's load with ``replicas`` copies: exactly for a `HashRing`, else from `SAMPLE` keys."""
    placement = placement.copy()
    n = min(replicas, len(placement))
    if isinstance(placement, HashRing):
        sizes: Counter[str] = Counter()
        end = -1
        for last, names in placement.arcs(n):
            for name in names:
                sizes[name] += last - end
            end = last
        return _balance(placement.nodes, n, sizes, CIRCLE * n, "exact")
    keys = range(SAMPLE)
    found: Iterable[str] = placement.locate(keys)
    if n > 1:
        found = chain.from_iterable(placement.get_nodes(key, n) for key in keys)
    return _balance(placement.nodes, n, Counter(found), SAMPLE * n, "sample")


def counted(
    placement: Placement, counts: Mapping[str, int], replicas: int = 1, exclude: Container[str] = ()
) -> Balance:
    """Return the `Balance` for ``counts``, the number of keys on each node, without the nodes in ``exclude``."""
    nodes = {name: node for name, node in placement.nodes.items() if name not in exclude}
    return _balance(nodes, min(replicas, len(nodes)), counts, sum(counts.values()), "keys")


def _balance(nodes: Mapping[str, Node], n: int, sizes: Mapping[str, int], total: int, source: str) -> Balance:
    fair = fair_copies(nodes, n)
    loads = {name: NodeLoad(sizes.get(name, 0) / total if total else 0.0, fair[name] / n) for name in nodes}
    return Balance(loads, source, n)
