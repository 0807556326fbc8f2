"""`Runtime`, through which the protocols reach the clock, the engine, signals and background work."""

import threading
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractContextManager
from contextvars import Context
from typing import Any, Protocol

from .._insides.threads_and_tasks import ThreadOrTask, running
from .._util import clock
from .._util.chance import chance
from ..contract import AsyncLink, BlockingLink, Deliver, Request
from ..model import Signal, Turnstile

LEASE_LOST = "the lease was lost"
"""The message with which an asyncio task is cancelled when the lease of its block is lost."""


class Mailbox(Protocol):
    """A queue of signals for one waiting thread or task."""

    def post(self, signal: Signal) -> None:
        """Add a signal, and wake the waiter. Never blocks; any thread or finalizer may call this."""
        ...


class Runtime(Protocol):
    """All that a protocol needs from outside. In the runtime for threads, the async methods block and never suspend."""

    inbox: str
    """The channel on which the engine signals this client."""
    blocks: bool
    """Whether a wait stops the whole thread, with all its tasks."""

    @property
    def link(self) -> BlockingLink | AsyncLink:
        """The client's connections. Protocols use them only through the methods below."""
        ...

    def now(self) -> float:
        """Return the time in seconds on a monotonic clock that keeps running while the machine is suspended."""
        ...

    def wall(self) -> float:
        """Return the seconds since 1970. No lease depends on this clock, because it may be wrong."""
        ...

    def random(self) -> float:
        """Return a random number, at least 0 and below 1."""
        ...

    def mutex(self) -> AbstractContextManager[object]:
        """Return a mutex that protects data from other threads of this process. Do no I/O while you hold it.

        It is reentrant, because a signal handler may need it while the interrupted thread holds it.
        """
        ...

    def thread_or_task(self) -> ThreadOrTask:
        """Return the running task, or else the running thread."""
        ...

    async def sleep(self, delay_s: float) -> None:
        """Wait for ``delay_s`` seconds."""

    def call[T](self, request: Request[T], timeout_s: float) -> Coroutine[Any, Any, T]:
        """Send a request to the engine once, and return the reply.

        Raises `Unavailable` if the request was not executed, and `OutcomeUnknown` if it may have been.
        """
        ...

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        """Send several requests at once, and return a reply or an exception for each."""
        ...

    def mailbox(self) -> Mailbox:
        """Return a new mailbox for the running thread or task."""
        ...

    async def wait_signal(self, mailbox: Mailbox, deadline: float) -> Signal | None:
        """Return the next signal, or None if none comes before ``deadline``. ``mailbox`` must be this runtime's."""
        ...

    def wait_throttled(self, mailbox: Mailbox, deadline: float) -> Awaitable[object]:
        """Wait as `wait_signal` does, but beyond ``deadline`` if so many waits end that they would delay other work."""
        ...

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        """Subscribe to signals, as `BlockingLink.listen` does."""
        ...

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        """Ask for a signal whenever a claim enters or leaves ``turnstile``."""

    async def unwatch(self, turnstile: Turnstile) -> None:
        """Undo `watch`."""

    async def shield(self, cleanup: Coroutine[Any, Any, None], timeout_s: float) -> None:
        """Run ``cleanup`` to completion, even if the caller is interrupted or cancelled meanwhile.

        The caller waits until ``cleanup`` has finished, but for at most ``timeout_s`` seconds. If an interrupt arrived
        during that wait, it is raised afterwards.
        """

    def spawn(self, protocol: Coroutine[Any, Any, None], name: str, context: Context | None = None) -> object:
        """Run the coroutine ``protocol`` in the background, in a thread or task called ``name``.

        It sees the variables of ``context``, and by default none: never those of the caller.
        """
        ...

    def notify(self, callback: Callable[..., Any], *args: Any) -> None:
        """Call a user's function with the caller's context, but in the background, so that it delays nobody."""
        ...


class SystemRuntime:
    """What the runtimes for threads, asyncio and trio all take from the system."""

    wall = staticmethod(clock.wall)
    random = staticmethod(chance.random)
    mutex = staticmethod(threading.RLock)
    thread_or_task = staticmethod(running)

    def is_abandoned(self) -> bool:
        """Return whether this thread's event loop has ended amid its tasks. Ask this only at the process's end."""
        return False
