"""The servers that a storm runs against: started for it, or given by a URL."""

import contextlib
import tempfile
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from ..._util.secret_url import SecretUrl
from ...engines import engine_for
from ...engines.document.timing import DRIFT_SHARE
from ...errors import Misuse
from ..servers import ServerProcess
from ..servers.aws import local_credentials
from ..servers.consul import ConsulServer
from ..servers.dynamodb import DynamoServer
from ..servers.etcd import EtcdServer
from ..servers.kubernetes import KubernetesServer
from ..servers.mysql import MySqlServer
from ..servers.quorum import SYNCED, QuorumServers
from ..servers.redis import RedisServer
from ..servers.s3 import S3Server
from .addresses import Address, hosts_in, proxied

TTL_S = 2.0


@dataclass(slots=True)
class StormTarget:
    """The servers of one storm, with their URL and the TTL to use."""

    title: str
    url: str
    ttl_s: float
    expiry_s: float
    """How long a lock can stay held after its holder has died."""
    # Only the servers that the storm has started, and may kill.
    servers: Sequence[ServerProcess] = ()
    flushes: bool = False
    url_by_port: Callable[[int], str] | None = None
    """Returns the URL for a proxy's port. It is set only if ``url`` has no host and port to replace (Kubernetes)."""

    @property
    def hosts(self) -> list[Address]:
        """The addresses to put proxies in front of; empty if the servers cannot be proxied."""
        return hosts_in(self.url) if self.url_by_port is None else [("127.0.0.1", self.servers[0].port)]

    def through(self, ports: Mapping[Address, int]) -> str:
        """Return a URL that goes through proxies. ``ports`` has the proxy's port for each address."""
        return proxied(self.url, ports) if self.url_by_port is None else self.url_by_port(ports[self.hosts[0]])


class StormSite(NamedTuple):
    """A kind of server that a storm can start."""

    title: str
    serve: Callable[[Path], Any] | None = None
    """Takes a folder for data, and returns a context manager that runs the servers. None for SQLite."""
    least_ttl_s: float = 0.1
    expiry_s: Callable[[float], float] = lambda ttl_s: ttl_s
    """Takes the TTL, and returns how long a dead holder's lock can stay held."""
    url: Callable[[Any, float], str] = lambda servers, ttl_s: servers.url
    """Takes the running servers and the TTL, and returns their URL."""
    flushes: bool = False
    """Whether the servers can be made to lose all their data."""
    environment: Callable[[], AbstractContextManager[None]] = contextlib.nullcontext
    """Returns a context manager that sets the environment variables which clients of these servers need."""


def _redis(folder: Path) -> RedisServer:
    return RedisServer(folder, *SYNCED)


def _quorum(folder: Path) -> QuorumServers:
    return QuorumServers(folder, *SYNCED, count=3)


def _postgres(folder: Path) -> Any:
    # psycopg may not be installed, so import the class only here.
    from ..servers.postgres import PostgresServer

    return PostgresServer(folder)


def _zookeeper(folder: Path) -> Any:
    # kazoo may not be installed, so import the class only here.
    from ..servers.zookeeper import ZooKeeperServer

    return ZooKeeperServer(folder)


def _mongodb(folder: Path) -> Any:
    # pymongo may not be installed, so import the class only here.
    from ..servers.mongodb import MongoServer

    return MongoServer(folder)


def _new_url(server: Any, ttl_s: float) -> str:
    return str(server.new_url())


def _direct_url(server: Any, ttl_s: float) -> str:
    return str(server.direct_url)


def _session_url(server: Any, ttl_s: float) -> str:
    """Return the URL for an engine whose TTL is that of its session, and so is set when connecting."""
    return f"{server.url}?ttl_s={ttl_s:g}"


def _observed_expiry_s(ttl_s: float) -> float:
    """Return the expiry where waiters time it: they may see the last renewal one TTL late, and then wait another."""
    return 2 * ttl_s * (1 + DRIFT_SHARE)


def _etcd_expiry_s(ttl_s: float) -> float:
    # The etcd lease lasts 1.25 * ttl_s. Rounding up can add 1 s, and etcd can expire it 0.5 s late.
    return 1.25 * ttl_s + 1.5


def _session_expiry_s(ttl_s: float) -> float:
    # holdfast's session timeout is 1.5 * ttl_s + 1.5 seconds, and ZooKeeper may expire a session up to 0.5 s late.
    return 1.5 * ttl_s + 2.0


SITES = {
    "sqlite": StormSite("SQLite"),
    "redis": StormSite("Redis", _redis, flushes=True),
    "quorum": StormSite("a quorum of three Redis", _quorum),
    "postgres": StormSite("PostgreSQL", _postgres),
    "etcd": StormSite("etcd", EtcdServer, least_ttl_s=2.0, expiry_s=_etcd_expiry_s),
    "zookeeper": StormSite("ZooKeeper", _zookeeper, expiry_s=_session_expiry_s, url=_session_url),
    "mysql": StormSite("MySQL", MySqlServer),
    "mongodb": StormSite("MongoDB", _mongodb, expiry_s=_observed_expiry_s, url=_direct_url),
    "kubernetes": StormSite("Kubernetes", KubernetesServer, expiry_s=_observed_expiry_s, url=_new_url),
    "dynamodb": StormSite(
        "DynamoDB (dynalite)", DynamoServer, expiry_s=_observed_expiry_s, url=_new_url, environment=local_credentials
    ),
    "s3": StormSite("S3 (MinIO)", S3Server, expiry_s=_observed_expiry_s, url=_new_url, environment=local_credentials),
    "consul": StormSite("Consul", ConsulServer, expiry_s=_observed_expiry_s),
}


def existing_target(url: str, ttl_s: float = TTL_S) -> StormTarget:
    """Return the target for servers that already run at ``url``. Raises an error if the URL is invalid."""
    url = SecretUrl(url)
    capabilities = engine_for(url).capabilities
    if capabilities.scope == "process":
        raise Misuse(
            "an in-memory engine serves one process only, but a fault-injection test runs several processes: "
            "choose another engine"
        )
    ttl_s = capabilities.ttl_s or max(ttl_s, capabilities.min_ttl_s)
    return StormTarget(str(url), url, ttl_s, SITES[capabilities.engine].expiry_s(ttl_s))


@contextlib.contextmanager
def started_target(name: str, ttl_s: float = TTL_S) -> Generator[StormTarget]:
    """Start servers such as Redis in a temporary folder, and yield them for use in a test.

    Raises `NotInstalled` if a program is missing.
    """
    site = SITES[name]
    ttl_s = max(ttl_s, site.least_ttl_s)
    expiry_s = site.expiry_s(ttl_s)
    with tempfile.TemporaryDirectory(prefix="holdfast-storm-") as folder:
        if site.serve is None:
            yield StormTarget(site.title, f"sqlite://{Path(folder).as_posix()}/storm.db", ttl_s, expiry_s)
            return
        made = site.serve(Path(folder))
        servers: list[ServerProcess] = getattr(made, "servers", [made])
        for server in servers:
            server.apart = True
        with site.environment(), made:
            url_by_port = getattr(made, "url_by_port", None)
            yield StormTarget(site.title, site.url(made, ttl_s), ttl_s, expiry_s, servers, site.flushes, url_by_port)
