"""The document engine on a simulated store. The seed decides which optional features the store has."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from random import Random
from typing import Any, ClassVar

from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.names import key_of
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.model import ClaimView, Snapshot

from ..clocks import Clock
from ..environment import Environment
from ..plan import Fault
from ..scheduler import Process
from .base import Backend, Heal, broken
from .documents_link import DocumentLink, Wire
from .documents_server import DocumentServer, Features

FEATURES = tuple(
    Features(tells_time, waits, watches)
    for waits, watches in ((False, False), (True, False), (False, True))
    for tells_time in (True, False)
)


class Documents(Backend):
    """One document store. Clients send a call again if its reply is lost, as the drivers of databases do."""

    name = "documents"
    capabilities = DocumentEngine(MemoryStore()).capabilities
    one_connection = False
    faults: ClassVar[tuple[str, ...]] = ("halt", "bounce", "hang up", "step back")
    wild_faults: ClassVar[tuple[str, ...]] = ("server drift", "server leap", "wall")

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        (clock,) = environment.server_clocks
        features = Random(f"{environment.plan.seed}:store").choice(FEATURES)
        self.server = DocumentServer(environment.scheduler, clock, features)

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        world = self._environment
        routes = world.request_routes[host][0], world.reply_routes[host][0]
        wire = Wire(world.scheduler, process, clock, random, self.server, routes)
        return DocumentEngine(self.server.store), DocumentLink(wire, inbox, f"machine {host}")

    def broken(self, number: int, fault: Fault) -> Heal | None:
        if fault.kind == "bounce" and self.server.process is not None:
            self.server.stop()
            return self.server.start
        return broken(self._environment, self.server, fault)

    def queues(self) -> Iterator[Snapshot]:
        for address, turnstile in self._environment.turnstiles.items():
            fields = self._fields("queue", address)
            claims = tuple(self._view(claim) for claim in fields.get("claims", ()))
            yield Snapshot(turnstile.kind, turnstile.name, fields.get("capacity", 0), claims)

    def cell(self, name: str) -> bytes | None:
        value = self._fields("cell", name).get("value")
        return None if value is None else base64.b64decode(value)

    def _fields(self, kind: str, name: str) -> Any:
        document = self.server.store.read(key_of(kind, "", name), 0.0)
        return {} if document is None else json.loads(document.text)

    def _view(self, claim: dict[str, Any]) -> ClaimView:
        return ClaimView(
            claim["id"],
            claim["token"],
            claim["weight"],
            claim.get("admitted", False),
            claim["owner"],
            base64.b64decode(claim.get("payload", "")),
            self.server.clock.wall() - claim["since"],
            self.server.remaining_s(claim),
        )
