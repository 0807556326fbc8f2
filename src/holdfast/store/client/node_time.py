"""Estimates the clock of the key-value store's servers. Expiry times follow that clock, so clients agree on them even
if their own clocks are wrong.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Mapping
from statistics import median_low

from ...errors import HoldfastError
from ..maintenance.access import StoreAccess
from ..maintenance.probing import probe

TOLERANCE_S = 0.5
"""The largest difference, in seconds, between this client's clock and the servers' clocks that is left uncorrected.

Network delay makes any measurement of the difference imprecise. Correcting a small difference could therefore make a
well-synchronized clock worse.
"""


class NodeTime:
    """An estimate of the current time according to the servers of the key-value store. It follows
    the median of their clocks.
    """

    # `wall` is a function that returns this machine's wall-clock time in seconds since 1970, which may be wrong or
    # jump. `steady` returns the seconds on a monotonic clock.

    def __init__(self, wall: Callable[[], float], steady: Callable[[], float]) -> None:
        self._wall, self._steady = wall, steady
        # How many seconds the clocks of the store's servers are ahead of this machine's wall clock.
        self._ahead_s = 0.0
        # Maps each node to the offset of its clock from this client's monotonic clock (`steady`).
        self._clocks: dict[str, float] = {}
        self._set_at = wall() - steady()

    def now_ms(self) -> int:
        """Return the time in milliseconds since 1970, by the clocks of the store's servers."""
        # Stamps are made of this time, so a step of the wall clock during an operation must not move it.
        return int((self._steady() + self._set_at + self._ahead_s) * 1000)

    def own_s(self, node_ms: int) -> float:
        """Convert a timestamp from the clock of the store's servers to this machine's clock. ``node_ms`` is in
        milliseconds since 1970, and the result is in seconds.
        """
        return node_ms / 1000 - self._ahead_s

    def node_ms(self, own_s: float) -> int:
        """Convert a local timestamp to server time, by adding the estimated clock offset. ``own_s`` is in seconds since
        1970, and the result is in milliseconds.
        """
        return round((own_s + self._ahead_s) * 1000)

    @property
    def is_doubtful(self) -> bool:
        """Whether the local clock has jumped since it was last compared with the servers' clocks. If so, the measured
        offset between them may be wrong.
        """
        return abs(self._wall() - self._steady() - self._set_at) > TOLERANCE_S

    async def ask(self, store: StoreAccess) -> None:
        """Ask the servers of ``store`` what time it is, and update this client's estimate of their clock. Do
        nothing if the request fails.
        """
        began = store.now()
        with contextlib.suppress(HoldfastError):
            replies = await store.execute(probe(store.map))
            self.learn({name: reply.now_ms for name, reply in replies.items()}, store.now() - began, store.map.servers)

    def learn(self, times_ms: Mapping[str, int], took_s: float, nodes: Collection[str]) -> None:
        """Update the estimate of how far the clocks of the store's servers are ahead of this machine's clock.

        ``times_ms`` maps servers to the times that they have just reported, in a request that took ``took_s`` seconds.
        Only the servers in ``nodes`` count.
        """
        steady_s = self._steady()
        self._set_at = own_s = self._wall() - steady_s
        told = {name: time_ms / 1000 - (steady_s - took_s) for name, time_ms in times_ms.items()}
        self._clocks = {name: clock for name, clock in {**self._clocks, **told}.items() if name in nodes}
        if not self._clocks:
            return
        # Use the median of the servers' clocks, so that a single wrong clock does no harm.
        ahead_s = median_low(self._clocks.values()) - own_s
        if not ahead_s - took_s - TOLERANCE_S <= self._ahead_s <= ahead_s + TOLERANCE_S:
            self._ahead_s = ahead_s
