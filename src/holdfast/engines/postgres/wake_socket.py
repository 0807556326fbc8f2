"""Lets one thread end another's wait for sockets."""

import contextlib
import socket

from ..._util import descriptors
from ..._util.shortages import raise_if_shortage


class WakeSocket:
    """A socket that any thread can make readable, to wake a thread that waits for sockets."""

    def __init__(self) -> None:
        try:
            self._receiver, self._sender = socket.socketpair()
        except OSError as error:
            raise_if_shortage(error)
            raise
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
