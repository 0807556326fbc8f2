"""Estimates the nodes' clock. Expiry times follow it, so clients agree on them even if their own clocks are wrong."""

import contextlib
from collections.abc import Callable, Collection, Mapping
from statistics import median_low

from ...errors import HoldfastError
from ..maintenance.access import StoreAccess
from ..maintenance.probing import probe

TOLERANCE_S = 0.5
"""Smaller differences are left alone: network delay blurs the measurement, which could make a good clock worse."""


class NodeTime:
    """The median of the nodes' clocks. ``wall`` may be wrong or jump, and ``steady`` is monotonic."""

    def __init__(self, wall: Callable[[], float], steady: Callable[[], float]) -> None:
        self._wall = wall
        self._steady = steady
        # How far the nodes' clock is ahead of `wall`.
        self._ahead_s = 0.0
        # The offset of each node's clock from `steady`.
        self._clocks: dict[str, float] = {}
        # How far `wall` was ahead of `steady` when it was last compared with the nodes' clocks.
        self._set_at = wall() - steady()

    def now_ms(self) -> int:
        """Return the nodes' Unix time. Stamps are made of it, so a step of the wall clock does not move it."""
        return int((self._steady() + self._set_at + self._ahead_s) * 1000)

    def now_us(self) -> int:
        return int((self._steady() + self._set_at + self._ahead_s) * 1_000_000)

    def own_s(self, node_ms: int) -> float:
        """Convert a Unix time from the nodes' clock to this machine's."""
        return node_ms / 1000 - self._ahead_s

    def node_ms(self, own_s: float) -> int:
        """Convert a Unix time from this machine's clock to the nodes'."""
        return round((own_s + self._ahead_s) * 1000)

    @property
    def is_doubtful(self) -> bool:
        """Whether the wall clock has jumped since it was last compared with the nodes' clocks."""
        return abs(self._wall() - self._steady() - self._set_at) > TOLERANCE_S

    async def ask(self, store: StoreAccess) -> None:
        """Ask the nodes for their time. A failure is ignored."""
        began = store.now()
        with contextlib.suppress(HoldfastError):
            replies = await store.execute(probe(store.map))
            self.learn({name: reply.now_ms for name, reply in replies.items()}, store.now() - began, store.map.servers)

    def learn(self, times_ms: Mapping[str, int], took_s: float, nodes: Collection[str]) -> None:
        """Take in the times that nodes reported in a request of ``took_s``. Only those of ``nodes`` count."""
        steady_s = self._steady()
        self._set_at = own_offset_s = self._wall() - steady_s
        told = {name: time_ms / 1000 - (steady_s - took_s) for name, time_ms in times_ms.items()}
        self._clocks = {name: clock for name, clock in {**self._clocks, **told}.items() if name in nodes}
        if not self._clocks:
            return
        ahead_s = median_low(self._clocks.values()) - own_offset_s
        # The nodes read their clocks at some time during the request, so `ahead_s` is up to `took_s` too high.
        is_still_plausible = ahead_s - took_s - TOLERANCE_S <= self._ahead_s <= ahead_s + TOLERANCE_S
        if not is_still_plausible:
            self._ahead_s = ahead_s
