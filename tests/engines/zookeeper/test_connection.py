"""Requests of many threads to one ZooKeeper connection are sent once, in order and whole."""

import asyncio
import contextlib
import socket
import ssl
import struct
import subprocess
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

pytest.importorskip("kazoo")

from holdfast import Unavailable
from holdfast.continuity import Continuity
from holdfast.engines.zookeeper import connection as connections
from holdfast.engines.zookeeper import session as sessions
from holdfast.engines.zookeeper.async_links import AsyncZooKeeperLink
from holdfast.engines.zookeeper.client import new_client
from holdfast.engines.zookeeper.connection import BufferedSocket, ReplySlot
from holdfast.engines.zookeeper.errors import exceptions
from holdfast.engines.zookeeper.history import SeenWrites
from holdfast.engines.zookeeper.links import ZooKeeperLink
from holdfast.engines.zookeeper.requests import Sync, states
from holdfast.engines.zookeeper.session import ZooKeeperSession
from holdfast.engines.zookeeper.state import OwnClaim
from holdfast.engines.zookeeper.target import target_at
from holdfast.engines.zookeeper.watcher import ClaimWatcher
from holdfast.model import GONE, Signal, Turnstile
from tests.support.apis import go


def test_what_was_half_written_is_completed_once_and_nobody_writes_in_between() -> None:
    ours, theirs = socket.socketpair()
    connection = new_client(target_at("zookeeper://127.0.0.1"), Continuity())._connection
    connection._read_sock, connection._write_sock = socket.socketpair()
    sock: Any = BufferedSocket(ours)
    connection._socket, connection._xid, connection._open = sock, 0, True
    inside, go_on = threading.Event(), threading.Event()

    def narrow(data: bytes) -> int:
        """Has no room for all, and is slow."""
        inside.set()
        assert go_on.wait(60)
        sock.send = ours.send
        return ours.send(data[:7])

    sock.send = narrow
    asked: list[Any] = [(Sync("/"), ReplySlot(lambda index, reply: None, 0))] * 3
    posts = threading.Thread(target=connection.post, args=(asked,))
    posts.start()
    assert inside.wait(60)
    flushes = threading.Thread(target=connection._write_unsent, args=(10.0,))  # as the connection's thread does
    flushes.start()
    flushes.join(0.2)
    go_on.set()
    posts.join(60)
    flushes.join(60)
    connection.post(asked[:1])
    connection._send_request(10.0, 10.0)
    sent = theirs.recv(1 << 16)
    (size,) = struct.unpack_from(">i", sent)
    xids = [struct.unpack_from(">i", sent, at + 4)[0] for at in range(0, len(sent), size + 4)]
    assert xids == [1, 2, 3, 4]
    assert [xid for _, _, xid in connection.client._pending] == xids
    for one in (ours, theirs, connection._read_sock, connection._write_sock):
        one.close()


def test_of_replies_that_share_a_tls_record_none_is_overlooked(tmp_path: Path) -> None:
    make = "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=localhost -keyout key.pem -out cert.pem"
    subprocess.run(make.split(), cwd=tmp_path, check=True, capture_output=True)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
    client = ssl.create_default_context(cafile=str(tmp_path / "cert.pem"))
    ours, theirs = socket.socketpair()

    def terminator() -> None:
        with server.wrap_socket(theirs, server_side=True) as sock:
            sock.sendall(b"one reply, another")
            sock.recv(1)

    thread = threading.Thread(target=terminator)
    thread.start()
    with client.wrap_socket(ours, server_hostname="localhost") as sock:
        assert sock.recv(len(b"one reply")) == b"one reply"
        handler = new_client(target_at("zookeeper://127.0.0.1"), Continuity()).handler
        assert handler.select([sock], [], [], 0.0)[0] == [sock]
        sock.sendall(b"x")
        thread.join(60)


class Server:
    """A ZooKeeper that grants sessions, or one that hangs up: it is starting, lags behind, or has left its ensemble."""

    def __init__(self, serves: bool) -> None:
        self.serves = serves
        self.seen: list[int] = []

    def connect(self, request: Any) -> Any:
        self.seen.append(request.last_zxid_seen)
        if not self.serves:
            raise connections._connection.ConnectionDropped("socket connection broken")
        return SimpleNamespace(time_out=10_000), None


def test_a_server_that_hangs_up_is_passed_over(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only if all have done so, the client looks whether they have lost their data."""
    connection = new_client(target_at("zookeeper://a"), Continuity())._connection
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda *args: [(0, 0, 0, "", (ip, 2181)) for ip in ("127.0.0.1", "127.0.0.2")]
    )
    assert len(connection._expand_client_hosts()) == 2  # one name for several servers, as in Kubernetes
    request = connections._serialization.Connect(0, 77, 10_000, 1, b"", False)
    base = connections.ZooKeeperConnection.__mro__[1]
    left, serving = Server(serves=False), Server(serves=True)

    def connect(server: Server) -> bool:
        monkeypatch.setattr(base, "_invoke", lambda self, timeout, request, xid=None: server.connect(request))
        try:
            return bool(connection._invoke(10.0, request))
        except connections._connection.ConnectionDropped:
            return False

    assert [connect(left), connect(serving)] == [False, True]
    assert serving.seen == [77]
    assert [connect(left), connect(left), connect(left), connect(serving)] == [False, False, False, True]
    assert (left.seen, serving.seen) == ([77, 77, 77, 0], [77, 77])


def test_a_server_is_dialed_only_at_the_addresses_of_its_own_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another server may listen on another port, and its certificate has another name."""
    connection = new_client(target_at("zookeeper://a:2181,a:2182,b:2181"), Continuity())._connection
    addresses = {"a": ["127.0.0.1", "127.0.0.2"], "b": ["127.0.0.3"]}
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *args: [(0, 0, 0, "", (ip, 0)) for ip in addresses[host]])
    dial = Mock(side_effect=ConnectionRefusedError)
    monkeypatch.setattr(connections.dialing, "connect_to_any", dial)
    host, ip, port = connection._expand_client_hosts()[0]
    with pytest.raises(connections._connection.ConnectionDropped):
        connection._connect(host, ip, port)
    dialed, dialed_port, _ = dial.call_args.args
    assert (sorted(dialed), dialed_port) == (addresses[host], port)


@pytest.mark.parametrize(("hosts", "leaves"), [("a", False), ("a,b", True)])
def test_a_server_with_too_many_requests_is_left_for_another(
    hosts: str, leaves: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    left: list[Any] = []
    monkeypatch.setattr(sessions, "break_connection", left.append)
    session = ZooKeeperSession(target_at(f"zookeeper://{hosts}"), "", Continuity(), SeenWrites())
    session.client = SimpleNamespace(connected=True, hosts=hosts.split(","))
    with pytest.raises(Unavailable):
        session.state.checked(exceptions.ThrottledOpError())
    assert left == [session.client] * leaves


def test_a_session_that_a_server_silently_replaced_has_lost_its_claims(monkeypatch: pytest.MonkeyPatch) -> None:
    """ClickHouse Keeper answers a client that comes back with a new session, as if nothing had happened."""
    session = ZooKeeperSession(target_at("zookeeper://a"), "", Continuity(), SeenWrites())
    monkeypatch.setattr(session, "_prepare", lambda: None)
    signals: list[Signal] = []
    session.state.deliver = signals.append
    client = session.client = SimpleNamespace(client_id=(7, b""))
    session._on_state(client, states.KazooState.CONNECTED)
    session.state.add(7, OwnClaim(Turnstile("lock", "x", 1), "mine", 1, "/x", "/x/mine", 1))
    session._on_state(client, states.KazooState.CONNECTED)
    assert signals == []
    client.client_id = (8, b"")
    session._on_state(client, states.KazooState.CONNECTED)
    assert (signals, session.state.all_claims()) == ([Signal(GONE, "mine")], [])


def test_a_watch_that_has_ended_does_not_return_with_the_deleted_queue() -> None:
    sent: list[Any] = []
    signals: list[tuple[str, str]] = []
    state = SimpleNamespace(
        turnstile_path=lambda address: f"/{address}",
        target=SimpleNamespace(acl=[]),
        notify=lambda *signal: signals.append(signal),
        claims_at=lambda address: [],
    )
    watcher = ClaimWatcher(SimpleNamespace(state=state, exchange=lambda requests, done: sent.append(done)))
    group = Turnstile("group", "g", 9, announces=True)
    next(watcher.watch(group))
    event = SimpleNamespace(type=states.EventType.CHILD)
    watcher.children_callback(group)(event)
    assert len(signals) == len(sent) == 1
    watcher.unwatch(group)
    sent.pop()([exceptions.NoNodeError()])
    watcher.children_callback(group)(event)
    assert (len(signals), sent) == (1, [])


@pytest.mark.parametrize("kind", [ZooKeeperLink, AsyncZooKeeperLink])
@pytest.mark.parametrize("many", [False, True])
@pytest.mark.parametrize("state", ["CONNECTED", "SUSPENDED", "LOST"])
def test_a_call_waits_for_a_connection_only_if_there_is_none_and_sends_nothing_meanwhile(
    kind: Any, many: bool, state: str
) -> None:
    """So its caller gets `Unavailable`, and knows that the request had no effect."""

    async def main() -> None:
        link = kind(target_at("zookeeper://127.0.0.1:1"), "", Continuity(), SeenWrites())
        session, body = link.session, Mock(side_effect=lambda _: (yield from ()))
        session.client, session.connect = Mock(), Mock()
        session.ready.set()
        if state != "CONNECTED":
            session._on_state(session.client, getattr(states.KazooState, state))
        request = Mock(body=body)
        with contextlib.suppress(Unavailable):
            await go(link.call_many([request], 0.01) if many else link.call(request, 0.01))
        assert (body.called, session.connect.called) == (state == "CONNECTED", state != "CONNECTED")

    asyncio.run(main())
