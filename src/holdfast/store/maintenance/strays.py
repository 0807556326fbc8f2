"""Deletes *strays*: the records that a node has of partitions that have moved away from it.

That needs no lock. A node refuses the deletions once it knows a later epoch, and only a later epoch can give it such a
partition again.
"""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from ..._util.messages import get_logger
from ...errors import OutcomeUnknown, Unavailable
from ..data.map import StoreMap
from .bookmark import Bookmark
from .repair import CopyPage, drop_page

log = get_logger("holdfast.store")

CLEAN_UP = "clean-up"
"""The task of deleting the strays that a move has left."""


async def drop_strays(
    bookmark: Bookmark, map: StoreMap, name: str, *, effort: float, between: Callable[[CopyPage], Awaitable[None]]
) -> None:
    """Delete the strays of the node ``name``. Raise `Unavailable` if it fails."""

    def keeps(partition: int) -> bool:
        return any(name in names for names in map.sets(partition))

    await bookmark.scan(name, partial(drop_page, map, name, keeps), effort=effort, between=between)


async def clean_up(
    bookmark: Bookmark,
    map: StoreMap,
    names: Iterable[str],
    *,
    effort: float,
    between: Callable[[CopyPage], Awaitable[None]],
) -> None:
    """Delete the strays of those of these nodes that answer."""
    for name in names:
        try:
            await drop_strays(bookmark, map, name, effort=effort, between=between)
        except (Unavailable, OutcomeUnknown) as trouble:
            # The old keys may stay. A later rebalancing deletes them before it moves data there.
            log.info("store %s: node %s could not drop data that has moved to other nodes: %s", map.name, name, trouble)
