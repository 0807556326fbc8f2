"""Receiving signals from the nodes of a quorum.

On a release, each node signals its first waiter. A single node may not know the current holder, so a waiter tries again
only once a majority has signalled it.
"""

from collections.abc import Callable, Generator, Sequence
from typing import Any, override

from ... import model
from ..._transport.operations import unwrap
from ..._transport.redis.connections import SERVER_FULL
from ..._transport.redis.nodes.subscribers import NodeSubscription
from ..._transport.redis.protocol import CHANNELS, pack, parse_signals, reply_or_error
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
        self.resync: Callable[[], None] = lambda: None
        self.make_room: Callable[[], None] = lambda: None
        self.votes = WakeupVotes(size, lambda signal: None)
        self._channel = f"{CHANNELS}{inbox}"
        self._on_change = on_change
        self._subscribed: set[int] = set()
        self._may_confirm = set(range(size))  # the nodes whose last attempt has not failed
        self._majority = majority(size)
        self._has_begun = False

    @property
    def is_ready(self) -> bool:
        return len(self._subscribed) >= self._majority

    def is_decided(self) -> bool:
        return self.is_ready or self.refusal is not None or len(self._may_confirm) < self._majority

    def begin(self) -> bool:
        """Raise unless a majority has confirmed the subscription. Return True the first time."""
        if not self.is_ready:
            raise self.refusal or Unavailable(
                "cannot subscribe to lock notifications: a majority of the quorum's nodes has not confirmed "
                "the subscription"
            )
        has_begun, self._has_begun = self._has_begun, True
        return not has_begun

    @override
    def subscribe(self) -> Generator[Sequence[bytes], list[Any]]:
        # The trial PUBLISH shows a missing permission, which the scripts would hide.
        for command in (pack("PUBLISH", self._channel, ""), pack("SUBSCRIBE", self._channel)):
            unwrap(reply_or_error((yield (command,))[0]))

    @override
    def started(self, node: int) -> None:
        self._subscribed.add(node)
        self._may_confirm.add(node)
        self._on_change()
        self.resync()

    @override
    def stopped(self, node: int, error: Exception) -> None:
        if isinstance(error, Misuse):
            self.refusal = error
            self._on_change()
        elif SERVER_FULL in str(error) and not self.is_ready:
            self.make_room()  # for the next attempt
        else:
            self._may_confirm.discard(node)
            if len(self._may_confirm) < self._majority:
                self._on_change()

    @override
    def receive(self, node: int, message: Any) -> None:
        for signal in parse_signals(message[2], ""):
            self.votes.receive(node, signal)
