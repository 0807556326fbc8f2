"""A steady load on a store whose nodes have a capacity and a queue, while one trigger comes and goes.

``python -m simulator.recovery.store 1 200`` runs these seeds.

It applies "it comes back" to caches and strict stores. The busiest node runs at 50 to 70 %. The trigger is a spike, a
stall, slow replies, or a hung or dead node. The time counts from when the trigger's own queue would be gone. Slow
replies must fail no call, and requests must settle at no more than 1.3 times their calm number.
"""

import gc
import itertools
import math
import sys
from random import Random
from typing import Any, NamedTuple

from holdfast.errors import HoldfastError
from holdfast.lab.checkers import Verdict
from holdfast.store.client.operations import StoreOperations
from holdfast.store.data.map import Server, StoreMap
from holdfast.store.data.marker import SERVING
from holdfast.store.data.requests import JoinStore, Operation

from ..backends.store_client import MapCell, StoreClient
from ..backends.store_nodes import new_incarnation
from ..backends.store_server import StoreServer
from ..checks import comes_back
from ..checks.comes_back import SERVED, Call, Disturbance
from ..clocks import Clock
from ..environment import Environment
from ..plan import Plan
from ..scheduler import Process, Scheduler, Task
from ..simulation import quiet

TRIGGERS = ("spike", "stall", "slow replies", "hung node", "dead node")

CALLS_PER_S = 150
SPIKE = 3
"""The factor by which a spike multiplies the calls."""

MEASURED_AT = 2.0
"""Until then nodes have no limit. The requests so far decide their capacity."""

TRIGGER_AT = 4.0
SETTLED_AT = TRIGGER_AT + 5.0
MOST_REQUESTS = 1.3
"""How many times the calm number of requests slow nodes may get from `SETTLED_AT` on."""

WATCHED_S = 1.0


class Scene(NamedTuple):
    """What a seed has drawn."""

    seed: int
    trigger: str
    for_s: float
    is_cache: bool
    nodes: int
    clients: int
    keys: int
    load: float
    """The share of its capacity that the busiest node uses while all is calm."""
    within_s: float


def draw(seed: int) -> Scene:
    """Return a scene. Any ten seeds in a row have each trigger on a cache and on a strict store."""
    random = Random(f"{seed}:store recovery")
    trigger = TRIGGERS[seed % len(TRIGGERS)]
    return Scene(
        seed=seed,
        trigger=trigger,
        for_s=8.0 if trigger == "slow replies" else random.uniform(0.5, 1.5),
        is_cache=seed % 2 == 0,
        nodes=random.choice((3, 5)),
        clients=random.choice((2, 3)),
        keys=random.choice((1, 200, 200)),
        load=random.choice((0.5, 0.6, 0.7)),
        within_s=random.choice((1.0, 2.0, 2.0)),
    )


class _QueueingServer(StoreServer):
    """A node that serves one message at a time, even if its sender has stopped waiting."""

    def __init__(self, scheduler: Scheduler, clock: Clock, name: str) -> None:
        super().__init__(scheduler, clock, name, synced=True)
        self.service_s = 0.0
        self.delay_s = 0.0  # takes no capacity
        self.free_at = 0.0
        self.arrivals: list[float] = []

    def serve(self, call: Any) -> None:
        now = self._scheduler.now
        self.arrivals.append(now)
        self.free_at = max(self.free_at, now) + self.service_s
        self._scheduler.at(self.free_at + self.delay_s, self.process, super().serve, call)


def _plan_of(scene: Scene) -> Plan:
    return Plan(
        "recovery", scene.seed, hosts=scene.clients, rounds=0, ttl_s=3.0, least_ttl_s=3.0, work_s=0.0, think_s=0.0,
        idle_until=0.0, patience_s=scene.within_s, base_s=0.0001, has_slow_messages=False, nodes=scene.nodes, keys=1,
        tasks=1, tame=True, rates=(1.0,) * (scene.clients + scene.nodes), faults=(), constants=(),
    )  # fmt: skip


class _Run:
    def __init__(self, scene: Scene) -> None:
        self.calls: list[Call] = []
        self._scene = scene
        self._environment = environment = Environment(_plan_of(scene), one_connection=True)
        self._scheduler = environment.scheduler
        self._process = Process()
        clocks = zip("abcde", environment.server_clocks, strict=False)
        self._servers = {name: _QueueingServer(self._scheduler, clock, name) for name, clock in clocks}
        known = {name: Server(f"redis://{name}") for name in self._servers}
        replicas, quorum = (2, 1) if scene.is_cache else (3, 2)
        self._map = StoreMap("s", "sim", known, replicas, quorum, quorum, 16)
        for name, server in self._servers.items():
            server.execute(JoinStore(self._map.origin, SERVING, new_incarnation(name)))
        self._calls_per_s = CALLS_PER_S
        self._disturbance = Disturbance(TRIGGER_AT, TRIGGER_AT + scene.for_s + self._draining_s())
        self._ends_at = self._disturbance.back_at(scene.within_s) + WATCHED_S

    def _draining_s(self) -> float:
        """Return how long the trigger's queue would last if no client sent any additional request."""
        scene = self._scene
        queued_per_s = {"spike": SPIKE * scene.load - 1, "stall": scene.load, "hung node": scene.load}
        return queued_per_s.get(scene.trigger, 0.0) * scene.for_s / (1 - scene.load)

    def run(self) -> list[Verdict]:
        scene = self._scene
        for host in range(scene.clients):
            Task(self._scheduler, self._process, self._arrive(host))
        Task(self._scheduler, self._process, self._disturb())
        try:
            self._scheduler.run(self._ends_at + 2 * scene.within_s)
        finally:
            self._scheduler.kill(self._process)
        verdicts = [comes_back.check(self.calls, self._disturbance, scene.within_s)]
        if scene.trigger == "slow replies":
            verdicts.append(self._check_slow_replies())
        return verdicts

    def _check_slow_replies(self) -> Verdict:
        verdict = Verdict("a slow answer is an answer")
        verdict.checked = len(self.calls)
        if failed := [call for call in self.calls if call.outcome != SERVED]:
            verdict.add("not served", f"{len(failed)} calls failed, the first of {failed[0].began_at:.3f} s")
        calm = self._requests_per_call(0.0, MEASURED_AT)
        slow = self._requests_per_call(SETTLED_AT, TRIGGER_AT + self._scene.for_s)
        if slow > MOST_REQUESTS * calm:
            verdict.add("more requests", f"slow nodes get {slow / calm:.2f} times the requests")
        return verdict

    def _requests_per_call(self, since: float, until: float) -> float:
        requests = sum(since <= at < until for server in self._servers.values() for at in server.arrivals)
        return requests / sum(since <= call.began_at < until for call in self.calls)

    async def _disturb(self) -> None:
        scene = self._scene
        servers = self._servers.values()
        await self._scheduler.rest(MEASURED_AT)
        busiest = max(servers, key=lambda server: len(server.arrivals))
        for server in servers:
            server.service_s = scene.load * MEASURED_AT / len(busiest.arrivals)
        await self._scheduler.rest(TRIGGER_AT - MEASURED_AT)
        match scene.trigger:
            case "spike":
                self._calls_per_s *= SPIKE
            case "stall" | "hung node":
                for server in servers if scene.trigger == "stall" else [busiest]:
                    server.free_at = TRIGGER_AT + scene.for_s
            case "slow replies":
                for server in servers:
                    server.delay_s = scene.within_s / 5  # a call may need several round trips
            case _:
                busiest.stop(wipe=False)
        await self._scheduler.rest(scene.for_s)
        self._calls_per_s = CALLS_PER_S
        busiest.start()
        for server in servers:
            server.delay_s = 0.0

    async def _arrive(self, host: int) -> None:
        """Begin one client's calls, at a rate that does not depend on how they end."""
        scene = self._scene
        random = Random(f"{scene.seed}:{host}")
        client = StoreClient(
            self._environment, self._servers, MapCell(self._map), self._map.servers, host=host,
            clock=self._environment.host_clocks[host], random=random, process=self._process, inbox=f"client {host}",
        )  # fmt: skip
        Task(self._scheduler, self._process, client.maintainer.run())
        store = StoreOperations(client.registers, client.health, spread=False)
        for number in itertools.count():
            await self._scheduler.rest(random.uniform(0.5, 1.5) * scene.clients / self._calls_per_s)
            if self._scheduler.now > self._ends_at:
                return
            until = client.now() + scene.within_s
            keys = [f"read {random.randrange(scene.keys)}" for _ in range(3)]
            operation: Operation[Any]
            match number % 10:
                case 0:
                    operation = store.set(until, f"written {random.randrange(200)}", b"value", None)
                case 5:
                    operation = store.get_many(until, keys)
                case _:
                    operation = store.get(until, keys[0], None)
            Task(self._scheduler, self._process, self._call(client, operation))

    async def _call(self, client: StoreClient, operation: Operation[Any]) -> None:
        index = len(self.calls)
        call = Call(client.inbox, self._scheduler.now, math.inf, "never ended")
        self.calls.append(call)
        outcome = SERVED
        try:
            await client.run(operation, self._scene.within_s)
        except HoldfastError as error:
            outcome = type(error).__name__
        self.calls[index] = call._replace(ended_at=self._scheduler.now, outcome=outcome)


def failures(scene: Scene) -> list[str]:
    """Carry out a scene, and return a line for each verdict that has not passed."""
    with quiet():
        failed = [verdict for verdict in _Run(scene).run() if not verdict.ok]
        gc.collect(0)  # nothing was collected during the run
    return [f"{verdict}: {verdict.violations[0].text}" if verdict.counts else str(verdict) for verdict in failed]


def main(first: int, last: int) -> int:
    failed = 0
    for scene in map(draw, range(first, last + 1)):
        if lines := failures(scene):
            failed += 1
            print(scene, *lines, sep="\n  ")
    print(f"{failed} of {last + 1 - first} seeds failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
