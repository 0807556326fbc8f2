"""The connections on which waiters hear that it is their turn: one for each server, opened at the first wait.

They do not come from the user's pool, which may be too small to spare one. A signal only saves time, so an inbox that
fails is simply closed, and the next waiter opens another.
"""

import math
import secrets
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import override

from .._insides.interruptions import raise_interruption
from .._runtime.interface import Mailbox
from .._transport.redis.protocol import CHANNELS
from .._transport.redis.target import RedisTarget
from .._util.clock import monotonic
from .._util.messages import get_logger
from ..engines.redis.deployments import ClusterAddresses, SentinelAddresses, deployment_of, refuse_fake
from ..engines.redis.signals import Channels
from ..errors import HoldfastError, Misuse
from ..model import CHECK, Signal
from .calls import RedisClient, claim_warning, is_client_error, pool_of, result_of

CONNECT_S = 1.0

RETRY_S = 5.0
"""How long after a failure an inbox is opened again. Meanwhile its waiters poll, as those of redis-py do."""

RECONNECT_S = 0.1
"""The same after a connection is lost, so that a server that drops each one is not flooded."""

IDLE_S = 4.0
"""An inbox is closed when no waiter has used it for this long."""

log = get_logger("holdfast.redis_lock")

_identities = weakref.WeakKeyDictionary[object, str]()
"""The server of each pool, which takes a while to work out."""


class Inbox(ABC):
    """A subscription to this process's channel on one server."""

    def __init__(self, inboxes: Inboxes) -> None:
        self.used_at = monotonic()
        self.opened_at: float | None = None
        self.retry_at: float | None = None
        """When another inbox may take the place of this one. None until it is closed."""
        self.inboxes = inboxes

    @property
    def is_idle(self) -> bool:
        return monotonic() - self.used_at > IDLE_S

    @abstractmethod
    async def connect(self, server: RedisTarget) -> None:
        """Subscribe, and call `close` when the connection is lost or the inbox `is_idle`."""

    @abstractmethod
    def disconnect(self) -> None:
        """Close the connection, without waiting."""

    @abstractmethod
    def abandon(self) -> None:
        """Drop the connection in a forked child, so that the parent can still use it."""

    def close(self, retry_in_s: float = 0.0) -> None:
        if self.retry_at is None:
            self.retry_at = monotonic() + retry_in_s
            self.disconnect()
            # A waiter may have found this inbox open just now, and would wait for a signal that cannot come.
            if self.opened_at is not None:
                self.inboxes.make_all_poll()


class InboxChannel(Channels):
    """The subscription of an inbox. It closes the inbox where other subscriptions would connect again."""

    def __init__(self, inbox: Inbox) -> None:
        super().__init__({inbox.inboxes.channel: ""}, inbox.inboxes.deliver)
        self._inbox = inbox

    @override
    def notice(self, reply: object) -> None:
        super().notice(reply)
        # A quiet connection gets the reply to a PING every few seconds.
        if self._inbox.is_idle:
            self._inbox.close()

    @override
    def stopped(self, node: str, error: Exception) -> None:
        self._inbox.close(RECONNECT_S)


class Inboxes:
    """The inboxes and the waiters of all threads, or of one event loop."""

    def __init__(self, new_inbox: Callable[[Inboxes], Inbox]) -> None:
        self.channel = f"{CHANNELS}{secrets.token_hex(8)}".encode()
        self.mailboxes: dict[str, Mailbox] = {}
        """The mailbox of each acquisition that is under way, by its id."""
        self._new_inbox = new_inbox
        self._by_server: dict[str, Inbox] = {}

    async def inbox_for(self, client: RedisClient, key: object) -> Inbox:
        """Return the inbox at the server that has ``key``. It may have failed, or another waiter may be opening it."""
        server = _server_of(client, key)
        inbox = self._by_server.get(server)
        if inbox is not None and monotonic() < (math.inf if inbox.retry_at is None else inbox.retry_at):
            inbox.used_at = monotonic()
            return inbox
        # Two threads may both get here. Both inboxes deliver, and the one that is not listed falls idle and closes.
        inbox = self._by_server[server] = self._new_inbox(self)
        try:
            await inbox.connect(await _target_of(client, key))
        except BaseException as error:
            if not isinstance(error, (HoldfastError, OSError)) and not is_client_error(error):
                inbox.close()
                raise
            inbox.close(RETRY_S)
            raise_interruption(error)
            self._log_failure(error)
        else:
            inbox.opened_at = monotonic()
        return inbox

    def _log_failure(self, error: BaseException) -> None:
        # `Misuse` is a refusal that lasts, such as a missing permission. Other failures pass.
        is_news = isinstance(error, Misuse) and claim_warning("subscription")
        write = log.warning if is_news else log.info
        write("the waiters of RedisLock poll, and are not served in order, since they cannot subscribe: %s", error)

    def deliver(self, signal: Signal) -> None:
        mailbox = self.mailboxes.get(signal.key)
        if mailbox is not None:
            mailbox.post(signal)

    def make_all_poll(self) -> None:
        """Have every waiter ask at its next time to poll. All at once, they would exhaust the user's pool."""
        for waiter_id in list(self.mailboxes):
            self.deliver(Signal(CHECK, waiter_id))

    def abandon(self) -> None:
        for inbox in self._by_server.values():
            inbox.abandon()


def _server_of(client: RedisClient, key: object) -> str:
    """Return a text that is the same for all clients that have ``key`` on the same server."""
    if hasattr(client, "nodes_manager"):
        return str(client.get_node_from_key(key).name)
    pool = pool_of(client)
    identity = _identities.get(pool)
    if identity is None:
        try:
            identity = deployment_of(client)[1].identity
        except HoldfastError:
            identity = "unknown"  # `_target_of` raises the same error, so such clients share an inbox that has failed
        _identities[pool] = identity
    return identity


async def _target_of(client: RedisClient, key: object) -> RedisTarget:
    """Return how to connect to the server that has ``key`` now."""
    _, deployment = deployment_of(client)
    refuse_fake(deployment)
    if isinstance(deployment, SentinelAddresses):
        host, port = await result_of(client.connection_pool.get_master_address())
        return deployment.primary.at(host, port)
    if isinstance(deployment, ClusterAddresses):
        # Every node would get the signals, but the others up to 40 ms later.
        node = client.get_node_from_key(key)
        return deployment.node.at(node.host, node.port)
    return deployment
