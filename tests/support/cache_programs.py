"""Programs that use a cache on the nodes of `store_access`."""

from dataclasses import replace

from holdfast.store.client.scan import KeyScan
from holdfast.store.data.map import StoreMap
from holdfast.store.data.requests import DropRecords
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.protocol.register import RegisterProtocol, WriteItem
from tests.support.store_access import MemoryAccess, Nodes, drive, place

KEYS = [f"key-{number}" for number in range(80)]


class Program(MemoryAccess):
    """A program that has opened the cache with the servers ``names``, or a ``strict`` store of the same name."""

    def __init__(self, nodes: Nodes, names: str, *, strict: bool = False) -> None:
        urls = {name: f"redis://{name}" for name in names}
        map = StoreMap.static(urls, replicas=min(2, len(names)), write=1, read=1, partitions=32)
        map = StoreMap.static(urls, partitions=32) if strict else replace(map, as_cache=True)
        super().__init__(nodes, map, seed=len(nodes.done))
        nodes.now_s += 0.01
        self.maintainer = StoreMaintainer(self)
        drive(self.maintainer.begin())

    @property
    def registers(self) -> RegisterProtocol:
        return RegisterProtocol(self.map, self.health, wall_ms=self.now_ms, random=self.random)

    def write(self, value: bytes | None) -> None:
        self.nodes.now_s += 0.01
        self.nodes.run(self.registers.set_many([WriteItem(key.encode(), value) for key in KEYS], self.now() + 2))

    def append(self) -> None:
        for key in KEYS:
            update = self.registers.update(
                key.encode(), lambda old: WriteItem(b"", ((old and old.value) or b"") + b"+"), self.now() + 2
            )
            self.nodes.run(update)

    def read(self) -> set[bytes | None]:
        records = self.nodes.run(self.registers.get_many([key.encode() for key in KEYS], self.now() + 2))
        return {record.value for record in records}

    def get(self, key: str) -> bytes | None:
        return self.nodes.run(self.registers.get(key.encode(), self.now() + 2)).value

    def listed(self) -> set[str]:
        scan = KeyScan(self, b"")
        keys = set()
        while not scan.done:
            keys.update(key.decode() for _, key in self.nodes.run(scan.next_page()).keys)
        return keys

    def evict_second_copies(self) -> None:
        for key in KEYS:
            name = self.map.sets(self.map.partition(key))[0][1]
            stamp = self.nodes.record(name, self.map, key).stamp
            self.nodes.do(name, DropRecords(self.map.origin, [(place(self.map, key), stamp)]))

    def replicas(self) -> set[bytes | None]:
        owners = {key: set(self.map.sets(self.map.partition(key))[0]) - self.nodes.down for key in KEYS}
        return {self.nodes.record(name, self.map, key).value for key in KEYS for name in owners[key]}

    def evict_all(self) -> None:
        for name in self.map.nodes:
            stamps = [(place(self.map, key), self.nodes.record(name, self.map, key).stamp) for key in KEYS]
            self.nodes.do(name, DropRecords(self.map.origin, stamps))


def run(*programs: Program, for_s: float = 30) -> None:
    nodes = programs[0].nodes
    until = nodes.now_s + for_s
    while nodes.now_s < until:
        for program in programs:
            drive(program.maintainer.round())
        nodes.now_s += 1
