"""An adapter that lets fault-injection tests use the lock of the library tooz, on several engines.

tooz keeps the lock alive by sending heartbeats from its own thread.
"""

import math
from importlib import import_module
from typing import Any, override

from .base import AdapterOptions, RivalAdapter, plain_url, session_s


class ToozRival(RivalAdapter):
    """An adapter that lets fault-injection tests use the lock from OpenStack's ``tooz`` library, on
    Redis, ZooKeeper or PostgreSQL.
    """

    def __init__(self, given: AdapterOptions) -> None:
        coordination: Any = import_module("tooz.coordination")
        coordinator = coordination.get_coordinator(_url(given), given.who.encode())
        coordinator.start(start_heart=True)
        super().__init__(coordinator.get_lock(b"rival"), coordinator.stop, ())

    @override
    def acquire(self, timeout_s: float) -> bool:
        return bool(self.lock.acquire(blocking=timeout_s))


def _url(given: AdapterOptions) -> str:
    """Return the URL of the server in the form that tooz expects."""
    url = plain_url(given.url)
    ttl_s = math.ceil(given.ttl_s)
    if url.startswith("zookeeper://"):
        return f"{url.replace('zookeeper://', 'kazoo://')}?timeout={math.ceil(session_s(given.ttl_s))}"
    if url.startswith("redis"):
        return f"{url}?timeout={ttl_s}&lock_timeout={ttl_s}&membership_timeout={ttl_s}"
    return url
