"""Nodes of a store that sync every write, and are put back from snapshots."""

from collections.abc import Callable
from functools import partial
from typing import Any, cast

from holdfast._runtime.threads import drive
from holdfast.errors import Unavailable
from holdfast.store.data.map import StoreMap
from holdfast.store.data.requests import NodeRequest, Operation, ProbeNode, RaiseFence, ReadRecords, Round, WriteRecords
from holdfast.store.maintenance.access import StoreAccess
from holdfast.store.maintenance.node_states import distrust

from ..clocks import Clock
from ..faults import Fault
from .store_nodes import StoreNodes
from .store_server import StoreServer


class SnapshotServer(StoreServer):
    """A node that can go back to a snapshot."""

    is_unnoticed = False
    """Whether the node was put back and still has its vote. It casts none then, as the store promises nothing yet."""

    snapshot_beat_ms = 0

    def take_snapshot(self, beat_ms: int) -> None:
        self.snapshot_beat_ms = beat_ms
        self._disk.save()

    def put_back(self) -> None:
        """Restart the server with the data of its snapshot."""
        self.stop(wipe=False)
        self._disk.restore()
        self.start()

    def _do(self, request: NodeRequest) -> Any:
        self.is_unnoticed = self.is_unnoticed and self.serves
        if self.is_unnoticed and isinstance(request, ReadRecords | WriteRecords | RaiseFence):
            return Unavailable("the node is out of reach")
        return super()._do(request)


class _Operator:
    """A client that reaches one server before any other client does."""

    def __init__(self, server: StoreServer, map: StoreMap, random: Callable[[], float]) -> None:
        self._server, self.map, self.random = server, map, random

    async def execute[T](self, operation: Operation[T]) -> T:
        try:
            step = next(operation)
            while True:
                requests = cast(Round, step).requests[self._server.name]
                step = operation.send({self._server.name: list(map(self._server.execute, requests))})
        except StopIteration as done:
            return cast(T, done.value)


class SnapshotNodes(StoreNodes):
    """Nodes with two more faults. Each takes a snapshot, and puts it back at its end if all nodes have their data.

    * ``restored``: the operator declares it before the node serves.
    * ``put back``: nobody declares it. The fault is skipped unless all other nodes have seen a later beat.
    """

    nodes = (3, 3, 4)
    faults = ("halt", "bounce", "part", "part", "slow", *("restored", "put back") * 3)
    restores = 0

    def _server(self, clock: Clock, name: str, synced: bool) -> StoreServer:
        return SnapshotServer(self.environment.scheduler, clock, name, synced=True)

    def broken(self, number: int, fault: Fault) -> Callable[[], object] | None:
        if fault.kind not in ("restored", "put back"):
            return super().broken(number, fault)
        server = self._all()[number]
        if server.name not in self.map_cell.map.servers or not server.serves or server.is_unnoticed:
            return None
        server.take_snapshot(self._beat_ms(server, server.name))
        return partial(self._put_back, server, declared=fault.kind == "restored")

    def _put_back(self, server: SnapshotServer, *, declared: bool) -> None:
        map = self.map_cell.map
        nodes = [node for node in self._all() if node.name in map.servers]
        if server.process is None or server.process.backlog is not None:
            return
        if not all(node.serves and not node.is_unnoticed for node in nodes):
            return
        if not declared and any(self._beat_ms(node, server.name) <= server.snapshot_beat_ms for node in nodes):
            return
        self.restores += 1
        server.put_back()
        if declared:
            drive(distrust(cast(StoreAccess, _Operator(server, map, self.environment.random.random)), map, server.name))
        else:
            server.is_unnoticed = True

    def _beat_ms(self, keeper: StoreServer, name: str) -> int:
        beats = keeper.execute(ProbeNode(self.map_cell.map.origin)).beats
        return int(beats[name].at_ms) if name in beats else 0

    def _all(self) -> list[SnapshotServer]:
        return cast(list[SnapshotServer], list(self.servers.values()))
