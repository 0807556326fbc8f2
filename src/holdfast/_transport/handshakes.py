"""Connects a socket whose handshake, such as that of TLS, may outlive the attempt and serve the next one."""

import socket
from collections.abc import Callable

from .._insides.interruptions import raise_interruption
from ..errors import Unavailable
from . import dialing, names
from .opener import Opener


def connect(
    opener: Opener[socket.socket],
    server: tuple[str, int],
    shake: Callable[[socket.socket], socket.socket],
    timeout_s: float,
) -> socket.socket:
    """Return what ``shake`` makes of a socket that is connected to ``server``. Raises its error, or an `OSError`."""
    host, port = server
    address = ""

    def attempt(handshake_s: float) -> socket.socket:
        nonlocal address
        sock = dialing.connect(host, port, timeout_s)
        try:
            address = dialing.peer_of(sock)
            sock.settimeout(handshake_s)
            return shake(sock)
        except BaseException:
            sock.close()
            raise

    try:
        return opener.open(attempt, timeout_s)
    except OSError as error:
        raise_interruption(error)
        names.pass_over(host, address)
        if isinstance(error, Unavailable):  # the opener's own timeout, which each caller words in its own way
            raise TimeoutError("timed out") from error
        raise
