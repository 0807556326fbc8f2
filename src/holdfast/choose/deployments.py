"""Describes the server setups that `holdfast choose lock` can recommend, such as a single Redis
server or three etcd members.

Each setup lists how it behaves under faults, in agreement with `docs/project/guarantees.md`. For each fault,
the field ``tested_by`` names the test that injects it. Power failures are not tested: their outcome is deduced
from what was written to disk.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

KEPT, FORGETS, STOPS = "kept", "may forget", "stops"
"""The three possible outcomes when a lock service suffers a fault, such as a power failure.

KEPT: all held locks, fencing tokens and stored values are intact. FORGETS: the newest changes may be lost. Two clients
may then hold a lock for a moment, or a stored value may lack its last write. STOPS: no lock can be acquired until an
operator has repaired the service.
"""

FAULTS = {
    "restart": "the server process ends and is started again; its disk is intact",
    "power": "the machine loses its power, and with it everything that was not synced to the disk",
    "node": "the machine and its disk are lost for good",
}


class FaultOutcome(NamedTuple):
    """A description of what a fault, such as a power failure, does to the locks in one kind of server setup.

    ``kind`` is `KEPT` (nothing is lost), `FORGETS` (the latest changes may be lost) or `STOPS` (a person has to repair
    the servers before any lock works).
    """

    kind: str
    explanation: str
    tested_by: str = ""


SHORTEST_TTL_S = 1.0
"""The shortest advised lease. Any pause could end a shorter one: a garbage collection, a busy machine, a slow disk."""
LONGEST_TTL_S = 15.0
"""The longest lease TTL that holdfast recommends, in seconds. It is also the default TTL. A longer one gains nothing,
and keeps a dead holder's lock blocked for longer.
"""


@dataclass(frozen=True, slots=True)
class Deployment:
    """A way to run a lock service, such as a single Redis server or three etcd members. ``servers`` is
    how many servers it needs.

    A dead holder's lock is freed when its lease expires. For a given TTL, that takes up to
    ``claim_lasts_s(ttl_s)`` seconds.

    Some services can also detect the death itself, within ``death_noticed_s`` seconds. For the
    others, that field is None.
    """

    key: str
    title: str
    url: str
    servers: int
    faults: Mapping[str, FaultOutcome]
    reach: str = "many"
    engine: str = ""
    """The engine's name, such as "Redis", as it appears in the headings of the benchmark
    report `docs/measured/locks.md`.
    """
    setting_of: str = ""
    """The ``key`` of the basic server setup of which this setup is a variant, or "" if it is not a variant.

    The two differ only in configuration. For example, "Redis, syncing every write" is a variant of "redis".
    """
    claim_lasts_s: Callable[[float], float] = lambda ttl_s: ttl_s
    shortest_ttl_s: float = SHORTEST_TTL_S
    death_noticed_s: float | None = None
    round_trips: int = 2
    """How many network round trips it takes to acquire and release a lock, including those between the servers."""
    fair: bool = True
    exclusive_only: bool = False
    thousands_wait: bool = True
    note: str = ""

    @property
    def fastest_takeover_s(self) -> float:
        """The shortest time after which another client can get the lock of a holder that has died."""
        return self.claim_lasts_s(self.shortest_ttl_s) if self.death_noticed_s is None else self.death_noticed_s

    def ttl_for(self, takeover_s: float) -> float:
        """Return the longest lease TTL that frees a crashed client's lock within ``takeover_s``. Both are in seconds.

        The result is at least ``self.shortest_ttl_s`` and at most `LONGEST_TTL_S`.
        """
        if not self.servers or self.needs_death_detection(takeover_s):
            # A short TTL would not help. Either the setup has no server, or no TTL is short enough. In both cases,
            # crash detection frees the lock without waiting for the TTL.
            return LONGEST_TTL_S
        steps = range(int(LONGEST_TTL_S * 4), 0, -1)
        fits = (step / 4 for step in steps if self.claim_lasts_s(step / 4) <= takeover_s + 1e-9)
        return max(next(fits, self.shortest_ttl_s), self.shortest_ttl_s)

    def needs_death_detection(self, takeover_s: float) -> bool:
        """Return True if leases expire too slowly to free a crashed client's lock within ``takeover_s`` seconds,
        even with the shortest TTL.

        Always return False for servers that cannot detect crashes.
        """
        return self.death_noticed_s is not None and takeover_s < self.claim_lasts_s(self.shortest_ttl_s)

    def kind_after(self, fault: str) -> str:
        """Return how this lock service copes with ``fault``, such as a server crash.

        - `KEPT`: all locks stay intact.
        - `FORGETS`: recent acquisitions and releases may be lost.
        - `STOPS`: no lock can be acquired until someone repairs the service.
        """
        return self.faults[fault].kind

    @property
    def faults_survived(self) -> int:
        """The number of fault types in `FAULTS` that this deployment of a lock service survives
        without human intervention.
        """
        return sum(outcome.kind != STOPS for outcome in self.faults.values())

    @property
    def faults_without_loss(self) -> int:
        """The number of entries in ``self.faults``, such as a restart or a power failure, in which the lock
        service loses no locks or data.
        """
        return sum(outcome.kind == KEPT for outcome in self.faults.values())


_RESTARTED_SYNCED = "test_leases_go_on_through_a_restart_with_persistence"
_FORGOT = "test_a_restart_without_persistence_ends_leases_and_queues_waiters_anew"
_UNREPLICATED = "test_a_claim_that_did_not_reach_the_next_primary_is_told_lost_and_its_cell_refuses_it"
_CRASHED = "test_a_crash_forgets_no_holder_and_no_queue"
_ON_DISK = FaultOutcome(KEPT, "nothing is lost: every write is on disk before it is confirmed")


def _failover(tested_by: str) -> dict[str, FaultOutcome]:
    explanation = (
        "a replica takes over, but it may lack the newest locks; two clients may hold the same lock until the "
        "first tries to renew its lease"
    )
    return {fault: FaultOutcome(FORGETS, explanation, "" if fault == "power" else tested_by) for fault in FAULTS}


def _alone(what: str) -> FaultOutcome:
    return FaultOutcome(STOPS, f"no lock can be acquired until {what} is back")


DEPLOYMENTS = (
    Deployment(
        "sqlite",
        "SQLite file",
        "sqlite:///path",
        0,
        {
            "restart": FaultOutcome(
                KEPT,
                "this engine needs no server; if a client restarts, everything that was committed is kept",
                "test_what_killed_writers_had_committed_is_recovered_from_the_log",
            ),
            "power": FaultOutcome(
                FORGETS,
                (
                    "a power failure also kills every holder, so all locks are free afterwards; stored "
                    "values may have lost their last writes"
                ),
                "test_after_a_reboot_nobody_of_before_holds_anything_and_tokens_go_on",
            ),
            "node": _alone("the machine"),
        },
        reach="one",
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
            "restart": FaultOutcome(
                FORGETS,
                (
                    "changes since the last snapshot are lost; two clients may hold a lock until the first tries "
                    "to renew its lease"
                ),
                _FORGOT,
            ),
            "power": FaultOutcome(
                FORGETS,
                (
                    "changes since the last snapshot are lost; two clients may hold a lock until the first tries "
                    "to renew its lease"
                ),
            ),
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
        {
            "restart": FaultOutcome(KEPT, "nothing is lost", _RESTARTED_SYNCED),
            "power": _ON_DISK,
            "node": _alone("the server"),
        },
        engine="Redis",
        setting_of="redis",
        note="set appendonly yes, appendfsync always and maxmemory-policy noeviction",
    ),
    Deployment(
        "postgres",
        "PostgreSQL",
        "postgresql://user@host/database",
        1,
        {
            "restart": FaultOutcome(KEPT, "nothing is lost", _CRASHED),
            "power": _ON_DISK,
            "node": _alone("the server"),
        },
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
        {
            "restart": FaultOutcome(
                KEPT, "nothing is lost", "test_leases_outlive_a_restart_and_waiters_get_their_turn"
            ),
            "power": _ON_DISK,
            "node": FaultOutcome(
                KEPT, "the other servers go on, and nothing is lost", "test_leases_and_waiters_outlive_the_leader"
            ),
        },
        engine="etcd",
        claim_lasts_s=lambda ttl_s: max(1.0, math.ceil(1.25 * ttl_s)),
        shortest_ttl_s=2.0,
        round_trips=4,
        thousands_wait=False,
        note="if all etcd members lose their data at the same time, fencing tokens start again from low numbers",
    ),
    Deployment(
        "zookeeper",
        "ZooKeeper, three servers",
        "zookeeper://h1,h2,h3",
        3,
        {
            "restart": FaultOutcome(KEPT, "nothing is lost", "test_a_restart_of_the_server_keeps_leases_and_waiters"),
            "power": _ON_DISK,
            "node": FaultOutcome(
                KEPT, "the other servers go on, and nothing is lost", "test_leases_and_waiters_outlive_the_leader"
            ),
        },
        engine="ZooKeeper",
        claim_lasts_s=lambda ttl_s: 1.5 * ttl_s + 1.5,
        shortest_ttl_s=1.75,
        round_trips=4,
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
        {
            "restart": FaultOutcome(KEPT, "nothing is lost", "test_a_lease_goes_on_over_a_restart_of_nodes_that_sync"),
            "power": _ON_DISK,
            "node": FaultOutcome(
                KEPT, "the other servers go on, and nothing is lost", "test_a_minority_of_dead_nodes_stops_nobody"
            ),
        },
        engine="Five Redis",
        fair=False,
        exclusive_only=True,
        note="use independent servers, and set appendonly yes and appendfsync always on each",
    ),
    Deployment(
        "postgres-standby",
        "PostgreSQL with a synchronous standby",
        "postgresql://user@h1,h2/database",
        2,
        {
            "restart": FaultOutcome(KEPT, "nothing is lost", _CRASHED),
            "power": _ON_DISK,
            "node": FaultOutcome(
                KEPT,
                "nothing is lost, and locks work again once the standby is promoted",
                "test_a_promoted_standby_goes_on_where_the_primary_was",
            ),
        },
        engine="PostgreSQL",
        death_noticed_s=0.5,
        round_trips=3,
        note="set synchronous_standby_names, and have a tool that promotes the standby when the primary fails",
    ),
    Deployment(
        "sentinel",
        "Redis with Sentinel",
        "redis+sentinel://h1,h2,h3/service",
        5,
        _failover(_UNREPLICATED),
        engine="Redis",
        note=(
            "needs a primary, a replica and three sentinels; with ?wait_replicas=1 in the URL, a failover loses "
            "locks less often, but it still can"
        ),
    ),
    Deployment(
        "cluster",
        "Redis Cluster",
        "redis+cluster://h1,h2,h3",
        6,
        _failover("test_a_primary_that_dies_in_the_middle_of_a_wait_is_replaced_and_the_queue_goes_on"),
        engine="Redis",
        note="three primaries, each with a replica; ?wait_replicas=1 makes lost locks rarer, but not impossible",
    ),
)

BY_KEY = {one.key: one for one in DEPLOYMENTS}
