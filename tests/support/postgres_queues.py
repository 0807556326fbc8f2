"""Clients that queue for one lock on PostgreSQL, and wait for wakeup locks."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest

import holdfast
from holdfast.engines.postgres import growth, pool, wakeup_locks
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer
from tests.support.observer import Observer

PATIENCE_S = 100.0
TTL_S = 600.0
"""So long that a client which is not woken waits longer than the tests do."""


class Waiter:
    """A client with a thread of its own."""

    def __init__(self, url: str, name: str) -> None:
        self.client = holdfast.connect(f"{url}?application_name={name}", patience_s=PATIENCE_S)
        self._thread = ThreadPoolExecutor(1)

    def acquire(self) -> Future[Any]:
        return self._thread.submit(lambda: self.client.lock("x", ttl_s=TTL_S).acquire())

    def close(self) -> None:
        self.client.close()
        self._thread.shutdown()


class Queue:
    """Clients that have waited before, so that they use wakeup locks now."""

    def __init__(self, server: PostgresServer, look: Observer) -> None:
        self.server, self._look = server, look
        self.clients = [Waiter(server.url, name) for name in ("first", "second", "third", "fourth")]
        eventually(self._use_wakeup_locks, PATIENCE_S)

    def _use_wakeup_locks(self) -> bool:
        """Let all clients take the lock once. Return whether the last two waited for wakeup locks."""
        leases = self.join()
        found = self.wakeup_locks()
        pass_through(leases)
        return found == [False, False, True, True]  # the second one waits for a client that has not waited

    def join(self) -> list[Future[Any]]:
        """Let all clients join the queue, one after the other. The first one gets the lock."""
        return [self.after(client.acquire) for client in self.clients]

    def after(self, join: Callable[[], Any]) -> Any:
        """Call ``join``, and wait until the queue has one claim more."""
        before = len(self._look.claims("x"))
        joined = join()
        eventually(lambda: len(self._look.claims("x")) == before + 1, PATIENCE_S)
        return joined

    def wakeup_locks(self) -> list[bool]:
        """Return for each claim, in their order, whether it waits for a wakeup lock."""
        return [row[0] for row in self.server.sql("SELECT left(inbox, 1) = '+' FROM holdfast.claim ORDER BY token")]


def pass_through(leases: list[Future[Any]]) -> None:
    """Let each client release the lock as soon as it has it, in the order in which they came."""
    for number, lease in enumerate(leases):
        held = lease.result(PATIENCE_S)
        assert not any(other.done() for other in leases[number + 1 :])
        held.release()


@contextmanager
def queue_on(server: PostgresServer, look: Observer, monkeypatch: pytest.MonkeyPatch) -> Iterator[Queue]:
    monkeypatch.setattr(wakeup_locks, "WAIT_S", 40.0)  # a busy machine may need more than the usual time
    # Only a busy client has a connection for wakeup locks. These clients count as busy, however slow the machine is.
    monkeypatch.setattr(pool, "BUSY_CALLS", 1)
    monkeypatch.setattr(growth, "SPARE_S", TTL_S)
    queue = Queue(server, look)
    try:
        yield queue
    finally:
        for client in queue.clients:
            client.close()
