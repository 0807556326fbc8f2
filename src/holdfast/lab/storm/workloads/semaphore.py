"""A test workload for a semaphore that has three permits. Each worker process repeatedly acquires one or two
permits and releases them.
"""

from typing import override

from ....sync import Client
from .base import WAIT_S, Workload

NAME = "semaphore"
PERMITS = 3
MOST = 2
WORK_S = 0.1


class Semaphore(Workload):
    """A fault-injection workload in which processes repeatedly take one or two permits of a semaphore."""

    name = "semaphore"
    title = f"each process takes one or two of a semaphore's {PERMITS} permits at a time"
    checkers = ("admission", "tokens", "fairness", "orphans", "progress", "agreement")
    needs = ("weighted",)
    turnstiles = (f"semaphore:{NAME}",)
    capacities = {turnstiles[0]: PERMITS}  # noqa: RUF012

    @override
    def prepare(self, client: Client) -> None:
        sizes = range(1, MOST + 1)
        self.permits = {size: client.semaphore(NAME, PERMITS, size, ttl_s=self.member.ttl_s) for size in sizes}

    @override
    def turn(self) -> None:
        size = self.member.random.randint(1, MOST)
        with self.holding(self.turnstiles[0], lambda: self.permits[size].acquire(WAIT_S), size):
            self.member.pause(WORK_S)
        self.member.pause(WORK_S / 10)
