"""A client tells a server that may have forgotten claims from one that has kept them, and believes only the primary."""

import contextlib
import os
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg
import pytest

import holdfast
from holdfast import Misuse, Unavailable, continuity
from holdfast.doctor.postgres import standbys
from holdfast.engines.postgres import connecting, health, history
from holdfast.engines.postgres.engine import PostgresEngine
from holdfast.engines.postgres.target import Postgres
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PgBouncer, prepare
from tests.support.postgres_live import LivePostgres, make_synchronous, standby_of

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]


@pytest.fixture
def server(tmp_path: Path) -> Iterator[LivePostgres]:
    server = LivePostgres(tmp_path)
    server.claims("makes the schema")
    yield server
    server.close()


@pytest.fixture
def standby(server: LivePostgres, tmp_path: Path) -> Iterator[LivePostgres]:
    standby = standby_of(server, tmp_path)
    yield standby
    standby.close()


def promote(standby: LivePostgres, primary: LivePostgres | None = None) -> None:
    """Promote ``standby``, if ``primary`` is given once it has caught up with that."""
    if primary is not None:
        ((position,),) = primary.sql("SELECT pg_current_wal_lsn()")
        eventually(lambda: standby.sql("SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn", position)[0][0])
    standby.sql("SELECT pg_promote()")


def both(first: LivePostgres, second: LivePostgres) -> str:
    return f"postgresql://postgres@127.0.0.1:{first.port},127.0.0.1:{second.port}/postgres"


def is_let_in(client: Any, name: str = "free") -> bool:
    """Return whether a lock that is free on the server can be had at once."""
    lease = client.lock(name, ttl_s=300).try_acquire()
    if lease is not None:
        lease.release()
    return lease is not None


@pytest.mark.parametrize(
    ("commit", "crashes", "is_kept"), [("on", True, True), ("off", False, True), ("off", True, False)]
)
def test_a_restart_keeps_others_out_only_if_it_may_have_lost_commits(
    server: LivePostgres, connect: Connect, commit: str, crashes: bool, is_kept: bool
) -> None:
    client = connect(f"{server.url}?options=-csynchronous_commit%3D{commit}", patience_s=30.0)
    assert is_let_in(client)
    server.sql("CHECKPOINT")  # so the client has seen nothing that is lost, though others may have
    if not crashes:
        assert server.process is not None
        server.process.send_signal(signal.SIGINT)
        server.process.wait()
    server.restart()
    assert is_let_in(client) is is_kept


@pytest.mark.quick_on("sync", "aio")
@pytest.mark.parametrize("way", ["direct", "pooled"])
def test_a_schema_that_another_client_has_made_anew_lets_nobody_in(
    server: LivePostgres, connect: Connect, way: str, tmp_path: Path
) -> None:
    with contextlib.ExitStack() as stack:
        url = stack.enter_context(PgBouncer(tmp_path, server)).url if way == "pooled" else server.url
        client = connect(url, patience_s=30.0)
        assert is_let_in(client)
        server.sql("DROP SCHEMA holdfast CASCADE")
        assert is_let_in(connect(server.url)), "a new client cannot know"
        assert not is_let_in(client)
        assert is_let_in(connect(url), "new"), "a client that a test suite has left over stops no new one"


def test_a_new_client_keeps_the_pause_after_a_restart_without_data(server: LivePostgres, connect: Connect) -> None:
    busy = connect(server.url, patience_s=30.0)
    assert is_let_in(busy)
    server.kill()
    server.new_data()
    server.start()
    assert not is_let_in(busy)
    assert not is_let_in(connect(server.url), "new")
    assert is_let_in(connect(f"{server.url}?recovery_s=0"), "hasty")


@pytest.mark.slow
def test_after_a_restart_without_data_the_next_holder_begins_when_the_last_has_ended(
    server: LivePostgres, connect: Connect
) -> None:
    other = connect(server.url, patience_s=30.0)
    other.ping()
    lease = connect(server.url, patience_s=30.0).lock("x", ttl_s=3.0, renew=False).acquire()
    server.kill()
    server.new_data()
    server.start()
    other.lock("x", ttl_s=3.0).acquire(timeout_s=60).release()
    assert not lease.is_held


def test_a_restored_copy_that_lacks_what_the_client_has_seen_lets_nobody_in(
    server: LivePostgres, connect: Connect
) -> None:
    server.kill()
    prepare("cp", "-a", str(server.data), str(server.home / "copy"))
    server.start()
    client = connect(server.url, patience_s=30.0)
    assert is_let_in(client)
    server.kill()
    shutil.rmtree(server.data)
    (server.home / "copy").rename(server.data)
    server.start()
    assert not is_let_in(client)


def test_with_recovery_s_even_a_new_client_waits_on_a_young_server(server: LivePostgres, connect: Connect) -> None:
    assert not is_let_in(connect(f"{server.url}?recovery_s=600"))


@pytest.mark.parametrize("is_synchronous", [True, False])
def test_a_promotion_keeps_others_out_unless_commits_waited_for_a_standby(
    server: LivePostgres, standby: LivePostgres, connect: Connect, is_synchronous: bool
) -> None:
    client = connect(both(server, standby), patience_s=30.0)
    client.ping()
    if is_synchronous:
        make_synchronous(server)
    assert is_let_in(client)
    promote(standby, server)
    server.kill()
    assert is_let_in(client, "another") is is_synchronous
    assert is_let_in(connect(standby.url, patience_s=30.0), "new") is is_synchronous  # by the mark of the first client


def shut_down(server: LivePostgres) -> None:
    assert server.process is not None
    server.process.send_signal(signal.SIGINT)
    server.process.wait()
    server.kill()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("option", ["", "?ends_with_connection=true"])
def test_idle_and_forked_clients_do_not_wait_anew_after_a_switchover(
    server: LivePostgres, standby: LivePostgres, connect: Connect, option: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(continuity, "LONGEST_RECOVERY_DELAY_S", 2.0)
    url = both(server, standby) + option
    idle = connect(url, patience_s=30.0)
    with holdfast.connect(url, patience_s=30.0) as parent:
        with holdfast.connect(url, patience_s=30.0) as first:
            assert all(map(is_let_in, (first, idle, parent)))
            shut_down(server)
            promote(standby)
            first.lock("first", ttl_s=300).acquire(timeout_s=60).release()
        assert standby.sql(
            "SELECT 1 FROM holdfast.turnstile WHERE address = ':once:loss' AND admitted = 1 AND NOT tied"
        )
        # The others count from the mark. The pause of `first` may end sooner, since it began before the mark was set.
        mark_age_s = "SELECT (holdfast.now_us() - touched) / 1e6 FROM holdfast.turnstile WHERE address = ':once:loss'"
        eventually(lambda: standby.sql(mark_age_s)[0][0] >= continuity.LONGEST_RECOVERY_DELAY_S)
        if (child := os.fork()) == 0:
            try:
                os._exit(0 if is_let_in(parent, "forked") else 1)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
        assert is_let_in(idle, "idle")


def as_ordinary_role(server: LivePostgres, standby: LivePostgres) -> str:
    server.sql("CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE postgres TO app")
    return both(server, standby).replace("postgres@", "app@") + "?schema=own"


def test_the_doctor_names_the_right_that_dates_a_promotion_until_it_is_granted(
    server: LivePostgres, standby: LivePostgres
) -> None:
    engine = PostgresEngine(Postgres(as_ordinary_role(server, standby)))
    eventually(lambda: server.sql("SELECT 1 FROM pg_stat_replication WHERE sync_state = 'async'"))

    def advice() -> str:
        return standbys(health.read_facts(engine, 30.0, 0.01).nodes[0]).fix

    grant = 'GRANT pg_read_all_stats TO "app"'
    assert grant in advice()
    server.sql(grant)
    assert grant not in advice()


def test_the_doctor_names_the_role_that_shows_a_synchronous_standby(
    server: LivePostgres, standby: LivePostgres
) -> None:
    engine = PostgresEngine(Postgres(as_ordinary_role(server, standby)))
    make_synchronous(server)
    hidden = standbys(health.read_facts(engine, 30.0, 0.01).nodes[0])
    assert hidden.severity == "unknown"
    server.sql(hidden.fix)
    assert standbys(health.read_facts(engine, 30.0, 0.01).nodes[0]).severity != "unknown"


def noted_delay_s(server: LivePostgres) -> float:
    """Return by how much the loss precedes its mark, as the mark says."""
    # `look` also finds a claim that is stored in its turnstile's row.
    ((payload,),) = server.sql(
        "SELECT claim.payload FROM holdfast.turnstile, holdfast.look(address) claim"
        " WHERE position('promoted' IN claim.payload) > 0"
    )
    head = payload.partition(b" ")[0].removesuffix(b"!")
    return int(head.partition(b"+")[2] or 0) / 1000


@pytest.mark.parametrize("date", ["checkpoint", pytest.param("WAL writer", marks=pytest.mark.slow)])
def test_nobody_waits_who_comes_long_after_a_promotion(
    server: LivePostgres, standby: LivePostgres, connect: Connect, date: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(continuity, "LONGEST_RECOVERY_DELAY_S", 1.0)
    url = as_ordinary_role(server, standby)
    if date == "WAL writer":
        server.sql("GRANT pg_read_all_stats TO app; REVOKE EXECUTE ON FUNCTION pg_control_checkpoint() FROM PUBLIC")
    first = connect(url, patience_s=30.0)
    second = connect(url, patience_s=30.0)
    assert all(map(is_let_in, (first, second)))
    shut_down(server)
    promote(standby)
    standby.sql("CHECKPOINT")
    time.sleep(continuity.LONGEST_RECOVERY_DELAY_S + 1.1)  # a checkpoint's time is rounded to a second
    assert is_let_in(first)
    standby.sql("CHECKPOINT")  # now an ordinary role has only the mark of the first client
    assert is_let_in(second)
    assert is_let_in(connect(url, patience_s=30.0))


@pytest.mark.slow
def test_a_promotion_is_never_dated_before_it_happened(
    server: LivePostgres, standby: LivePostgres, connect: Connect
) -> None:
    client = connect(both(server, standby), patience_s=30.0)
    assert is_let_in(client)
    shut_down(server)
    standby.sql("CHECKPOINT")
    time.sleep(3.0)  # the standby's start, its last commit and its last checkpoint grow old
    ((checkpointer,),) = standby.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
    os.kill(checkpointer, signal.SIGSTOP)  # as if the first checkpoint of the new timeline took long
    try:
        before = time.time()
        promote(standby)
        eventually(lambda: standby.sql("SELECT 1 FROM pg_stat_activity WHERE backend_type = 'walwriter'"))
        assert not is_let_in(client)
        assert 0 < noted_delay_s(standby) <= time.time() - before
    finally:
        os.kill(checkpointer, signal.SIGCONT)


@pytest.mark.slow
def test_a_client_that_a_former_primary_has_served_since_the_promotion_begins_a_whole_pause(
    server: LivePostgres, standby: LivePostgres, connect: Connect
) -> None:
    idle = connect(both(server, standby), patience_s=30.0)
    busy = connect(both(server, standby), patience_s=30.0)
    assert all(map(is_let_in, (idle, busy)))
    promote(standby, server)
    time.sleep(2.0)
    assert is_let_in(busy)
    server.kill()
    is_let_in(idle, "idle")  # another name, since the standby may lack the last release
    assert noted_delay_s(standby) > 0
    assert not is_let_in(busy, "busy")
    assert noted_delay_s(standby) == 0


@pytest.mark.slow
def test_a_standby_that_has_received_a_clean_shutdown_may_still_lack_a_lease(
    server: LivePostgres, standby: LivePostgres, connect: Connect
) -> None:
    client = connect(both(server, standby), patience_s=30.0)
    assert is_let_in(client)
    shut_down(server)
    standby.sql("ALTER SYSTEM SET primary_conninfo = ''")
    shut_down(standby)
    server.start()
    with holdfast.connect(server.url) as other:
        other.lock("x", ttl_s=300).acquire().detach()
    shut_down(server)
    standby.start()
    promote(standby)
    assert not is_let_in(client, "x")


def test_a_function_that_becomes_forbidden_is_no_loss_and_hides_no_promotion(
    server: LivePostgres, standby: LivePostgres, connect: Connect
) -> None:
    client = connect(as_ordinary_role(server, standby), patience_s=30.0)
    assert is_let_in(client)
    server.sql("REVOKE EXECUTE ON FUNCTION pg_control_system() FROM PUBLIC")
    server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'")
    assert is_let_in(client)
    promote(standby, server)
    server.kill()
    assert not is_let_in(client)


def test_a_server_whose_timeline_was_not_read_in_time_is_asked_again(
    server: LivePostgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        history, "LINEAGE", (history.LINEAGE[0], "SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(9)")
    )
    with holdfast.connect(server.url, patience_s=1.0) as client, pytest.raises(Unavailable):
        client.ping()


@pytest.mark.slow
def test_a_former_primary_that_returns_is_refused(
    server: LivePostgres, standby: LivePostgres, connect: Connect
) -> None:
    client = connect(both(server, standby), patience_s=2.0)
    promote(standby, server)
    server.kill()
    eventually(lambda: is_let_in(client))
    server.start()
    standby.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'holdfast'")
    lease = client.lock("x").acquire()
    assert (standby.holders("x"), server.holders("x")) == ([lease.token], [])
    lease.release()
    standby.kill()
    with pytest.raises(Unavailable, match="former primary"):
        client.ping()


@pytest.mark.slow
def test_a_former_primary_is_refused_also_if_a_function_connects(server: LivePostgres, standby: LivePostgres) -> None:
    promote(standby, server)
    urls = iter([standby.url])
    with holdfast.connect(lambda: psycopg.connect(next(urls, server.url)), patience_s=3.0) as client:
        client.ping()
        standby.kill()
        with pytest.raises(Unavailable, match="former primary"):
            client.ping()


@pytest.mark.slow
def test_a_former_primary_without_its_standby_is_left_for_its_successor(
    server: LivePostgres, standby: LivePostgres, connect: Connect
) -> None:
    make_synchronous(server)
    client = connect(both(server, standby))
    client.ping()
    promote(standby, server)
    lease = client.lock("x", ttl_s=60).acquire(timeout_s=60)
    assert standby.holders("x") == [lease.token]
    lease.release()


@pytest.mark.slow
def test_an_admission_that_no_standby_has_does_not_count(server: LivePostgres, standby: LivePostgres) -> None:
    """On a former primary, a holder's lease ends while it renews it with the successor."""
    make_synchronous(server)
    with ThreadPoolExecutor(1) as thread, holdfast.connect(server.url, patience_s=3.0) as client:
        client.lock("x", ttl_s=300).acquire().detach()
        waiter = thread.submit(lambda: client.lock("x", ttl_s=300).acquire())
        eventually(lambda: server.waiters("x") == 1)
        eventually(lambda: client.session.listening)
        eventually(lambda: server.sql("SELECT 1 FROM holdfast.claim WHERE ends - since > ttl AND inbox <> ''"))
        promote(standby, server)
        with psycopg.connect(server.url, options="-c synchronous_commit=local") as direct:
            direct.execute(
                "UPDATE holdfast.claim SET ends = 1 WHERE inbox = ''; UPDATE holdfast.turnstile SET next_end = 1"
            )
            direct.execute("SELECT holdfast.look(':lock:x')")
        eventually(lambda: waiter.done() or server.sql("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))
        assert not waiter.done()


@pytest.mark.slow
def test_a_standby_that_is_promoted_while_the_primary_hangs_is_found_by_the_attempt_under_way(
    server: LivePostgres, standby: LivePostgres
) -> None:
    target = Postgres(both(standby, server))
    server.pause()
    with ThreadPoolExecutor(1) as thread:
        attempt = thread.submit(connecting.connect, target, 100.0)
        eventually(lambda: target.history.continuity.is_reached)  # the standby has refused
        promote(standby)
        found = attempt.result()
        assert int(found.port) == standby.port
        found.finish()


def test_a_host_that_is_down_does_not_hide_a_wrong_login(server: LivePostgres) -> None:
    url = f"postgresql://nobody@127.0.0.1:{server.port},127.0.0.1:1/postgres"
    with holdfast.connect(url) as client, pytest.raises(Misuse, match="refused the user"):
        client.lock("x").acquire(timeout_s=60)
