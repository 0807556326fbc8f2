"""The `LockRuntime` of `RedisLock`, which all threads of a process share."""

from collections.abc import Coroutine
from functools import partial
from typing import Any, override

from .._runtime.threads import ThreadMailbox, drive
from .._transport.redis.connections import RedisConnection
from .._transport.redis.nodes.subscribers import Subscriber
from .._transport.redis.target import RedisTarget
from .._util import forks
from .._util.contexts import BackgroundThread
from ..errors import Unavailable
from ..model import Signal
from .inboxes import CONNECT_S, Inbox, InboxChannel, Inboxes


class ThreadInbox(Inbox):
    """An inbox that a thread of its own reads."""

    _subscriber: Subscriber[str] | None = None

    @override
    async def connect(self, server: RedisTarget) -> None:
        subscriber = Subscriber(InboxChannel(self), server.where, partial(RedisConnection, server))
        subscriber.connect(CONNECT_S)
        self._subscriber = subscriber
        try:
            subscriber.start()
        except RuntimeError as error:  # the process is at its limit of threads, or is exiting
            subscriber.abandon()
            raise Unavailable(str(error)) from error

    @override
    def disconnect(self) -> None:
        if self._subscriber is not None:
            self._subscriber.stop()

    @override
    def abandon(self) -> None:
        if self._subscriber is not None:
            self._subscriber.abandon()


class Threads:
    mailbox = ThreadMailbox

    def __init__(self) -> None:
        self.inboxes = Inboxes(ThreadInbox)

    async def wait(self, mailbox: ThreadMailbox, timeout_s: float) -> Signal | None:
        return mailbox.get(timeout_s)

    def spawn(self, protocol: Coroutine[Any, Any, None], name: str) -> None:
        BackgroundThread(target=drive, args=(protocol,), name=name, daemon=True).start()

    def forget_parent(self) -> None:
        self.inboxes.abandon()
        self.inboxes = Inboxes(ThreadInbox)


THREADS = Threads()
forks.in_child(THREADS.forget_parent)
