"""A workload with a read-write lock: mostly readers, and sometimes a writer."""

from typing import override

from ....model import UNBOUNDED
from ....sync import Client
from .base import WAIT_S, Workload

NAME = "rwlock"
WORK_S = 0.05
WRITES = 0.25


class ReadWrite(Workload):
    """A fault-injection test workload in which processes repeatedly acquire one read-write lock, mostly for reading."""

    name = "rwlock"
    title = "many readers at once, or one writer"
    checkers = ("admission", "tokens", "fairness", "orphans", "progress", "agreement")
    needs = ("weighted",)
    turnstiles = (f"rwlock:{NAME}",)
    capacities = {turnstiles[0]: UNBOUNDED}  # noqa: RUF012

    @override
    def prepare(self, client: Client) -> None:
        self.lock = client.rwlock(NAME, ttl_s=self.member.ttl_s)

    @override
    def turn(self) -> None:
        writes = self.member.random.random() < WRITES
        lock, weight = (self.lock.write(), UNBOUNDED) if writes else (self.lock.read(), 1)
        with self.holding(self.turnstiles[0], lambda: lock.acquire(WAIT_S), weight):
            self.member.pause(WORK_S)
        self.member.pause(WORK_S / 5)
