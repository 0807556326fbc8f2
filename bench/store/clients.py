"""Adapters that give the benchmarked key-value libraries a common interface, and start servers for each of them."""

import contextlib
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from holdfast import ShardedStore
from holdfast.lab.servers import ServerProcess
from holdfast.lab.servers.memcached import MemcachedServers
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import RedisCluster
from holdfast.lab.servers.several import ServerGroup

TIMEOUT_S = 0.25
"""The socket timeout for redis-py and pymemcache, in seconds. By default they would wait forever."""

CLUSTER_TIMEOUT_MS = 1000
"""Redis Cluster considers a node dead if it does not answer for this many milliseconds. Redis's default is 15 s."""

DEAD_S = 5.0
"""How many seconds pymemcache's HashClient avoids a server that has failed. This overrides its default of 60 s."""


class Client(Protocol):
    """The interface through which the benchmark calls each key-value library."""

    def get(self, key: str) -> bytes | None: ...

    def set(self, key: str, value: bytes) -> Any: ...

    def get_many(self, keys: Sequence[str]) -> dict[str, bytes]: ...

    def incr(self, key: str) -> int: ...

    def close(self) -> None: ...


class Kind(NamedTuple):
    """A key-value library to benchmark, with functions that create its servers and connect to them.

    ``keeps`` is true if the library is expected never to lose an acknowledged write. A missing value then counts as an
    error. A stale value counts as an error for every library.
    """

    title: str
    servers: Callable[[Path], ServerGroup[Any]]
    connect: Callable[[Sequence[Any]], Client]
    keeps: bool = False

    @contextlib.contextmanager
    def serve(self) -> Iterator[Sequence[ServerProcess]]:
        """Start the Redis or memcached servers that the benchmarked library needs, and
        yield them. Stop them on exit.
        """
        with tempfile.TemporaryDirectory() as folder, self.servers(Path(folder)) as servers:
            yield servers.servers


class Bare:
    """An adapter for plain redis-py with a single server. It is the baseline for the benchmark's timings."""

    def __init__(self, server: RedisServer) -> None:
        import redis

        self._client: Any = redis.Redis(port=server.port, socket_timeout=TIMEOUT_S)
        self.get, self.set, self.close = self._client.get, self._client.set, self._client.close
        self.incr = self._client.incr

    def get_many(self, keys: Sequence[str]) -> dict[str, bytes]:
        return dict(zip(keys, self._client.mget(keys), strict=True))


class Cluster:
    """An adapter that lets the benchmark call redis-py's `RedisCluster`."""

    def __init__(self, servers: Sequence[RedisServer]) -> None:
        import redis.cluster

        nodes = [redis.cluster.ClusterNode("127.0.0.1", server.port) for server in servers]
        self._client: Any = redis.cluster.RedisCluster(startup_nodes=nodes, socket_timeout=TIMEOUT_S)
        self.get, self.set, self.close = self._client.get, self._client.set, self._client.close
        self.incr = self._client.incr

    def get_many(self, keys: Sequence[str]) -> dict[str, bytes]:
        return dict(zip(keys, self._client.mget_nonatomic(keys), strict=True))


class Memcached:
    """An adapter that lets the benchmark call pymemcache's `HashClient`, which spreads keys over several servers."""

    def __init__(self, servers: Sequence[Any]) -> None:
        from pymemcache.client.hash import HashClient

        self._client: Any = HashClient(
            [server.address for server in servers],
            use_pooling=True, connect_timeout=TIMEOUT_S, timeout=TIMEOUT_S, dead_timeout=DEAD_S,
        )  # fmt: skip
        self.get, self.get_many = self._client.get, self._client.get_many

    def close(self) -> None:
        # Close each server's client directly, because `HashClient.close` raises an error if a server is marked as dead.
        for client in self._client.clients.values():
            client.close()

    def set(self, key: str, value: bytes) -> None:
        self._client.set(key, value, noreply=False)

    def incr(self, key: str) -> int:
        return int(self._client.incr(key, 1))


def urls(servers: Sequence[RedisServer]) -> dict[str, str]:
    """Return a dict that maps the node names "n0", "n1" and so on to the URLs of ``servers``."""
    return {f"n{number}": server.url for number, server in enumerate(servers)}


def cache(servers: Sequence[RedisServer], name: str = "cache") -> ShardedStore:
    return ShardedStore.cache(urls(servers), name=name)


def strict(servers: Sequence[RedisServer], name: str = "strict") -> ShardedStore:
    return ShardedStore(urls(servers), name=name)


OURS = ("cache", "strict")

KINDS: dict[str, Kind] = {
    "cache": Kind("holdfast, cache (2 copies)", QuorumServers, cache),
    "strict": Kind("holdfast, strict (3/2/2)", QuorumServers, strict, keeps=True),
    "cluster": Kind(
        "redis-py RedisCluster",
        lambda folder: RedisCluster(folder, timeout_ms=CLUSTER_TIMEOUT_MS),
        Cluster,
        keeps=True,
    ),
    "memcached": Kind("pymemcache HashClient", MemcachedServers, Memcached),
}
