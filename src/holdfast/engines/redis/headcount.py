"""How many acknowledgements prove that no replica has taken over. No I/O.

WAIT counts replicas, but names none. If a replica has joined and another one is promoted, the old count is reached all
the same. Both can happen between two requests, so the number of connected replicas does not show it either. But a
primary counts how often a replica has *attached*, and that count stays when the replica leaves.

So each attachment stands for one more replica, until the arbiter is asked again. Where INFO is refused, the count is
always 0.

The arbiter's answer may be outdated too: a Sentinel learns of a new replica up to ten seconds late. If it lists only a
replica that is disconnected, its count equals the primary's, and only the addresses show that there are two.
"""

import math
from typing import NamedTuple

from ..._transport.names import canonical_host, is_numeric


class Census(NamedTuple):
    """The replicas of the process ``run`` at one moment, and how often one had attached by then."""

    run: bytes = b""
    replicas: int = 0
    attachments: int = 0
    addresses: frozenset[str] = frozenset()
    """Those of the replicas' addresses that can be compared with an arbiter's."""


def comparable_addresses(connected: bytes) -> frozenset[str]:
    """Return the addresses in ``connected``, spelled as a Sentinel lists them.

    Host names are left out. A Sentinel may list one as its IP address, and that replica would then count twice.
    """
    addresses = (where.rpartition(":") for where in connected.decode().split())
    return frozenset(f"{canonical_host(host)}:{port}" for host, _, port in addresses if is_numeric(host))


class Headcount:
    """What one link knows of the number of a primary's replicas."""

    def __init__(self) -> None:
        self.latest = Census()
        """What the last check has found."""
        self._settled = Census()  # the last one after which the arbiter has vouched
        self._most_connected = 0  # since then. The arbiter may not have known of all.

    def see(self, census: Census) -> None:
        """Learn what a check has found."""
        self.latest = census
        self._most_connected = max(self._most_connected, census.replicas)

    def settle(self, census: Census, known: int) -> None:
        """Learn that the arbiter, which was asked after ``census``, has vouched. ``known`` is as in `expected`."""
        self._settled = census._replace(replicas=max(census.replicas, known))
        self._most_connected = self.latest.replicas

    def expected(self, known: int, attachments: int) -> float:
        """Return how many replicas there may be, or infinity if only the arbiter can tell.

        ``known`` is `Arbiter.replicas_with`, and ``attachments`` is the primary's count at the time of the request.
        """
        # A client that is new to this process has to account for all its attachments.
        settled = self._settled if self._settled.run == self.latest.run else Census()
        was_count_reset = attachments < max(settled.attachments, self.latest.attachments)  # by CONFIG RESETSTAT
        if was_count_reset:
            return math.inf
        newcomers = attachments - settled.attachments
        return max(known, self._most_connected, settled.replicas + newcomers)
