"""Brings all nodes of a store up to date, so that any one of them can be stopped."""

from .access import StoreAccess
from .maintainer import TROUBLE, StoreMaintainer
from .status import is_unfounded_cache, unready_nodes


class Readiness:
    """The progress of one wait for a store. No node counts as ready until it has been compared during the wait."""

    def __init__(self, access: StoreAccess) -> None:
        self._access = access
        self._maintainer = StoreMaintainer(access, founds=False)
        self._all_since: float | None = None  # since when all nodes have been receiving writes

    async def advance(self) -> dict[str, str]:
        """Do the maintenance that is due, and return the nodes that are not ready, each with the reason."""
        await self._maintainer.round()
        if not (unready := self._unready()) and self._uncompared():
            try:
                await self._maintainer.repair(purges=False)
            except TROUBLE as trouble:
                return dict.fromkeys(self._uncompared(), f"could not be compared with the other nodes: {trouble}")
            await self._maintainer.probe()
            unready = self._unready()
        return unready or dict.fromkeys(self._uncompared(), "has to be compared with the other nodes")

    def _unready(self) -> dict[str, str]:
        unready = unready_nodes(self._maintainer, self._access.map)
        if unready.keys() - self._maintainer.writable:
            self._all_since = None
        elif self._all_since is None:
            self._all_since = self._maintainer.probed_at
        return unready

    def _uncompared(self) -> list[str]:
        map = self._access.map
        if any(is_unfounded_cache(map, reply) for reply in self._maintainer.replies.values()):
            return []  # there is no other node
        compared_at = self._maintainer.compared_at
        since = self._all_since
        needed = [name for name, server in map.servers.items() if server.weight or map.moving]
        return [name for name in needed if since is None or name not in compared_at or compared_at[name] < since]
