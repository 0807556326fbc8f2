"""Subscribes to each Redis node, and drops the keys that it reports as written from the local cache."""

from collections.abc import Generator, Sequence
from typing import Any, override

from ..._transport.redis.nodes.async_subscribers import AsyncNodeSubscribers
from ..._transport.redis.nodes.subscribers import NodeSubscribers, NodeSubscription
from ..._transport.redis.protocol import ErrorReply, pack
from ..._util.messages import get_logger
from ...errors import HoldfastError, Unsupported
from ..data.cache import CHANNEL, ValueCache
from ..node.packing import key_prefix
from .servers import NodeServers


class InvalidationSubscription(NodeSubscription[str]):
    """A subscription to the invalidations of Redis's client-side caching."""

    log = get_logger("holdfast.store")
    ping_s = 2.0

    def __init__(self, store: str, cache: ValueCache) -> None:
        self._cache = cache
        self._prefix = key_prefix(store)

    @override
    def subscribe(self) -> Generator[Sequence[bytes], list[Any]]:
        (client_id,) = _checked((yield (pack("CLIENT", "ID"),)))
        tracking = ("CLIENT", "TRACKING", "ON", "REDIRECT", str(client_id), "BCAST", "PREFIX", self._prefix)
        _checked((yield (pack(*tracking), pack("SUBSCRIBE", CHANNEL))))

    @override
    def started(self, node: str) -> None:
        self._cache.subscribed(node)

    @override
    def stopped(self, node: str, error: Exception) -> None:
        self._cache.unsubscribed(node)

    @override
    def receive(self, node: str, message: Any) -> None:
        self._cache.receive(message, self._prefix)


def _checked(replies: list[Any]) -> list[Any]:
    for reply in replies:
        if type(reply) is ErrorReply:
            raise Unsupported(
                "this Redis does not report written keys to its clients, which the in-process cache needs to "
                f"stay up to date (local= needs Redis 6 or newer): {reply.text}"
            )
        if isinstance(reply, HoldfastError):
            raise reply
    return replies


def subscribers_for(servers: NodeServers, cache: ValueCache) -> NodeSubscribers[str] | AsyncNodeSubscribers[str]:
    """Return the subscriptions, in a task or a thread for each node."""
    kind = AsyncNodeSubscribers[str] if servers.asynchronous else NodeSubscribers[str]
    return kind(servers.targets, InvalidationSubscription(servers.name, cache))
