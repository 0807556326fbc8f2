"""Put holdfast and one peer through the same fault, on the same kind of server, often enough to take a median."""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, cast
from urllib.parse import urlsplit

import redis

from .contenders import Advisory, Contender, Holdfast, Kazoo, Library, RedisPy
from .engines import DURABLE_REDIS, POSTGRES, REDIS, ZOOKEEPER, Engine, Server
from .faults import FAULTS, Fault
from .rehearsal import settings
from .rehearsal.deployments import Sentinels
from .service import Service

TRIALS = 5


class Pair(NamedTuple):
    """A row of the table."""

    title: str
    fault: Fault
    peer: Contender
    connect: Callable[[str], Library] = Holdfast

    @property
    def holdfast(self) -> Contender:
        return Contender(self.peer.engine, "holdfast", self.connect)


class _Sentinels(Sentinels):
    """The guide's deployment, with a folder for the workers."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, settings.read())
        self.folder = folder


def _sentinels(folder: Path) -> Server:
    # A service uses only the URL and the folder, unless its fault or a guard needs a single server.
    return cast("Server", _Sentinels(folder))


def holdfast_for_production(url: str) -> Holdfast:
    """Connect with the guide's variables. The URL has the guide's options already."""
    fail_fast_s = float(settings.read().variables["HOLDFAST_FAIL_FAST_S"])
    return Holdfast(url, fail_fast_s=fail_fast_s, liveness_dir="liveness")


class RedisPyWithSentinel(RedisPy):
    """redis-py's lock, on a client that asks the sentinels for the primary."""

    def __init__(self, url: str) -> None:
        address = urlsplit(url)
        sentinels = [(host, int(port)) for host, port in (node.split(":") for node in address.netloc.split(","))]
        self._client = redis.Sentinel(sentinels).master_for(address.path.lstrip("/"))
        self._client.ping()


def _kill_primary(service: Service) -> None:
    deployment = cast("Sentinels", service.server)
    former = deployment.leader()
    former.kill()
    deployment.wait_for_leader(besides=former)


SENTINEL = Engine("Sentinel", _sentinels)
_FAILOVER = Fault("the primary is killed", _kill_primary)

PAIRS = {
    "holder_redis": Pair("Redis: the holder is killed", FAULTS["holder"], Contender(REDIS, "redis-py", RedisPy)),
    "holder_zookeeper": Pair("ZooKeeper: the holder is killed", FAULTS["holder"], Contender(ZOOKEEPER, "kazoo", Kazoo)),
    "holder_postgres": Pair(
        "PostgreSQL: the holder is killed", FAULTS["holder"], Contender(POSTGRES, "advisory lock", Advisory)
    ),
    "durable": Pair(
        "Redis restarts, with `appendfsync always`", FAULTS["restart"], Contender(DURABLE_REDIS, "redis-py", RedisPy)
    ),
    "volatile": Pair("Redis restarts, without persistence", FAULTS["restart"], Contender(REDIS, "redis-py", RedisPy)),
    "sentinel": Pair(
        title="Sentinel: the primary is killed",
        fault=_FAILOVER,
        peer=Contender(SENTINEL, "redis-py", RedisPyWithSentinel),
        connect=holdfast_for_production,
    ),
}
