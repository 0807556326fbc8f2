"""The first attempt to read or write one key while all nodes are well. No I/O.

It sends what a tally would, at a fraction of the cost, and accepts only the usual answers. At any other answer, and
when a hedge is due, the tally takes over with all answers so far.
"""

from collections.abc import Callable, Sequence
from typing import Any, override

from ..data.floor import NO_FLOOR
from ..data.map import StoreMap
from ..data.marker import SERVING, unpack
from ..data.record import KEPT, Record, RecordKey
from ..data.requests import Answers, NodeRequests, ReadRecords, RecordsReply, WriteRecords, WriteReply
from ..transport.node_health import NodeHealth
from .cache_rules import CacheWrite
from .read_tally import ReadTally, replies_needed
from .write_tallies import WriteTally

_STORED = WriteReply(SERVING, [KEPT], [None])


class FirstTry[T: (ReadTally, WriteTally)]:
    """Some ``requests``, to which ``needed`` nodes must give the usual answer."""

    def __init__(self, map: StoreMap, health: NodeHealth, requests: NodeRequests, needed: int) -> None:
        self.map = map
        self.requests = requests
        self.began = health.now()
        self._health = health
        self._needed = needed
        self._usual: set[str] = set()
        self._tally: T | None = None

    def enough(self, answers: Answers) -> bool:
        if self._tally is None:
            for name, answer in answers.items():
                if name not in self._usual:
                    if isinstance(answer, Exception) or not self._accept(name, answer[0]):
                        break
                    self._usual.add(name)
            else:
                return len(self._usual) >= self._needed
        return self.tally().enough(answers)

    def has_succeeded(self, answers: Answers) -> bool:
        return self.enough(answers) and self._tally is None

    def tally(self) -> T:
        """Return the tally that takes over, as it would be if it had sent the requests."""
        if self._tally is None:
            self._tally = self._new_tally()
            self._tally.asked.update(self.requests)
        return self._tally

    def _accept(self, name: str, reply: Any) -> bool:
        raise NotImplementedError

    def _new_tally(self) -> T:
        raise NotImplementedError


class FirstRead(FirstTry[ReadTally]):
    """A read in a strict store. The usual answers have the same ``floor``. ``found`` is as in a `ReadTally`."""

    def __init__(
        self, map: StoreMap, health: NodeHealth, keys: Sequence[RecordKey], *, heads: bool, precedes_write: bool
    ) -> None:
        (names,) = map.sets(keys[0].partition)
        needed = replies_needed(map, precedes_write=precedes_write)
        self._request = ReadRecords(keys, heads)
        self._incarnations = health.incarnations
        super().__init__(map, health, dict.fromkeys(names[:needed], (self._request,)), needed)
        self.found: dict[str, Record] = {}
        self.floor = NO_FLOOR
        self._precedes_write = precedes_write

    @override
    def _accept(self, name: str, reply: Any) -> bool:
        if type(reply) is not RecordsReply or reply.marker is None:
            return False
        marker = unpack(reply.marker)
        floor = reply.floor
        if (marker.store, marker.epoch, marker.state) != (self.map.store, self.map.epoch, SERVING):
            return False
        if self._incarnations.get(name, marker.incarnation) != marker.incarnation:
            return False
        if (self.found and floor != self.floor) or (floor.without and floor.excludes(name, floor)):
            return False
        self.found[name] = reply.records[0]
        self.floor = floor
        return True

    @override
    def _new_tally(self) -> ReadTally:
        tally = ReadTally(self._request.keys, heads=self._request.heads, precedes_write=self._precedes_write)
        tally.begin(self.map)
        tally.take_over(self._health, self.requests, self._incarnations)
        return tally


class FirstWrite(FirstTry[WriteTally]):
    """The write of one record."""

    def __init__(self, map: StoreMap, health: NodeHealth, request: WriteRecords, now_us: Callable[[], int]) -> None:
        (names,) = map.sets(request.records[0][0].partition)
        super().__init__(map, health, dict.fromkeys(names, (request,)), map.write)
        self._request = request
        self._now_us = now_us

    @override
    def _accept(self, name: str, reply: Any) -> bool:
        return bool(reply == _STORED)

    @override
    def _new_tally(self) -> WriteTally:
        request = self._request
        tally = (CacheWrite if request.is_cache else WriteTally)(request.records, request.generation, self._now_us)
        tally.begin(self.map)
        tally.take_over(self._health, self.requests)
        return tally
