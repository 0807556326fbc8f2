"""The engine in memory, with clients that notice when it has forgotten their claims."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from holdfast.continuity import Continuity
from holdfast.contract import Deliver
from holdfast.model import Signal

from ..clocks import Clock
from ..environment import Environment
from ..scheduler import Process
from .memory import ClientsEngine, Memory, MemoryLink


class MemoryWithLives(Memory):
    """A server that names its *life* in each reply and signal. ``forget`` begins a new life, and ``bounce`` does not.

    Each process of a host is the forked child of a parent that used the server when the run began, and is idle since.
    So every client can notice a loss, and none knows when that happened.
    """

    faults = ("halt", "bounce", "hang up")
    wild_faults = ("forget",)

    def __init__(self, environment: Environment) -> None:
        super().__init__(environment)
        self.life = 0
        self._parents_heard_at = [clock.now() for clock in environment.host_clocks]

    def forget(self) -> None:
        super().forget()
        self.life += 1
        self.environment.note("forgot", life=self.life)

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        if host >= len(self._parents_heard_at):  # the operator, who acquires nothing
            return super().connect(host, clock, random, process, inbox)
        continuity = Continuity(clock.now)
        continuity.saw(0)
        continuity.heard_at = self._parents_heard_at[host]
        return ClientsEngine(self._engine, continuity), _NoticingLink(self, continuity, host, clock, process, inbox)


class _NoticingLink(MemoryLink):
    """Reports the server's life before it hands on a reply or a signal, as the links of real engines do."""

    def __init__(
        self, server: MemoryWithLives, continuity: Continuity, host: int, clock: Clock, process: Process, inbox: str
    ) -> None:
        super().__init__(server, host, clock, process, inbox)
        self._lives = server
        self._continuity = continuity
        self._life = 0

    async def send(self, op: str, do: Callable[[], Any], timeout_s: float) -> Any:
        life, result = await super().send(op, lambda: (self._lives.life, do()), timeout_s)
        self._saw(life, op)
        return result

    def _publish(self, deliver: Deliver, signal: Signal) -> None:
        super()._publish(partial(self._deliver_from, self._lives.life, deliver), signal)

    def _deliver_from(self, life: int, deliver: Deliver, signal: Signal) -> None:
        self._saw(life, "signal")
        deliver(signal)

    def _saw(self, life: int, by: str) -> None:
        if life > self._life:  # a message of an earlier life may come late
            self._life = life
            self._continuity.saw(life)
            self._lives.environment.note("noticed", who=f"h{self.host}", life=life, by=by)
