"""A workload whose holders and waiters outlast the faults. The others' claims are replaced too soon to stay wrong."""

from typing import override

from ....sync import Client
from .base import WAIT_S, Workload

NAMES = ("long-1", "long-2")
ASK_EVERY_S = 0.1


class LongHolds(Workload):
    """Members that keep one of two locks until they lose it, while the others wait."""

    name = "holds"
    title = "keep one of two locks until it is lost, or wait for it"
    checkers = ("admission", "tokens", "fairness", "orphans", "agreement")
    needs = ()
    turnstiles = tuple(f"lock:{name}" for name in NAMES)
    waits_long = True

    @override
    def prepare(self, client: Client) -> None:
        self.locks = {f"lock:{name}": client.lock(name, ttl_s=self.member.ttl_s) for name in NAMES}

    @override
    def turn(self) -> None:
        key = self.member.random.choice(self.turnstiles)
        with self.holding(key, lambda: self.locks[key].acquire(WAIT_S)) as lease:
            while lease is not None and lease.is_held and not self.member.finishing.wait(ASK_EVERY_S):
                pass
