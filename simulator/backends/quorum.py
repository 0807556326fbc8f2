"""The quorum engine as it ships. Each node runs its scripts in a database of the real Redis server, at its own time."""

from functools import partial
from random import Random
from typing import Any, ClassVar, cast

from holdfast._transport.operations import run
from holdfast._transport.redis.nodes.connections import RequestPacker
from holdfast._transport.redis.protocol import CHANNELS, ErrorReply, ScriptCall, pack
from holdfast.contract import Request
from holdfast.engines.quorum import protocol
from holdfast.engines.quorum.engine import QuorumEngine, QuorumOperation
from holdfast.engines.quorum.nodes import NOT_ASKED, QuorumNodes
from holdfast.engines.quorum.rounds import SITTING_OUT, QuorumRound, majority
from holdfast.errors import Unavailable
from holdfast.lab.checkers import Verdict
from holdfast.model import Snapshot

from ..clocks import Clock
from ..constants import Choices, of_scripts
from ..environment import Environment
from ..faults import SERVER, Fault
from ..plan import Plan
from ..scheduler import Process
from . import real_redis
from .base import Backend, Heal, broken
from .quorum_grants import FailedAttempts
from .quorum_link import QuorumLink, SimulatedTasks
from .quorum_rounds import ROUNDS
from .quorum_server import NodeWire, QuorumServer
from .real_redis import Database


class Quorum(Backend):
    """Three or five independent Redis servers. The fault ``wipe`` restarts one of a minority with an empty disk."""

    name = "quorum"
    capabilities = QuorumEngine.capabilities
    one_connection = True
    nodes = (3, 3, 3, 5)
    most_rounds = 2
    # Waiting clients poll four times a second. Longer leases would only add more polls, and slow down the simulation.
    ttls_s = (0.3, 0.5, 1.0)
    faults = ("halt", "bounce", "wipe", "step back", "hang up")
    wild_faults = ("server drift", "server leap")
    steps = (*Backend.steps, *ROUNDS)
    constants: ClassVar[Choices] = {
        "engines.quorum.cell_copies.SETTLE_S": (0.001, 0.5),
        "engines.quorum.cell_openings.AT_ONCE_S": (0.0,),
        "engines.quorum.engine.MOST_TOKENS": (0, 1),
        "engines.quorum.engine.RENEW_BATCH": (1, 2),
        "engines.quorum.engine.SHARDS": (1,),
        "engines.quorum.nodes.FIRST_GRACE_S": (0.0, 0.1),
        "engines.quorum.nodes.GRACE_S": (0.05,),
        "engines.quorum.nodes.READMIT_EVERY_S": (0.05,),
        "engines.quorum.protocol.POLL_S": (0.1,),
        "engines.quorum.protocol.SPLIT_S": (0.01, 0.1),
        "engines.quorum.readmission.READMIT_S": (0.02,),
        "engines.quorum.signals.MOST_COUNTED": (0, 1),
        "_transport.redis.nodes.connections.SILENT_S": (0.5,),
        "lua.TURN_MS": (1, 100),
    }

    @classmethod
    def require(cls) -> None:
        real_redis.require()

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Set the clocks of all nodes back together in half of the runs, as one bad time server does."""
        if plan.seed % 2:
            return plan
        steps = [fault for fault in plan.faults if fault.kind == "step back"]
        everywhere = {fault._replace(on=SERVER - node) for fault in steps for node in range(plan.nodes)}
        return plan.but(faults=tuple(sorted({*plan.faults, *everywhere})))

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        # Waiters poll, the less often the more are ahead of them, and at each renewal of their claims.
        plan = environment.plan
        self.notice_s = min(1.5 * protocol.POLL_S * plan.hosts * plan.tasks, 0.4 * plan.ttl_s)
        clocks, constants = environment.server_clocks, of_scripts(environment.plan.constants)
        self._servers = [QuorumServer(environment, number, clock, constants) for number, clock in enumerate(clocks)]
        # No connection is opened to these addresses.
        self._url = "redis+quorum://" + ",".join(f"127.0.0.1:{1 + number}" for number in range(len(clocks)))
        self._empty_after = -1  # the number of requests after which all queues were seen empty
        self._attempts = FailedAttempts(environment)
        self._reader = QuorumEngine(self._url)
        self._scratch = [Database(len(clocks) + number, clock.wall, constants) for number, clock in enumerate(clocks)]
        for scratch in self._scratch:
            scratch.is_measured = False

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        environment, engine = self._environment, QuorumEngine(self._url)
        routes = zip(self._servers, environment.request_routes[host], environment.reply_routes[host], strict=True)
        tasks = SimulatedTasks(environment.scheduler, process, clock, in_turn=host % 2 == 0)
        wires = [NodeWire(*one) for one in routes]
        steps, timed_out = environment.host_steps[host], partial(environment.breaches.timed_out, f"h{host}")
        return engine, QuorumLink(engine, tasks, random, wires, inbox, steps, self._attempts, timed_out)

    def broken(self, number: int, fault: Fault) -> Heal | None:
        server, self._empty_after = self._servers[number], -1
        match fault.kind:
            case "wipe" if not self._can_spare(server):
                return None
            case "bounce" | "wipe" if server.process is not None:
                server.stop()
                if fault.kind == "wipe":
                    self._note_lost_tombstones(server)
                    server.database.forget()
                return server.start
            case _:
                return broken(self._environment, server, fault)

    def _note_lost_tombstones(self, wiped: QuorumServer) -> None:
        """Record the claims whose tombstone ``wiped`` is about to lose, if a majority of the nodes then has none."""
        others = [_tombstoned(server) for server in self._servers if server is not wiped]
        size = len(self._servers)
        lost = [claim for claim in _tombstoned(wiped) if size - sum(claim in kept for kept in others) >= majority(size)]
        if lost:
            self._environment.note("tombstones_lost", claims=sorted(lost))

    def _can_spare(self, server: QuorumServer) -> bool:
        """Return whether a majority vouches for the cells without ``server``. One that missed the founding cannot."""
        ask = pack("HGET", f"{CHANNELS}quorum:node", "whole")
        whole = [one for one in self._servers if one.database.execute(ask, 1)[0][0] == b"1"]
        return server not in whole or 2 * (len(whole) - 1) > len(self._servers)

    def verdicts(self) -> list[Verdict]:
        return [self._attempts.verdict]

    def queues(self) -> list[Snapshot]:
        """Look at the nodes themselves, since a look on a quorum admits nobody and removes nothing.

        It has one effect. A node notices that its clock was set back only when a script reads a claim, and counts the
        lease from then. On a copy, each look would be that first one, and no dead client's claim would ever expire.
        """
        turnstiles = self._environment.turnstiles.values()
        empty = [Snapshot(turnstile.kind, turnstile.name, 0, ()) for turnstile in turnstiles]
        executed = sum(server.executed for server in self._servers)
        if executed == self._empty_after:
            return empty
        databases = [server.database for server in self._servers]
        queues = [self._ask(databases, self._reader.look(turnstile)) for turnstile in turnstiles]
        if not any(queue and queue.claims for queue in queues):
            self._empty_after = executed
        return [queue or nothing for queue, nothing in zip(queues, empty, strict=True)]

    def cell(self, name: str) -> bytes | None:
        for server, scratch in zip(self._servers, self._scratch, strict=True):
            server.database.copy_to(scratch)
        snapshot = self._ask(self._scratch, self._reader.read(name, ()))
        return None if snapshot is None else snapshot.value

    def _ask[T](self, databases: list[Database], request: Request[T]) -> T | None:
        """Run a request of a check, outside the network. Return None if too few nodes have a vote, as at the start."""

        def exchange(round: QuorumRound) -> list[Any]:
            replies: list[Any] = [NOT_ASKED] * len(databases)
            for node, body in round.bodies.items():
                replies[node] = _execute(databases[node], body, self._servers[node].identity.run_id)
            return replies

        operation = cast(QuorumOperation, request.body)
        try:
            return request.parse(run(operation.start(QuorumNodes(self._reader.targets, float)), exchange))
        except Unavailable:
            return None


def _tombstoned(server: QuorumServer) -> set[str]:
    """Return the ids of the claims that have a tombstone on this node."""
    return {key.rpartition(":x:")[2] for key in server.database.keys_matching(f"{CHANNELS}quorum:*:*:x:*")}


def _execute(database: Database, body: ScriptCall, run_id: bytes) -> Any:
    """Call a script. A node that has restarted with its data answers, although no client has readmitted it yet."""
    (reply,), _ = database.execute(RequestPacker([b"1", run_id]).pack(body, with_text=True), 1)
    if isinstance(reply, ErrorReply):
        raise RuntimeError(reply.text)
    if reply == SITTING_OUT:
        (before,), _ = database.execute(pack("HGET", f"{CHANNELS}quorum:node", "run"), 1)
        if before is not None:
            return _execute(database, body, before)
    return reply
