"""The deployments that a storm can start, and the events that apply to each.

- ``redis``: one server behind a proxy; like all Redis servers here, with ``appendfsync always``.
- ``sentinel``: a primary, a replica and three sentinels.
- ``sentinel-wait``: the same, with ``wait_replicas=1`` in the URL; it is away while it has no replica.
- ``sentinel-strict``: a primary, two replicas and three sentinels, with ``wait_replicas=strict`` in the URL.
- ``redis-cluster``: three primaries; the first has a replica and all slots but two.
- ``quorum``: three independent Redis servers, of which the first stands in for the primary.
- ``etcd``, ``zookeeper``, ``mongodb``: three members.
- ``postgres``: a primary and a synchronous standby; the storm promotes the standby, and lets a server go on alone, as a
  failover manager would.
- ``postgres-async``: the same with an asynchronous standby.
"""

from collections.abc import Sequence
from importlib import import_module
from typing import Any, NamedTuple

from ...errors import Misuse
from .deployment import Ground, StormCluster
from .events import EVENTS, OF_TWO_REPLICAS


class ClusterKind(NamedTuple):
    """One kind of deployment."""

    title: str
    client: str
    """The server's own client, whose pause is measured beside holdfast's."""
    where: str
    """The module and the class. They are imported late, since the client may not be installed."""
    events: tuple[str, ...]

    def build(self, ground: Ground) -> StormCluster[Any]:
        module, name = self.where.split(":")
        made: StormCluster[Any] = getattr(import_module(f"{__package__}.{module}"), name)(ground)
        return made


def _events(*more: str) -> tuple[str, ...]:
    """Return the events that need nothing special of a deployment, and ``more``, in the order of `EVENTS`."""
    special = ("failover", "follower", "reshard", "login", "move", "move-recovery", *OF_TWO_REPLICAS)
    return tuple(name for name in EVENTS if name in more or name not in special)


CLUSTERS = {
    "redis": ClusterKind(
        "one Redis", "redis-py", "on_redis:SingleRedis", ("restart", "crash", "empty", "move", "move-recovery")
    ),
    "sentinel": ClusterKind("Sentinel", "redis-py", "on_redis:Sentinels", _events("failover", "follower")),
    # With its only replica gone, such a deployment confirms nothing. So only events after which it is whole apply.
    "sentinel-wait": ClusterKind(
        "Sentinel with wait_replicas=1",
        "redis-py",
        "on_redis:WaitingSentinels",
        ("failover", "rolling", "restart", "crash", "cut", "return", "wake"),
    ),
    "sentinel-strict": ClusterKind(
        "Sentinel with wait_replicas=strict",
        "redis-py",
        "on_redis:StrictSentinels",
        ("failover", "kill", "cut", "follower", *OF_TWO_REPLICAS),
    ),
    "redis-cluster": ClusterKind(
        "Redis Cluster", "redis-py", "on_redis:RedisShards", _events("failover", "follower", "reshard")
    ),
    "quorum": ClusterKind("Redis quorum", "redis-py", "on_redis:IndependentRedis", _events()),
    "etcd": ClusterKind("etcd", "HTTP API", "on_etcd:EtcdMembers", _events("failover", "follower", "login")),
    "zookeeper": ClusterKind("ZooKeeper", "kazoo", "on_zookeeper:ZooKeeperMembers", _events("follower")),
    "postgres": ClusterKind("PostgreSQL", "psycopg", "on_postgres:PostgresPair", _events("failover", "follower")),
    # Nothing stops a former primary that waits for no standby. So only events in which it does not go on apply.
    "postgres-async": ClusterKind(
        "PostgreSQL with an asynchronous standby",
        "psycopg",
        "on_postgres:AsynchronousPair",
        ("failover", "rolling", "restart", "crash", "kill"),
    ),
    "mongodb": ClusterKind("MongoDB", "PyMongo", "on_mongodb:ReplicaSet", _events("failover", "follower")),
}


def scenarios(clusters: Sequence[str] | None = None, events: Sequence[str] | None = None) -> list[tuple[str, str]]:
    """Return each of the ``clusters`` with each of the ``events`` that applies to it. None means all.

    Raises `Misuse` if one of the ``events`` applies to none of them.
    """
    chosen = [
        (cluster, event)
        for cluster in clusters or CLUSTERS
        for event in events or EVENTS
        if event in CLUSTERS[cluster].events
    ]
    for event in events or ():
        if all(event != found for _, found in chosen):
            fitting = ", ".join(name for name, kind in CLUSTERS.items() if event in kind.events)
            raise Misuse(f"the event '{event}' does not apply to {', '.join(clusters or ())}: it applies to {fitting}")
    return chosen
