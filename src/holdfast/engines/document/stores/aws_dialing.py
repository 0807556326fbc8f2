"""Has a boto3 client open its sockets through `dialing`. TLS and proxies remain urllib3's work."""

import math
import socket
from contextvars import ContextVar
from typing import Any

from urllib3.exceptions import NewConnectionError

from ...._insides import botocore_pools
from ...._transport import dialing

connect_s = ContextVar("holdfast_aws_connect_s", default=math.inf)
"""How long the present call may take to connect, if that is less than its client's timeout."""


def _dial(connection: Any, host: str) -> socket.socket:
    """Open the socket for a connection of urllib3."""
    try:
        sock = dialing.connect(host, connection.port, min(connection.timeout, connect_s.get()))
    except OSError as error:
        raise NewConnectionError(connection, str(error)) from error
    sock.settimeout(connection.timeout)
    for option in connection.socket_options or ():
        sock.setsockopt(*option)
    return sock


def install(client: Any) -> None:
    """Change how a client connects, before its first request. The application's own clients stay as they are."""
    botocore_pools.open_sockets_by(client, _dial)
