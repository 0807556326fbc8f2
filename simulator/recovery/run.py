"""Carries out a scene, and judges it."""

import contextlib
import gc
import itertools
import math
from dataclasses import dataclass, field
from typing import NamedTuple

from holdfast.core.patience import PATIENCE_S
from holdfast.errors import HoldfastError
from holdfast.lab.checkers import Verdict
from holdfast.model import Turnstile

from ..checks import busy_is_true, comes_back
from ..checks.busy_is_true import Refusal, Stay
from ..checks.comes_back import Call, Disturbance
from ..environment import Environment
from ..faults import SERVER, Fault
from ..host import Host
from ..plan import Plan
from ..scheduler import Process, Task
from ..simulation import quiet
from .callers import BUSY, Caller, lock_of
from .scene import JITTER, Scene, Stream
from .server import SHARDS, Server

BEGINS_AT = 0.2
"""When the streams begin. The names of a stuck stream are taken by then."""

WATCHED_S = 1.5
"""For how long calls go on arriving after all must be served again."""

LAST_CALL_S = 30.0
"""How long the last calls get to end."""

PAUSE_TTLS = 1.03
"""The pause after a loss lasts a TTL, and a margin for the drift of clocks."""

SLOW_MESSAGE_S = 0.3
"""The least delay of a message on a slow network."""


class Result(NamedTuple):
    """The calls of a run, and what the checks found."""

    scene: Scene
    calls: list[Call]
    verdicts: list[Verdict]

    @property
    def failures(self) -> list[str]:
        """A line for each verdict that has not passed, with its first violation."""
        failed = [verdict for verdict in self.verdicts if not verdict.ok]
        return [f"{verdict}: {verdict.violations[0].text}" if verdict.counts else str(verdict) for verdict in failed]


@dataclass(slots=True)
class _Load:
    """A stream while it runs."""

    stream: Stream
    calls: list[Call] = field(default_factory=list[Call])
    addresses: set[str] = field(default_factory=set[str])
    leases: list[Stay] = field(default_factory=list[Stay])
    """The leases on its names that were running when the trigger ended."""


def run(scene: Scene) -> Result:
    """Carry out a scene. The same scene always has the same result."""
    with quiet():
        result = _Run(scene).run()
        gc.collect(0)  # nothing was collected during the run, so all its cycles are in the youngest generation
    return result


def plan_of(scene: Scene) -> Plan:
    """Return a plan without faults, with a host for each client and two for the stuck and the slow holder."""
    hosts = max(len(stream.shares) for stream in scene.streams) + 2
    return Plan(
        "recovery", scene.seed, hosts=hosts, rounds=0, ttl_s=scene.ttl_s, least_ttl_s=scene.ttl_s, work_s=0.0,
        think_s=0.0, idle_until=0.0, patience_s=PATIENCE_S, base_s=scene.round_trip_s / 2,
        has_slow_messages=False, nodes=1, keys=1, tasks=1, tame=True, rates=(1.0,) * (hosts + 1), faults=(),
        constants=(),
    )  # fmt: skip


class _Run:
    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._environment = environment = Environment(plan_of(scene), one_connection=False)
        self._scheduler = environment.scheduler
        self._server = Server(environment)
        self._hosts = [Host(environment, self._server, *numbered) for numbered in enumerate(environment.host_clocks)]
        *_, self._stuck_holder, self._slow_holder = self._hosts
        self._loads = [_Load(stream) for stream in scene.streams]
        self._served_loads = [load for load in self._loads if not load.stream.is_stuck]
        self._refusals: list[Refusal] = []
        self._trigger_ends_at = scene.trigger.at + scene.trigger.for_s
        self._is_arriving = True

    def run(self) -> Result:
        self._set_delay(self._scene.round_trip_s / 2)
        for host in self._hosts:
            host.plan = host.plan.but(patience_s=self._scene.patience_s)  # only a client can take None, its default
            host.start()
            host.session.outages.fail_fast_s = self._scene.fail_fast_s
        for load in self._loads:
            self._start(load)
        Task(self._scheduler, Process(), self._disturb())
        try:
            while self._scheduler.now < self._back_at() + WATCHED_S:
                self._advance(0.25)
            self._is_arriving = False
            self._advance(LAST_CALL_S)
            return Result(self._scene, [call for load in self._loads for call in load.calls], self._verdicts())
        finally:
            for host in self._hosts:
                host.kill()

    def _advance(self, by_s: float) -> None:
        until = self._scheduler.now + by_s
        self._scheduler.at(until, None, lambda _: None)  # time passes only while something is planned
        self._scheduler.run(until)

    # -- judging

    def _disturbance(self, load: _Load) -> Disturbance:
        leases_end_at = max((lease.until for lease in load.leases), default=0.0)
        # A lease that is still renewed a TTL later has leaked, and is no excuse.
        leases_end_at = min(leases_end_at, self._trigger_ends_at + self._scene.ttl_s)
        pause_ends_at = max((until for _, until in self._pauses()), default=0.0)
        return Disturbance(self._scene.trigger.at, max(self._trigger_ends_at, leases_end_at, pause_ends_at))

    def _pauses(self) -> list[tuple[float, float]]:
        """Return from when to when each client that has noticed a loss may hold free locks back."""
        notices = [event["at"] for event in self._environment.events if event["what"] == "noticed"]
        return [(at, at + PAUSE_TTLS * self._scene.ttl_s) for at in notices]

    def _back_at(self) -> float:
        return max(self._disturbance(load).back_at(load.stream.timeout_s) for load in self._served_loads)

    def _verdicts(self) -> list[Verdict]:
        verdicts = [
            comes_back.check(load.calls, self._disturbance(load), load.stream.timeout_s) for load in self._served_loads
        ]
        return [*verdicts, busy_is_true.check(self._refusals, self._server.stays, self._pauses())]

    # -- the steady load

    def _start(self, load: _Load) -> None:
        stream = load.stream
        hosts = [self._hosts[index] for index, share in enumerate(stream.shares) for _ in range(share)]
        if stream.is_stuck:
            for number in range(stream.names):
                self._stuck_holder.runtime.spawn(
                    self._hold(self._stuck_holder, stream.turnstile(number), math.inf), "holder"
                )
        if stream.per_s is None:
            for host in hosts:
                host.runtime.spawn(self._keep_calling(host, load), "worker")
        else:
            Task(self._scheduler, Process(), self._arrive(hosts, load, 1 / stream.per_s))

    async def _arrive(self, hosts: list[Host], load: _Load, gap_s: float) -> None:
        await self._scheduler.rest(BEGINS_AT)
        for number, host in enumerate(itertools.cycle(hosts)):
            if not self._is_arriving:
                return
            host.runtime.spawn(self._call(host, load, number), "caller")
            await self._scheduler.rest(gap_s)

    async def _keep_calling(self, host: Host, load: _Load) -> None:
        await self._scheduler.rest(BEGINS_AT * host.random.random())
        while self._is_arriving:
            await self._call(host, load, len(load.calls))
            await self._scheduler.rest(self._scene.round_trip_s)  # so that time passes even if calls fail at once

    async def _call(self, host: Host, load: _Load, number: int) -> None:
        stream = load.stream
        turnstile = stream.turnstile(number)
        load.addresses.add(turnstile.address)
        call = Call(f"{host.name}/{stream.label}", self._scheduler.now, math.inf, "no answer")
        index = len(load.calls)
        load.calls.append(call)
        outcome = await Caller(host, stream, number).call()
        call = load.calls[index] = call._replace(ended_at=self._scheduler.now, outcome=outcome)
        claim_id = self._server.last_claims.pop(self._scheduler.task, None)
        if outcome in BUSY:
            self._refusals.append(Refusal(call, turnstile, stream.weight(number), claim_id))

    # -- the trigger

    async def _disturb(self) -> None:
        trigger = self._scene.trigger
        await self._scheduler.rest(trigger.at)
        match trigger.kind:
            case "stall":
                await self._break_server("halt")
            case "outage":
                await self._break_server("bounce")
            case "loss":
                await self._break_server("forget")
            case "hung shard":
                self._server.frail_shard = self._scene.seed % SHARDS
                self._server.shard_hangs_until = self._trigger_ends_at
                await self._scheduler.rest(trigger.for_s)
            case "slow network":
                self._set_delay(SLOW_MESSAGE_S)
                await self._scheduler.rest(trigger.for_s - JITTER * SLOW_MESSAGE_S)
                self._set_delay(self._scene.round_trip_s / 2)
                await self._scheduler.rest(JITTER * SLOW_MESSAGE_S)  # the last slow message is still under way
            case "slow holder":
                await self._take_names(until=self._trigger_ends_at)
            case "killed holder":
                await self._take_names(until=math.inf)
                self._slow_holder.kill()
            case "spike":
                await self._spike()
        for load in self._loads:
            load.leases = self._server.admitted(load.addresses)

    def _set_delay(self, least_s: float) -> None:
        for (route,) in (*self._environment.request_routes, *self._environment.reply_routes):
            route.base_s = least_s
            route.slowest = JITTER

    async def _break_server(self, kind: str) -> None:
        heal = self._server.broken(0, Fault(self._scheduler.now, kind, SERVER))
        assert heal is not None
        await self._scheduler.rest(self._scene.trigger.for_s)
        heal()

    async def _take_names(self, until: float) -> None:
        """Have one client hold all of each name that the first stream uses next, and wait for the trigger's end."""
        load = self._loads[0]
        stream = load.stream
        upcoming = range(len(load.calls), len(load.calls) + 2 * stream.names * stream.duplicates)
        for turnstile in {stream.name(number): stream.turnstile(number) for number in upcoming}.values():
            load.addresses.add(turnstile.address)
            self._slow_holder.runtime.spawn(self._hold(self._slow_holder, turnstile, until), "holder")
        await self._scheduler.rest(self._scene.trigger.for_s)

    async def _hold(self, host: Host, turnstile: Turnstile, until: float) -> None:
        # The holder must not get its lock only after the trigger, when its lease would excuse nothing.
        lock = lock_of(host, turnstile, turnstile.capacity, timeout_s=self._scene.trigger.for_s - BEGINS_AT)
        with contextlib.suppress(HoldfastError):
            lease = await lock.acquire()
            await self._scheduler.rest(max(0.0, until - self._scheduler.now))
            await lease.release()

    async def _spike(self) -> None:
        """Give the largest client further calls of the first stream: half at the trigger's start, half at its end."""
        load = self._loads[0]
        host = self._hosts[0]
        trigger = self._scene.trigger
        number = len(load.calls)
        for pause_s in (trigger.for_s, 0.0):
            for extra in range(trigger.spike_calls // 2):
                host.runtime.spawn(self._call(host, load, number + extra % load.stream.names), "caller")
            await self._scheduler.rest(pause_s)
