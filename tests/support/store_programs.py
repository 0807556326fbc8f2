"""A small store in memory, and programs that use it."""

from typing import Any

from holdfast.store.client.operations import StoreOperations
from holdfast.store.client.scan import KeyScan
from holdfast.store.data.map import StoreMap
from holdfast.store.data.record import GRACE_MS
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.protocol.copies import CopyRules
from holdfast.store.protocol.register import RegisterProtocol
from tests.support.store_access import MemoryAccess, Nodes, drive, serving

GRACE_S = GRACE_MS / 1000


class Program(MemoryAccess):
    """A client that does no maintenance."""

    def __init__(self, nodes: Nodes, map: StoreMap, seed: int = 1, ahead_ms: int = 0) -> None:
        super().__init__(nodes, map, seed)
        self._ahead_ms = ahead_ms
        self.registers = RegisterProtocol(map, self.health, wall_ms=self.now_ms, random=self.random)
        self._operations = StoreOperations(self.registers, self.health, spread=False)

    def now_ms(self) -> int:
        return self.nodes.now_ms() + self._ahead_ms

    def call(self, verb: str, *args: Any) -> Any:
        return self.nodes.run(getattr(self._operations, verb)(self.now() + 2, "k", *args))

    def get(self) -> Any:
        return self.call("get", None)

    def copy_in(self, value: bytes | None) -> str:
        return self.nodes.run(self.registers.copy_in([(b"k", value, 0)], CopyRules(), self.now() + 2))[0]

    def listed(self) -> list[bytes]:
        scan, found = KeyScan(self, b""), list[bytes]()
        while not scan.done:
            found += [key.key for key in self.nodes.run(scan.next_page()).keys]
        return found


class Store:
    """Three nodes, named in the order in which clients ask them for the key ``k``."""

    def __init__(self, replicas: int = 3, quorum: int = 2) -> None:
        self.nodes = Nodes(())
        self.map = StoreMap("s", "id", self.nodes.add(*"abc"[:replicas]), replicas, quorum, quorum, 4)
        serving(self.nodes, self.map)
        names = self.map.sets(self.map.partition("k"))[0]
        self.first, self.last = names[0], names[-1]
        self.program = Program(self.nodes, self.map)

    def repair(self, **options: Any) -> StoreMaintainer:
        maintainer = StoreMaintainer(MemoryAccess(self.nodes, self.map))
        drive(maintainer.round())
        drive(maintainer.fill_all(30))
        drive(maintainer.repair(**options))
        return maintainer

    def live(self, graces: float) -> None:
        """Let time pass, with the routine repairs."""
        for _ in range(round(graces * 10)):
            self.nodes.now_s += GRACE_S / 10
            self.repair()
