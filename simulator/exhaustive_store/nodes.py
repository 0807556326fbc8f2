"""The nodes of a store as values: `StoreNode` computes each step once, and the search looks it up afterwards."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from holdfast.store.data.map import StoreMap
from holdfast.store.data.record import Record, RecordKey, stored_key
from holdfast.store.node.node import ITSELF, RECORDS, StoreNode

from ..backends.store_memory import MemoryKeyValues

NOW_MS = 1_800_000_000_000
"""What the clock of every node shows, always."""

CELL = "the cell"
"""The name under which the cell with the map stands among the nodes."""


class Wipe(NamedTuple):
    """The request by which a scene takes all data from a node."""


class Restart(NamedTuple):
    """The request by which a scene restarts a node. It returns without a marker, and with these ``records``."""

    records: tuple[tuple[RecordKey, Record], ...] | None = None
    """With None, it keeps its records and the progress of its fill."""


class UseMap(NamedTuple):
    """A request to the `CELL` for its map, which is first replaced by ``map`` if that is given."""

    map: StoreMap | None = None


class Nodes:
    """Gives a number to each content of a node, request and answer."""

    def __init__(self) -> None:
        self.values: list[Any] = []
        self._numbers: dict[str, int] = {}
        self._steps: dict[tuple[int, int], tuple[int, int]] = {}

    def number(self, value: Any) -> int:
        if (text := repr(value)) not in self._numbers:
            self._numbers[text] = len(self.values)
            self.values.append(value)
        return self._numbers[text]

    def step(self, content: int, requests: int) -> tuple[int, int]:
        """Return a node's content after some requests, and its answer."""
        if (content, requests) not in self._steps:
            after, answer = _execute(self.values[content], self.values[requests])
            self._steps[content, requests] = self.number(after), self.number(answer)
        return self._steps[content, requests]


def _execute(content: Any, requests: Sequence[Any]) -> tuple[Any, list[Any]]:
    if isinstance(requests[0], UseMap):
        return requests[0].map or content, [requests[0].map or content]
    if isinstance(requests[0], Wipe):
        return [], [None]
    if isinstance(requests[0], Restart):
        if requests[0].records is not None:
            return [(RECORDS, stored_key(key), record.pack(), 0) for key, record in requests[0].records], [None]
        return [row for row in content if row[:2] != (ITSELF, b"node")], [None]
    storage = MemoryKeyValues(lambda: NOW_MS)
    for row in content:
        storage.put(*row)
    node = StoreNode(storage, lambda: NOW_MS, "run")
    answer = [node.do(request) for request in requests]
    rows = [(space, key, value) for space in storage.spaces() for key, value in storage.scan(space, 0, 100)[1]]
    return sorted((*row, storage.until_ms(*row[:2])) for row in rows), answer
