"""Which errors a router blames on a node by default, with real clients and sockets."""

from __future__ import annotations

import asyncio
import socket
import threading
import urllib.request
from collections.abc import Callable
from typing import Any

import httpx
import pytest
import redis
import requests
import trio

import holdfast
from holdfast import HashRing


def with_requests(port: int) -> None:
    with requests.Session() as session:
        session.trust_env = False
        session.get(f"http://127.0.0.1:{port}", timeout=30)


def with_urllib(port: int) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{port}", timeout=30) as reply:
        reply.read()


def with_httpx(port: int) -> None:
    httpx.get(f"http://127.0.0.1:{port}", trust_env=False, verify=False, timeout=30)


def with_redis(port: int) -> None:
    connection = redis.Connection(host="127.0.0.1", port=port)
    connection.send_command("PING")
    connection.read_response()


def with_streams(port: int) -> None:
    async def ask() -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            await reader.readexactly(999)
        finally:
            writer.close()
            await writer.wait_closed()

    asyncio.run(ask())


def assert_is_routed_round(fail: Callable[[], object]) -> None:
    ring = HashRing(["a", "b"])
    first, second = ring.get_nodes("key", 2)
    router = holdfast.Router(ring)
    assert router.call("key", lambda node: fail() if node == first else node) == second
    assert list(router.avoided()) == [first]


def assert_refusal_is_routed_round(connect: Callable[[int], object]) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert_is_routed_round(lambda: connect(closed.getsockname()[1]))


@pytest.mark.parametrize("connect", [with_requests, with_urllib, with_httpx, with_redis, with_streams])
def test_a_refused_connection_is_a_failure(connect: Callable[[int], None]) -> None:
    assert_refusal_is_routed_round(connect)


def test_a_refusal_within_a_group_of_errors_is_a_failure() -> None:
    assert_refusal_is_routed_round(lambda port: trio.run(trio.open_tcp_stream, "127.0.0.1", port))


def test_a_host_that_refuses_at_each_of_its_addresses_has_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))

        def look_up(host: str, port: int, *_: object) -> list[Any]:
            addresses = ("127.0.0.1", port), other.getsockname()
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", address) for address in addresses]

        monkeypatch.setattr(socket, "getaddrinfo", look_up)
        assert_refusal_is_routed_round(lambda port: asyncio.run(asyncio.open_connection("localhost", port)))


CUT_SHORT = {
    "no reply": b"",
    "half a body": b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nab",
    "one chunk": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n",
}


@pytest.mark.parametrize(
    ("connect", "reply"),
    [
        *((connect, reply) for connect in (with_requests, with_urllib, with_httpx) for reply in CUT_SHORT),
        (with_redis, "no reply"),
        (with_streams, "no reply"),
    ],
)
def test_a_server_that_dies_while_it_answers_has_failed(connect: Callable[[int], None], reply: str) -> None:
    accepted: list[socket.socket] = []

    def serve() -> None:
        accepted.append(listener.accept()[0])
        if connect is not with_streams:
            accepted[0].recv(65536)
        accepted[0].sendall(CUT_SHORT[reply])
        accepted[0].shutdown(socket.SHUT_WR)  # a close with unread data would reset the connection

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        server = threading.Thread(target=serve)
        server.start()
        try:
            assert_is_routed_round(lambda: connect(listener.getsockname()[1]))
        finally:
            server.join()
            for one in accepted:
                one.close()
