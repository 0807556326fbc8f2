"""The document engine on a simulated store. The seed decides which optional features the store has."""

import base64
import json
from collections.abc import Iterator
from random import Random
from typing import Any, ClassVar

from holdfast.continuity import Continuity
from holdfast.engines.document import anchors, observed_queues, timing
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.names import key_of
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.lab.checkers import Verdict
from holdfast.model import ClaimView, Snapshot

from ..clocks import Clock
from ..constants import Choices
from ..environment import Environment
from ..faults import Fault
from ..network import SLOW
from ..plan import Plan
from ..scheduler import Process
from . import documents_leftovers, documents_newcomer
from .base import Backend, Heal, broken
from .documents_link import DocumentLink, Wire
from .documents_server import DocumentServer, Features, Slowness

FEATURES = tuple(
    Features(clock, waits, watches)
    for waits, watches in ((False, False), (True, False), (False, True))
    for clock in ("time", "rough_time", "")
)

SKEW_S = 23.0
"""How far the clocks of a store's servers may differ, if it tells a rough time."""

MACHINES = ("{host}", "{inbox}", "clone")
"""The ids of machines in a run: each host has its own, each process runs on a new machine, or all are clones of one."""


CONSTANTS: Choices = {
    f"engines.document.{name}": values
    for name, values in {
        "anchors.READS_FOR": (1,),
        "blocking_inbox.SWEPT": (1,),
        "cells.CELLS_KEPT": (1,),
        "cells.CELL_KNOWN_S": (0.0, 100.0),
        "contents.RECENT": (1, 2),
        "documents.MOST_PAUSE_S": (0.05,),
        "documents.URGENT_ATTEMPTS": (1,),
        "engine.RENEWALS_AT_ONCE": (1, 2),
        "following.LEFT_KEPT": (0, 1),
        "link_operations.LOOK_S": (1.0,),
        "links.AT_ONCE": (1, 2),
        "observed_queues.HELD_S": (0.1,),
        "observed_queues.MOST_EARLY": (0, 1),
        "observed_queues.WAITING_S": (0.02, 0.1),
        "observed_queues.WATCHED_S": (0.2,),
        "parts.SPARE_BYTES": (999_700, 999_950),
        "queue_cache.QUEUES_KEPT": (3, 8),
        "stamps.MOST_STAMPS": (1, 2),
        "sweeper.MISSES": (1,),
        "sweeper.SWEEP_S": (0.0, 1.0),
        "timing.REFRESH_S": (0.5, 2.0),
        "token_floor.ATTEMPTS": (1,),
        "unused_queues.REST_S": (0.0, 0.05),
        "unused_queues.REST_WITHOUT_CLOCK_S": (100.0,),
        "unused_queues.RETRY_S": (0.5,),
        "unused_queues.UNUSED_KEPT": (1,),
        "write_sharing.STUCK_S": (0.0, 0.05),
    }.items()
}

SLOW_WRITE_S, SLOW_PATIENCE_S = 0.35, 0.6
"""How long a write takes in a slow store, and its clients' patience. A first attempt has half of that."""

SLOW_BASE_S = SLOW_PATIENCE_S / 8 / SLOW
"""A slow store's highest ``base_s``. The read after a timeout has a quarter of the patience for its two messages."""

LONGEST_POLL = 1.25
"""The longest pause between two polls, as a multiple of the planned one."""


def features_of(plan: Plan) -> Features:
    return Random(f"{plan.seed}:store").choice(FEATURES)


def machines_of(plan: Plan) -> str:
    return Random(f"{plan.seed}:machines").choice(MACHINES)


def slowness_of(plan: Plan) -> Slowness:
    """Return a slow store for half of the runs whose leases are long and few enough to be renewed in one."""
    random = Random(f"{plan.seed}:slow store")
    has_room = plan.may_have_slow_store and plan.least_ttl_s >= 10 and plan.hosts * plan.tasks <= 4
    if not has_room or random.random() < 0.5:
        return Slowness()
    return Slowness(SLOW_WRITE_S, cancels=random.random() < 0.5)


def notice_s(plan: Plan, features: Features) -> float:
    """Return how long a client may take to learn of a change, on top of the network's delays."""
    renewal_s = 0.4 * plan.ttl_s  # a waiter reads its queue whenever it renews its claim
    if features.watches:
        sees_s = 0.0
    else:
        # A waiter polls more rarely the further back it is, and also if the store has an inbox for it.
        polls = 5 if features.waits else plan.hosts * plan.tasks
        sees_s = min(renewal_s, LONGEST_POLL * polls * observed_queues.WAITING_S)
    if features.clock == "time":
        # The writer and the reader of a lease's end each leave a margin for drift since they read the store's clock.
        expiry_s = 3 * timing.DRIFT_SHARE * timing.REFRESH_S
    else:
        expiry_s = sees_s + 2 * timing.DRIFT_SHARE * plan.ttl_s
    # Each of the other clients may get its write in first.
    writes_s = 2 * plan.hosts * plan.tasks * slowness_of(plan).write_s
    return expiry_s + writes_s + (0.0 if features.waits else sees_s)


class Documents(Backend):
    """One document store. Clients send a call again if its reply is lost, as the drivers of databases do."""

    name = "documents"
    capabilities = DocumentEngine(MemoryStore()).capabilities
    one_connection = False
    faults: ClassVar[tuple[str, ...]] = ("halt", "bounce", "hang up", "step back")
    wild_faults: ClassVar[tuple[str, ...]] = ("server drift", "server leap", "wall")
    steps = (*Backend.steps, "document read", "document write", "document write", "document delete", "document time")
    constants = CONSTANTS

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        (clock,) = environment.server_clocks
        features = features_of(environment.plan)
        self.server = DocumentServer(environment.scheduler, clock, features, slowness_of(environment.plan))
        self.server.on_conflict = self._note_conflict
        self.notice_s = notice_s(environment.plan, features)
        self.step_back_s = environment.plan.ttl_s if features.clock == "time" else 0.0
        self.clock_reading_s = timing.REFRESH_S if features.clock else 0.0

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        if not slowness_of(plan).write_s:
            return plan
        return plan.but(patience_s=SLOW_PATIENCE_S, base_s=min(plan.base_s, SLOW_BASE_S))

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        world = self._environment
        routes = world.request_routes[host][0], world.reply_routes[host][0]
        skew_s = Random(f"{world.plan.seed}:{host}:skew").choice((0.0, SKEW_S))
        wire = Wire(world.scheduler, process, clock, random, self.server, routes, skew_s, world.host_steps[host])
        machine = machines_of(world.plan).format(host=host, inbox=inbox)
        engine = DocumentEngine(self.server.store)
        engine.continuity = Continuity(clock.now)  # the store's own would be shared by all hosts, whose clocks differ
        return engine, DocumentLink(wire, inbox, machine, engine.continuity.note_progress)

    def verdicts(self) -> list[Verdict]:
        newcomer = [documents_newcomer.check(self.server)] if self.server.features.clock else []
        return [documents_leftovers.check(self.server), *newcomer, self._check_patience()]

    def _check_patience(self) -> Verdict:
        """Check that a store which answers every request, however slowly, is never called unavailable."""
        verdict, events = Verdict("patience"), self._environment.events
        asks = {event["id"] for event in events if event["what"] == "ask" and event.get("timeout_s", 0) is None}
        verdict.checked = len(asks)
        for event in events:
            if event["what"] == "gave_up" and event["why"] == "Unavailable" and event["id"] in asks:
                verdict.add("unavailable", f"{event['who']} gave up on a store that answered", event)
        return verdict

    def broken(self, number: int, fault: Fault) -> Heal | None:
        if fault.kind == "bounce" and self.server.process is not None:
            self.server.stop()
            return self.server.start
        return broken(self._environment, self.server, fault)

    def queues(self) -> Iterator[Snapshot]:
        for address, turnstile in self._environment.turnstiles.items():
            fields = self._fields("queue", address)
            stored = fields.get("claims", ())
            claims = tuple(map(self._view, stored, self.server.remaining_s(stored), strict=False))
            yield Snapshot(turnstile.kind, turnstile.name, fields.get("capacity", 0), claims)

    def cell(self, name: str) -> bytes | None:
        value = self._fields("cell", name).get("value")
        return None if value is None else base64.b64decode(value)

    def _note_conflict(self, key: str) -> None:
        for address, turnstile in self._environment.turnstiles.items():
            # The renewal of a partition waits for that of its member. Whose write has lost is not known here.
            ahead = anchors.group_of(turnstile) if turnstile.kind == anchors.PARTITION else turnstile
            if key in (key_of("queue", "", address), key_of("queue", "", ahead.address)):
                self._environment.breaches.contended(address)

    def _fields(self, kind: str, name: str) -> Any:
        document = self.server.store.read(key_of(kind, "", name), 0.0)
        return {} if document is None else json.loads(document.text)

    def _view(self, claim: dict[str, Any], remaining_s: float) -> ClaimView:
        return ClaimView(
            claim["id"],
            claim["token"],
            claim["weight"],
            claim.get("admitted", False),
            claim["owner"],
            base64.b64decode(claim.get("payload", "")),
            self.server.clock.wall() - claim["since"],
            remaining_s,
        )
