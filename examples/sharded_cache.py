"""A cache that is sharded over several Redis servers, with failover for single keys and for MGET and DEL.

`Router.call_many` groups the keys by server. If a server is down, each of its keys goes to the server that a single
call would fail over to, so batches find the values that single calls have written.

Each value has only one copy, and a deletion reaches only the server that has the key now. A server that returns from an
outage can therefore serve stale values, so every key gets a TTL. `holdfast.ShardedStore` replicates and repairs values.

    python examples/sharded_cache.py a=redis://cache-a b=redis://cache-b c=redis://cache-c
"""

import contextlib
import sys
from collections.abc import Iterable, Mapping
from typing import Any

import redis

import holdfast


class Cache:
    """A cache on the servers of ``urls``, which maps a fixed name for each server to its URL."""

    def __init__(self, urls: Mapping[str, str]) -> None:
        # Without timeouts, a hung server would block a call instead of causing a failover.
        self.clients: dict[str, Any] = {
            node: redis.Redis.from_url(url, socket_timeout=1, socket_connect_timeout=1) for node, url in urls.items()
        }
        self.router = holdfast.Router(holdfast.HashRing(list(urls)), repeatable=True)

    def set(self, key: str, value: str, *, ttl_s: int) -> None:
        self.router.call(key, lambda node: self.clients[node].set(key, value, ex=ttl_s))

    def get_many(self, keys: Iterable[str]) -> dict[str, bytes | None]:
        """Return each key's value, or None. Raises `holdfast.BatchFailed` if no server answers for some keys."""
        replies = self.router.call_many(keys, lambda node, group: self.clients[node].mget(group))
        return {key: value for group, values in replies for key, value in zip(group, values, strict=True)}

    def delete_many(self, keys: Iterable[str]) -> int:
        """Delete the keys, and return how many existed."""
        replies = self.router.call_many(keys, lambda node, group: self.clients[node].delete(*group))
        return sum(count for _, count in replies)

    def close(self) -> None:
        for client in self.clients.values():
            client.close()


def main(servers: list[str]) -> None:
    if not servers or not all("=" in server.partition("://")[0] for server in servers):
        sys.exit("usage: sharded_cache.py NAME=URL ..., as in a=redis://cache-a b=redis://cache-b")
    urls = dict(server.split("=", 1) for server in servers)
    with contextlib.closing(Cache(urls)) as cache:
        cache.set("user:7", "Ada", ttl_s=60)
        print(cache.get_many(["user:7", "user:8"]))  # {'user:7': b'Ada', 'user:8': None}, also while a server is down
        print(cache.delete_many(["user:7", "user:8"]))  # 1


if __name__ == "__main__":
    main(sys.argv[1:])
