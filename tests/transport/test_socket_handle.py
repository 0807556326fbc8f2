"""Ending a connection by its descriptor."""

import os
import socket
import sys
from types import SimpleNamespace

import pytest

from holdfast._transport import socket_handle


@pytest.mark.skipif(sys.platform == "win32", reason="a socket's number cannot be chosen")
@pytest.mark.parametrize("has_inodes", [True, False])
def test_a_handle_spares_the_next_socket_with_its_number(has_inodes: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if not has_inodes:  # as on macOS
        monkeypatch.setattr(socket_handle, "os", SimpleNamespace(fstat=lambda _: os.stat_result([0] * 10)))
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as first,
        socket.create_connection(server.getsockname()) as second,
    ):
        outdated = socket_handle.SocketHandle(first.fileno())
        os.dup2(second.fileno(), first.fileno())
        outdated.shut_down()
        second.sendall(b"x")
        socket_handle.SocketHandle(second.fileno()).shut_down()
        with pytest.raises(BrokenPipeError):
            second.sendall(b"x")
