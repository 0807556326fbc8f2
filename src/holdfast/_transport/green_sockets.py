"""Allows for the sockets of gevent and eventlet, which replace `socket.socket` with classes of their own."""

from __future__ import annotations

import _socket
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
    if isinstance(sock, _socket.socket):
        return getattr(_socket.socket, method)(sock, *arguments)
    if hasattr(socket.socket, method):  # gevent's class, which is the base of its TLS sockets
        return getattr(socket.socket, method)(sock, *arguments)
    return getattr(sock, method)(*arguments)  # eventlet's wrapper of a socket without TLS
