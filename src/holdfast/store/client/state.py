"""The state that the blocking and the asyncio store share."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ..._util.chance import chance
from ..._util.clock import monotonic, now, wall
from ...errors import Misuse
from ..data import validation
from ..data.cache import ValueCache
from ..data.map import Servers, StoreMap
from ..maintenance.diagnosis import Diagnosis, counts
from ..protocol.register import RegisterProtocol
from ..transport.node_health import MOST_TRY_S, NodeHealth
from ..transport.servers import NodeServers
from .node_time import NodeTime
from .operations import CachedOperations, StoreOperations

BACKGROUND_S = 10.0
"""How long one operation of the background maintenance may take."""


@dataclass(frozen=True, kw_only=True, slots=True)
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

    def __post_init__(self) -> None:
        validation.check_seconds("within_s", self.within_s)
        validation.check_seconds("try_s", self.try_s)
        validation.check_seconds("local_s", self.local_s)
        if self.local:
            ValueCache(self.local, self.local_s, monotonic)
        NodeHealth((), now=monotonic, random=chance.random, max_ejected=self.max_ejected)


DEFAULTS = StoreOptions(within_s=2.0, spread=False, max_ejected=0.5, try_s=MOST_TRY_S, keep=True, local=0, local_s=10.0)


class StoreClientState:
    """The map, the nodes' health and the cached values, as one client knows them. Subclasses add the connections."""

    def __init__(self, map: StoreMap, options: StoreOptions, *, asynchronous: bool) -> None:
        self.options = options
        self.health = NodeHealth(
            map.servers,
            now=monotonic,
            random=chance.random,
            max_ejected=options.max_ejected,
            most_try_s=options.try_s,
        )
        self.servers = NodeServers(map.name, self.health, asynchronous=asynchronous)
        self.servers.update(map.servers)
        self.time = NodeTime(wall, now)
        self.registers = RegisterProtocol(
            map, self.health, wall_ms=self.time.now_ms, random=chance.random, fail_fast=options.fail_fast
        )
        self.cache: ValueCache | None = None
        self.operations = StoreOperations(self.registers, self.health, spread=options.spread, own_s=self.time.own_s)
        if options.local:
            self.cache = ValueCache(options.local, options.local_s, monotonic)
            self.operations = CachedOperations(
                self.registers, self.health, self.cache, spread=options.spread, own_s=self.time.own_s
            )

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
        if map.store != present.store:
            raise Misuse(
                f"the store {map.name!r} was replaced by another store of the same name since this client "
                "connected: make a new client"
            )
        if (map.epoch, len(map.done)) >= (present.epoch, len(present.done)):
            self.servers.update(map.servers)
            self.registers.map = map
            if self.cache is not None:
                self.cache.clear()

    def add_servers(self, servers: Servers) -> None:
        """Allow connections to ``servers`` that are not in the map, until the next map is used."""
        self.servers.update({**self.map.servers, **servers})

    def learn_time(self, times_ms: Mapping[str, int], took_s: float) -> None:
        self.time.learn(times_ms, took_s, self.map.servers)

    def check(self, diagnosis: Diagnosis) -> None:
        """Raise `Misuse` if no node counts and at least one is unusable, such as a node of another store."""
        if diagnosis.unusable and not any(map(counts, diagnosis.markers.values())):
            names: dict[str, list[str]] = {}
            for name, why in diagnosis.unusable.items():
                names.setdefault(why, []).append(name)
            raise Misuse(
                "; ".join(
                    f"{'node' if len(some) == 1 else 'each of the nodes'} {', '.join(some)} {why}"
                    for why, some in names.items()
                )
            )
