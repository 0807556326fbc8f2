"""Defines `Runtime`, the interface through which the code for locks and elections reaches the outside world.

It covers the clock, requests to the engine, notifications and background work. The code for locks and elections uses
only this interface, and never imports a clock, socket, thread or event loop itself.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol, TypeVar

from ..contract import Deliver, Request
from ..model import Signal, Turnstile

T = TypeVar("T")


class Mailbox(Protocol):
    """A queue of notifications for one waiting thread or task."""

    def post(self, signal: Signal) -> None:
        """Put the notification ``signal`` into this queue, and wake the thread or task that waits for one.

        Never blocks; any thread or finalizer may call this.
        """
        ...


class Runtime(Protocol):
    """The interface through which the locking code reads the clock, sends requests, receives notifications
    and starts background work.

    There are implementations for threads, asyncio and trio, so that the same coroutines run on all three. In
    the one for threads, the async methods block instead of suspending. The simulator has its own
    implementation, which uses virtual time.
    """

    @property
    def inbox(self) -> str:
        """The address at which the lock server notifies this client, for example when a lock becomes available."""
        ...

    @property
    def link(self) -> Any:
        """The object that manages this client's connections to the lock server. Its methods are blocking if the client
        uses threads, and asynchronous if it uses asyncio.
        """
        ...

    def now(self) -> float:
        """Return the time in seconds on a monotonic clock that keeps running while the machine is suspended."""
        ...

    def wall(self) -> float:
        """Return the seconds since 1970. Only for display, because this clock may be wrong."""
        ...

    def random(self) -> float:
        """Return a random number, at least 0 and below 1."""
        ...

    def mutex(self) -> AbstractContextManager[object]:
        """Return a mutex that protects data from other threads of this process. Do no I/O while you hold it.

        For synchronous clients the mutex is reentrant, because a signal handler may need it while the
        interrupted thread holds it.
        """
        ...

    def local_values(self) -> dict[Any, Any]:
        """Return a dictionary that is private to the current thread or task, and is discarded
        when that thread or task ends.
        """
        ...

    async def sleep(self, delay_s: float) -> None:
        """Wait for ``delay_s`` seconds."""

    async def call(self, request: Request[T], timeout_s: float) -> T:
        """Send a request to the engine once, and return the reply.

        Raises `Unavailable` if the request was not executed, and `OutcomeUnknown` if it may have been.
        """
        ...

    async def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        """Send several requests to the lock server at once. Return a reply or an exception for each of them."""
        ...

    def mailbox(self) -> Mailbox:
        """Return a new queue of notifications for the running thread or task."""
        ...

    async def wait_signal(self, mailbox: Any, deadline: float) -> Signal | None:
        """Wait for the next notification in a mailbox, and return it. Return None if none comes before ``deadline``."""
        ...

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        """Subscribe to the engine's notifications about this client's locks.

        ``deliver`` is called with each notification, and ``resync`` whenever some may have been missed. Returns False
        if the client was already subscribed.
        """
        ...

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        """Ask the lock server to notify this client whenever someone joins or leaves the queue
        of the lock ``turnstile``.
        """

    async def unwatch(self, turnstile: Turnstile) -> None:
        """Stop receiving the server's notifications about a lock. ``turnstile`` identifies the lock."""

    async def shield(self, cleanup: Coroutine[Any, Any, None], timeout_s: float) -> None:
        """Run ``cleanup`` to completion, even if the caller is interrupted or cancelled meanwhile.

        The caller waits until ``cleanup`` has finished, but for at most ``timeout_s`` seconds. If an interrupt arrived
        during that wait, it is raised afterwards.
        """

    def spawn(self, protocol: Coroutine[Any, Any, None], name: str) -> object:
        """Run the coroutine ``protocol`` in the background, in a thread or task called ``name``."""
        ...

    def notify(self, callback: Callable[..., Any], *args: Any) -> None:
        """Call a user's function in the background, so that it cannot delay the caller."""
        ...
