"""Allows for the sockets of gevent and eventlet, which replace `socket.socket` with classes of their own."""

import socket
from typing import Any

from .._insides.modules import imported


def are_bound_to_threads() -> bool:
    """Return whether only the thread that makes a socket can wait on it, as after ``patch_all(thread=False)``."""
    monkey = imported("gevent.monkey")
    return monkey is not None and monkey.is_module_patched("socket") and not monkey.is_module_patched("threading")


def shut_down(sock: socket.socket) -> None:
    """Shut a socket down below its TLS layer, which another thread may still be reading through."""
    _call_below_tls(sock, "shutdown", socket.SHUT_RDWR)


def peek(sock: socket.socket, size: int) -> bytes:
    """Return what has arrived below a socket's TLS layer, and leave it there. `ssl.SSLSocket.recv` cannot peek."""
    return bytes(_call_below_tls(sock, "recv", size, socket.MSG_PEEK))


def _call_below_tls(sock: object, method: str, *arguments: int) -> Any:
    # This is the base of TLS sockets, also under gevent and eventlet. eventlet's `socket.socket` is only a wrapper.
    if isinstance(sock, socket.SocketType):
        return getattr(socket.SocketType, method)(sock, *arguments)
    return getattr(sock, method)(*arguments)
