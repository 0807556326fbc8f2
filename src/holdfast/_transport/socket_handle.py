"""Ends a connection from outside, whoever has its socket by now: TLS, an event loop or a driver."""

import contextlib
import os
import socket
import sys


class SocketHandle:
    """Refers to a connected socket, and does not keep it open. Its descriptor may go to another file at any time."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._identity = _identity(fd)

    def is_open(self) -> bool:
        return self._identity is not None and _identity(self._fd) == self._identity

    def shut_down(self) -> None:
        """End the connection as its server might. The owner notices that, and closes the socket."""
        if not self.is_open():
            return
        with contextlib.suppress(OSError), _copy(self._fd) as copy:
            if _identity(copy.fileno()) == self._identity:  # unlike the original, the copy cannot change any more
                copy.shutdown(socket.SHUT_RDWR)


def _copy(fd: int) -> socket.socket:
    return socket.fromfd(fd, socket.AF_INET6, socket.SOCK_STREAM)  # this family has room for an address of either


def _identity(fd: int) -> object:
    try:
        if sys.platform != "win32":  # a socket is no file there
            found = os.fstat(fd)
            if found.st_ino:  # on macOS, it is 0 for every TCP socket
                return found.st_dev, found.st_ino
        with _copy(fd) as copy:
            return copy.getsockname(), copy.getpeername()
    except OSError:
        return None
