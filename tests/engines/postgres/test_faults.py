"""Faults with PostgreSQL: crashes, pauses, failovers, read-only servers."""

import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from holdfast import Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import as_user, binary, new_folder
from tests.support.client_control import renew_now, set_patience
from tests.support.postgres_live import LivePostgres
from tests.support.redis_live import Waiter, renewed

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]


@pytest.fixture(scope="module")
def status_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LivePostgres]:
    server = LivePostgres(tmp_path_factory.mktemp("postgres"))
    yield server
    server.close()


@pytest.fixture
def server(status_server: LivePostgres) -> Any:
    """One for all tests here; each mends what it broke."""
    status_server.empty()
    return status_server


# -- backends


def test_ended_backends_cost_no_lease_and_no_hand_over(server: Any, connect: Connect) -> None:
    """As an administrator, a failover of a pooler or idle_session_timeout does it."""
    client = connect(server.url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    waiter = Waiter(server, connect(server.url), ttl_s=6.0)
    for _ in range(2):
        server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'holdfast'")
        eventually(lambda: client.ping() is None)
        renewed(lease, client)
    assert lease.state == "HELD"
    lease.release()
    waiter.entered().release()


# -- the server


@pytest.mark.quick_on("aio")
def test_a_crash_forgets_no_holder_and_no_queue(server: Any, connect: Connect) -> None:
    client = connect(server.url, patience_s=20.0)
    lease = client.lock("x", ttl_s=20.0).acquire()
    waiter = Waiter(server, connect(server.url, patience_s=20.0), ttl_s=20.0)
    opened = client.cell("ledger").open(lease)
    opened.put(b"before")
    server.restart()
    assert server.holders("x") == [lease.token]
    assert (server.waiters("x"), server.cell("ledger").value) == (1, b"before")
    opened.put(b"after")
    lease.release()
    following = waiter.entered()
    assert following.token > lease.token
    following.release()


@pytest.mark.quick_on("aio")
def test_a_paused_server_is_waited_for_and_the_lease_stands(server: Any, connect: Connect) -> None:
    client = connect(server.url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    server.pause()
    eventually(lambda: renew_now(client) and lease.state == "UNSURE")
    server.resume()
    eventually(lambda: renew_now(client) and lease.state == "HELD")
    lease.release()


@pytest.fixture
def own(tmp_path: Path) -> Iterator[LivePostgres]:
    server = LivePostgres(tmp_path)
    yield server
    server.close()


def test_a_new_disk_forgets_who_holds_yet_tokens_rise_and_the_holder_is_told(
    own: LivePostgres, connect: Connect
) -> None:
    client = connect(own.url, patience_s=20.0)
    lease = client.lock("x", ttl_s=4.0).acquire()
    own.kill()
    own.new_data()
    own.start()
    following = connect(own.url, patience_s=20.0).lock("x").acquire(timeout_s=20)
    assert following.token > lease.token
    assert lease.wait_lost(60)
    following.release()


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[tuple[LivePostgres, LivePostgres]]:
    """A primary, and a standby that has whatever was acknowledged."""
    for name in ("primary", "standby"):
        (tmp_path / name).mkdir()
    primary = LivePostgres(tmp_path / "primary", "max_wal_senders=4")
    folder = new_folder()
    subprocess.run(
        [binary("pg_basebackup"), "-D", str(folder / "data"), "-d", primary.url, "-R", "-X", "stream", "-c", "fast"],
        check=True, capture_output=True, **as_user(),
    )  # fmt: skip
    standby = LivePostgres(tmp_path / "standby", data=folder / "data")
    shutil.rmtree(folder)
    primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
    primary.sql("SELECT pg_reload_conf()")
    eventually(lambda: primary.sql("SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"))
    yield primary, standby
    primary.close()
    standby.close()


def test_a_promoted_standby_goes_on_where_the_primary_was(
    pair: tuple[LivePostgres, LivePostgres], connect: Connect
) -> None:
    """Several hosts in the URL find it, and pass over a standby that is named first."""
    primary, standby = pair
    with pytest.raises(Unavailable, match="takes no writes"):
        connect(standby.url, patience_s=2.0).lock("x").acquire()
    hosts = f"127.0.0.1:{standby.port},127.0.0.1:{primary.port}"
    client = connect(f"postgresql://postgres@{hosts}/postgres", patience_s=20.0)
    lease = client.lock("x", ttl_s=30.0).acquire()
    client.cell("ledger").open(lease).put(b"before")
    primary.kill()
    standby.sql("SELECT pg_promote()")
    assert client.cell("ledger").read().value == b"before"
    assert standby.holders("x") == [lease.token]
    lease.release()
    following = client.lock("x").acquire()
    assert following.token > lease.token
    following.release()


def test_a_server_that_takes_no_writes_says_so_and_who_leaves_later_has_left(server: Any, connect: Connect) -> None:
    """As managed servers do when their disk is full."""
    client = connect(server.url)
    lease = client.lock("x", ttl_s=30.0).acquire()
    set_patience(client, 0.5)
    server.sql("ALTER SYSTEM SET default_transaction_read_only = on")
    server.sql("SELECT pg_reload_conf()")
    try:
        with pytest.raises(Unavailable, match="default_transaction_read_only"):
            connect(server.url, patience_s=2.0).lock("y").acquire()
        lease.release()  # goes on in the background
    finally:
        server.sql("ALTER SYSTEM RESET default_transaction_read_only")
        server.sql("SELECT pg_reload_conf()")
    eventually(lambda: not server.claims("x"))


@pytest.mark.quick_on("aio")
def test_a_clock_that_was_set_back_keeps_nobody_out_for_longer_than_a_lease(server: Any, connect: Connect) -> None:
    """What stands is as if it had been written by a clock that is an hour ahead."""
    client = connect(server.url)
    client.lock("x", ttl_s=1.0, renew=False).acquire().detach()
    hour = 3_600_000_000
    server.sql(
        f"UPDATE holdfast.turnstile SET next_end = next_end + {hour}, touched = touched + {hour}, last = last + {hour}"
    )
    server.sql(f"UPDATE holdfast.claim SET ends = ends + {hour}")
    client.lock("x").acquire(timeout_s=30).release()
