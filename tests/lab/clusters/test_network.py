"""A cut separates processes that use the same addresses."""

import contextlib
import os
import select
import socket
import sys
from collections.abc import Iterator

import pytest

from holdfast.lab.clusters.network import Switchboard

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="a cut needs Linux")


@pytest.fixture
def network() -> Iterator[Switchboard]:
    with contextlib.closing(Switchboard(is_cuttable=True)) as made:
        yield made


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        yield listener


def dial(network: Switchboard, server: socket.socket) -> socket.socket:
    return socket.create_connection(("127.0.0.1", network.front(server.getsockname()[1])), 30)


def is_silent(one: socket.socket) -> bool:
    return not select.select([one], [], [], 0.3)[0]


@pytest.mark.parametrize("is_near", [False, True], ids=["server cut off", "client cut off"])
def test_neither_data_nor_a_close_crosses_a_cut_until_it_heals(
    network: Switchboard, server: socket.socket, is_near: bool
) -> None:
    with dial(network, server) as client, server.accept()[0] as accepted:
        network.cut([1 if is_near else server.getsockname()[1]], [os.getpid()] * is_near)
        client.sendall(b"late")
        client.close()
        assert is_silent(accepted)
        network.heal()
        assert b"".join(iter(lambda: accepted.recv(9), b"")) == b"late"


def test_a_client_that_is_cut_off_with_its_server_still_reaches_it(network: Switchboard, server: socket.socket) -> None:
    with dial(network, server) as early, server.accept()[0] as first:
        network.cut([server.getsockname()[1]], [os.getpid()])
        with dial(network, server) as late, server.accept()[0] as second:
            early.sendall(b"1")
            late.sendall(b"2")
            assert (first.recv(1), second.recv(1)) == (b"1", b"2")


def test_a_connection_that_was_begun_across_a_cut_never_arrives(network: Switchboard, server: socket.socket) -> None:
    network.cut([server.getsockname()[1]], [])
    with dial(network, server) as client:
        assert is_silent(server)
        network.heal()
        assert client.recv(1) == b""
        assert is_silent(server)
