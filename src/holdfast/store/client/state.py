"""The state and the background work that the blocking and the asyncio store share."""

from __future__ import annotations  # noqa: TID253

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from ..._util import forks, pickling
from ..._util.chance import chance
from ..._util.clock import monotonic, now, wall
from ..._util.messages import get_logger
from ...core.groups.watch import Watch
from ...errors import HoldfastError, Misuse
from ..data import validation
from ..data.cache import ValueCache
from ..data.map import Servers, StoreMap
from ..data.requests import Operation
from ..maintenance import map_cell
from ..maintenance.diagnosis import counts
from ..maintenance.maintainer import FOUNDING_WITHIN_S, TROUBLE, StoreMaintainer
from ..protocol.register import RegisterProtocol
from ..transport.node_health import MOST_TRY_S, NodeHealth
from ..transport.servers import NodeServers
from .down_nodes import DownNodes
from .node_time import NodeTime
from .operations import StoreOperations

if TYPE_CHECKING:
    from ...aio.client import Client as AsyncClient
    from ...sync.client import Client


log = get_logger("holdfast.store")

BACKGROUND_S = 10.0
"""How long one operation of the background maintenance may take."""

FOUNDING_POLL_S = 0.05
"""How often a call looks whether the background maintenance has founded the store."""


@pickling.by_name
@dataclass(frozen=True, slots=True)
class StoreOptions:
    """The options of `ShardedStore`. Raises `Misuse` for a bad value."""

    within_s: float
    spread: bool
    max_ejected: float
    try_s: float
    keep: bool
    local: int
    local_s: float
    fail_fast: bool = False
    as_cache: bool = False
    """Whether the map on the engine must be that of a cache."""

    def __post_init__(self) -> None:
        validation.check_seconds("within_s", self.within_s)
        validation.check_seconds("try_s", self.try_s)
        validation.check_seconds("local_s", self.local_s)
        # These two objects are made only because their constructors check the values.
        if self.local:
            ValueCache(self.local, self.local_s, monotonic)
        NodeHealth((), now=monotonic, random=chance.random, max_ejected=self.max_ejected)


DEFAULTS = StoreOptions(within_s=2.0, spread=False, max_ejected=0.5, try_s=MOST_TRY_S, keep=True, local=0, local_s=10.0)


class StoreClientState:
    """The map, the nodes' health and the cached values, as one client knows them. Subclasses add the connections."""

    link: Any

    def __init__(
        self,
        map: StoreMap,
        options: StoreOptions,
        client: Client | AsyncClient | None,
        *,
        asynchronous: bool,
        founds: bool,
    ) -> None:
        self.options = options
        map = self._as_opened(map)
        self._client = client
        self.health = NodeHealth(
            map.servers,
            now=monotonic,
            random=chance.random,
            max_ejected=options.max_ejected,
            most_try_s=options.try_s,
        )
        self.servers = NodeServers(map.name, self.health, asynchronous=asynchronous, is_cache=map.is_cache)
        self.servers.update(map.servers)
        self.time = NodeTime(wall, now)
        self.registers = RegisterProtocol(
            map, self.health, wall_ms=self.time.now_ms, random=chance.random, fail_fast=options.fail_fast
        )
        if map.is_cache:
            self.registers.wall_us = self.time.now_us  # an update can overtake a write whose stamp only ties
        self.cache = ValueCache(options.local, options.local_s, monotonic) if options.local else None
        self.operations = StoreOperations(
            self.registers, self.health, self.cache, spread=options.spread, own_s=self.time.own_s
        )
        self._maintainer = StoreMaintainer(self, founds=founds)
        self._subscribers: Any = None
        self.outages = DownNodes(is_probed=options.keep)

    async def execute[T](self, operation: Operation[T]) -> T:
        """Run an operation of the maintenance, within `BACKGROUND_S`."""
        raise NotImplementedError

    async def sleep(self, delay_s: float) -> None:
        raise NotImplementedError

    @property
    def map(self) -> StoreMap:
        return self.registers.map

    def now(self) -> float:
        return monotonic()

    def now_ms(self) -> int:
        """Return the nodes' Unix time."""
        return self.time.now_ms()

    def random(self) -> float:
        return chance.random()

    def use_map(self, map: StoreMap) -> None:
        """Switch to ``map`` unless it is older. Raise `Misuse` if it belongs to another store."""
        present = self.registers.map
        if map.store != present.store and not present.is_editable:
            raise Misuse(
                f"the store {map.name!r} was replaced by another store of the same name since this client "
                "connected: make a new client"
            )
        if (map.epoch, len(map.done)) >= (present.epoch, len(present.done)):
            self.servers.update(map.servers)
            self.registers.map = self._as_opened(map)
            if self.cache is not None:
                self.cache.clear()
        self._subscribe()

    def _as_opened(self, map: StoreMap) -> StoreMap:
        """Return a map from the engine with what only this client knows."""
        return replace(map, as_cache=True) if self.options.as_cache else map

    async def refresh_map(self) -> None:
        if self._client is not None:
            self.use_map(await map_cell.load(self._client.session, self.map.name))

    async def _newer_map(self, epoch: int) -> StoreMap:
        """Return the map, after trying to reload it if it is older than ``epoch``."""
        if self.map.epoch < epoch:
            try:
                await self.refresh_map()
            except HoldfastError as error:
                log.info("store %s: the new list of its nodes cannot be loaded now: %s", self.map.name, error)
        return self.map

    def add_servers(self, servers: Servers) -> None:
        """Allow connections to ``servers`` that are not in the map, until the next map is used."""
        self.servers.update({**self.map.servers, **servers})

    def learn_time(self, times_ms: Mapping[str, int], took_s: float) -> None:
        self.time.learn(times_ms, took_s, self.map.servers)

    async def _check_nodes(self) -> None:
        """Probe the nodes, and make quick fixes.

        Raise `Misuse` if no node counts and at least one is unusable, such as a node of another store.
        """
        try:
            await self._maintainer.begin()
        except HoldfastError as error:
            log.info("store %s: the check of its nodes at startup could not be completed: %s", self.map.name, error)
        diagnosis = self._maintainer.diagnosis
        can_serve = any(self.map.is_cache or counts(marker) for marker in diagnosis.markers.values())
        if diagnosis.unusable and not can_serve:
            names_by_reason: dict[str, list[str]] = {}
            for name, why in diagnosis.unusable.items():
                names_by_reason.setdefault(why, []).append(name)
            raise Misuse(
                "; ".join(
                    f"{'node' if len(names) == 1 else 'each of the nodes'} {', '.join(names)} {why}"
                    for why, names in names_by_reason.items()
                )
            )

    async def wait_for_founding(self) -> None:
        """Wait until a cache on a server that has just started can take a token. Raise `Misuse` if it never can."""
        if self._maintainer.diagnosis.unfit_for_tokens:
            # An operator may have changed the policy since. A maintainer of its own keeps this call out of races.
            maintainer = StoreMaintainer(self)
            await maintainer.begin()
            await maintainer.found_when_due()
            self._maintainer.diagnosis = maintainer.diagnosis
        until = self.now() + FOUNDING_WITHIN_S
        while self._maintainer.is_founding_due and self.now() < until:
            await self.sleep(FOUNDING_POLL_S)
        if why := self._maintainer.diagnosis.unfit_for_tokens:
            raise Misuse(f"the cache {self.map.name!r} has no compare-and-set and no tokens, because {why}")

    @property
    def _needs_maintenance(self) -> bool:
        return self.options.keep or self._maintainer.lists.is_unsettled or self._maintainer.is_founding_due

    def _subscribe(self) -> None:
        """Subscribe to the Redis nodes' invalidations, if there is a local cache."""
        if self.cache is not None and self.servers.targets:
            with forks.importing():
                from ..transport.invalidation import subscribers_for

            self._subscribers = self._subscribers or subscribers_for(self.servers, self.cache)
            self._subscribers.start()

    async def _maintain(self) -> None:
        try:
            with contextlib.suppress(*TROUBLE):  # a later round, or the next program, founds the store
                await self._maintainer.found_when_due()
            await (self._maintainer.run() if self.options.keep else self._maintainer.watch_edit())
        except Exception:
            if not self._maintainer.closing:
                log.exception(
                    "store %s: an error has stopped this client's background maintenance of the store's nodes",
                    self.map.name,
                )

    async def _follow_map(self, watch: Watch[StoreMap]) -> None:
        try:
            while found := await watch.next_change():
                self.use_map(found[0])
        except HoldfastError as error:
            if not self._maintainer.closing:
                log.warning(
                    "store %s: this client no longer learns about changes to the store's nodes, because "
                    "watching the list of nodes failed: %s",
                    self.map.name,
                    error,
                )
        finally:
            with contextlib.suppress(HoldfastError):
                await watch.stop()

    def forget(self) -> None:
        """Stop the background work, from any thread and without waiting for it."""
        raise NotImplementedError

    def abandon(self) -> None:
        """Drop the connections that a forked child inherited, without disturbing the parent."""
        self.link.abandon()
        if self._subscribers is not None:
            self._subscribers.abandon()
