"""Replaces the way in which one boto3 client opens and writes its sockets. botocore and urllib3 have no hook for it."""

import contextlib
import socket
from collections.abc import Callable
from typing import Any


def open_sockets_by(client: Any, dial: Callable[[Any, str], socket.socket]) -> None:
    """Have ``client`` call ``dial`` with urllib3's connection and its host, and send each request in one write.

    Do nothing if a private name is gone.
    """

    def new_socket(connection: Any) -> socket.socket:
        return dial(connection, connection._dns_host.strip("[]"))

    with contextlib.suppress(AttributeError):
        pools = client._endpoint.http_session._pool_classes_by_scheme
        for scheme, pool in list(pools.items()):
            base = pool.ConnectionCls
            connection = type(base.__name__, (base,), {"_new_conn": new_socket, "request": _in_one_write(base.request)})
            pools[scheme] = type(pool.__name__, (pool,), {"ConnectionCls": connection})


def _in_one_write(request: Callable[..., None]) -> Callable[..., None]:
    """Wrap a connection's method ``request``, which sends the headers and the body separately.

    MinIO locks an object when the headers of a conditional write arrive, and then waits 30 s for the body. A client
    that is paused or cut off between its two writes would keep all others from that lock, for longer than a lease.
    """

    def request_in_one_write(connection: Any, *arguments: Any, **options: Any) -> None:
        parts: list[bytes] = []

        def collect(data: Any) -> None:
            parts.append(data.read() if hasattr(data, "read") else data)  # urllib3 1 passes the body as a file

        connection.send = collect
        try:
            request(connection, *arguments, **options)
        finally:
            del connection.send
        connection.send(b"".join(parts))

    return request_in_one_write
