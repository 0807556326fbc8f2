"""Lets scans and repairs use the quorums of the protocol."""

from collections.abc import Iterable
from typing import Protocol, override

from ..data.map import StoreMap
from ..transport.node_health import NodeHealth
from .operation_run import OperationContext, OperationRun

WITHIN_S = 3.0
"""The timeout of one request in the background."""

LEAST_TRY_S = 1.0
"""The shortest timeout of one attempt of a `PatientRun`."""


class PatientRun(OperationRun):
    """An operation that waits for distant nodes, whatever the client's ``try_s``.

    A write that is sent again too early can be refused although it has succeeded, if its key is busy.
    """

    @override
    def _within_s(self, names: Iterable[str], patience: int = 1) -> float:
        return max(super()._within_s(names, patience), min(LEAST_TRY_S, self.left_s))


class StoreClient(Protocol):
    """What scans and repairs need from a client."""

    @property
    def map(self) -> StoreMap:
        """The latest store map that the client knows."""
        ...

    @property
    def health(self) -> NodeHealth:
        """Which nodes answer, and how fast."""
        ...

    def now_ms(self) -> int:
        """Return the Unix time in milliseconds, by the nodes' clocks."""
        ...

    def random(self) -> float:
        """Return a random number from 0 to 1."""
        ...


def begin_run(client: StoreClient, map: StoreMap) -> OperationRun:
    context = OperationContext(map, client.health, wall_ms=client.now_ms, random=client.random)
    client.health.count_request()
    return PatientRun(context, client.health.now() + WITHIN_S, is_cache=not map.strict)
