"""From a host's name to a TCP connection, for threads. The addresses race, as in RFC 8305."""

import contextlib
import os
import selectors
import socket
from collections import deque
from typing import Any, cast

from .._insides.interruptions import raise_interruption
from .._util.clock import monotonic
from .._util.thread_queue import longest_sleep_s
from . import names

HEAD_START_S = 0.25
"""The next address is tried this long after the last, or as soon as that has failed."""


def head_start_s(timeout_s: float, addresses: int) -> float:
    """Return a head start that leaves each address a turn within ``timeout_s``."""
    return max(0.01, min(HEAD_START_S, timeout_s / addresses))


def socket_address(address: str, port: int) -> Any:
    """Return what `socket.connect` takes for a numeric address."""
    host, _, scope = address.partition("%")
    if not scope:
        return host, port
    return host, port, 0, int(scope) if scope.isdigit() else socket.if_nametoindex(scope)


def connect(host: str, port: int, timeout_s: float) -> socket.socket:
    """Return a socket that is connected to ``host``, and whose timeout is what is left of ``timeout_s``.

    Raises `TimeoutError` or another `OSError`. TLS is the caller's part, and has to check ``host``.
    """
    until = monotonic() + timeout_s
    addresses = names.addresses(host, timeout_s)
    connected, address = connect_to_any(addresses, port, _left_s(until))
    if address != addresses[0]:
        names.prefer(host, address)
    return connected


def connect_to_any(addresses: list[str], port: int, timeout_s: float) -> tuple[socket.socket, str]:
    """Do `connect` for numeric addresses. Return the socket, and the address that has accepted it."""
    until = monotonic() + timeout_s
    if len(addresses) == 1:
        address = addresses[0]
        connected = _connect_to(address, port, _left_s(until))
    else:
        connected, address = _race(addresses, port, until)
    names.follow(address, connected.fileno())
    connected.settimeout(_left_s(until))
    return connected, address


def _connect_to(address: str, port: int, timeout_s: float) -> socket.socket:
    # `socket.create_connection` asks the resolver even for a numeric address. Under gevent, that waits for a thread of
    # a pool which the application's own hanging look-ups may have filled.
    connected = socket.socket(names.family_of(address), socket.SOCK_STREAM)
    try:
        connected.settimeout(timeout_s)
        connected.connect(socket_address(address, port))
    except BaseException:
        connected.close()
        raise
    return connected


def peer_of(sock: socket.socket) -> str:
    """Return the address that ``sock`` is connected to, or '' if the connection has ended."""
    try:
        return str(sock.getpeername()[0])
    except OSError as error:
        raise_interruption(error)
        return ""


def pass_over(host: str, sock: socket.socket) -> None:
    """Have the next connection try another address of ``host`` first. A hung server still accepts connections."""
    names.pass_over(host, peer_of(sock))


def _left_s(until: float) -> float:
    return max(0.001, until - monotonic())


def _race(addresses: list[str], port: int, until: float) -> tuple[socket.socket, str]:
    untried = deque(addresses)
    pause_s = head_start_s(until - monotonic(), len(addresses))
    losers: list[socket.socket] = []
    failure = OSError()
    next_at = monotonic()
    try:
        with selectors.DefaultSelector() as selector:
            while untried or selector.get_map():
                if monotonic() >= until:
                    raise TimeoutError("timed out")
                try:
                    if untried and monotonic() >= next_at:
                        address = untried.popleft()
                        losers.append(socket.socket(names.family_of(address)))
                        _begin(losers[-1], address, port)
                        selector.register(losers[-1], selectors.EVENT_WRITE, address)
                        next_at = monotonic() + pause_s
                    if winner := _wait(selector, min(until, next_at) if untried else until):
                        losers.remove(winner[0])
                        return winner
                except OSError as error:
                    raise_interruption(error)
                    failure = error
                    next_at = monotonic()
        raise failure
    finally:
        for loser in losers:
            loser.close()


def _begin(racer: socket.socket, address: str, port: int) -> None:
    racer.setblocking(False)
    with contextlib.suppress(BlockingIOError):
        racer.connect(socket_address(address, port))


def _wait(selector: selectors.BaseSelector, until: float) -> tuple[socket.socket, str] | None:
    """Return a socket that has connected and its address, or raise the error of one that has failed."""
    ready = selector.select(min(until - monotonic(), longest_sleep_s()))
    if not ready:
        return None
    key, _ = ready[0]
    racer = cast(socket.socket, key.fileobj)
    selector.unregister(racer)
    if code := racer.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        raise OSError(code, os.strerror(code))
    return racer, key.data


def hidden_reason(error: BaseException) -> str:
    """Return why a connection failed, if asyncio has put the address in place of that reason. Otherwise return ""."""
    if isinstance(error, OSError) and error.errno and str(error.strerror).startswith("Connect call failed"):
        return os.strerror(error.errno)
    return ""
