"""The subscription by which a client receives signals from a Redis server. No I/O.

In a Redis 7 cluster, a turnstile's changes are published within one shard (SPUBLISH). A subscription with
``sharded=True`` needs the node of the channel's hash slot, and ends its connection if that slot moves.
"""

import threading
from collections.abc import Callable, Generator, Sequence
from typing import Any, override

from ..._transport.operations import unwrap
from ..._transport.redis.nodes.subscribers import NodeSubscription
from ..._transport.redis.protocol import CHANNELS, ErrorReply, pack, parse_signals, reply_or_error
from ...contract import Deliver
from ...errors import Unavailable
from ...model import CHANGED, CHECK, UNSUBSCRIBED, Signal

REMEMBERED_SIGNALS = 1024

REPLACED_CHANNEL = f"{CHANNELS}replaced".encode()
"""A message here tells the subscribers of a former primary that their signals are now sent on its successor.

Sentinel disconnects them only about ten seconds after a planned failover.
"""


class Channels(NodeSubscription[str]):
    """The channels of one connection. ``addresses`` has for each the address of its turnstile, or '' if it has none.

    ``resync`` is called after each reconnect, because messages may have been missed.
    """

    check_s = 0.5
    longest_pause_s = 2.0

    def __init__(
        self,
        addresses: dict[bytes, str],
        deliver: Deliver = lambda signal: None,
        resync: Callable[[], None] = lambda: None,
        sharded: bool = False,
    ) -> None:
        self.deliver = deliver
        self.resync = resync
        self.confirmed: set[bytes] = set()
        self._addresses = addresses
        self._requested: set[bytes] = set()
        self._prefix = b"S" if sharded else b""
        self._may_publish = False
        # Without it, a channel that is added again could count as confirmed while it is being unsubscribed.
        self._mutex = threading.RLock()

    def add(self, channel: bytes, address: str) -> None:
        """Have the subscriber subscribe to ``channel``. Call this only where no signal handler can run."""
        with self._mutex:
            self._addresses[channel] = address

    def remove(self, channel: bytes) -> None:
        # A signal handler that ran here with the mutex would keep the subscriber from delivering its signals.
        self._addresses.pop(channel, None)

    @override
    def subscribe(self) -> Generator[Sequence[bytes], list[Any]]:
        if not self._may_publish:
            # The scripts would hide a missing permission. This is tried first, since a subscriber cannot publish.
            (reply,) = yield [pack(self._prefix + b"PUBLISH", next(iter(self._addresses)), "")]
            if type(reply) is ErrorReply and self._prefix and "unknown command" in reply.text:
                self._prefix = b""  # Redis before 7 has no SPUBLISH, so use plain PUBLISH, which reaches every node
            else:
                _raise_if_error(reply)
            self._may_publish = True
        self._requested = set()
        self.confirmed = set()

    @override
    def changes(self) -> bytes:
        if self._requested == self._addresses.keys():
            return b""
        with self._mutex:
            before, self._requested = self._requested, set(self._addresses)
            new = self._requested - before
            old = before - self._requested
            self.confirmed -= old
        subscribe = pack(self._prefix + b"SUBSCRIBE", *new) if new else b""
        return subscribe + (pack("UNSUBSCRIBE", *old) if old else b"")

    @override
    def notice(self, reply: Any) -> None:
        _raise_if_error(reply)
        if reply[0] in (b"subscribe", b"ssubscribe") and reply[1] in self._requested:
            self.confirmed.add(reply[1])
        elif reply[0] == b"sunsubscribe":
            raise Unavailable("the Redis cluster ended a subscription, because its hash slot moved to another node")

    @override
    def is_confirmed(self) -> bool:
        return self.confirmed >= self._requested

    @override
    def started(self, node: str) -> None:
        self.resync()

    @override
    def stopped(self, node: str, error: Exception) -> None:
        self.deliver(Signal(UNSUBSCRIBED))

    @override
    def receive(self, node: str, message: Any) -> None:
        if message[1] == REPLACED_CHANNEL:
            # The waiters then ask, which leads the link to the successor. A mere reconnect could lead back here, since
            # most Sentinels may still name this server.
            self.deliver(Signal(UNSUBSCRIBED))
            return
        for signal in parse_signals(message[2], self._addresses.get(message[1])):
            self.deliver(signal)


class Deduplicator:
    """A filter for the duplicate signals that several nodes of a cluster may send."""

    def __init__(self, deliver: Deliver) -> None:
        self._deliver = deliver
        self._delivered: dict[Signal, Signal] = {}

    def __call__(self, signal: Signal) -> None:
        if signal.kind == UNSUBSCRIBED:
            return  # the other nodes still send signals, and a cluster passes over no waiter
        if signal.kind not in (CHANGED, CHECK):
            if self._delivered.setdefault(signal, signal) is not signal:
                return
            if len(self._delivered) > REMEMBERED_SIGNALS:
                for oldest in list(self._delivered)[: REMEMBERED_SIGNALS // 2]:
                    self._delivered.pop(oldest, None)
        self._deliver(signal)


def _raise_if_error(reply: Any) -> None:
    if type(reply) is ErrorReply and reply.code == "MOVED":
        raise Unavailable(
            "the hash slot moved to another node of the Redis cluster while subscribing to notifications "
            f"({reply.text}); try again"
        )
    unwrap(reply_or_error(reply))
