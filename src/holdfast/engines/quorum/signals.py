"""Receiving signals from the nodes of a quorum.

On a release, each node signals its first waiter. A single node may not know the current holder, so a waiter tries again
only once a majority has signalled it.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Generator, Sequence
from typing import Any

from ... import model
from ..._transport.redis.nodes.async_subscribers import AsyncNodeSubscribers
from ..._transport.redis.nodes.subscribers import NodeSubscribers, NodeSubscription
from ..._transport.redis.protocol import CHANNELS, pack, parse_signals, reply_or_error
from ..._transport.redis.target import RedisTarget
from ...contract import Deliver
from ...errors import Misuse, Unavailable
from ...model import Signal
from .rounds import majority

MOST_COUNTED = 4096
"""Beyond this many claims, the votes are cleared. A waiter that misses its signal still gets the lock by polling."""


class WakeupVotes:
    """A filter that holds back a claim's ADMITTED until a majority has sent it, and then delivers NUDGE."""

    def __init__(self, size: int, deliver: Deliver) -> None:
        self.deliver = deliver
        self._majority = majority(size)
        self._senders: dict[str, set[int]] = {}

    def receive(self, node: int, signal: Signal) -> None:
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
    """The subscription to a client's inbox. ``on_change`` is called when a node has confirmed or ended it."""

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
        # The trial PUBLISH shows a missing permission, which the scripts would hide.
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
    """The subscribers to a client's inbox, with one thread for each node."""

    def __init__(self, targets: list[RedisTarget], inbox: str) -> None:
        self._changed = threading.Condition()
        self._subscription = QuorumSubscription(len(targets), inbox, self._notify)
        self._subscribers = NodeSubscribers(dict(enumerate(targets)), self._subscription)

    def _notify(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        """Wait until a majority has confirmed the subscription. Return True the first time."""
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
    """The subscribers to a client's inbox, with one task for each node."""

    def __init__(self, targets: list[RedisTarget], inbox: str) -> None:
        self._changed = asyncio.Event()
        self._subscription = QuorumSubscription(len(targets), inbox, self._changed.set)
        self._subscribers = AsyncNodeSubscribers(dict(enumerate(targets)), self._subscription)

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        """Wait until a majority has confirmed the subscription. Return True the first time."""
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
