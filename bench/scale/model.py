"""Derive an engine's capacities from its costs."""

import math
from typing import NamedTuple

from .costs import WRITES_PER_S, Costs

RENEWED_EVERY_S = 15 / 3
"""With the default ``ttl_s``."""
LISTINGS_PER_S = 0.5
"""Of one ring, while its large group keeps changing."""
MEMORY_BYTES = 8e9
CONNECTIONS = {"redis": 10_000, "quorum": 10_000, "postgres": 100, "mysql": 151}
"""The defaults of ``maxclients`` and ``max_connections``."""


class Limit(NamedTuple):
    """How much of one load an engine carries, and its bottleneck."""

    amount: float
    cause: str


class Capacity(NamedTuple):
    """The limits of a server with one core. Each applies to that load alone: in a mix, their shares add up."""

    clients: Limit
    """Each holds one lock."""
    held_locks: Limit
    acquisitions_per_s: Limit


def capacity(name: str, costs: Costs) -> Capacity:
    """Return the limits of the engine ``name``."""
    has_quota = name in WRITES_PER_S
    busy = "write quota" if has_quota else "processor"
    memory = math.inf if has_quota else MEMORY_BYTES
    return Capacity(
        min(
            _limit(RENEWED_EVERY_S, costs.renewal_s, busy),
            _limit(CONNECTIONS.get(name, math.inf), costs.connections, "connections"),
            _limit(memory, costs.client_bytes, "memory"),
        ),
        min(_limit(RENEWED_EVERY_S, costs.batched_renewal_s, busy), _limit(memory, costs.lock_bytes, "memory")),
        _limit(1.0, costs.acquisition_s, busy),
    )


def members(name: str, costs: Costs) -> float | None:
    """Return how many members with a ring each fill the server during a deploy, or None if that is not measured."""
    if not costs.listed_member_s:
        return None
    # ZooKeeper's watch fires once, and setting it again lists the group.
    listings_per_s = LISTINGS_PER_S * (2 if name == "zookeeper" else 1)
    return min(capacity(name, costs).clients.amount, math.sqrt(1 / (listings_per_s * costs.listed_member_s)))


def _limit(supply: float, cost: float, cause: str) -> Limit:
    return Limit(supply / cost if cost > 0 else math.inf, cause)
