"""Everything that the links to PostgreSQL take from the operating system: time, chance, sockets and threads.

The simulator passes a `System` of its own, and so runs the links in virtual time.
"""

from __future__ import annotations

import contextlib
import secrets
import socket
import threading
from collections.abc import Callable, Collection
from typing import Any, TypeVar

from ..._util import clock, descriptors
from ..._util.chance import chance
from ..._util.thread_queue import ThreadQueue
from ..common import own_thread
from . import connecting
from .target import Postgres

T = TypeVar("T")


class WakeSocket:
    """A socket that any thread can make readable, to wake a thread that waits for sockets."""

    def __init__(self) -> None:
        self._receiver, self._sender = socket.socketpair()
        descriptors.watch_socket(self._receiver)
        descriptors.watch_socket(self._sender)
        self._receiver.setblocking(False)
        self._sender.setblocking(False)
        self.fileno = self._receiver.fileno()

    def wake(self) -> None:
        with contextlib.suppress(OSError):  # the socket's buffer is full, so the thread wakes anyway
            self._sender.send(b"\0")

    def clear(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._receiver.recv(4096)

    def close(self) -> None:
        self._receiver.close()
        self._sender.close()


class System:
    """The real operating system."""

    monotonic: Callable[[], float] = staticmethod(clock.monotonic)
    random: Callable[[], float] = staticmethod(chance.random)
    thread_id: Callable[[], int] = staticmethod(threading.get_ident)

    def new_inbox(self) -> str:
        return secrets.token_hex(8)

    def connect(self, target: Postgres, timeout_s: float) -> Any:
        """Connect to ``target``, and return the libpq connection."""
        return connecting.connect(target, timeout_s)

    def cancel(self, pg: Any, until: float) -> None:
        connecting.cancel(pg, until)

    def ready_sockets(self, until: float, *sockets: int, writes: Collection[int] = ()) -> set[int]:
        """Wait until one of ``sockets`` is ready or `monotonic` reaches ``until``, and return those that are ready."""
        return connecting.ready_sockets(until, *sockets, writes=writes)

    def wake_socket(self) -> WakeSocket:
        return WakeSocket()

    def thread(self, function: Callable[[], None], name: str) -> threading.Thread:
        """Return a daemon thread that has not been started."""
        return threading.Thread(target=function, name=name, daemon=True)

    def in_own_thread(self, function: Callable[[], T]) -> T:
        return own_thread.in_own_thread(function)

    def thread_local(self) -> Any:
        return threading.local()

    def lock(self) -> threading.Lock:
        return threading.Lock()

    def event(self) -> threading.Event:
        return threading.Event()

    def condition(self) -> threading.Condition:
        return threading.Condition()

    def queue(self) -> ThreadQueue[Any]:
        return ThreadQueue()


REAL = System()
