"""Receiving "the lock is free" notifications from the Redis servers of a quorum.

When a lock is released, each server notifies the client that has waited longest on that server. A single server can be
wrong, because it might not know about the current holder. A client therefore waits until a majority of the servers has
notified it. Then it tries again to acquire the lock.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Generator, Sequence
from typing import Any

from ... import model
from ...contract import Deliver
from ...errors import Misuse, Unavailable
from ...model import Signal
from ..redis.nodes.async_subscribers import AsyncNodeSubscribers
from ..redis.nodes.subscribers import NodeSubscribers, NodeSubscription
from ..redis.protocol import CHANNELS, pack, parse_signals, reply_or_error
from ..redis.target import RedisTarget
from .rounds import majority

MOST_COUNTED = 4096
"""The maximum number of entries in the table that records which Redis servers have reported a lock as free.

A waiter is woken once a majority has reported that. If the table grows too large, it is cleared. A waiter may then miss
its wake-up, but it still gets the lock later by polling.
"""


class WakeupVotes:
    """Wakes a waiting client once a majority of the Redis servers has reported that the lock it wants is free."""

    def __init__(self, size: int, deliver: Deliver) -> None:
        self.deliver = deliver
        self._majority = majority(size)
        self._senders: dict[str, set[int]] = {}

    def receive(self, node: int, signal: Signal) -> None:
        """Pass a notification from the Redis server ``node`` on to the client's ``deliver`` callback.

        A "lock is free" notification is held back until a majority of the servers has sent it.
        """
        if signal.kind != model.ADMITTED:
            self.deliver(signal)
            return
        if len(self._senders) > MOST_COUNTED:
            self._senders.clear()
        senders = self._senders.setdefault(signal.key, set())
        senders.add(node)
        if len(senders) >= self._majority:
            self._senders.pop(signal.key, None)
            self.deliver(Signal(model.NUDGE, signal.key))


class QuorumSubscription(NodeSubscription[int]):
    """A client's Pub/Sub subscription to notifications about its locks, on all Redis servers of a quorum."""

    # `on_change` is called whenever a node has confirmed or refused the subscription.

    def __init__(self, size: int, inbox: str, on_change: Callable[[], None]) -> None:
        self.refusal: Misuse | None = None
        self.resync: Callable[[], None] = _do_nothing
        self.votes = WakeupVotes(size, _drop)
        self._channel = f"{CHANNELS}{inbox}"
        self._on_change = on_change
        self._subscribed: set[int] = set()
        self._majority = majority(size)
        self._has_begun = False

    @property
    def is_ready(self) -> bool:
        """Whether a majority of the Redis servers has confirmed the subscription."""
        return len(self._subscribed) >= self._majority

    def begin(self) -> bool:
        if not self.is_ready:
            raise self.refusal or Unavailable(
                "cannot subscribe to lock notifications: a majority of the quorum's nodes has not confirmed "
                "the subscription"
            )
        has_begun, self._has_begun = self._has_begun, True
        return not has_begun

    def subscribe(self) -> Generator[Sequence[bytes], list[Any], None]:
        # Send a test PUBLISH first, to find out whether this Redis user is allowed to publish. The Lua scripts that
        # send notifications would hide that error.
        for command in (pack("PUBLISH", self._channel, ""), pack("SUBSCRIBE", self._channel)):
            reply = reply_or_error((yield (command,))[0])
            if isinstance(reply, Exception):
                raise reply

    def started(self, node: int) -> None:
        self._subscribed.add(node)
        self._on_change()
        self.resync()

    def stopped(self, node: int, error: Exception) -> None:
        if isinstance(error, Misuse):
            self.refusal = error
            self._on_change()

    def receive(self, node: int, message: Any) -> None:
        for signal in parse_signals(message[2], ""):
            self.votes.receive(node, signal)


class QuorumSubscribers:
    """Receives notifications about locks from several Redis servers, in one thread for each server."""

    def __init__(self, targets: list[RedisTarget], inbox: str) -> None:
        self._changed = threading.Condition()
        self._subscription = QuorumSubscription(len(targets), inbox, self._notify)
        self._subscribers = NodeSubscribers(dict(enumerate(targets)), self._subscription)

    def _notify(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        """Subscribe to notifications, such as that a lock is free, and pass them to ``deliver``."""
        # This waits until a majority of the servers has confirmed the subscription. It returns True the first time, and
        # False if the client was already subscribed. `resync` is called whenever notifications may have been missed.
        subscription = self._subscription
        subscription.votes.deliver, subscription.resync = deliver, resync
        with self._changed:
            self._subscribers.start()
            self._changed.wait_for(lambda: subscription.is_ready or subscription.refusal, timeout_s)
            return subscription.begin()

    def close(self) -> None:
        self._subscribers.close()

    def abandon(self) -> None:
        self._subscribers.abandon()


class AsyncQuorumSubscribers:
    """Receives notifications about locks from several Redis servers, in one task for each server."""

    def __init__(self, targets: list[RedisTarget], inbox: str) -> None:
        self._changed = asyncio.Event()
        self._subscription = QuorumSubscription(len(targets), inbox, self._changed.set)
        self._subscribers = AsyncNodeSubscribers(dict(enumerate(targets)), self._subscription)

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        """Subscribe to notifications about locks (for example, that one is free) on all Redis servers of the quorum,
        and pass them to the callback ``deliver``.

        The callback ``resync`` is called whenever notifications may have been missed.

        Wait up to ``timeout_s`` seconds for a majority of the servers to confirm the subscription. Return True for a
        new subscription, and False if an earlier call had already subscribed.
        """
        subscription = self._subscription
        subscription.votes.deliver, subscription.resync = deliver, resync
        self._subscribers.start()
        try:
            async with asyncio.timeout(timeout_s):
                while not subscription.is_ready and subscription.refusal is None:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            pass
        return subscription.begin()

    async def close(self) -> None:
        await self._subscribers.close()

    def abandon(self) -> None:
        self._subscribers.abandon()


def _do_nothing() -> None:
    return


def _drop(signal: Signal) -> None:
    return
