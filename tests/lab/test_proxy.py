"""The proxy adds no faults of its own."""

import contextlib
import socket
import struct

import pytest

from holdfast.lab.proxy import TcpProxy


@pytest.mark.parametrize("side", ["server", "client"])
def test_a_reset_on_one_side_ends_the_connection_on_the_other(side: str) -> None:
    """A killed process resets the connections that have unread data. The other side must not be left in silence."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        contextlib.closing(TcpProxy(listener.getsockname()[1])) as proxy,
        socket.create_connection(("127.0.0.1", proxy.port)) as client,
        listener.accept()[0] as server,
    ):
        client.sendall(b"?")
        assert server.recv(1) == b"?"
        killed, other = (server, client) if side == "server" else (client, server)
        killed.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        killed.close()
        other.settimeout(20)
        with contextlib.suppress(ConnectionResetError):
            assert other.recv(1) == b""
