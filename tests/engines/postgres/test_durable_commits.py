"""holdfast's own commits wait for the disk whatever the server's default is, unless the URL turns that off."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psycopg
import pytest

import holdfast
from holdfast.engines.postgres.target import Postgres
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PgBouncer
from tests.support.postgres_live import LivePostgres

pytestmark = pytest.mark.live

Connect = Callable[..., Any]

OFF = "options=-csynchronous_commit%3Doff"

# A deferred trigger runs at the commit, and so sees the level that counts.
RECORD_LEVELS = """
CREATE TABLE public.levels (level text);
CREATE FUNCTION public.record_level() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN INSERT INTO public.levels VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER record_level AFTER INSERT OR UPDATE ON holdfast.turnstile INITIALLY DEFERRED
  FOR EACH ROW EXECUTE FUNCTION public.record_level();
CREATE CONSTRAINT TRIGGER record_level AFTER INSERT OR UPDATE ON holdfast.cell INITIALLY DEFERRED
  FOR EACH ROW EXECUTE FUNCTION public.record_level();
"""


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LivePostgres]:
    monkeypatch.setattr("holdfast.engines.postgres.cleanup.EVERY_S", 1e9)  # a cleanup commits asynchronously
    server = LivePostgres(tmp_path, "wal_writer_delay=10s")  # so that a crash loses the asynchronous commits
    server.claims("makes the schema")
    with psycopg.connect(server.url) as connection:
        connection.execute(RECORD_LEVELS)
    yield server
    server.close()


@pytest.fixture(params=["direct", "pooled"])
def url(request: pytest.FixtureRequest, server: LivePostgres, tmp_path: Path) -> Iterator[str]:
    with ExitStack() as stack:
        yield stack.enter_context(PgBouncer(tmp_path, server)).url if request.param == "pooled" else server.url


def set_default(server: LivePostgres, level: str) -> None:
    server.sql(f"ALTER SYSTEM SET synchronous_commit = {level}")
    server.sql("SELECT pg_reload_conf()")
    eventually(lambda: server.sql("SHOW synchronous_commit") == [(level,)])


def take_levels(server: LivePostgres) -> set[str]:
    """Return the levels of the commits since the last call."""
    return {level for (level,) in server.sql("DELETE FROM public.levels RETURNING level")}


@pytest.mark.quick_on("sync", "aio")
def test_a_crash_loses_no_lock_and_no_finished_key_and_delays_nobody(
    server: LivePostgres, url: str, connect: Connect
) -> None:
    set_default(server, "off")
    client = connect(url, patience_s=30.0)
    client.ping()
    server.sql("CHECKPOINT")
    with holdfast.connect(url) as payer:
        payer.once("payment", keep_s=3600).call(lambda: "first")
    client.lock("nightly", ttl_s=600).acquire()
    server.restart()
    with holdfast.connect(server.url) as other:
        assert other.lock("nightly").try_acquire() is None
        assert other.once("payment", keep_s=3600).call(lambda: "second") == "first"
    client.ping()
    assert client.lock("free", ttl_s=600).try_acquire() is not None


@pytest.mark.parametrize(("default", "level"), [("off", "on"), ("local", "local"), ("remote_apply", "remote_apply")])
def test_only_the_level_off_is_raised_and_a_release_still_does_not_wait(
    server: LivePostgres, url: str, default: str, level: str
) -> None:
    set_default(server, default)
    with holdfast.connect(url) as client:
        with client.lock("x", ttl_s=600) as lease:
            client.cell("x").open(lease).put(b"value")
            assert take_levels(server) == {level}
        assert take_levels(server) == {"off"}


def test_a_reload_does_not_turn_off_the_commits_of_an_open_connection(server: LivePostgres, url: str) -> None:
    with holdfast.connect(url) as client:
        client.ping()
        set_default(server, "off")
        with client.lock("x"):
            assert take_levels(server) == {"on"}


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
def test_the_sessions_of_a_pooler_keep_their_default(server: LivePostgres, tmp_path: Path, isolation: str) -> None:
    set_default(server, "off")
    server.sql(f"ALTER ROLE postgres SET default_transaction_isolation = '{isolation}'")
    with PgBouncer(tmp_path, server) as pooler, holdfast.connect(pooler.url) as client, client.lock("x"):
        assert take_levels(server) == {"on"}
        with ExitStack() as stack:  # an open transaction keeps its session, so these are all three of the pool
            others = [stack.enter_context(psycopg.connect(pooler.bare_url)) for _ in range(3)]
            assert [other.execute("SHOW synchronous_commit").fetchone() for other in others] == [("off",)] * 3


def test_the_url_turns_it_off_but_the_applications_settings_do_not(
    server: LivePostgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    def level_with(source: Any) -> set[str]:
        with holdfast.connect(source) as client:
            client.ping()
            take_levels(server)
            with client.lock("x"):
                return take_levels(server)

    assert level_with(f"{server.url}?{OFF}") == {"off"}
    assert level_with(Postgres(lambda: psycopg.connect(f"{server.url}?{OFF}"))) == {"on"}
    monkeypatch.setenv("PGOPTIONS", "-c synchronous_commit=off")
    assert level_with(server.url) == {"on"}


@pytest.mark.parametrize(
    ("options", "is_off"),
    [
        ("-c%20synchronous_commit%3DOFF", True),
        ("-cwork_mem%3D1MB%20--synchronous-commit%3Dfalse", True),
        ("-csynchronous_commit%3Doff%20-csynchronous_commit%3Don", False),
        ("-csynchronous_commit%3Dlocal", False),
        ("-cmy.synchronous_commit%3Doff", False),
    ],
)
def test_the_options_in_a_url_are_read_as_the_server_reads_them(options: str, is_off: bool) -> None:
    assert Postgres(f"postgresql://db/shop?options={options}").commits_asynchronously is is_off
