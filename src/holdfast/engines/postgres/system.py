"""Everything that the links to PostgreSQL take from the operating system: time, chance, sockets and threads.

The simulator passes a `System` of its own, and so runs the links in virtual time.
"""

from __future__ import annotations

import contextlib
import secrets
import socket
import threading
from collections.abc import Callable
from typing import Any

from ..._util import clock, descriptors
from ..._util.chance import chance
from ..._util.contexts import BackgroundThread
from ..._util.thread_queue import ThreadQueue
from ..common import own_thread
from . import connecting


class WakeSocket:
    """A socket that any thread can make readable, to wake a thread that waits for sockets."""

    def __init__(self) -> None:
        self._receiver, self._sender = socket.socketpair()
        descriptors.watch_socket(self._receiver)
        descriptors.watch_socket(self._sender)
        self._receiver.setblocking(False)
        self._sender.setblocking(False)
        self.fileno = self._receiver.fileno()

    @property
    def is_closed(self) -> bool:
        return self._receiver.fileno() < 0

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
    connect = staticmethod(connecting.connect)
    cancel = staticmethod(connecting.cancel)
    ready_sockets = staticmethod(connecting.ready_sockets)
    in_own_thread = staticmethod(own_thread.in_own_thread)
    wake_socket: Callable[[], WakeSocket] = WakeSocket
    queue: Callable[[], ThreadQueue[Any]] = ThreadQueue

    def new_inbox(self) -> str:
        return secrets.token_hex(8)

    def thread(self, function: Callable[[], None], name: str) -> threading.Thread:
        """Return a daemon thread that has not been started."""
        return BackgroundThread(target=function, name=name, daemon=True)

    # These look their classes up at each call, since gevent may patch `threading` after this module was imported.

    def thread_local(self) -> Any:
        return threading.local()

    def lock(self) -> threading.Lock:
        return threading.Lock()

    def event(self) -> threading.Event:
        return threading.Event()

    def condition(self) -> threading.Condition:
        return threading.Condition()


REAL = System()
