"""What repair and rebalancing need from a client, and their loop over a node's records."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

from ..data.map import Servers, StoreMap
from ..data.marker import OF_CACHE, STALE, new_incarnation
from ..data.requests import Operation
from ..protocol.background import StoreClient
from .repair import CopyPage

EFFORT = 0.5
"""The share of the time in which a repair or rebalancing works. It sleeps for the rest."""


class StoreAccess(StoreClient, Protocol):
    """The client as maintenance sees it: in a thread, on an event loop, or in the simulator."""

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        ...

    async def execute[T](self, operation: Operation[T]) -> T:
        """Run an operation, and return its result."""
        ...

    async def sleep(self, delay_s: float) -> None:
        """Wait for ``delay_s`` seconds, or until this client is closed."""
        ...

    async def refresh_map(self) -> None:
        """Reload the map."""
        ...

    def use_map(self, map: StoreMap) -> None:
        """Switch to a newer map."""
        ...

    def add_servers(self, servers: Servers) -> None:
        """Allow connections to ``servers`` that are not in the map, until the next map is used."""
        ...

    def learn_time(self, times_ms: Mapping[str, int], took_s: float) -> None:
        """Note the nodes' times, from a probe that took ``took_s`` seconds."""
        ...


async def all_pages(
    access: StoreAccess,
    page: Callable[[int], Awaitable[CopyPage]],
    *,
    cursor: int = 0,
    effort: float,
    between: Callable[[CopyPage], Awaitable[None]],
) -> None:
    """Await ``page`` with each cursor of a scan, from ``cursor`` on, until the next one is 0. Keep within ``effort``.

    ``between`` is awaited with the result of each page, also of the last. It is the place to save progress.
    """
    while True:
        started = access.now()
        done = await page(cursor)
        cursor = done.cursor
        rested_at = started + (access.now() - started) / effort
        await between(done)
        if not cursor:
            return
        # The nodes rest during `between` too, whose few round trips cost a distant client as much as the page.
        await access.sleep(max(0.0, rested_at - access.now()))


def random_id(access: StoreAccess) -> str:
    return f"{int(access.random() * 2**53):x}"


def next_incarnation(access: StoreAccess, node: str, began_as: str, stale_since_ms: int | None = None) -> str:
    """Return a new incarnation for ``node``, which also shows whether the store is a cache.

    The incarnation of a cache's `STALE` node includes ``stale_since_ms``, by default the present.
    """
    map = access.map
    incarnation = new_incarnation(node, began_as, random_id(access))
    if began_as == STALE and map.is_cache:
        incarnation += f"-{stale_since_ms or access.now_ms()}"
    return incarnation + OF_CACHE if map.is_editable and map.is_cache else incarnation
