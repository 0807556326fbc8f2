"""The servers against which a fault-injection test can run. They are either started for the test, or already
running and given by a URL.
"""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from ...engines import engine_for
from ...engines.document.timing import DRIFT_SHARE
from ...errors import Misuse
from ...secret_url import SecretUrl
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
    """The lock servers that a fault-injection test (a storm) runs against, with their URL
    and the lease length to use.
    """

    title: str
    url: str
    ttl_s: float
    expiry_s: float
    """The longest time, in seconds, for which a lock can stay held after its holder has died."""
    # The server processes that the test has started and may kill. Servers that were already running are not listed.
    servers: Sequence[ServerProcess] = ()
    flushes: bool = False
    url_by_port: Callable[[int], str] | None = None
    """A function that takes a proxy's port, and returns a URL for reaching the lock server through that proxy.

    It is set only if ``url`` contains no host and port to replace. For example, Kubernetes keeps
    them in a kubeconfig file.
    """

    @property
    def hosts(self) -> list[Address]:
        """The host and port of each lock server under test, for putting fault-injecting proxies in front of them. The
        list is empty if these servers cannot be proxied.
        """
        return hosts_in(self.url) if self.url_by_port is None else [("127.0.0.1", self.servers[0].port)]

    def through(self, ports: Mapping[Address, int]) -> str:
        """Return a URL that reaches the test's lock servers through fault-injecting proxies. ``ports`` maps each
        server's address to the port of its proxy.
        """
        return proxied(self.url, ports) if self.url_by_port is None else self.url_by_port(ports[self.hosts[0]])


class StormSite(NamedTuple):
    """A kind of lock server, such as Redis, that a fault-injection test (a storm) can start for itself."""

    title: str
    serve: Callable[[Path], Any] | None = None
    """A function that takes a folder for data files, and returns a context manager that runs the lock servers. None for
    SQLite, which needs no server.
    """
    least_ttl_s: float = 0.1
    expiry_s: Callable[[float], float] = lambda ttl_s: ttl_s
    """A function that takes the lease TTL, and returns how long a dead process's lock can stay
    held. Both are in seconds.
    """
    url: Callable[[Any, float], str] = lambda servers, ttl_s: servers.url
    """A function that takes the running servers and the lease TTL, and returns the URL to connect to.
    ZooKeeper needs the TTL in its URL.
    """
    flushes: bool = False
    """Whether the servers can be made to lose all their data."""
    environment: Callable[[], AbstractContextManager[None]] = contextlib.nullcontext
    """Returns a context manager that sets the environment variables which clients of these servers need."""


def _redis(folder: Path) -> RedisServer:
    """Return a Redis test server that keeps its data in ``folder`` and syncs each write to disk."""
    return RedisServer(folder, *SYNCED)


def _quorum(folder: Path) -> QuorumServers:
    """Return three independent Redis servers, for testing locks that need a majority of them. Each server
    syncs every write to disk.
    """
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
    """Return the URL of ``server`` with the lease length ``ttl_s`` added as an option.

    This is for servers such as ZooKeeper, where a lease lasts as long as the client's session. Its length must
    therefore be set when connecting.
    """
    return f"{server.url}?ttl_s={ttl_s:g}"


def _observed_expiry_s(ttl_s: float) -> float:
    """Return the longest time, in seconds, for which a dead process's lock can stay held if
    leases last ``ttl_s`` seconds.

    This is for engines such as S3, which cannot expire leases. There, a waiting client uses its own clock to
    decide that a lease has expired.
    """
    # A waiting client may notice a dead lock holder's last renewal up to one TTL late. It then waits another TTL before
    # it treats the lease as expired. So the worst case is two TTLs.
    return 2 * ttl_s * (1 + DRIFT_SHARE)


def _etcd_expiry_s(ttl_s: float) -> float:
    """Return how many seconds etcd may take, at most, to free a dead process's locks. ``ttl_s`` is
    the lease length in seconds.
    """
    # A dead process's lock lasts as long as its etcd lease, which holdfast sets to 1.25 * ttl_s. Rounding up to whole
    # seconds can add 1 s, and etcd can be 0.5 s late in expiring it.
    return 1.25 * ttl_s + 1.5


def _session_expiry_s(ttl_s: float) -> float:
    """Return the longest time, in seconds, for which ZooKeeper keeps the locks of a dead process whose
    lease length was ``ttl_s``.
    """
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
"""The kinds of lock servers that a fault-injection test can start for itself, by name."""


def existing_target(url: str, ttl_s: float = TTL_S) -> StormTarget:
    """Return a `StormTarget` for running a fault-injection test against servers that are already running at ``url``.
    Raises an error if the URL is invalid.
    """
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
