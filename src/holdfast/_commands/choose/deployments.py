"""The deployments that `holdfast choose lock` can recommend, and what faults do to them.

They agree with `tests/FAULTS.md`, and `tests/commands/choose/test_shipped.py` names the test of each fault.
Power failures are not tested: their outcome is deduced from what was written to disk.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

KEPT = "kept"
FORGETS = "may forget"
STOPS = "stops"
"""The outcomes of a fault.

KEPT: all leases, tokens and cells are intact. FORGETS: the newest changes may be lost, so that two clients hold a lock
for a moment, or a cell lacks its last write. STOPS: no lock can be acquired until an operator repairs it.
"""

FAULTS = {
    "restart": "the server process ends and is started again; its disk is intact",
    "power": "the machine loses its power, and with it everything that was not synced to the disk",
    "node": "the machine and its disk are lost for good",
}


class FaultOutcome(NamedTuple):
    """What a fault does to a deployment. ``kind`` is `KEPT`, `FORGETS` or `STOPS`."""

    kind: str
    explanation: str
    is_covered_by_tokens: bool = False
    """Whether the loss is acceptable if the user's own storage checks fencing tokens."""


SHORTEST_TTL_S = 1.0
"""The shortest advised lease. Any pause could end a shorter one: a garbage collection, a busy machine, a slow disk."""
LONGEST_TTL_S = 15.0
"""The longest advised lease, and the default. A longer one only keeps a dead holder's lock blocked for longer."""


@dataclass(frozen=True, slots=True)
class Deployment:
    """A way to run an engine on some ``servers``, such as three etcd members.

    A dead holder's lock is free after ``claim_lasts_s(ttl_s)``, or after ``death_noticed_s`` if that is not None.
    """

    key: str
    title: str
    url: str
    servers: int
    faults: Mapping[str, FaultOutcome]
    engine: str = ""
    """The engine's name in the headings of `bench/results/locks.md`."""
    setting_of: str = ""
    """The ``key`` of the deployment from which this one differs only in its settings, or ""."""
    claim_lasts_s: Callable[[float], float] = lambda ttl_s: ttl_s
    shortest_ttl_s: float = SHORTEST_TTL_S
    death_noticed_s: float | None = None
    round_trips: int = 2
    """How many network round trips it takes to acquire and release a lock, including those between the servers."""
    fair: bool = True
    has_sticky_tokens: bool = True
    """Whether each use of a sticky lock can have a fencing token."""
    exclusive_only: bool = False
    thousands_wait: bool = True
    note: str = ""

    @property
    def fastest_takeover_s(self) -> float:
        """The shortest time after which another client can get the lock of a holder that has died."""
        return self.claim_lasts_s(self.shortest_ttl_s) if self.death_noticed_s is None else self.death_noticed_s

    def ttl_for(self, takeover_s: float) -> float:
        """Return the longest TTL that frees a dead holder's lock within ``takeover_s``, within the advised range."""
        if not self.servers or self.needs_death_detection(takeover_s):
            # Without a server, or if no TTL is short enough, noticing the death frees the lock, whatever the TTL.
            return LONGEST_TTL_S
        longest_first = (quarters / 4 for quarters in range(int(LONGEST_TTL_S * 4), 0, -1))
        fits = (ttl_s for ttl_s in longest_first if self.claim_lasts_s(ttl_s) <= takeover_s + 1e-9)
        return max(next(fits, self.shortest_ttl_s), self.shortest_ttl_s)

    def needs_death_detection(self, takeover_s: float) -> bool:
        """Return whether the engine can notice a death, and even the shortest TTL is too long for ``takeover_s``."""
        return self.death_noticed_s is not None and takeover_s < self.claim_lasts_s(self.shortest_ttl_s)

    def kind_after(self, fault: str) -> str:
        """Return `KEPT`, `FORGETS` or `STOPS`."""
        return self.faults[fault].kind

    @property
    def faults_survived(self) -> int:
        """How many of `FAULTS` it survives without an operator."""
        return sum(outcome.kind != STOPS for outcome in self.faults.values())

    @property
    def faults_without_loss(self) -> int:
        """How many of its faults lose neither locks nor data."""
        return sum(outcome.kind == KEPT for outcome in self.faults.values())


_INTACT = FaultOutcome(KEPT, "nothing is lost")
_OTHERS_GO_ON = FaultOutcome(KEPT, "the other servers go on, and nothing is lost")
_SNAPSHOT = FaultOutcome(
    FORGETS,
    "changes since the last snapshot are lost; two clients may hold a lock until the first tries to renew its lease",
)
_FAILOVER = FaultOutcome(
    FORGETS,
    "a replica takes over, but it may lack the newest locks; two clients may hold the same lock until the "
    "first tries to renew its lease",
    is_covered_by_tokens=True,
)
_STRICT_FAILOVER = FaultOutcome(
    FORGETS,
    "if a replica that lags takes over, the newest locks and writes to cells are lost, and clients wait for the "
    "former holders to stop",
    is_covered_by_tokens=True,
)
_ON_DISK = FaultOutcome(KEPT, "nothing is lost: every write is on disk before it is confirmed")


def _alone(what: str) -> FaultOutcome:
    return FaultOutcome(STOPS, f"no lock can be acquired until {what} is back")


_SYNCED_SERVER = {"restart": _INTACT, "power": _ON_DISK, "node": _alone("the server")}
_SYNCED_MAJORITY = {"restart": _INTACT, "power": _ON_DISK, "node": _OTHERS_GO_ON}

DEPLOYMENTS = (
    Deployment(
        "sqlite",
        "SQLite file",
        "sqlite:///path",
        0,
        {
            "restart": FaultOutcome(
                KEPT, "this engine needs no server; if a client restarts, everything that was committed is kept"
            ),
            "power": FaultOutcome(
                FORGETS,
                (
                    "a power failure also kills every holder, so all locks are free afterwards; cells "
                    "and records of once are kept"
                ),
            ),
            "node": _alone("the machine"),
        },
        engine="One machine",
        death_noticed_s=0.05,
        round_trips=0,
        note="put the file on a local disk, not on a network file system",
    ),
    Deployment(
        "redis",
        "Redis, default settings",
        "redis://host",
        1,
        {
            "restart": _SNAPSHOT,
            "power": _SNAPSHOT,
            "node": _alone("the server"),
        },
        engine="Redis",
        note="set maxmemory-policy noeviction; otherwise Redis may delete held locks when its memory is full",
    ),
    Deployment(
        "redis-synced",
        "Redis, syncing every write",
        "redis://host",
        1,
        _SYNCED_SERVER,
        engine="Redis",
        setting_of="redis",
        note="set appendonly yes, appendfsync always and maxmemory-policy noeviction",
    ),
    Deployment(
        "postgres",
        "PostgreSQL",
        "postgresql://user@host/database",
        1,
        _SYNCED_SERVER,
        engine="PostgreSQL",
        death_noticed_s=0.5,
        note=(
            "keep fsync on in PostgreSQL. To free a dead holder's lock at once, put "
            "ends_with_connection=true in the URL. The drawback is that a live client loses its locks when "
            "its connection breaks"
        ),
    ),
    Deployment(
        "etcd",
        "etcd, three members",
        "etcd://h1,h2,h3",
        3,
        _SYNCED_MAJORITY,
        engine="etcd",
        claim_lasts_s=lambda ttl_s: max(1.0, math.ceil(1.25 * ttl_s)),
        shortest_ttl_s=2.0,
        round_trips=4,
        has_sticky_tokens=False,
        thousands_wait=False,
        note="if all etcd members lose their data at the same time, fencing tokens start again from low numbers",
    ),
    Deployment(
        "zookeeper",
        "ZooKeeper, three servers",
        "zookeeper://h1,h2,h3",
        3,
        _SYNCED_MAJORITY,
        engine="ZooKeeper",
        claim_lasts_s=lambda ttl_s: 1.5 * ttl_s + 1.5,
        shortest_ttl_s=1.75,
        round_trips=4,
        has_sticky_tokens=False,
        thousands_wait=False,
        note=(
            "a client opens one ZooKeeper session for each lease length (ttl_s) that it uses. Also, if all "
            "servers lose their data at the same time, fencing tokens start again from low numbers"
        ),
    ),
    Deployment(
        "quorum",
        "Redis quorum, five servers that sync every write",
        "redis+quorum://h1,h2,h3,h4,h5",
        5,
        _SYNCED_MAJORITY,
        engine="Five Redis",
        fair=False,
        has_sticky_tokens=False,
        exclusive_only=True,
        note="use independent servers, and set appendonly yes and appendfsync always on each",
    ),
    Deployment(
        "postgres-standby",
        "PostgreSQL with a synchronous standby",
        "postgresql://user@h1,h2/database",
        2,
        {
            "restart": _INTACT,
            "power": _ON_DISK,
            "node": FaultOutcome(KEPT, "nothing is lost, and locks work again once the standby is promoted"),
        },
        engine="PostgreSQL",
        death_noticed_s=0.5,
        round_trips=3,
        note="set synchronous_standby_names, and have a tool that promotes the standby when the primary fails",
    ),
    Deployment(
        "sentinel",
        "Redis with Sentinel",
        "redis+sentinel://h1,h2,h3/service?wait_replicas=strict",
        6,
        dict.fromkeys(FAULTS, _STRICT_FAILOVER),
        engine="Redis",
        note=(
            "run a primary, two replicas and three sentinels, with the settings in "
            "docs/high-availability.md#production-settings. Every client must have wait_replicas=strict in its URL. "
            "With only one replica, leave that option out; a failover then causes a recovery delay"
        ),
    ),
    Deployment(
        "cluster",
        "Redis Cluster",
        "redis+cluster://h1,h2,h3",
        6,
        dict.fromkeys(FAULTS, _FAILOVER),
        engine="Redis",
        note="three primaries, each with a replica; ?wait_replicas=1 makes lost locks rarer, but not impossible",
    ),
)

BY_KEY = {deployment.key: deployment for deployment in DEPLOYMENTS}
