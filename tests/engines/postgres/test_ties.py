"""With ``ends_with_connection``, only a connection that the server has seen close ends a claim."""

import os
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

import holdfast
from holdfast.engines.postgres import listener
from holdfast.lab.proxy import TcpProxy, existing, listening
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer
from tests.support.client_control import renew_now
from tests.support.pauses import pause
from tests.support.peer import Peer
from tests.support.postgres_live import LivePostgres, behind
from tests.support.releases import launcher

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
TIED = "?ends_with_connection=true"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[LivePostgres]:
    server = LivePostgres(tmp_path)
    yield server
    server.close()


@pytest.fixture
def proxy(server: LivePostgres) -> Iterator[TcpProxy]:
    proxy = TcpProxy(server.port)
    yield proxy
    proxy.close()


@pytest.mark.parametrize("end", ["shutdown", "crash of one session"])
def test_a_restart_of_the_server_ends_no_live_holders_claim(
    server: LivePostgres, start_peer: Callable[..., Peer], end: str
) -> None:
    holder = start_peer(server.url + TIED)
    token = holder.do("acquire", "x", 60.0)
    pause(holder.process, server.url)  # so that others are back sooner
    assert server.process is not None
    if end == "shutdown":
        server.process.send_signal(signal.SIGINT)
        server.process.wait()
        server.restart()
    else:
        before = set(server.family()[1:])
        os.kill(server.sql("SELECT pid FROM holdfast.client")[0][0], signal.SIGKILL)
        eventually(lambda: not before & set(server.family()) and server.answers())
    assert server.sql("SELECT token FROM holdfast.look(':lock:x')") == [(token,)]


@pytest.mark.quick_on("sync", "aio")
def test_a_set_is_tied_to_an_open_connection_like_a_single_lock(
    server: LivePostgres, proxy: TcpProxy, connect: Connect
) -> None:
    leases = connect(behind(proxy.port) + TIED).locks(["a", "b"], ttl_s=60.0).acquire()
    proxy.silence()
    proxy.cut(listening)
    eventually(lambda: leases["a"].state == leases["b"].state == "UNSURE")
    proxy.heal()


def test_a_connection_that_closed_before_a_claim_was_made_does_not_end_it(
    server: LivePostgres, proxy: TcpProxy, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "PING_S", 60.0)
    client = connect(behind(proxy.port) + TIED)
    client.lock("first use").acquire().release()
    proxy.silence(listening)
    server.sql("SELECT pg_terminate_backend(pid) FROM holdfast.client")
    eventually(lambda: not server.sql("SELECT 1 FROM pg_stat_activity JOIN holdfast.client USING (pid)"))
    lease = client.lock("x", ttl_s=60.0).acquire()
    assert server.holders("x") == [lease.token]
    lease.release()
    proxy.heal()


@pytest.mark.slow
def test_a_late_ping_does_not_make_the_client_close_its_connection_before_it_has_another(
    server: LivePostgres, proxy: TcpProxy, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "PING_S", 0.2)
    client = connect(behind(proxy.port) + TIED)
    lease = client.lock("x", ttl_s=60.0).acquire()
    proxy.silence(way="down")
    eventually(lambda: lease.state == "UNSURE")
    known = len(proxy.connections)
    eventually(lambda: len(proxy.connections) > known)
    assert server.holders("x") == [lease.token]
    proxy.heal()
    proxy.cut(lambda one: existing(one) and not listening(one))
    lease.release()


def test_a_slow_renewal_does_not_take_a_newer_client_for_dead(server: LivePostgres, connect: Connect) -> None:
    older = connect(server.url + TIED, patience_s=60.0)
    leases = [one.acquire() for one in (older.lock("a", ttl_s=300), older.lock("slow", ttl_s=300))]
    leases.append(older.semaphore("pool", 2, ttl_s=300).acquire())
    with psycopg.connect(server.url) as delay:
        delay.execute("SELECT FROM holdfast.turnstile WHERE address = ':lock:slow' FOR UPDATE")
        renew_now(older)
        eventually(lambda: server.sql("SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'"))
        leases.append(connect(server.url + TIED).semaphore("pool", 2).acquire())
    eventually(lambda: not server.sql("SELECT 1 FROM pg_stat_activity WHERE state = 'active' AND query ~ '^PREPARE'"))
    assert connect(server.url).semaphore("pool", 2).try_acquire() is None
    for lease in leases:
        lease.release()


def test_the_functions_are_upgraded_beside_a_running_client_of_an_older_release(
    server: LivePostgres, connect: Connect, request: pytest.FixtureRequest
) -> None:
    older = Peer("sync", server.url + TIED, launcher=launcher("preview1"))
    request.addfinalizer(older.close)
    older.do("acquire", "x", 60.0)
    client = connect(server.url + TIED)
    assert client.lock("x").try_acquire() is None
    assert server.sql("SELECT relpersistence FROM pg_class WHERE oid = 'holdfast.client'::regclass") == [("u",)]
    # Clients of revision 4 look for this function, and would put back theirs without it.
    assert server.sql("SELECT count(*) FROM pg_proc WHERE proname IN ('revision_4', 'revision_5')") == [(2,)]
    older.do("release")
    older.do("acquire", "x", 60.0)
    older.signal(signal.SIGKILL)
    client.lock("x").acquire(timeout_s=30).release()


def test_a_record_of_once_outlives_the_connection_of_its_client(
    postgres_session: PostgresServer, postgres_url: str
) -> None:
    with holdfast.connect(postgres_url + TIED, patience_s=50.0) as first:
        assert first.once("charge").call(lambda: "first") == "first"
    eventually(lambda: not postgres_session.sql("SELECT 1 FROM pg_stat_activity JOIN holdfast.client USING (pid)"))
    with holdfast.connect(postgres_url + TIED, patience_s=50.0) as second:
        assert second.once("charge").call(lambda: "second") == "first"
