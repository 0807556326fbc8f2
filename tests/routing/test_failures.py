"""Which errors a router blames on a node by default, with real clients and sockets."""

import asyncio
import contextlib
import socket
import ssl
import struct
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import aiohttp
import httpx
import psycopg
import psycopg_pool
import pymemcache
import pytest
import redis
import requests
import trio
import urllib3
import valkey

import holdfast
from holdfast import HashRing
from holdfast.routing.outcomes import symptom_of


class Target(NamedTuple):
    port: int
    timeout_s: float = 30.0
    is_secure: bool = False

    @property
    def url(self) -> str:
        return f"http{'s' * self.is_secure}://127.0.0.1:{self.port}"

    @property
    def context(self) -> ssl.SSLContext | None:
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if self.is_secure else None


def with_requests(target: Target) -> None:
    with requests.Session() as session:
        session.trust_env = False
        session.get(target.url, timeout=target.timeout_s)


def with_urllib(target: Target) -> None:
    handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=target.context)
    with urllib.request.build_opener(*handlers).open(target.url, timeout=target.timeout_s) as reply:
        reply.read()


def with_urllib3(target: Target) -> None:
    with urllib3.PoolManager(retries=0) as pool:
        pool.request("GET", target.url, timeout=target.timeout_s)


def with_httpx(target: Target) -> None:
    httpx.get(target.url, trust_env=False, verify=False, timeout=target.timeout_s)


def with_async_httpx(target: Target) -> None:
    async def ask() -> None:
        async with httpx.AsyncClient(trust_env=False, verify=False, timeout=target.timeout_s) as client:
            await client.get(target.url)

    asyncio.run(ask())


def with_aiohttp(target: Target) -> None:
    async def ask() -> None:
        async with aiohttp.request("POST", target.url, timeout=aiohttp.ClientTimeout(target.timeout_s)) as reply:
            await reply.read()

    asyncio.run(ask())


def with_redis(target: Target) -> None:
    kind = redis.SSLConnection if target.is_secure else redis.Connection
    connection = kind(host="127.0.0.1", port=target.port, socket_timeout=target.timeout_s)
    connection.send_command("PING")
    connection.read_response()


def with_pymemcache(target: Target) -> None:
    pymemcache.Client(("127.0.0.1", target.port), timeout=target.timeout_s, tls_context=target.context).get("key")


def with_psycopg(target: Target) -> None:
    mode = "require" if target.is_secure else "disable"
    psycopg.connect(host="127.0.0.1", port=target.port, sslmode=mode, connect_timeout=max(2, int(target.timeout_s)))


def with_streams(target: Target) -> None:
    async def ask() -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", target.port, ssl=target.context)
        with contextlib.closing(writer):
            writer.write(b"?")
            await asyncio.wait_for(reader.readexactly(999), target.timeout_s)

    asyncio.run(ask())


HTTP = with_requests, with_urllib, with_urllib3, with_httpx, with_async_httpx, with_aiohttp
CLIENTS = (*HTTP, with_redis, with_pymemcache, with_psycopg, with_streams)

TROUBLES = "refuses", "resets", "hangs up", "hangs", "fails TLS"

REPLIES = {
    "hangs up": b"",
    "fails TLS": b"\x15\x03\x03\x00\x02\x02\x28",  # the alert "handshake failure"
    "sends half a body": b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nab",
    "sends one chunk": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n",
}


@contextlib.contextmanager
def server_that(does: str) -> Iterator[Target]:
    def serve(connection: socket.socket) -> None:
        with contextlib.suppress(OSError), connection:
            if connection.recv(65536) == struct.pack(">II", 8, 80877103):  # PostgreSQL asks before it begins TLS
                connection.sendall(b"S")
                connection.recv(65536)
            if does == "resets":
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                return
            connection.sendall(REPLIES[does])
            connection.shutdown(socket.SHUT_WR)
            connection.settimeout(1)
            while connection.recv(65536):  # a close with unread data would reset the connection
                pass

    def accept() -> None:
        while not over.is_set():
            with contextlib.suppress(TimeoutError):
                serve(listener.accept()[0])

    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.settimeout(0.02)
        if does != "refuses":
            listener.listen()
        over, thread = threading.Event(), threading.Thread(target=int if does in ("refuses", "hangs") else accept)
        thread.start()
        try:
            yield Target(listener.getsockname()[1], 0.1 if does == "hangs" else 30.0, does == "fails TLS")
        finally:
            over.set()
            thread.join()


def routed(fail: Callable[[], object], repeatable: bool = True, **options: Any) -> tuple[bool, bool]:
    """Return whether a call whose first node runs ``fail`` reaches the second, and whether the first is blamed."""
    ring = HashRing(["a", "b"])
    first, second = ring.get_nodes("key", 2)
    router = holdfast.Router(ring, repeatable=repeatable, failures=1, **options)
    answer = None
    with contextlib.suppress(Exception):
        answer = router.call("key", lambda node: fail() if node == first else node)
    return answer == second, first in router.avoided()


@pytest.mark.parametrize("does", TROUBLES)
@pytest.mark.parametrize("connect", CLIENTS)
def test_a_server_that_does_not_answer_has_failed(connect: Callable[[Target], None], does: str) -> None:
    with server_that(does) as target:
        assert routed(lambda: connect(target)) == (True, True)


@pytest.mark.parametrize("does", ["sends half a body", "sends one chunk"])
@pytest.mark.parametrize("connect", HTTP)
def test_a_server_that_dies_while_it_answers_has_failed(connect: Callable[[Target], None], does: str) -> None:
    with server_that(does) as target:
        assert routed(lambda: connect(target)) == (True, True)


@pytest.mark.parametrize("does", ["refuses", "resets", "hangs"])
@pytest.mark.parametrize("connect", HTTP)
@pytest.mark.parametrize(
    "options",
    [{"retry_on": ConnectionRefusedError}, {"repeatable": False, "unsent_on": ConnectionRefusedError}],
    ids=["retry_on", "unsent_on"],
)
def test_a_refusal_is_told_from_other_failures(connect: Callable[[Target], None], does: str, options: Any) -> None:
    with server_that(does) as target:
        assert routed(lambda: connect(target), **options) == (does == "refuses", True)


def test_a_refusal_within_a_group_of_errors_is_a_failure() -> None:
    with server_that("refuses") as target:
        assert routed(lambda: trio.run(trio.open_tcp_stream, "127.0.0.1", target.port)) == (True, True)


def test_a_host_that_refuses_at_each_of_its_addresses_has_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    with server_that("refuses") as one, server_that("refuses") as other:
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", each.port)) for each in (one, other)]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_: found)
        assert routed(lambda: asyncio.run(asyncio.open_connection("localhost", one.port))) == (True, True)


def test_a_full_pool_of_httpx_is_the_callers_problem() -> None:
    limits = httpx.Limits(max_connections=0)
    with server_that("hangs") as target, httpx.Client(trust_env=False, verify=False, limits=limits) as client:
        assert routed(lambda: client.get(target.url, timeout=0.01)) == (False, False)


@pytest.mark.parametrize("limit", ["connect", "total"])
def test_a_full_pool_of_aiohttp_is_the_callers_problem(limit: str) -> None:
    async def ask(target: Target) -> None:
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=1)) as session:
            download = asyncio.ensure_future(session.get(target.url))
            await asyncio.sleep(0)  # it takes the only connection before it first waits
            try:
                await session.get(target.url, timeout=aiohttp.ClientTimeout(**{limit: 0.01}))
            finally:
                download.cancel()
                await asyncio.wait([download])

    with server_that("hangs") as target:
        assert routed(lambda: asyncio.run(ask(target))) == (False, False)


def with_full_redis(target: Target) -> None:
    pool = redis.ConnectionPool(host="127.0.0.1", port=target.port, max_connections=1)
    pool.make_connection()  # as a call that is under way does
    redis.Redis(connection_pool=pool).ping()


def with_full_blocking_redis(target: Target) -> None:
    pool = redis.BlockingConnectionPool(host="127.0.0.1", port=target.port, max_connections=1, timeout=0.01)
    pool.pool.get()
    redis.Redis(connection_pool=pool).ping()


def with_full_urllib3(target: Target) -> None:
    with urllib3.HTTPConnectionPool("127.0.0.1", target.port, maxsize=1, block=True) as pool:
        assert pool.pool is not None
        pool.pool.get()
        pool.request("GET", "/", pool_timeout=0.01)


def with_full_pymemcache(target: Target) -> None:
    client = pymemcache.PooledClient(("127.0.0.1", target.port), max_pool_size=1)
    client.client_pool.get()
    client.get("key")


FULL_POOLS = with_full_redis, with_full_blocking_redis, with_full_urllib3, with_full_pymemcache


@pytest.mark.parametrize("options", [{}, {"retry_on": Exception}, {"unsent_on": Exception}], ids=str)
@pytest.mark.parametrize("connect", FULL_POOLS)
def test_a_full_pool_is_the_callers_problem_even_if_an_option_names_its_error(
    connect: Callable[[Target], None], options: Any
) -> None:
    with server_that("hangs") as target:
        assert routed(lambda: connect(target), **options) == (False, False)


@contextlib.contextmanager
def server_that_dies_at_its_second_request() -> Iterator[Target]:
    """It answers the first request and keeps that connection. After reading the second, it is gone for good."""

    def serve() -> None:
        with listener.accept()[0] as connection:
            listener.close()
            connection.recv(65536)
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            connection.recv(65536)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        target = Target(listener.getsockname()[1])
        thread = threading.Thread(target=serve)
        thread.start()
        yield target
        thread.join()


def delete_twice_with_aiohttp(target: Target) -> None:
    async def ask() -> None:
        async with aiohttp.ClientSession() as session:
            for _ in range(2):
                async with session.delete(target.url) as reply:
                    await reply.read()

    asyncio.run(ask())


def delete_twice_with_urllib3(target: Target) -> None:
    with urllib3.PoolManager() as pool:
        for _ in range(2):
            pool.request("DELETE", target.url)


def delete_twice_with_requests(target: Target) -> None:
    with requests.Session() as session:
        session.trust_env = False
        session.mount("http://", requests.adapters.HTTPAdapter(max_retries=urllib3.Retry(2)))
        for _ in range(2):
            session.delete(target.url)


@pytest.mark.parametrize("delete", [delete_twice_with_aiohttp, delete_twice_with_urllib3, delete_twice_with_requests])
def test_a_refused_connection_does_not_prove_a_call_unsent_if_the_client_retried_by_itself(
    delete: Callable[[Target], None],
) -> None:
    options = {"repeatable": False, "unsent_on": ConnectionRefusedError}
    with server_that_dies_at_its_second_request() as target:
        assert routed(lambda: delete(target), **options) == (False, True)
    with server_that("refuses") as target:  # here all of the client's tries are refused
        assert routed(lambda: delete(target), **options) == (True, True)


@pytest.mark.parametrize("delete", [delete_twice_with_aiohttp, delete_twice_with_urllib3, delete_twice_with_requests])
def test_a_request_that_crashes_its_server_reaches_three_even_if_the_client_retries_by_itself(
    delete: Callable[[Target], None],
) -> None:
    crashed = []

    def send(node: str) -> None:
        crashed.append(node)
        with server_that_dies_at_its_second_request() as target:
            delete(target)

    with pytest.raises(Exception, match="the router tried"):
        holdfast.Router(HashRing(list("abcde")), repeatable=True).call("key", send)
    assert len(crashed) == 3


def try_grpc() -> None:
    import grpc

    def ask(target: Target, api: Any = grpc) -> Any:
        address, options = f"ipv4:127.0.0.1:{target.port}", [("grpc.enable_http_proxy", 0)]
        if target.is_secure:
            channel = api.secure_channel(address, grpc.ssl_channel_credentials(), options)
        else:
            channel = api.insecure_channel(address, options)
        return channel.unary_unary("/Echo/Say")(b"", timeout=target.timeout_s)

    async def ask_async(target: Target) -> None:
        await ask(target, grpc.aio)

    for does in TROUBLES:
        with server_that(does) as target:
            assert routed(partial(ask, target)) == (True, True), does
            assert routed(partial(asyncio.run, ask_async(target))) == (True, True), does
    server = grpc.server(ThreadPoolExecutor(1))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    assert routed(partial(ask, Target(port))) == (False, False), "UNIMPLEMENTED is an answer"
    server.stop(0).wait()


def test_a_grpc_server_has_failed_if_it_does_not_answer() -> None:
    """gRPC gets a process of its own, since its threads and its handlers for forks would disturb other tests."""
    code = "from tests.routing.test_failures import try_grpc; try_grpc()"
    subprocess.run([sys.executable, "-c", code], cwd=Path(__file__).parents[2], check=True, timeout=150)


@pytest.mark.parametrize(
    ("error", "has_failed"),
    [
        (redis.BusyLoadingError(), True),
        (redis.ResponseError(), False),
        (redis.ResponseError("BUSY Redis is busy running a script."), True),
        (redis.ResponseError("BUSYGROUP Consumer Group name already exists"), False),
        (psycopg.errors.AdminShutdown(), True),
        (psycopg.errors.TooManyConnections(), True),
        (psycopg.errors.ConnectionFailure(), True),
        (psycopg.errors.DeadlockDetected(), False),
        (psycopg.errors.QueryCanceled(), False),
        (requests.HTTPError(), False),
        (FileNotFoundError(), False),
    ],
    ids=repr,
)
def test_an_error_that_a_server_sends_is_a_failure_only_if_it_cannot_serve(error: Exception, has_failed: bool) -> None:
    def fail() -> None:
        raise error

    assert routed(fail) == (has_failed, has_failed)


@pytest.mark.parametrize(
    "error",
    [
        valkey.exceptions.MaxConnectionsError(),
        valkey.ConnectionError("Too many connections"),
        valkey.ConnectionError("No connection available."),
        psycopg_pool.TooManyRequests(),
    ],
    ids=repr,
)
def test_the_full_pools_of_further_clients_are_the_callers_problem(error: Exception) -> None:
    def fail() -> None:
        raise error

    assert routed(fail) == (False, False)


def error_like(path: str, *args: object, **fields: object) -> Exception:
    """Return an error in the shape that a client gives it, for the clients that the tests do not install."""
    module, name = path.split(".")
    error: Exception = type(name, (Exception,), {"__module__": module, **fields})(*args)
    return error


@pytest.mark.parametrize(
    ("error", "meaning"),
    [
        (error_like("pylibmc.Error", "error 47 from memcached_get(k): SERVER HAS FAILED"), "failure"),
        (error_like("pylibmc.Error", "error 35 from memcached_set: SERVER IS MARKED DEAD"), "failure"),
        (error_like("pylibmc.Error", "error 31 from memcached_get(k): A TIMEOUT OCCURRED"), "timeout"),
        (error_like("pylibmc.Error", "error 37 from memcached_set: ITEM TOO BIG"), "answer"),
        (error_like("pylibmc.Error", "1 keys failed", retcode=47), "failure"),
        (error_like("pylibmc.Error", "1 keys failed", retcode=31), "timeout"),
        (error_like("pylibmc.Error", "1 keys failed", retcode=16), "answer"),
        (error_like("pylibmc.Error", "error 19 from memcached_mget: SOME ERRORS WERE REPORTED"), "failure"),
        (error_like("pycurl.error", 7, "Failed to connect"), "failure"),
        (error_like("pycurl.error", 28, "Operation timed out"), "timeout"),
        (error_like("pycurl.error", 22, "The requested URL returned error: 404"), "answer"),
        (error_like("pycurl.error"), "answer"),
        (error_like("tornado.CurlError", errno=56), "failure"),
        (error_like("tornado.HTTPStreamClosedError", "Stream closed"), "failure"),
        (error_like("tornado.HTTPTimeoutError", "Timeout during request"), "timeout"),
        (error_like("tornado.HTTPTimeoutError", "Timeout in request queue"), "full pool"),
        (error_like("grpclib.StreamTerminatedError", "Connection lost"), "failure"),
        (error_like("grpclib.GRPCError", status=SimpleNamespace(name="DEADLINE_EXCEEDED")), "timeout"),
        (error_like("grpclib.GRPCError", status=SimpleNamespace(name="NOT_FOUND")), "answer"),
    ],
    ids=repr,
)
def test_the_failures_of_further_clients_are_told_from_their_answers(error: Exception, meaning: str) -> None:
    def fail() -> None:
        raise error

    has_failed = meaning in ("failure", "timeout")
    assert routed(fail) == (has_failed, has_failed)
    assert (symptom_of(error, None) == "timeout") == (meaning in ("timeout", "full pool"))
