"""The servers of a storm end only when they are told to."""

import socket

import pytest

import holdfast
from holdfast.lab.servers.dynamodb import DynamoServer

pytestmark = pytest.mark.live


def test_dynalite_outlives_a_client_that_dies_within_a_request(dynamodb_session: DynamoServer) -> None:
    with socket.create_connection(("127.0.0.1", dynamodb_session.port), 30) as dying:
        dying.sendall(b"POST / HTTP/1.1\r\nHost: here\r\nContent-Length: 20\r\n\r\n")
        dying.shutdown(socket.SHUT_WR)
        while dying.recv(4096):  # until the server has dealt with it
            pass
    with holdfast.connect(dynamodb_session.new_url()) as hf, hf.lock("x") as lease:
        assert lease.is_held
