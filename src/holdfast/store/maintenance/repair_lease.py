"""`RepairLease`, by which the clients of a store agree which of them does a piece of slow maintenance.

The nodes themselves grant it, since a store may have no engine: it is the first place in the update queue of a
reserved key. It only saves work: no guarantee depends on it.
"""

import math
from collections.abc import Iterable

from ..data.map import MOST_PARTITIONS
from ..data.record import RecordKey, client_writer
from ..data.requests import EndTurn, TakeTurn
from .access import StoreAccess
from .probing import PROBE_WITHIN_S
from .sending import send_all

LEASE_S = 5.0
"""How long a lease lasts unless it is renewed. After that, another client takes over from one that died."""

RENEW_S = 1.0


class RepairLease:
    """One client's lease on the task of this name."""

    def __init__(self, access: StoreAccess, task: str) -> None:
        self._access = access
        self._key = RecordKey(MOST_PARTITIONS - 1, b"\0maintenance " + task.encode())
        self._client = client_writer(access.random())
        self._granted: list[str] = []
        self._asked_at = -math.inf

    async def take(self, nodes: Iterable[str]) -> bool:
        """Ask ``nodes`` for the lease. Return whether most of those that answered have granted it, and else end it."""
        taken = await self._ask(nodes)
        if not taken:
            await self.end()
        return taken

    async def renew(self, nodes: Iterable[str]) -> None:
        """Extend the lease if that is due, also on nodes that have returned since."""
        if self._access.now() - self._asked_at >= RENEW_S:
            await self._ask(nodes)

    async def end(self) -> None:
        """Let other clients have the lease at once."""
        requests = {name: [EndTurn(self._key, self._client)] for name in self._granted}
        self._granted = []
        await self._access.execute(send_all(requests, PROBE_WITHIN_S))

    async def _ask(self, nodes: Iterable[str]) -> bool:
        self._asked_at = self._access.now()
        request = TakeTurn(self._key, self._client, int(LEASE_S * 1000), wait_ms=0)
        answers = await self._access.execute(send_all({name: [request] for name in nodes}, PROBE_WITHIN_S))
        answered = [name for name, answer in answers.items() if not isinstance(answer, Exception)]
        self._granted = [name for name in answered if answers[name] == [0]]
        return 2 * len(self._granted) > len(answered)
