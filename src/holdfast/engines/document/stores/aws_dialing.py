"""Has a boto3 client open its sockets through `dialing`. TLS and proxies remain urllib3's work.

botocore has no public way to do so. With a version that lacks the private names used here, it dials by itself.
"""

from __future__ import annotations

import contextlib
import math
import socket
from contextvars import ContextVar
from typing import Any

from urllib3.exceptions import NewConnectionError

from ...._transport import dialing

connect_s = ContextVar("holdfast_aws_connect_s", default=math.inf)
"""How long the present call may take to connect, if that is less than its client's timeout."""


class _Dialing:
    """A mixin for urllib3's connections."""

    def _new_conn(self: Any) -> socket.socket:
        try:
            sock = dialing.connect(self._dns_host.strip("[]"), self.port, min(self.timeout, connect_s.get()))
        except OSError as error:
            raise NewConnectionError(self, str(error)) from error
        sock.settimeout(self.timeout)
        for option in self.socket_options or ():
            sock.setsockopt(*option)
        return sock


def install(client: Any) -> None:
    """Change how a client connects, before its first request. The application's own clients stay as they are."""
    with contextlib.suppress(AttributeError):
        pools = client._endpoint.http_session._pool_classes_by_scheme
        for scheme, pool in list(pools.items()):
            connection = type(pool.ConnectionCls.__name__, (_Dialing, pool.ConnectionCls), {})
            pools[scheme] = type(pool.__name__, (pool,), {"ConnectionCls": connection})
