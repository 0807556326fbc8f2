"""`Bookmark`, by which a program goes on with a pass over the nodes that another program has begun.

A bookmark is a true statement about the past: these scans have come this far, on these servers. So it does no harm if
a bookmark is lost, or is replaced by an older one. A cursor means something only to the process that gave it out. So a
bookmark counts only under the same epoch, and while the same nodes have the same incarnations and processes.

A fill scans with the same loop, `all_pages`, but saves a `FillProgress`. That must change in one step with the marker
of the node that is filled, since it says that a barrier was passed under that very incarnation.
"""

import hashlib
import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from ...errors import Unavailable
from ..data.map import StoreMap
from ..data.marker import NodeMarker
from ..data.requests import KeepBookmark, Operation, ProbeReply, ReadBookmark
from .access import StoreAccess, all_pages
from .repair import CopyPage
from .sending import send_all

SAVE_S = 3.0
"""How often a bookmark is saved. A pass that is shorter leaves none."""

_ENDED = -1


def identities(markers: Mapping[str, NodeMarker], replies: Mapping[str, ProbeReply]) -> dict[str, str]:
    """Return for each node with a marker a text that changes if the node restarts or loses its data."""
    return {name: f"{marker.incarnation} {marker.run_id} {replies[name].process}" for name, marker in markers.items()}


class Bookmark:
    """How far one pass of ``task`` has come, over the ``nodes`` with these `identities`. The first node keeps it."""

    def __init__(self, access: StoreAccess, task: str, map: StoreMap, nodes: Mapping[str, str]) -> None:
        self._access = access
        self._task = task
        self._keepers = sorted(nodes)[:1]
        self._scope = hashlib.sha256(json.dumps([map.origin, sorted(nodes.items())]).encode()).hexdigest()
        self._cursors: dict[str, int] = {}
        self._saved_at = access.now()
        self._has_advanced = False  # since it was saved
        self.is_stored = False
        """Whether the node has a bookmark of this task, even one that does not count."""
        self.facts: dict[str, Any] = {}
        """What else the pass has to remember, as JSON. It is saved together with the cursors."""
        self.pages = 0
        """How many steps all programs have taken in this pass."""

    async def load(self) -> bool:
        """Go on from the saved bookmark. Return False if there is none that counts."""
        requests = {name: [ReadBookmark(self._task)] for name in self._keepers}
        for answer in (await self._access.execute(send_all(requests))).values():
            if isinstance(answer, Exception) or not answer[0]:
                continue
            self.is_stored = True
            scope, _, text = answer[0].partition(b" ")
            if scope == self._scope.encode():
                self._cursors, self.facts, self.pages = json.loads(text)
                return True
        return False

    def restart(self) -> None:
        """Forget what was loaded."""
        self._cursors = {}
        self.facts = {}
        self.pages = 0

    def cursor(self, scan: str) -> int | None:
        """Return where the scan of this name goes on, or None if it has ended."""
        cursor = self._cursors.get(scan, 0)
        return None if cursor == _ENDED else cursor

    def advance(self, scan: str, cursor: int) -> None:
        """Note that the work on all records before ``cursor`` is done. The cursor 0 ends the scan."""
        self._cursors[scan] = cursor or _ENDED
        self.pages += 1
        self._has_advanced = True

    async def scan(
        self,
        scan: str,
        page: Callable[[int], Operation[CopyPage]],
        *,
        effort: float,
        between: Callable[[CopyPage], Awaitable[None]],
    ) -> None:
        """Do the rest of the scan of this name, as `all_pages` does."""
        first = self.cursor(scan)
        if first is None:
            return

        async def do_page(cursor: int) -> CopyPage:
            return await self._access.execute(page(cursor))

        async def after_page(done: CopyPage) -> None:
            self.advance(scan, done.cursor)
            await self.save_if_due()
            await between(done)

        try:
            await all_pages(self._access, do_page, cursor=first, effort=effort, between=after_page)
        except Unavailable:
            if self._has_advanced:
                await self.save()
            raise

    async def save_if_due(self) -> None:
        if self._access.now() - self._saved_at >= SAVE_S:
            await self.save()

    async def save(self) -> None:
        """Save the bookmark. A node that fails is ignored, since that costs only a repetition."""
        text = json.dumps([self._cursors, self.facts, self.pages], separators=(",", ":"))
        self.is_stored = True
        self._has_advanced = False
        await self._keep(f"{self._scope} {text}".encode())

    async def drop(self) -> None:
        """Delete the bookmark, so that the next pass starts at the beginning."""
        if self.is_stored:
            self.is_stored = False
            await self._keep(b"")

    async def _keep(self, data: bytes) -> None:
        await self._access.execute(send_all({name: [KeepBookmark(self._task, data)] for name in self._keepers}))
        self._saved_at = self._access.now()
