"""A client keeps to its connections, and cancels on the server what it has given up."""

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg
import pytest

import holdfast
from holdfast import Misuse, OutcomeUnknown, Unavailable
from holdfast.engines import engine_for
from holdfast.engines.postgres import connection, pool
from holdfast.engines.postgres.target import Postgres
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PgBouncer
from holdfast.model import Claim, Fence, Turnstile
from tests.support import blocking
from tests.support.postgres_live import LivePostgres
from tests.support.redis_live import renewed

pytestmark = pytest.mark.live

WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


@pytest.fixture(scope="module")
def shared_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LivePostgres]:
    server = LivePostgres(tmp_path_factory.mktemp("postgres"), "log_connections=on")
    server.claims("makes the schema")
    yield server
    server.close()


@pytest.fixture
def server(shared_server: LivePostgres, monkeypatch: pytest.MonkeyPatch) -> LivePostgres:
    monkeypatch.setattr(connection, "CANCEL_S", 20.0)  # a busy machine may need more than the usual time
    shared_server.empty()
    return shared_server


@contextlib.contextmanager
def absent_standby(server: LivePostgres) -> Iterator[None]:
    def commits_wait() -> bool:
        with contextlib.closing(psycopg.connect(server.url)) as probe:
            probe.pgconn.send_query(b"SELECT pg_logical_emit_message(true, '', '')")
            waiting = f"SELECT pg_cancel_backend(pid) {WAITING} AND pid = {probe.pgconn.backend_pid}"
            while probe.pgconn.consume_input() or probe.pgconn.is_busy():
                if server.sql(waiting):
                    return True
            return False

    server.sql("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
    server.sql("SELECT pg_reload_conf()")
    try:
        eventually(commits_wait)
        eventually(lambda: not server.sql(f"SELECT 1 {WAITING}"))
        yield
    finally:
        server.sql("ALTER SYSTEM RESET synchronous_standby_names")
        server.sql("SELECT pg_reload_conf()")


@pytest.mark.quick_on("sync", "aio")
@pytest.mark.parametrize("way", ["direct", "pooled"])
def test_an_absent_standby_grants_nothing_and_leaves_no_session_waiting(
    server: LivePostgres, api_name: str, way: str, tmp_path: Path
) -> None:
    def acquire(name: str) -> None:
        with pytest.raises(Unavailable):
            client.lock(name).acquire(timeout_s=1)

    with contextlib.ExitStack() as stack:
        url = stack.enter_context(PgBouncer(tmp_path, server)).url if way == "pooled" else server.url
        with absent_standby(server), ThreadPoolExecutor(4) as threads:
            with contextlib.closing(blocking.connect(api_name, url, patience_s=1.0)) as client:
                list(threads.map(acquire, "abcd"))
            eventually(lambda: not server.sql(f"SELECT 1 {WAITING}"))


@pytest.fixture
def pooler(server: LivePostgres, tmp_path: Path) -> Iterator[PgBouncer]:
    with PgBouncer(tmp_path, server) as pooler:
        yield pooler


def hide_warnings(pooler: PgBouncer) -> None:
    """Leave a setting in all three sessions of the pooler, as another program may at any time."""
    with contextlib.ExitStack() as stack:
        for _ in range(3):
            stack.enter_context(psycopg.connect(pooler.bare_url)).execute("SET client_min_messages = error")


@pytest.mark.parametrize("way", ["direct", "pooled"])
@pytest.mark.parametrize("op", ["enter", "renew", "open", "put", "drop"])
def test_neither_a_cancelled_wait_for_the_standby_nor_its_retry_is_acknowledged(
    server: LivePostgres, op: str, way: str, request: pytest.FixtureRequest
) -> None:
    pooler = request.getfixturevalue("pooler") if way == "pooled" else None
    engine, turnstile, claim = (
        engine_for(pooler.bare_url if pooler else server.url),
        Turnstile("lock", "x", 1),
        Claim("c", 1, 300.0),
    )
    fence = Fence("lock:x", 1, "c", 1)
    requests: dict[str, Any] = {
        "enter": engine.enter(turnstile, claim, False),
        "renew": next(iter(engine.renew([(turnstile, claim)]))),
        "open": engine.open("cell", fence),
        "put": engine.put("cell", fence, 1, "op", b"value", []),
        "drop": engine.drop("cell"),
    }
    with contextlib.closing(engine.blocking_link()) as link, ThreadPoolExecutor(1) as thread:
        for earlier in list(requests)[: list(requests).index(op)]:
            link.call(requests[earlier], 60.0)
        if pooler:
            hide_warnings(pooler)
        with absent_standby(server):
            for _ in ("first try", "retry"):
                call = thread.submit(link.call, requests[op], 60.0)
                eventually(lambda call=call: call.done() or server.sql(f"SELECT pg_cancel_backend(pid) {WAITING}"))  # type: ignore[misc]
                with pytest.raises(OutcomeUnknown, match="synchronous standby"):
                    call.result()


@pytest.mark.parametrize("value", ["1", "two", "", "2.5"])
def test_too_few_connections_are_refused(value: str) -> None:
    with pytest.raises(Misuse, match="max_connections"):
        engine_for(f"postgresql://127.0.0.1:1/postgres?max_connections={value}")


@pytest.mark.parametrize("has_listen_url", [False, True])
def test_a_signal_handler_can_begin_to_listen_while_the_call_that_it_interrupts_has_the_connection(
    server: LivePostgres, has_listen_url: bool
) -> None:
    link: Any = engine_for(Postgres(server.url, listen_url=server.url if has_listen_url else None)).blocking_link()
    with contextlib.closing(link):
        assert link._pool.borrow(lambda _: link.listen(print, print, 10.0), 60.0)


def test_a_renewal_does_not_wait_for_a_call_that_hangs(server: LivePostgres, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool, "AHEAD_S", 0.05)
    with holdfast.connect(f"{server.url}?application_name=hangs", patience_s=300) as client:
        client.lock("blocked").acquire().release()
        lease = client.lock("kept", ttl_s=300).acquire()
        with ThreadPoolExecutor(1) as thread, psycopg.connect(server.url) as blocker:
            blocker.execute("SELECT FROM holdfast.turnstile WHERE address = ':lock:blocked' FOR UPDATE")
            call = thread.submit(lambda: client.lock("blocked").acquire().release())
            eventually(lambda: server.sql("SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'"))
            renewed(lease, client)
            eventually(lambda: len(server.sql("SELECT 1 FROM pg_stat_activity WHERE application_name = 'hangs'")) == 1)
            assert not call.done()
        call.result()
        lease.release()
