"""The Redis locks of redis-py, python-redis-lock and pottery, used as their documentation says."""

import math
from importlib import import_module
from typing import Any, override
from urllib.parse import urlsplit

from .base import AdapterOptions, RivalAdapter

SOCKET_TIMEOUT_S = 5.0
"""The socket timeout, in seconds, for the Redis lock libraries that holdfast is compared with. holdfast's own
requests have the same limit.

Without a timeout, these clients would wait forever when a test blocks their traffic.
"""
NAME = "rival"


def _client(url: str) -> Any:
    redis: Any = import_module("redis")
    return redis.Redis.from_url(url, socket_timeout=SOCKET_TIMEOUT_S)


class RedisPyRival(RivalAdapter):
    """An adapter for the lock of redis-py.

    The lock expires and is not renewed, and waiting processes poll ten times a second.
    """

    def __init__(self, given: AdapterOptions) -> None:
        client = _client(given.url)
        errors: Any = import_module("redis.exceptions")
        super().__init__(client.lock(NAME, timeout=given.ttl_s), client.close, (errors.LockError,))

    @override
    def acquire(self, timeout_s: float) -> bool:
        return bool(self.lock.acquire(blocking_timeout=timeout_s))


class PythonRedisLockRival(RivalAdapter):
    """An adapter that lets fault-injection tests use the lock from the PyPI package ``python-redis-lock``.

    That lock is renewed by a background thread. Its TTL is rounded up to whole seconds.
    """

    def __init__(self, given: AdapterOptions) -> None:
        self._module: Any = import_module("redis_lock")
        self._given = given
        self._client = _client(given.url)
        super().__init__(None, self._client.close, (self._module.NotAcquired,))

    @override
    def acquire(self, timeout_s: float) -> bool:
        self.lock = self._module.Lock(self._client, NAME, expire=math.ceil(self._given.ttl_s), auto_renewal=True)
        return bool(self.lock.acquire(timeout=min(timeout_s, SOCKET_TIMEOUT_S - 1)))


class PotteryRival(RivalAdapter):
    """An adapter that lets fault-injection tests use the Redlock implementation from the PyPI package ``pottery``, on
    several independent Redis servers.
    """

    def __init__(self, given: AdapterOptions) -> None:
        self._pottery: Any = import_module("pottery")
        split = urlsplit(given.url)
        self._masters = {_client(f"redis://{host}") for host in split.netloc.split(",")}
        self._given = given
        super().__init__(None, self._disconnect, (self._pottery.exceptions.ReleaseUnlockedLock,))

    @override
    def acquire(self, timeout_s: float) -> bool:
        self.lock = self._pottery.Redlock(key=NAME, masters=self._masters, auto_release_time=self._given.ttl_s)
        return bool(self.lock.acquire(timeout=timeout_s))

    def _disconnect(self) -> None:
        for master in self._masters:
            master.close()
