"""Passwords, roles and TLS on etcd. Wrong addresses and settings raise errors of one line."""

import asyncio
import contextlib
import logging
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from holdfast import Misuse, Unavailable, Unsupported, aio, connect
from holdfast._transport.grpc.hpack import literal
from holdfast.doctor import examine
from holdfast.engines import engine_for
from holdfast.engines.etcd.health import read_facts
from holdfast.hooks import Event
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Change
from tests.support.client_control import renew_now
from tests.support.name_server import NameServer
from tests.support.observer import Observer
from tests.support.redis_live import renewed
from tests.support.zookeeper_live import Waiter

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]


@pytest.fixture
def connect_to(connect: Connect) -> Connect:
    """Clients of both APIs that do not wait for long."""
    return lambda url, **options: connect(url, **{"patience_s": 30.0, **options})


# -- logins


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdServer]:
    """A server that wants a login, and lets ann do what she wants under ``holdfast/``."""
    with EtcdServer(tmp_path_factory.mktemp("guarded")) as server:
        server.require_login("ann", "s3cret/1")
        yield server


def with_user(server: EtcdServer, user: str) -> str:
    return server.url.replace("://", f"://{user}@")


def test_a_user_with_a_password_has_all_of_it(guarded: EtcdServer, connect_to: Connect, observer: Look) -> None:
    url = with_user(guarded, "ann:s3cret%2F1")
    client, other = connect_to(url), connect_to(url)
    lease = client.lock("x").acquire()
    client.cell("ledger").open(lease).put(b"mine")
    waiter = Waiter(observer(url), other)
    lease.release()
    assert waiter.entered().token > lease.token
    waiter.lease.release()
    assert other.cell("ledger").read().value == b"mine"


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize(
    ("user", "says"),
    [
        ("", "requires a login"),
        ("ann:wrong", "refused the password of user ann"),
        ("bob:other", "refused the password"),
    ],
)
def test_a_refused_login_is_told_at_once_and_not_repeated(
    user: str, says: str, guarded: EtcdServer, connect_to: Connect
) -> None:
    url = with_user(guarded, user) if user else guarded.url
    with pytest.raises(Misuse, match=says) as refused:
        connect_to(url).lock("x").acquire()
    assert not {"wrong", "other"} & set(str(refused.value).split())


@pytest.mark.quick_on("aio")
def test_what_a_role_does_not_allow_is_told_with_what_it_needs(guarded: EtcdServer, connect_to: Connect) -> None:
    guarded.login("root", "s3cret/1")
    guarded.request("auth/user/add", {"name": "guest", "password": "guest"})
    with pytest.raises(Misuse, match="the user's role needs readwrite on all keys that start with 'holdfast/'"):
        connect_to(with_user(guarded, "guest:guest")).lock("x").acquire()


def test_a_login_that_ended_is_renewed_while_leases_and_waiters_go_on(
    etcd_server: EtcdServer, connect_to: Connect, observer: Look
) -> None:
    """A restart forgets all logins."""
    etcd_server.require_login("ann", "pw")
    url = with_user(etcd_server, "ann:pw")
    client, other = connect_to(url), connect_to(url)
    lease = client.lock("x").acquire()
    waiter = Waiter(observer(url), other)
    etcd_server.login("root", "pw")
    etcd_server.kill()
    etcd_server.token = ""
    etcd_server.launch()
    lease.release()
    assert waiter.entered().token > lease.token
    waiter.lease.release()


@pytest.mark.quick_on("aio")
def test_leases_and_waiters_go_on_after_an_administrator_changed_users(
    tmp_path: Path, connect_to: Connect, observer: Look
) -> None:
    """With signed logins (JWT), each change of users or roles ends all of them."""
    for command in ("genrsa -out key 2048", "rsa -in key -pubout -out key.pub"):
        subprocess.run(["openssl", *command.split()], cwd=tmp_path, check=True, capture_output=True)
    tokens = f"jwt,pub-key={tmp_path}/key.pub,priv-key={tmp_path}/key,sign-method=RS256,ttl=10m"
    steps: list[Event] = []
    with EtcdServer(tmp_path, "--auth-token", tokens) as server:
        server.require_login("ann", "pw")
        url = with_user(server, "ann:pw")
        client, other = connect_to(url, hooks=[steps.append]), connect_to(url)
        lease = client.lock("x", ttl_s=60.0).acquire()
        waiter = Waiter(observer(url), other, ttl_s=60.0)
        server.login("root", "pw")
        assert "header" in server.request("auth/user/add", {"name": "bob", "password": "other"})
        renewals = len(steps)
        renew_now(client)
        eventually(lambda: "renewed" in [step.kind for step in steps[renewals:]])
        lease.release()
        assert waiter.entered().token > lease.token
        waiter.lease.release()


def test_leases_and_waiters_with_a_login_go_on_when_authentication_is_enabled(
    etcd_server: EtcdServer, connect_to: Connect, observer: Look
) -> None:
    url = with_user(etcd_server, "ann:pw")
    client, other = connect_to(url), connect_to(url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    second = client.lock("y", ttl_s=60.0).acquire()
    look = observer(url)
    waiter = Waiter(look, other, ttl_s=60.0)
    etcd_server.require_login("ann", "pw")
    renewed(lease, client)
    lease.release()
    assert waiter.entered().token > lease.token
    waiter.lease.release()
    second.release()


def test_the_doctor_does_not_count_a_login_that_etcd_ignores(etcd_url: str) -> None:
    engine = engine_for(etcd_url.replace("://", "://ann:pw@"))
    assert not read_facts(engine, 30.0, 0.01).access.login


def test_no_password_is_logged_shown_or_told(
    guarded: EtcdServer, connect_to: Connect, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    url = with_user(guarded, "ann:s3cret%2F1")
    client = connect_to(url)
    client.lock("x").acquire().release()
    engine = engine_for(url)
    for text in (caplog.text, repr(engine), engine.identity, repr(client), repr(engine.target)):  # type: ignore[attr-defined]
        assert "s3cret" not in text


# -- TLS


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[EtcdServer, Path]]:
    """A server that speaks TLS only, and its certificate."""
    folder = tmp_path_factory.mktemp("secure")
    make = "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=localhost -keyout key.pem -out cert.pem"
    names = ["-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
    subprocess.run([*make.split(), *names], cwd=folder, check=True, capture_output=True)
    server = EtcdServer(folder)
    server.use_tls(str(folder / "cert.pem"), str(folder / "cert.pem"), str(folder / "key.pem"))
    with server:
        yield server, folder / "cert.pem"


def test_locks_waiters_and_cells_work_over_tls(
    secure: tuple[EtcdServer, Path], connect_to: Connect, observer: Look
) -> None:
    server, certificate = secure
    url = f"{server.url}?ca={certificate}"
    client, other = connect_to(url), connect_to(url)
    lease = client.lock("x").acquire()
    client.cell("ledger").open(lease).put(b"x" * 500_000)
    waiter = Waiter(observer(url), other)
    lease.release()
    assert waiter.entered().token > lease.token
    waiter.lease.release()
    assert other.cell("ledger").read().value == b"x" * 500_000
    connect_to(f"{server.url}?verify=no").lock("x").acquire().release()


@pytest.mark.parametrize("api_name", ["sync", "aio"], ids=["threads", "tasks"])  # each has its own code for TLS
def test_tls_checks_the_name_and_not_its_address(
    secure: tuple[EtcdServer, Path], connect_to: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, certificate = secure
    NameServer(monkeypatch).records["other.test"] = ["127.0.0.1"]
    connect_to(f"etcds://localhost:{server.port}?ca={certificate}").ping()
    with pytest.raises(Unavailable, match=r"not valid for 'other\.test'"):
        connect_to(f"etcds://other.test:{server.port}?ca={certificate}", patience_s=1.0).ping()


@pytest.mark.parametrize("members", [1, 3])
@pytest.mark.parametrize("api_name", ["sync", "aio"], ids=["threads", "tasks"])  # each has its own code for TLS
def test_a_tls_handshake_may_take_longer_than_an_attempt(
    secure: tuple[EtcdServer, Path], connect_to: Connect, members: int
) -> None:
    class SlowToAccept(TcpProxy):
        async def _serve(self, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
            try:
                await asyncio.sleep(1.1)
            except asyncio.CancelledError:
                client.transport.abort()
            else:
                await super()._serve(reader, client)

    def answers() -> bool:
        with contextlib.suppress(Unavailable):
            client.ping()
            return True
        return False

    server, certificate = secure
    with contextlib.ExitStack() as stack:
        proxies = [stack.enter_context(contextlib.closing(SlowToAccept(server.port))) for _ in range(members)]
        hosts = ",".join(f"127.0.0.1:{proxy.port}" for proxy in proxies)
        client = connect_to(f"etcds://{hosts}?ca={certificate}", patience_s=1.0)
        assert any(answers() for _ in range(15))


def test_the_doctor_reads_a_cluster_over_tls_and_what_a_user_may_not_do_is_found(
    secure: tuple[EtcdServer, Path], guarded: EtcdServer
) -> None:
    server, certificate = secure
    engine = engine_for(f"{server.url}?ca={certificate}")
    for _ in range(2):  # asking over plain HTTPS leaves the engine's own way of asking as it was
        (node, _) = examine(engine, measure_s=0.02, watch_s=0.01).facts.nodes
        assert node.unread == {}
        assert int(node.says["etcd_server_quota_backend_bytes"]) > 0
    guarded.login("root", "s3cret/1")
    guarded.request("auth/user/add", {"name": "stranger", "password": "pw"})
    report = examine(engine_for(with_user(guarded, "stranger:pw")), measure_s=0.02, watch_s=0.01)
    assert "rights" in [one.check for one in report.findings if one.severity == "unsafe"]
    with pytest.raises(Misuse, match="refused the password"):
        examine(engine_for(with_user(guarded, "ann:wrong")), measure_s=0.02, watch_s=0.01)


def test_a_certificate_that_is_not_trusted_and_a_port_without_tls_are_told(
    secure: tuple[EtcdServer, Path], etcd_url: str, connect_to: Connect
) -> None:
    server, certificate = secure
    with pytest.raises(Unavailable, match=r"is not trusted: .*; name its issuer by ca="):
        connect_to(server.url, patience_s=2.0).lock("x").acquire()
    with pytest.raises(Unavailable, match=r"the TLS connection to etcd at \S+ failed|no connection to etcd"):
        connect_to(f"{etcd_url.replace('etcd', 'etcds')}?ca={certificate}", patience_s=2.0).lock("x").acquire()
    with pytest.raises((Unavailable, Unsupported), match=r"TLS|did not answer"):
        connect_to(f"etcd://{server.address}", patience_s=2.0).lock("x").acquire()


# -- servers that are none, or too old


@pytest.mark.quick_on("aio")
def test_what_is_no_etcd_is_told_and_passed_over_where_another_is(
    redis_session: RedisServer, etcd_session: EtcdServer, connect_to: Connect
) -> None:
    with pytest.raises(Unsupported, match="it is not an etcd server, or it needs TLS"):
        connect_to(f"etcd://127.0.0.1:{redis_session.port}").lock("x").acquire()
    connect_to(f"etcd://127.0.0.1:{redis_session.port},{etcd_session.address}").lock("x").acquire().release()


def test_a_server_that_is_too_old_is_told_with_the_version_that_is_needed(connect_to: Connect) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=_old_server, args=(listener,), daemon=True).start()
        with pytest.raises(Unsupported, match=r"has version 3\.3\.25: holdfast needs 3.4 or newer"):
            connect_to(f"etcd://127.0.0.1:{listener.getsockname()[1]}").lock("x").acquire()


@pytest.mark.quick_on("aio")
def test_a_server_that_closes_the_connection_with_its_first_answer_is_unavailable(connect_to: Connect) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=_old_server, args=(listener, b"3.5.30", True), daemon=True).start()
        with pytest.raises(Unavailable):
            connect_to(f"etcd://127.0.0.1:{listener.getsockname()[1]}", patience_s=2.0).lock("x").acquire()


def _old_server(listener: socket.socket, release: bytes = b"3.3.25", goes_away: bool = False) -> None:
    """Answers the first calls, the questions for its members and its version, as an etcd of that release does."""

    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload

    connection, _ = listener.accept()
    with connection:
        for stream, reply in ((1, b"\x12\x00"), (3, b"\x12\x06" + release)):
            while frame(1, 4, stream, b"")[3:] not in (received := connection.recv(65536)):
                if not received:
                    return
            time.sleep(0.2 if goes_away else 0.0)  # so that the next call has another limit
            connection.sendall(
                (frame(4, 0, 0, b"") if stream == 1 else b"")
                + frame(1, 4, stream, b"\x88" + literal(b"content-type", b"application/grpc"))
                + frame(0, 0, stream, b"\0" + struct.pack(">I", len(reply)) + reply)
                + frame(1, 5, stream, literal(b"grpc-status", b"0"))
                + (frame(7, 0, 0, bytes(8)) if goes_away else b"")
            )
        connection.recv(65536)


# -- what cannot be


@pytest.mark.parametrize(
    ("url", "says"),
    [
        ("etcd://", "is not a host"),
        ("etcd://a,,b", "is not a host"),
        ("etcd://a:0", "is not a host"),
        ("etcd://a/path", "takes no path after its hosts: use namespace="),
        ("etcd://a?ttl_s=3", "knows no option ttl_s"),
        ("etcd://a?ca=x", "needs TLS: use etcds://"),
        ("etcd://ann@a", "takes user:password before the @"),
        ("etcds://a?ca=/nowhere", "could not read the TLS file given as ca=, cert= or key="),
        ("etcds://a?key=x", "add cert="),
        ("etcds://a?verify=maybe", "verify must be yes or no"),
        ("etcd://ann:s3cret:x@@a:b", "is not a host"),
        ("etcd://ann:s3cret?x@a", "in a password, write / as %2F, ? as %3F and @ as %40"),
        ("etcd://ann:x?s3cret@a", "in a password, write / as %2F, ? as %3F and @ as %40"),
    ],
)
def test_a_bad_url_is_refused_when_the_client_is_made(url: str, says: str) -> None:
    for module in (connect, aio.connect):
        with pytest.raises(Misuse) as refused:
            module(url)
        assert says in str(refused.value)
        assert "s3cret" not in str(refused.value)


@pytest.mark.quick_on("aio")
def test_a_put_beyond_what_a_server_takes_is_refused_and_the_connection_stands(
    etcd_url: str, connect_to: Connect
) -> None:
    client = connect_to(etcd_url)
    lease = client.lock("x").acquire()
    opened = client.cell("ledger").open(lease)
    most = client.capabilities.max_value_bytes
    with pytest.raises(Misuse, match=f"at most {most} bytes"):
        opened.put(b"x" * (most + 1))
    with pytest.raises(Misuse, match="write them in several puts"):
        opened.put(None, [Change(str(n), b"x" * most) for n in range(3)])
    with pytest.raises(Misuse, match="write them in several puts"):
        opened.put(None, [Change(str(n), b"") for n in range(5000)])
    opened.put(b"x" * most, [Change("k", b"x" * most)])
    assert lease.state == "HELD"
    lease.release()


@pytest.mark.quick_on("aio")
def test_a_server_that_takes_less_says_so_and_what_is_too_short_is_refused(tmp_path: Path, connect_to: Connect) -> None:
    with EtcdServer(tmp_path, "--max-request-bytes", "100000") as server:
        client = connect_to(server.url)
        lease = client.lock("x").acquire()
        with pytest.raises(Misuse, match="--max-request-bytes"):
            client.cell("ledger").open(lease).put(b"x" * 200_000)
        assert lease.state == "HELD"
        lease.release()
        with pytest.raises((Misuse, Unsupported), match="2"):
            client.lock("y", ttl_s=1.0)
