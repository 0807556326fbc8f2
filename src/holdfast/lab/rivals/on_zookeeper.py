"""An adapter that lets fault-injection tests use the lock of kazoo, a ZooKeeper client library.

That lock is an ephemeral ZooKeeper node, so it disappears when the client's session ends.
"""

from importlib import import_module
from typing import Any, override

from ..._util.clock import now
from .base import AdapterOptions, RivalAdapter, plain_url, session_s

START_S = 10.0


class KazooRival(RivalAdapter):
    """An adapter that lets tests use the lock of kazoo, a ZooKeeper client library. It treats the lock as lost when the
    ZooKeeper session is suspended or lost.
    """

    def __init__(self, given: AdapterOptions) -> None:
        kazoo: Any = import_module("kazoo.client")
        errors: Any = import_module("kazoo.exceptions")
        client = kazoo.KazooClient(plain_url(given.url).partition("://")[2], timeout=session_s(given.ttl_s))
        self._timeout: type[Exception] = errors.LockTimeout
        self._lost_at: float | None = None
        client.add_listener(self._state_changed)
        client.start(START_S)
        super().__init__(client.Lock("/rival", given.who), client.stop, ())

    def _state_changed(self, state: str) -> None:
        if state != "CONNECTED" and self._lost_at is None:
            self._lost_at = now()

    @override
    def acquire(self, timeout_s: float) -> bool:
        try:
            taken = bool(self.lock.acquire(timeout=timeout_s))
        except self._timeout:
            return False
        self._lost_at = None
        return taken

    @override
    def lost_at(self) -> float | None:
        return self._lost_at
