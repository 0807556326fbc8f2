"""holdfast's own commits wait for the disk and the standby whatever the default is, unless the URL asks for less."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg_pool import ConnectionPool

import holdfast
from holdfast import OutcomeUnknown, Unavailable
from holdfast.engines.postgres.target import Postgres
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PgBouncer
from tests.support.postgres_live import LivePostgres

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]

LOCAL = "options=-csynchronous_commit%3Dlocal"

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


def level_with(server: LivePostgres, source: str | Postgres) -> set[str]:
    """Return the levels at which a client of ``source`` commits a grant."""
    with holdfast.connect(source) as client:
        client.ping()
        take_levels(server)
        with client.lock("x"):
            return take_levels(server)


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


@pytest.mark.parametrize(("default", "level"), [("off", "on"), ("local", "on"), ("remote_apply", "remote_apply")])
def test_only_off_and_local_are_raised_and_a_release_still_does_not_wait(
    server: LivePostgres, url: str, default: str, level: str
) -> None:
    set_default(server, default)
    with holdfast.connect(url) as client:
        with client.lock("x", ttl_s=600) as lease:
            client.cell("x").open(lease).put(b"value")
            assert take_levels(server) == {level}
        assert take_levels(server) == {"off"}


@pytest.mark.parametrize("owner", ["DATABASE", "ROLE"])
def test_local_is_raised_as_the_default_of_a_database_or_role(server: LivePostgres, tmp_path: Path, owner: str) -> None:
    server.sql(f"ALTER {owner} postgres SET synchronous_commit = local")
    with PgBouncer(tmp_path, server) as pooler:
        assert level_with(server, server.url) == level_with(server, pooler.url) == {"on"}


def test_with_the_default_local_nothing_is_granted_without_the_standby(server: LivePostgres, url: str) -> None:
    server.sql("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
    set_default(server, "local")
    with holdfast.connect(url, patience_s=2) as client, pytest.raises((Unavailable, OutcomeUnknown)):
        client.lock("x").try_acquire()
    with holdfast.connect(f"{server.url}?{LOCAL}") as client:
        assert client.lock("y").try_acquire() is not None


@pytest.mark.parametrize(("before", "after"), [("on", "off"), ("on", "local"), ("remote_apply", "local")])
def test_a_reload_does_not_weaken_the_commits_of_an_open_connection(
    server: LivePostgres, url: str, before: str, after: str
) -> None:
    set_default(server, before)
    with holdfast.connect(url) as client:
        client.ping()
        set_default(server, after)
        with client.lock("x"):
            assert take_levels(server) in ({before}, {"on"})  # a pooler's session follows the reload, and is raised


@pytest.mark.parametrize(("default", "isolation"), [("off", "read committed"), ("local", "serializable")])
def test_the_sessions_of_a_pooler_keep_their_default(
    server: LivePostgres, tmp_path: Path, default: str, isolation: str
) -> None:
    set_default(server, default)
    server.sql(f"ALTER ROLE postgres SET default_transaction_isolation = '{isolation}'")
    with PgBouncer(tmp_path, server) as pooler, holdfast.connect(pooler.url) as client, client.lock("x"):
        assert take_levels(server) == {"on"}
        with ExitStack() as stack:  # an open transaction keeps its session, so these are all three of the pool
            others = [stack.enter_context(psycopg.connect(pooler.bare_url)) for _ in range(3)]
            assert [other.execute("SHOW synchronous_commit").fetchone() for other in others] == [(default,)] * 3


@pytest.mark.parametrize("level", ["off", "local"])
def test_the_url_lowers_the_level_but_the_applications_settings_do_not(
    server: LivePostgres, monkeypatch: pytest.MonkeyPatch, level: str
) -> None:
    lowered = f"{server.url}?options=-csynchronous_commit%3D{level}"
    assert level_with(server, lowered) == {level}
    assert level_with(server, Postgres(lambda: psycopg.connect(lowered))) == {"on"}
    with ConnectionPool(lowered, min_size=1, open=True) as pool:
        assert level_with(server, Postgres(pool)) == {"on"}
    monkeypatch.setenv("PGOPTIONS", f"-c synchronous_commit={level}")
    assert level_with(server, server.url) == {"on"}


@pytest.mark.parametrize(
    ("options", "raised"),
    [
        ("-c%20synchronous_commit%3DOFF", ()),
        ("-cwork_mem%3D1MB%20--synchronous-commit%3Dfalse", ()),
        ("-csynchronous_commit%3Doff%20-csynchronous_commit%3Don", ("off", "local")),
        ("-csynchronous_commit%3Dlocal", ("off",)),
        ("-cmy.synchronous_commit%3Doff", ("off", "local")),
    ],
)
def test_the_options_in_a_url_are_read_as_the_server_reads_them(options: str, raised: tuple[str, ...]) -> None:
    assert Postgres(f"postgresql://db/shop?options={options}").raised_commit_levels == raised
    with_listener = Postgres(f"postgresql://pooler/shop?options={options}", listen_url="postgresql://db/shop")
    assert with_listener.listener.raised_commit_levels == raised
