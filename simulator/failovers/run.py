"""Carries out a scene, and judges it."""

import gc
import math
from random import Random
from typing import Any, NamedTuple

from holdfast.lab.checkers import Verdict, admission
from holdfast.lab.history import Event

from .. import constants
from ..clocks import EPOCH_S, Clock
from ..scheduler import Process, Scheduler, Task
from ..simulation import quiet
from .checks import PROOF_S, check_lost_writes, check_service
from .clients import TTL_S, Client, connecting_through
from .deployment import HOLDER, Deployment
from .drawing import SETTLED_S, Failover, Scene

ROLL_CALLS_S = (0.0, 6.0)
"""When the clients take a lock before the faults. One of those calls finds the roll of replicas due for renewal."""

HELD_KEYS = 3

WATCHED_S = 2 * TTL_S
"""For how long after a promotion the clients try to get the locks, and the faults last."""


class Result(NamedTuple):
    """The events of a run, and what the checks found."""

    events: list[Event]
    verdicts: list[Verdict]

    @property
    def failures(self) -> list[str]:
        """A line for each verdict that has not passed, with its first violation."""
        return [f"{verdict.name}: {verdict.violations[0].text}" for verdict in self.verdicts if not verdict.ok]


def run(scene: Scene) -> Result:
    """Carry out a scene. The same scene always has the same result."""
    with quiet():
        events = _Run(scene).run()
        gc.collect(0)  # nothing was collected during the run
    return Result(events, [admission.check(events), check_lost_writes(events), check_service(events)])


class _Run:
    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._scheduler = Scheduler()
        self._clock = Clock(self._scheduler, 1.0, 1000.0, EPOCH_S)
        self._random = Random(f"{scene.seed}:clients")
        self._events: list[Event] = []
        self._clients: list[Client] = []
        self._deployment = Deployment(scene, self._scheduler, self._clock.wall, self._note)

    def _note(self, what: str, **fields: Any) -> None:
        self._events.append({"at": self._scheduler.now, "what": what, **fields})

    def run(self) -> list[Event]:
        clocks: Any = [(f"_util.clock.{name}", self._clock.now) for name in ("monotonic", "now")]
        with constants.applied(clocks), connecting_through(self._deployment.network):
            Task(self._scheduler, Process(), self._direct())
            try:
                self._scheduler.run(math.inf)
            finally:
                for client in self._clients:
                    self._scheduler.kill(client.process)
        return self._events

    def _connect(self, name: str, *, is_strict: bool = True) -> Client:
        url = self._deployment.url + ("?wait_replicas=strict" if is_strict else "")
        self._clients.append(Client(name, url, self._scheduler, self._clock, self._random, self._note))
        return self._clients[-1]

    async def _direct(self) -> None:
        holder = self._connect(HOLDER, is_strict=self._scene.is_holder_strict)
        rival = self._connect("rival")
        for number, failover in enumerate(self._scene.failovers, 1):
            if not await self._fail_over(number, failover, holder, rival):
                break
            self._deployment.mend()
        self._scheduler.stopped = True

    async def _fail_over(self, number: int, failover: Failover, holder: Client, rival: Client) -> bool:
        """Carry out one failover, with the clients' work around it. Return whether a replica was promoted."""
        await self._scheduler.rest(failover.calm_s)
        is_holder_away = number == 1 and self._scene.is_holder_late
        early = {"rival": rival} if is_holder_away else {"holder": holder, "rival": rival}
        for after_s in ROLL_CALLS_S:
            for name, client in early.items():
                id = f"{number}/{name}/calm{after_s:g}"
                client.start_job(id, id, after_s=after_s + self._random.uniform(0, 0.3), timeout_s=1.0)
        await self._scheduler.rest(ROLL_CALLS_S[-1] + 0.5)

        # The first lock is taken while all is well, so only its renewals can be lost. The last may meet the failover.
        keys = [f"{number}/key{index}" for index in range(HELD_KEYS)]
        spans_s = (0.0, 0.0), (0.5, 0.5 + failover.troubled_s), (0.5, 2.5 + failover.troubled_s)
        for key, span_s in list(zip(keys, spans_s, strict=True))[is_holder_away:]:
            work_s = self._random.choice((0.0, 2 * TTL_S, 2 * TTL_S))
            holder.start_job(f"{key}/holder", key, after_s=self._random.uniform(*span_s), work_s=work_s, timeout_s=2.0)
        await self._scheduler.rest(0.5)
        await self._deployment.disturb(failover)
        leader = await self._deployment.promote(failover)
        if leader is None:
            return False

        newcomer = self._connect("newcomer")
        for key in keys:
            self._random.choice((rival, newcomer)).start_job(f"{key}/next", key, timeout_s=WATCHED_S)
        is_settled = number == 1 or failover.calm_s >= SETTLED_S
        for name, client in (("rival", rival), ("newcomer", newcomer)):
            id = f"{number}/{name}/free"
            client.start_job(id, id, timeout_s=WATCHED_S)
            if failover.is_plain and is_settled and self._scene.is_holder_strict:
                self._note("due", id=id, within_s=PROOF_S)
        await self._deployment.reconfigure(leader)
        await self._scheduler.rest(WATCHED_S)
        return True
