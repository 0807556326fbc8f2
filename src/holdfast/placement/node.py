"""`Node`: a weight and a zone."""

from typing import NamedTuple


class Node(NamedTuple):
    """The weight and the zone of a node to which keys are assigned.

    A node of weight 2 gets twice as many keys as one of weight 1. A zone is a group of nodes that may fail together,
    such as a rack.
    """

    weight: float = 1.0
    zone: str | None = None
