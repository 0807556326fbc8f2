"""A Redis server for one test, with methods that read its claims."""

import contextlib
import threading
from pathlib import Path
from typing import Any

import redis

from holdfast.engines.redis.engine import RedisEngine
from holdfast.engines.redis.lock_scripts import DELETE_LOCK
from holdfast.errors import Unavailable
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Claim, Fence, Turnstile
from tests.support.client_control import renew_now
from tests.support.observer import Observer


class LiveRedis(RedisServer, Observer):
    """A running server. `Observer` reads its claims through a new connection after each start."""

    def __init__(self, folder: Path, *arguments: str) -> None:
        RedisServer.__init__(self, folder, *arguments)
        self.start()

    def start(self) -> None:
        super().start()
        Observer.__init__(self, self.url)
        self.client: Any = redis.Redis(port=self.port)

    def kill(self) -> None:
        if self.process is not None:
            Observer.close(self)
            self.client.close()
        super().kill()

    def close(self) -> None:
        self.__exit__(None, None, None)


class Waiter:
    """A thread that waits for the lock ``x``."""

    def __init__(self, server: Observer, client: Any, ttl_s: float = 15.0, timeout_s: float = 30.0) -> None:
        self.lease: Any = None
        self._lock = client.lock("x", ttl_s=ttl_s)
        self._timeout_s = timeout_s
        self._thread = threading.Thread(target=self._wait)
        before = {claim.id for claim in server.claims("x")}
        self._thread.start()
        eventually(lambda: any(not claim.admitted and claim.id not in before for claim in server.claims("x")))

    def _wait(self) -> None:
        self.lease = self._lock.acquire(timeout_s=self._timeout_s)

    def entered(self) -> Any:
        self._thread.join(self._timeout_s + 5)
        return self.lease


def subscribed_waiter(server: Observer, holder: Any, client: Any, ttl_s: float) -> tuple[Any, Waiter]:
    """Return a lease of ``holder`` on ``x``, and a waiter whose client has already subscribed in an earlier wait."""
    lease = holder.lock("x", ttl_s=ttl_s).acquire()
    earlier = Waiter(server, client, ttl_s)
    lease.release()
    earlier.entered().release()
    return holder.lock("x", ttl_s=ttl_s).acquire(), Waiter(server, client, ttl_s, timeout_s=ttl_s)


def lock_hastily(client: Any, name: str) -> None:
    """Take and release a free lock. The short timeout makes the client give up a silent connection after a second."""

    def locks() -> bool:
        with contextlib.suppress(Unavailable):  # a busy machine may need more time
            client.lock(name, timeout_s=2).acquire().release()
            return True
        return False

    eventually(locks)


def load_scripts(url: str) -> None:
    """Make a server know the scripts, so that the first request of each kind that a proxy sees is executed."""
    engine = RedisEngine(url)
    link: Any = engine.blocking_link()
    turnstile, claim, fence = Turnstile("lock", "first", 1), Claim("id", 1, 1.0), Fence("lock:first", 1, "id", 1)
    requests = [
        engine.enter(turnstile, claim, False),
        *engine.renew([(turnstile, claim)]),
        engine.leave(turnstile, claim.id, False),
        engine.open("first", fence),
        engine.put("first", fence, 1, "op", b"", []),
    ]
    replies = link.call_many(requests, 30.0)
    link.close()
    with redis.Redis.from_url(url) as admin:
        admin.script_load(DELETE_LOCK.source)
    assert not [reply for reply in replies if isinstance(reply, Exception)]


def in_doubt(lease: Any, client: Any, proxy: TcpProxy) -> None:
    """Cut the connection at each renewal, until the lease is unsure."""

    def is_unsure() -> bool:
        renew_now(client)
        proxy.cut()
        return bool(lease.state == "UNSURE")

    eventually(is_unsure)


def gone(server: Observer, name: str, within_s: float = 30.0) -> None:
    """Wait until the lock has no claims."""
    eventually(lambda: not server.claims(name), within_s, f"{name} still has a claim")


def renewed(lease: Any, client: Any) -> None:
    """Let a client renew a lease, and wait until its remaining time has increased."""
    last_s = [lease.remaining_s]

    def rose() -> bool:
        renew_now(client)
        last_s.append(lease.remaining_s)
        return last_s[-1] > last_s[-2]

    eventually(rose)
