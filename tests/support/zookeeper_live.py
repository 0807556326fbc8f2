"""Helpers for tests on real ZooKeeper servers."""

import threading
from typing import Any

from kazoo.client import KazooClient

from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from holdfast.model import Turnstile
from tests.support.observer import Observer

SHORT = "session_timeout_s=4"
"""Sessions of four seconds, for leases of 1.7: what expires is gone within five."""

LONG = "session_timeout_s=45"
"""Leases of 29 seconds: nothing is renewed, or expires, while a test lasts."""


def session_of(client: Any) -> Any:
    """Return the session with ZooKeeper of a client, whether blocking or for asyncio."""
    return client.session.runtime.link.session


def is_in_doubt(client: Any) -> bool:
    """Return whether a client has ever found that its engine may have forgotten claims."""
    return bool(client.session.engine.continuity.delay_of(Turnstile("lock", "x", 1), 1e6)[0])


def expire(server: ZooKeeperServer, client: Any) -> None:
    """End a client's session at the server, as if it had not been heard for too long."""
    expire_session(server, session_of(client))


def expire_session(server: ZooKeeperServer, session: Any) -> None:
    """End this session at the server: a client may have several."""
    client_id = session.client.client_id
    assert client_id is not None, "the client is not connected"

    def finds_it_ended() -> bool:
        """Close the session from a second client, which gets a new session instead if that one has ended."""
        retry = {"max_tries": -1, "delay": 0.01, "max_delay": 0.05}
        double = KazooClient(server.address, client_id=client_id, connection_retry=retry)
        # `start` would give up if the real client took the session back between the connection and its look at it.
        assert double.start_async().wait(60)
        joined = double.client_id
        double.stop()
        double.close()
        return joined not in (None, client_id)

    # If the real client reconnects first, the double has no connection to close the session on, and says nothing.
    eventually(finds_it_ended, what="the session does not end")


class Waiter:
    """Someone who waits for the lock ``x`` in a thread."""

    def __init__(self, observer: Observer, client: Any, **options: Any) -> None:
        self.lease: Any = None
        self.trouble: Exception | None = None
        self._lock = client.lock("x", **options)
        self._thread = threading.Thread(target=self._wait)
        before = {claim.id for claim in observer.claims("x")}
        self._thread.start()
        eventually(lambda: any(not claim.admitted and claim.id not in before for claim in observer.claims("x")))

    def _wait(self) -> None:
        try:
            self.lease = self._lock.acquire(timeout_s=60)
        except Exception as trouble:
            self.trouble = trouble

    def entered(self) -> Any:
        self._thread.join(90)
        if self.trouble is not None:
            raise self.trouble
        return self.lease
