"""`StoreAccess`, the interface through which repair and rebalancing use the client of a replicated store.

The interface lets the same code run in threads, on an event loop, and in the test simulator. This module also has
`all_pages`, the loop with which repair and rebalancing go through a server's records.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Protocol, TypeVar

from ...errors import Misuse
from ..data.map import Servers, StoreMap
from ..data.requests import Operation
from ..protocol.background import StoreClient
from .repair import CopyPage

T = TypeVar("T")

EFFORT = 0.5
"""The default limit on how hard a repair or rebalancing works. At 0.5, it copies data half of the time and
sleeps for the other half.
"""


class StoreAccess(StoreClient, Protocol):
    """The interface through which repair and rebalancing use a store's client."""

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        ...

    async def execute(self, operation: Operation[T]) -> T:
        """Run an operation, and return its result."""
        ...

    async def sleep(self, delay_s: float) -> None:
        """Wait for ``delay_s`` seconds, or until this client is closed."""
        ...

    async def refresh_map(self) -> None:
        """Reload this client's list of the servers that make up the replicated key-value store."""
        ...

    def use_map(self, map: StoreMap) -> None:
        """Replace the list of the store's servers by a newer one."""
        ...

    def add_servers(self, servers: Servers) -> None:
        """Allow the client to connect to ``servers``, even though they are not on its list of the store's servers. This
        lasts until the client loads a new list.
        """
        ...

    def learn_time(self, times_ms: Mapping[str, int], took_s: float) -> None:
        """Note the nodes' times, from a probe that took ``took_s`` seconds."""
        ...


@dataclass(slots=True)
class RepairCounts:
    """How many records a repair has examined, and how many copies and bytes it has sent."""

    seen: int = 0
    sent: int = 0
    size: int = 0

    def add(self, page: CopyPage) -> None:
        self.seen += page.seen
        self.sent += page.sent
        self.size += page.size


def check_effort(effort: float) -> None:
    """Raise `Misuse` unless ``effort`` is above 0 and at most 1.

    ``effort`` throttles the copying of data between replicas. For example, 0.25 means working for a quarter of the
    time, and sleeping for the rest.
    """
    if not 0 < effort <= 1:
        raise Misuse(
            f"effort (the fraction of the time spent on copying data) must be above 0 and at most 1, not {effort!r}"
        )


async def all_pages(
    access: StoreAccess,
    page: Callable[[int], Operation[CopyPage]],
    counts: RepairCounts,
    *,
    effort: float,
    between: Callable[[], Awaitable[None]],
) -> None:
    """Go through a server's records page by page, for example to copy them to other replicas.

    ``page(cursor)`` builds the requests for one page, and the client ``access`` sends them. After each page, its
    statistics are added to ``counts``, and ``between()`` is awaited.

    ``effort`` limits the load: 0.25 means work a quarter of the time, and sleep the rest.
    """
    cursor = 0
    while True:
        started = access.now()
        done = await access.execute(page(cursor))
        counts.add(done)
        cursor = done.cursor
        await between()
        if not cursor:
            return
        await access.sleep((access.now() - started) * (1 / effort - 1))


def random_id(access: StoreAccess) -> str:
    return f"{int(access.random() * 2**53):x}"
