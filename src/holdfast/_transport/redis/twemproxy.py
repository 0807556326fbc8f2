"""Telling twemproxy from an outage.

twemproxy closes the connection at each command that it does not know, as in the handshake of redis-py. So does a
balancer whose server is down. But only twemproxy answers a PING first, and does both time after time.
"""

from ..._insides.interruptions import raise_interruption
from ..._util.clock import monotonic, timeout_until
from ...model import UnfitServer
from .. import dialing
from .protocol import pack
from .target import RedisTarget

TRIALS = 3
"""On how many connections in a row the server has to behave so. A Redis may be stopped between two commands."""

_HUNG_UP = ("Connection closed by server", "Error while reading from", "while writing to socket")
"""How redis-py reports a closed connection. That depends on whether its next command was already under way."""


def is_suspected(server: RedisTarget, error: BaseException) -> bool:
    """Return whether ``error``, from the handshake of redis-py, is what twemproxy would cause."""
    is_plain_tcp = "host" in server.options and not server.encrypted
    return is_plain_tcp and any(sign in str(error) for sign in _HUNG_UP)


def refuse(server: RedisTarget, until: float) -> None:
    """Raise `UnfitServer` if the server shows before the time ``until`` that it is such a proxy. This blocks."""
    if all(_hangs_up_at_command(server, until) for _ in range(TRIALS)):
        raise UnfitServer(
            f"the server at {server.where} answers PING, but closes the connection at other commands, as twemproxy "
            "(nutcracker) does; holdfast cannot work through such a proxy: connect to a Redis server directly"
        )


def _hangs_up_at_command(server: RedisTarget, until: float) -> bool:
    port = server.options.get("port", 6379)
    try:
        with dialing.connect(server.options["host"], port, timeout_until(until, monotonic())) as sock:

            def ask(command: str) -> bytes:
                sock.settimeout(timeout_until(until, monotonic()))
                sock.sendall(pack(command))
                return sock.recv(1024)

            return ask("PING").startswith((b"+PONG", b"-NOAUTH")) and ask("UNSUBSCRIBE") == b""
    except OSError as error:
        raise_interruption(error)
        return False
