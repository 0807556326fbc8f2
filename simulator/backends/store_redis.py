"""The nodes of a store as they ship: the packed requests and the Lua, on a real Redis server in virtual time."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from holdfast._transport.redis.protocol import ScriptCall, bulk, pack
from holdfast.store.data import marker as markers
from holdfast.store.data.requests import NodeRequest
from holdfast.store.node import packing
from holdfast.store.transport.round_progress import NodeReplies, PackedRequests

from ..clocks import Clock
from ..constants import of_scripts
from ..scheduler import Scheduler
from . import real_redis
from .real_redis import Database
from .store_nodes import NAME, StoreNodes
from .store_server import StoreServer

_UNORDERED_CALL = re.compile(rb"(?:redis\.)?call\('(SCAN|HSCAN|SMEMBERS)', ")
_ORDERED_SCANS = Path(__file__).with_name("ordered_scans.lua").read_bytes()


class OrderedDatabase(Database):
    """A database whose scripts scan in the same order on every real server, so that a seed repeats its run."""

    def _edited(self, source: bytes) -> bytes:
        source, calls = _UNORDERED_CALL.subn(rb"ordered_\1(", super()._edited(source))
        return _ORDERED_SCANS + source if calls else source


class RedisStoreServer(StoreServer):
    """A node whose data is one database of the real server. Another database is its snapshot."""

    def __init__(
        self, scheduler: Scheduler, clock: Clock, name: str, constants: Mapping[str, float], *, synced: bool
    ) -> None:
        number = 2 * (ord(name) - ord("a"))
        self._data, self._snapshot = (OrderedDatabase(number + more, clock.wall, constants) for more in (0, 1))
        self._has_changed = False
        super().__init__(scheduler, clock, name, synced=synced)

    def wipe(self) -> None:
        self._data.forget()
        self._snapshot.forget()

    def _save(self) -> None:
        if self._has_changed:
            self._has_changed = False
            self._data.copy_to(self._snapshot)

    def _restore(self) -> None:
        self._snapshot.copy_to(self._data)

    def execute(self, request: NodeRequest) -> Any:
        self._has_changed = True
        packed = PackedRequests(NAME, (request,))
        answers, _ = self._data.execute(b"".join(map(self._command, packed.bodies)), len(packed.bodies))
        replies = NodeReplies(packed)
        for index, reply in enumerate(answers):
            replies.receive(index, reply)
        answer = replies.answer(self.name, self.node.run_id)
        if isinstance(answer, Exception):
            raise RuntimeError(f"{request} failed: {answer}")
        return answer[0]

    def _command(self, body: bytes | ScriptCall) -> bytes:
        if isinstance(body, bytes):
            return body
        return b"*%d\r\n%b%b%b" % (body.count + 3, body.script.by_text, body.rest, bulk(self.node.run_id))

    @property
    def marker(self) -> markers.NodeMarker | None:
        (data,), _ = self._data.execute(pack("GET", packing.key_prefix(NAME) + b"node"), 1)
        return None if data is None else markers.unpack(data)


class RedisNodes(StoreNodes):
    """Nodes that run the Lua. They never refuse writes, since they share the memory of one real server."""

    name = "store-redis"
    faults = tuple(kind for kind in StoreNodes.faults if kind != "refuse")

    @classmethod
    def require(cls) -> None:
        real_redis.require()

    def _server(self, clock: Clock, name: str, synced: bool) -> StoreServer:
        constants = of_scripts(self.environment.plan.constants)
        return RedisStoreServer(self.environment.scheduler, clock, name, constants, synced=synced)
