"""Rendezvous hashing: every node has a score for each key, and the best score wins. `scores` computes the scores."""

import math
from collections.abc import Iterable, Mapping
from typing import ClassVar, override

from ._kernel import Finder
from .base import Placement
from .node import Node
from .scores import Scores


class Rendezvous(Placement):
    """Assigns keys to nodes by rendezvous hashing (highest random weight).

    Each node's expected share of the keys is exactly proportional to its weight, however large or small the weights
    are. As few keys as possible move when nodes change. A lookup computes a score for every node, so the algorithm
    suits tens of nodes, but not thousands.
    """

    algorithm: ClassVar[str] = "rendezvous"

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        return Scores(names, nodes)

    @override
    def _shares(self, nodes: Mapping[str, Node]) -> Iterable[object]:
        # Equal weights place alike whatever they are, so they get one fingerprint.
        weights = [node.weight for node in nodes.values()]
        if len(set(weights)) <= 1:
            return [1.0] * len(weights)
        parts = [math.frexp(weight) for weight in weights]
        largest = max(exponent for _, exponent in parts)
        return [(fraction, exponent - largest) for fraction, exponent in parts]
