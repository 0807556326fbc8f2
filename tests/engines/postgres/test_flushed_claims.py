"""A waiter's claim is flushed after the lock's row is unlocked, and before the waiter gets its lease."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from holdfast.engines.postgres import wakeup_locks
from holdfast.engines.postgres.schema import FLUSH_CLAIM, Statement
from holdfast.lab.servers import eventually
from tests.support.postgres_live import LivePostgres, make_synchronous, standby_of
from tests.support.postgres_queues import PATIENCE_S, TTL_S, Queue, pass_through, queue_on

pytestmark = [pytest.mark.live, pytest.mark.slow]

GATED_FLUSH = Statement("gated_flush", (), sql=f"{FLUSH_CLAIM.sql} FROM pg_advisory_xact_lock_shared(1, 1)")
"""A flush that does not begin while the test holds an advisory lock."""


@pytest.fixture
def server(tmp_path: Path) -> Iterator[LivePostgres]:
    # With this delay, a crash loses the asynchronous commits.
    with closing(LivePostgres(tmp_path, "fsync=on", "wal_writer_delay=10s", "autovacuum=off")) as server:
        yield server


@pytest.fixture
def queue(server: LivePostgres, monkeypatch: pytest.MonkeyPatch) -> Iterator[Queue]:
    monkeypatch.setattr("holdfast.engines.postgres.cleanup.EVERY_S", 1e9)
    with queue_on(server, server, monkeypatch) as queue:
        yield queue
        if server.process is None:
            server.start()  # so that the clients can close


@pytest.fixture
def gate(server: LivePostgres, queue: Queue, monkeypatch: pytest.MonkeyPatch) -> Iterator[psycopg.Connection]:
    """Hold up all flushes until the returned connection is closed."""
    monkeypatch.setattr(wakeup_locks, "FLUSH_CLAIM", GATED_FLUSH)
    with closing(psycopg.connect(server.url, autocommit=True)) as connection:
        connection.execute("SELECT pg_advisory_lock(1, 1)")
        yield connection


def session_waiting_for(server: LivePostgres, event: str) -> int:
    """Wait until a session of the fourth client has this wait event, and return its process id."""
    waiting = "SELECT pid FROM pg_stat_activity WHERE application_name = 'fourth' AND wait_event = %s"
    eventually(lambda: server.sql(waiting, event), PATIENCE_S)
    ((pid,),) = server.sql(waiting, event)
    return pid


def tokens(server: LivePostgres) -> set[int]:
    stored = "SELECT token FROM holdfast.claim UNION SELECT frontier FROM holdfast.turnstile WHERE alone IS NOT NULL"
    return {token for (token,) in server.sql(stored)}


def tokens_after_a_crash(server: LivePostgres, tmp_path: Path) -> set[int]:
    """Kill the server, and recover its data on another port, where no client can enter a claim again."""
    server.kill()
    (tmp_path / "recovered").mkdir()
    with closing(LivePostgres(tmp_path / "recovered", data=server.data)) as recovered:
        return tokens(recovered)


@pytest.mark.parametrize("clients", [2, 4], ids=["the first waiter", "behind other waiters"])
def test_a_crash_keeps_the_claim_of_a_waiter_that_got_the_lock(
    server: LivePostgres, queue: Queue, tmp_path: Path, clients: int
) -> None:
    *earlier, last = [queue.after(client.acquire) for client in queue.clients[:clients]]
    pass_through(earlier)
    assert last.result(PATIENCE_S).token in tokens_after_a_crash(server, tmp_path)


def test_a_waiter_whose_flush_is_cancelled_enters_again_before_it_gets_the_lock(
    server: LivePostgres, queue: Queue, gate: psycopg.Connection, tmp_path: Path
) -> None:
    holder = queue.clients[0].client.lock("x", ttl_s=TTL_S).acquire()
    waiter = queue.clients[-1].acquire()
    flushing = session_waiting_for(server, "advisory")
    holder.release()
    server.sql("SELECT pg_cancel_backend(%s)", flushing)
    gate.close()
    assert waiter.result(PATIENCE_S).token in tokens_after_a_crash(server, tmp_path)


CHANGES = {
    "updated": "UPDATE holdfast.claim SET since = since + 1; COMMIT",
    "being updated": "UPDATE holdfast.claim SET since = since + 1",
    "locked": "SELECT FROM holdfast.claim FOR KEY SHARE",
    "deleted": "SELECT holdfast.leave(':lock:x', (SELECT id FROM holdfast.claim), false, 0); COMMIT",
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_crash_keeps_a_granted_claim_whose_row_was_changed_before_its_flush(
    server: LivePostgres, queue: Queue, gate: psycopg.Connection, tmp_path: Path, change: str
) -> None:
    holder = queue.clients[0].client.lock("x", ttl_s=TTL_S).acquire()
    waiter = queue.clients[-1].acquire()
    session_waiting_for(server, "advisory")
    holder.release()
    with closing(psycopg.connect(server.url, autocommit=True)) as other:
        # A synchronous commit would do the waiter's flush for it.
        other.execute(f"BEGIN; SET LOCAL synchronous_commit TO off; {CHANGES[change]}")
        gate.close()
        assert waiter.result(PATIENCE_S).token in tokens_after_a_crash(server, tmp_path)


def test_an_admission_that_was_signalled_before_the_flush_does_not_count_after_a_crash(
    server: LivePostgres, queue: Queue, gate: psycopg.Connection, tmp_path: Path
) -> None:
    holder = queue.clients[0].client.lock("x", ttl_s=TTL_S).acquire()
    waiter = queue.clients[-1].acquire()
    session_waiting_for(server, "advisory")
    holder.release()
    (admitted,) = tokens(server)
    assert not waiter.done()
    if admitted in tokens_after_a_crash(server, tmp_path):
        pytest.skip("the server has flushed its WAL of its own accord")
    server.start()
    assert waiter.result(PATIENCE_S).token > admitted


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_waiter_waits_for_the_synchronous_standby_and_holds_up_no_release(
    server: LivePostgres, queue: Queue, tmp_path: Path, is_cancelled: bool
) -> None:
    with closing(standby_of(server, tmp_path)) as standby:
        make_synchronous(server)
        holder = queue.clients[0].client.lock("x", ttl_s=TTL_S).acquire()
        standby.kill()
        waiter = queue.clients[-1].acquire()
        flushing = session_waiting_for(server, "SyncRep")
        holder.release()
        (admitted,) = tokens(server)
        assert admitted > holder.token
        if is_cancelled:
            server.sql("SELECT pg_cancel_backend(%s)", flushing)
            eventually(lambda: not server.sql("SELECT FROM pg_stat_activity WHERE pid = %s", flushing), PATIENCE_S)
            session_waiting_for(server, "SyncRep")
        assert not waiter.done()
        standby.start()
        assert waiter.result(PATIENCE_S).token == admitted
        standby.sql("SELECT pg_promote()")
        assert admitted in tokens(standby)
        server.sql("ALTER SYSTEM RESET synchronous_standby_names")  # so that the clients can close
        server.sql("SELECT pg_reload_conf()")
