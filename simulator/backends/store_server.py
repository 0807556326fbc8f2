"""A simulated node of a store. It can lose its data or a part of it, and may refuse writes while it answers reads."""

import math
from collections.abc import Callable, Sequence
from typing import Any

from holdfast.errors import HoldfastError, Unavailable
from holdfast.store.data import marker as markers
from holdfast.store.data.record import unpack
from holdfast.store.data.requests import DropHints, DropRecords, NodeRequest, ProbeNode, StoreHints
from holdfast.store.node.node import ITSELF, RECORDS, StoreNode
from holdfast.store.transport.round_progress import node_error

from ..clocks import Clock
from ..network import Route
from ..scheduler import Process, Scheduler
from .store_memory import MemoryKeyValues

SAVED_S = 1.0
"""The time between two snapshots of a node that does not sync its writes."""

READ_ONLY, FULL = "READONLY", "OOM"
"""The reasons why a simulated node may refuse writes while it still answers reads.

A `READ_ONLY` node refuses all writes. A `FULL` node is out of memory, and refuses only writes that need more.
"""


class Disk(MemoryKeyValues):
    """The data of a simulated store node. It includes a snapshot, to which the node can be
    rolled back to simulate a crash.

    ``refuses`` says why writes are being refused, such as "READONLY". It is empty while writes are accepted.
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        super().__init__(now_ms)
        self.refuses = ""
        self.save()

    def put(self, space: str, key: bytes, value: bytes, until_ms: int) -> None:
        """Store ``value`` under ``key`` in the namespace ``space``, with the expiry time ``until_ms``.

        Raises `Unavailable` if the simulated server is read-only or out of memory. A server that is out of memory still
        accepts deletions, and updates to its own status record.
        """
        small = space == ITSELF or (space == RECORDS and unpack(value).value is None)
        if self.refuses == READ_ONLY or (self.refuses == FULL and not small):
            raise Unavailable(self.refuses)
        super().put(space, key, value, until_ms)

    def save(self) -> None:
        """Take a snapshot of the data."""
        self._saved = {space: dict(kept) for space, kept in self._spaces.items()}

    def restore(self) -> None:
        """Roll the simulated disk back to the last call of `save`, discarding all later writes."""
        self._spaces = {space: dict(kept) for space, kept in self._saved.items()}


class StoreServer:
    """The simulated server of one node of a store. Its requests are executed by the node in Python.

    If ``synced``, a restart loses nothing. Otherwise the node returns to its latest snapshot.
    """

    def __init__(self, scheduler: Scheduler, clock: Clock, name: str, *, synced: bool) -> None:
        self.clock = clock
        self.name = name
        self.process: Process | None = None  # None while the server is stopped
        self._scheduler = scheduler
        self._synced = synced
        self._starts = 0
        self._started_at = -math.inf
        self._saved_at = -1
        self._disk = Disk(self.now_ms)
        self.node = StoreNode(self._disk, self.now_ms)
        self.start()

    def now_ms(self) -> int:
        return int(self.clock.wall() * 1000)

    def start(self, _: object = None) -> None:
        """Start the server, if it is stopped."""
        if self.process is not None:
            return
        self.process = Process()
        if self._starts:
            self._started_at = self._scheduler.now
        self._starts += 1
        self.node.run_id = markers.SYNCED if self._synced else f"{self.name}{self._starts}"
        self.node.process = f"{self.name}{self._starts}" if self._synced else ""

    def stop(self, *, wipe: bool) -> None:
        """Stop the simulated server, as in a crash.

        If ``wipe`` is true, it loses all of its data. Otherwise it loses only the writes that
        have not reached its disk.
        """
        assert self.process is not None
        self._save_if_due()
        self._scheduler.kill(self.process)
        self.process = None
        if wipe:
            self.wipe()
        elif not self._synced:
            self._restore()

    def wipe(self) -> None:
        """Delete all data of this simulated server, both in memory and on disk."""
        self._disk.clear()
        self._disk.save()

    def _save_if_due(self) -> None:
        """Take the snapshot that was due last. Nothing has changed since then, so idle hours need no timer."""
        due = int(self._scheduler.now / SAVED_S)
        if not self._synced and due > self._saved_at:
            self._saved_at = due
            self._save()

    def _save(self) -> None:
        self._disk.save()

    def _restore(self) -> None:
        self._disk.restore()

    def execute(self, request: NodeRequest) -> Any:
        """Execute a request at once, outside the simulated network, and return the reply."""
        if isinstance(request, ProbeNode) and self.refuses != READ_ONLY:
            self.node.free_expired()
        return self.node.do(request)

    def loses_data(self, *, wipe: bool) -> bool:
        """Return whether a restart of this node loses data."""
        return wipe or not self._synced

    @property
    def refuses(self) -> str:
        """The reason why this node refuses writes, such as "READONLY". It is an empty string
        while the node accepts writes.
        """
        return self._disk.refuses

    @refuses.setter
    def refuses(self, why: str) -> None:
        self._disk.refuses = why

    @property
    def marker(self) -> markers.NodeMarker | None:
        """What the node has stored about itself, or None if it has lost its data."""
        data = self._disk.get("node", b"node")
        return None if data is None else markers.unpack(data)

    @property
    def serves(self) -> bool:
        """Whether this node has its data, so that its replies count towards a quorum."""
        marker = self.marker
        return marker is not None and marker.run_id == self.node.run_id and marker.state != markers.EMPTY

    def serve(self, call: tuple[Sequence[NodeRequest], Route, Process, Callable[[Any], object]]) -> None:
        """Execute a client's requests on this simulated server, and send the replies back.

        ``call`` has four parts: the requests, the network route back to the client, the client's process, and
        its callback for the replies.
        """
        requests, route, process, receive = call
        self._save_if_due()
        answers = [self._do(request) for request in requests]
        trouble = next((answer for answer in answers if isinstance(answer, HoldfastError)), None)
        route.carry(process, receive, node_error(self.name, trouble, answers) if trouble else answers)

    def _do(self, request: NodeRequest) -> Any:
        """Execute one request on this simulated server, and return the reply. A refusal is returned as an
        exception object, not raised.
        """
        if self.refuses == READ_ONLY and isinstance(request, DropRecords | DropHints):
            return Unavailable(self.refuses)
        try:
            answer = self.execute(request)
        except Unavailable as refused:
            return 0 if isinstance(request, StoreHints) else refused
        if isinstance(request, ProbeNode):
            up_s = min(self._scheduler.now - self._started_at, 1e6)
            is_empty = answer.marker is None or b" empty " in answer.marker
            return answer._replace(refuses=self.refuses, up_ms=int(up_s * 1000) if is_empty else None)
        return answer
