"""The doctor on real servers finds unsafe settings, reports what it could not read, and changes nothing."""

import contextlib
import json
import os
import re
import socket
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from kazoo.exceptions import NoAuthError, NoNodeError

import holdfast
from holdfast.doctor import DoctorReport, examine
from holdfast.doctor.findings import Finding
from holdfast.engines import engine_for
from holdfast.engines.common.facts import ServerAccess, read_facts
from holdfast.engines.postgres.health import access_of
from holdfast.engines.redis import trial
from holdfast.errors import HoldfastError, Misuse, Unavailable, Unsupported
from holdfast.lab.servers import eventually, free_port
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.postgres import PgBouncer, PostgresServer
from holdfast.lab.servers.quorum import SYNCED, QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from tests.support.commands import Commands, Ended

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="the servers here are a Unix's")]

NOTHING_ELSE = {
    "ping", "info", "config|get", "time", "acl|whoami", "acl|dryrun", "evalsha", "hmget", "client|setinfo", "select",
    "auth", "hello", "command",
    *(name.removeprefix("script:") for names in (*trial.OF_REDIS, *trial.OF_QUORUM) for name in names),
}  # fmt: skip
"""What it may ask of a Redis. (That none of these wrote, and that only the trial's script was loaded, is tested.)"""


def look(url: str, *, timeout_s: float = 30.0) -> DoctorReport:
    return examine(engine_for(url), timeout_s=timeout_s, measure_s=0.1, watch_s=0.01)


def bad(report: DoctorReport) -> dict[str, str]:
    """By check, what is worse than a note; without what a busy machine makes so."""
    wrong = [one for one in report.findings if one.severity in ("unsafe", "risky", "unknown")]
    return {one.check: one.severity for one in wrong if one.check not in ("pauses", "ttl", "ntp")}


def of(report: DoctorReport, check: str) -> Finding:
    return next(one for one in report.findings if one.check == check)


@pytest.fixture
def doctor(tmp_path: Path) -> Iterator[Callable[..., Ended]]:
    """The command, as people run it."""
    commands = Commands(tmp_path, None)
    yield lambda *arguments: commands.run("doctor", *(() if "--for" in arguments else ("--for", "10ms")), *arguments)
    commands.close()


@pytest.mark.quick_on("quorum")
@pytest.mark.parametrize("engine", ["sqlite", "redis", "quorum", "zookeeper", "etcd", "postgres"])
def test_the_doctor_knows_that_a_server_on_this_machine_has_neither_password_nor_tls(
    engine: str, request: pytest.FixtureRequest
) -> None:
    url = request.getfixturevalue(f"{engine}_url")
    with holdfast.connect(url) as client, client.lock("x"):
        facts = read_facts(engine_for(url), timeout_s=30.0, measure_s=0.01)
    if engine == "sqlite":
        assert facts.access is None
    else:
        assert facts.access is not None
        assert set(facts.access.hosts) == {"127.0.0.1"}
        assert facts.access[1:] == (False, False, False)


@pytest.mark.parametrize(
    ("host", "password", "encrypted", "options", "expected"),
    [
        ("/run/postgresql", False, False, {}, None),
        ("db", True, False, {}, ServerAccess(("db",), login=True, encrypted=False, verified=False)),
        ("db", True, True, {"sslmode": "require"}, ServerAccess(("db",), login=True, encrypted=True, verified=False)),
        (
            "db",
            False,
            True,
            {"sslmode": "verify-full", "sslcert": "me.pem"},
            ServerAccess(("db",), login=True, encrypted=True, verified=True),
        ),
    ],
)
def test_the_doctor_reads_from_libpq_what_protects_a_connection(
    host: str, password: bool, encrypted: bool, options: dict[str, str], expected: ServerAccess | None
) -> None:
    info = [SimpleNamespace(keyword=name.encode(), val=value.encode()) for name, value in options.items()]
    pg = SimpleNamespace(host=host.encode(), used_password=password, ssl_in_use=encrypted, info=info)
    assert access_of(pg) == expected


# -- Redis


@pytest.fixture(scope="module")
def well_kept(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    """A Redis that keeps every write."""
    with RedisServer(tmp_path_factory.mktemp("doctor"), *SYNCED) as server:
        yield server


@pytest.fixture
def set_up(well_kept: RedisServer) -> Iterator[Callable[..., None]]:
    """Changes settings of it, and undoes that."""
    before: dict[str, str] = {}

    def set_up(**settings: str) -> None:
        for name, value in settings.items():
            name = name.replace("_", "-")
            before.setdefault(name, well_kept.command("CONFIG", "GET", name).split(b"\r\n")[-2].decode())
            assert well_kept.command("CONFIG", "SET", name, value).startswith(b"+OK")

    yield set_up
    for name, value in before.items():
        well_kept.command("CONFIG", "SET", name, value)


def counters(server: RedisServer) -> tuple[set[str], str, str, bytes]:
    """Which commands it has served; its changes since the last snapshot; the scripts it keeps; how many keys."""
    said = server.command("INFO", "everything").decode()
    commands = set(re.findall(r"^cmdstat_([^:]+):", said, re.MULTILINE))
    (changes,) = re.findall(r"rdb_changes_since_last_save:(\d+)", said)
    (scripts,) = re.findall(r"number_of_cached_scripts:(\d+)", said)
    return commands, changes, scripts, server.command("DBSIZE")


def assert_only_reads(servers: list[RedisServer], ask: Callable[[], object]) -> None:
    for server in servers:
        server.command("SCRIPT", "LOAD", trial.TRIAL.source.decode())
        server.command("CONFIG", "RESETSTAT")
    before = [counters(server) for server in servers]
    ask()
    for server, (_, *stood) in zip(servers, before, strict=True):
        commands, *stands = counters(server)
        assert stands == stood
        assert commands - {"config|resetstat", "dbsize"} <= NOTHING_ELSE
        assert {"config|get", "time", "evalsha"} <= commands


def test_a_redis_that_keeps_every_write_is_fine(well_kept: RedisServer, doctor: Callable[..., Ended]) -> None:
    done = doctor(well_kept.url)
    assert done.code == 0, done.out
    assert done.err == f"holdfast: {well_kept.url} (shared between machines)\n"
    assert "nothing unsafe was found" in done.out
    told = " ".join(done.out.split())  # long lines are wrapped
    assert re.search(r"measured: round trip: [\d.]+ [mµ]?s", told)
    assert re.search(
        r"the clock of 127.0.0.1:\d+ is [\d.]+ [mµ]?s (ahead of|behind) this machine's, ± [\d.]+ [mµ]?s", told
    )
    assert re.search(r"suggested: ttl_s=\d+\. To leave time for renewals, a lease must last at least 2 × ", told)


def test_the_doctor_changes_nothing_on_a_redis_by_its_own_count(well_kept: RedisServer) -> None:
    for name in ("fresh", "used"):
        assert_only_reads([well_kept], lambda: look(well_kept.url))
        with holdfast.connect(well_kept.url) as client, client.lock(name, ttl_s=60) as lease:  # now there are scripts
            client.cell(name).open(lease).put(b"1")
            assert client.cell(name).read().value == b"1"
            assert_only_reads([well_kept], lambda: look(well_kept.url))


def test_what_is_unsafe_on_a_redis_is_found_and_ci_sees_it(
    well_kept: RedisServer, set_up: Callable[..., None], doctor: Callable[..., Ended]
) -> None:
    set_up(appendonly="no", maxmemory="200mb", maxmemory_policy="allkeys-lru")
    done = doctor(well_kept.url, "--json")
    said = json.loads(done.out)
    assert (done.code, said["verdict"], said["engine"]) == (78, "unsafe", "redis")
    unsafe = {one["check"]: one for one in said["findings"] if one["severity"] == "unsafe"}
    assert unsafe.keys() == {"persistence", "eviction"}
    assert "noeviction" in unsafe["eviction"]["fix"]
    assert said["servers"][0]["says"]["maxmemory-policy"] == "allkeys-lru"
    assert said["round_trip"]["p99_s"] >= said["round_trip"]["p50_s"] > 0
    assert said["lock_calls"]["count"] > 0
    accepted = doctor(well_kept.url, "--accept", "persistence, eviction")
    assert (accepted.code, accepted.out.count("(accepted)")) == (0, 2)
    misspelt = doctor(well_kept.url, "--accept", "evicton")
    assert (misspelt.code, "no check is called evicton" in misspelt.complaint) == (2, True)


def test_a_redis_that_waits_for_replicas_and_takes_no_writes_is_unsafe(
    well_kept: RedisServer, set_up: Callable[..., None]
) -> None:
    set_up(min_replicas_to_write="1")
    assert well_kept.command("SET", "x", "y").startswith(b"-NOREPLICAS")
    assert bad(look(well_kept.url)) == {"writes": "unsafe"}


def test_settings_that_redis_hides_are_reported_as_unread_and_not_guessed(
    well_kept: RedisServer, doctor: Callable[..., Ended]
) -> None:
    well_kept.command(
        "ACL", "SETUSER", "app", "on", ">secret", "~holdfast:*", "&holdfast:*", "+@all", "-config", "-acl"
    )
    url = well_kept.url.replace("//", "//app:secret@")
    report = look(url)
    assert bad(report) == {"persistence": "unknown"}  # the rights were tried
    assert "config" in of(report, "persistence").what
    assert of(report, "eviction").severity == "fine"  # INFO tells it as well
    strict, lenient = doctor(url, "--strict"), doctor(url)
    assert (strict.code, lenient.code) == (78, 0)
    assert "1 could not be read" in lenient.out
    assert "secret" not in strict.out + strict.err


def test_a_right_that_holdfast_lacks_is_found_before_a_lock_needs_it(well_kept: RedisServer) -> None:
    well_kept.command("ACL", "SETUSER", "less", "on", ">pw", "~holdfast:*", "&other:*", "+@all", "-zadd")
    report = look(well_kept.url.replace("//", "//less:pw@"))
    assert bad(report) == {"rights": "unsafe"}
    for denied in ("zadd", "publish", "subscribe"):
        assert denied in of(report, "rights").what


def test_a_wrong_password_is_one_line_that_does_not_show_it(
    well_kept: RedisServer, doctor: Callable[..., Ended]
) -> None:
    well_kept.command("ACL", "SETUSER", "known", "on", ">pw")
    done = doctor(well_kept.url.replace("//", "//known:wrong-one@"))
    assert (done.code, done.out) == (2, "")
    assert "refused the user or password" in done.complaint
    assert "wrong-one" not in done.err


def test_a_quorum_is_asked_node_by_node_and_a_majority_that_is_away_is_unsafe(tmp_path: Path) -> None:
    with QuorumServers(tmp_path, *SYNCED, count=3) as servers:
        report = look(servers.url)
        assert bad(report) == {"nodes": "risky"}  # on one host
        assert len([node for node in report.facts.nodes if node.clock and node.trips_s and node.pairs_s]) == 3
        assert_only_reads(servers.servers, lambda: look(servers.url))
        with holdfast.connect(servers.url) as client, client.lock("x", ttl_s=60):
            assert_only_reads(servers.servers, lambda: look(servers.url))
        first, second, third = servers.servers
        assert third.command("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", "100mb")[:3] == b"+OK"
        assert of(look(servers.url), "eviction").where == (f"127.0.0.1:{third.port}",)
        first.kill()
        assert bad(look(servers.url))["reachable"] == "risky"
        second.kill()
        assert bad(look(servers.url))["reachable"] == "unsafe"
        third.kill()
        with pytest.raises(Unavailable):
            look(servers.url)


# -- etcd


def test_an_etcd_is_read_without_a_word_in_its_log_and_told_where_it_does_not_sync(etcd_server: EtcdServer) -> None:
    """The server is its own: on a shared one, the lease of an earlier test may expire, which is an entry in the log."""

    def stands() -> tuple[Any, Any, list[bytes]]:
        status = etcd_server.status()
        return status["raftIndex"], status["header"]["revision"], etcd_server.keys()

    with holdfast.connect(etcd_server.url) as client, client.lock("x", ttl_s=60):
        before = stands()
        report = look(etcd_server.url)
        assert stands() == before
    assert of(report, "cluster").severity == "note"  # one member
    assert of(report, "alarm").severity == "fine"
    assert [one.where for one in report.facts.nodes if one.clock] == [etcd_server.address]
    writes = iter(range(1000))

    def is_told() -> bool:  # once it has written enough to tell
        etcd_server.request("kv/put", {"key": "ZA==", "value": f"{next(writes):04}"})
        time.sleep(0.11)  # it commits its store every 0.1 s
        return bad(look(etcd_server.url)) == {"fsync": "unsafe"}

    eventually(is_told)


def test_an_etcd_member_that_is_away_is_risky(etcd_session: EtcdServer) -> None:
    report = look(f"{etcd_session.url},127.0.0.1:{free_port()}")
    assert bad(report)["reachable"] == "risky"


# -- ZooKeeper


def tree(server: ZooKeeperServer) -> dict[str, int]:
    """Every node, and when it was last changed. What stands below one that others may not read is not seen."""
    client = server.client()
    found: dict[str, int] = {}

    def walk(path: str) -> None:
        if (stat := client.exists(path)) is None:
            return
        found[path] = stat.mzxid
        with contextlib.suppress(NoAuthError, NoNodeError):
            for child in client.get_children(path):
                walk(f"{path.rstrip('/')}/{child}")

    try:
        walk("/")
    finally:
        client.stop()
        client.close()
    return found


@pytest.mark.slow
def test_a_zookeeper_is_read_and_no_node_is_made(zookeeper_server: ZooKeeperServer) -> None:
    url = zookeeper_server.new_url()  # the shared server may have too many nodes to walk
    before = tree(zookeeper_server)
    report = look(url)
    assert tree(zookeeper_server) == before
    assert {one.check: one.severity for one in report.findings if one.check in ("session", "limits", "ensemble")} == {
        "session": "fine",
        "limits": "fine",
        "ensemble": "note",
    }
    writes = iter(range(1000))
    client = zookeeper_server.client()

    def is_told() -> bool:  # once it has written enough to tell
        client.set("/", b"%d" % next(writes))
        return bad(look(url)) == {"forceSync": "unsafe"}

    try:
        eventually(is_told)
    finally:
        client.stop()
        client.close()


def test_a_zookeeper_that_grants_no_such_session_is_told_with_the_ttl_that_would_do(zookeeper_url: str) -> None:
    report = look(f"{zookeeper_url}?ttl_s=60")
    assert bad(report)["session"] == "unsafe"
    assert "?ttl_s=39 or less" in of(report, "session").fix
    assert bad(look(f"{zookeeper_url}/nowhere"))["chroot"] == "unsafe"


@pytest.mark.parametrize(("off", "whose"), [(0, "admin"), (1, "other")])
def test_an_admin_server_is_believed_where_it_is_this_zookeeper_s(
    off: int, whose: str, zookeeper_session: ZooKeeperServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = {
        "/commands/configuration": {"client_port": zookeeper_session.port + off, "max_session_timeout": 60000},
        "/commands/system_properties": {"zookeeper.forceSync": "no"},
    }

    class Admin(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(answers[self.path]).encode())

        def log_message(self, format: str, *args: object) -> None:
            return

    with HTTPServer(("127.0.0.1", 0), Admin) as admin:
        threading.Thread(target=admin.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setattr("holdfast.engines.zookeeper.health.ADMIN_PORT", admin.server_port)
        try:
            (server, _) = look(zookeeper_session.url).facts.nodes
        finally:
            admin.shutdown()
    assert (server.says.get("forceSync") == "no") == (whose == "admin")
    assert ("is not the admin port of this" in server.unread.get("forceSync", "")) == (whose == "other")


# -- PostgreSQL


@pytest.fixture
def as_role(postgres_session: PostgresServer) -> Iterator[Callable[..., str]]:
    """The URL of a new role with these settings, of which the server's log has every statement."""
    made: list[str] = []

    def as_role(**settings: str) -> str:
        role = f"doctor{len(made)}"
        made.append(role)
        postgres_session.sql(f"CREATE ROLE {role} LOGIN")
        for name, value in {"log_statement": "all", **settings}.items():
            postgres_session.sql(f"ALTER ROLE {role} SET {name} = '{value}'")
        return postgres_session.url.replace("postgres@", f"{role}@")

    yield as_role
    for role in made:
        postgres_session.sql(f"DROP OWNED BY {role}")
        postgres_session.sql(f"DROP ROLE {role}")


def test_a_postgres_is_asked_by_selects_alone_and_no_schema_is_made(
    postgres_session: PostgresServer, as_role: Callable[..., str]
) -> None:
    url = as_role()
    postgres_session.sql("GRANT CREATE ON DATABASE postgres TO doctor0")
    log = postgres_session.folder / "log"
    written = log.stat().st_size
    report = look(f"{url}?schema=not_made")
    assert postgres_session.sql("SELECT 1 FROM pg_namespace WHERE nspname = 'not_made'") == []
    assert bad(report) == {"fsync": "unsafe"}  # as all test servers are run
    assert "does not exist yet" in of(report, "rights").what
    said = re.findall(r"LOG:  (?:statement|execute [^:]*): (.*)", log.read_text()[written:])
    assert len(said) > 10
    assert {line.split()[0] for line in said} == {"SELECT"}


def test_what_is_unsafe_on_a_postgres_is_found_for_the_role_that_asks(
    postgres_session: PostgresServer, postgres_url: str, as_role: Callable[..., str]
) -> None:
    with holdfast.connect(postgres_url) as client, client.lock("x"):  # the schema stands, and is another's
        report = look(as_role(synchronous_commit="off", statement_timeout="200"))
        found = bad(report)
        assert found == {"fsync": "unsafe", "rights": "unsafe", "timeouts": "risky"}
        assert "holdfast turns it on" in of(report, "synchronous_commit").what
        assert bad(look(f"{postgres_url}?options=-csynchronous_commit%3Doff"))["synchronous_commit"] == "risky"
        local = as_role(synchronous_commit="local")
        assert "local by default, but holdfast turns it on" in of(look(local), "synchronous_commit").what
        asked = look(f"{postgres_url}?options=-csynchronous_commit%3Dlocal")
        assert of(asked, "synchronous_commit").what == "synchronous_commit is local"
        assert "USAGE on the schema" in of(report, "rights").what
        assert bad(look(as_role(default_transaction_read_only="on")))["primary"] == "unsafe"
        assert len(look(postgres_url).facts.nodes[0].pairs_s) > 0


def test_a_pooler_before_a_postgres_is_seen(pgbouncer_session: PgBouncer, pgbouncer_url: str) -> None:
    assert of(look(pgbouncer_session.bare_url), "pooler").severity == "note"
    assert of(look(pgbouncer_url), "pooler").severity == "fine"  # with a way past it


def test_a_pooler_in_statement_mode_is_unsafe(postgres_session: PostgresServer, tmp_path: Path) -> None:
    with PgBouncer(tmp_path, postgres_session, "statement") as pooler:
        assert bad(look(pooler.bare_url))["pooler"] == "unsafe"


# -- the embedded engine


def contents(folder: Path) -> dict[str, tuple[bytes, float]]:
    return {str(one): (one.read_bytes(), one.stat().st_mtime) for one in folder.rglob("*") if one.is_file()}


def test_the_embedded_engine_s_file_is_only_looked_at(tmp_path: Path) -> None:
    path = tmp_path / "state" / "x.db"
    url = f"sqlite://{path}"
    assert "file" in look(url).facts.nodes[0].says
    assert not path.parent.exists()
    with holdfast.connect(url) as client, client.lock("x", ttl_s=60):
        before = contents(path.parent)
        assert bad(look(url)).keys() <= {"version"}  # this machine's SQLite may be an old one
        assert contents(path.parent) == before
        assert client.lock("x").try_acquire() is None  # its locks stand, though we opened and closed its file
    before = contents(path.parent)
    assert look(url).facts.nodes[0].says["layout"] == "1"
    assert contents(path.parent) == before
    path.chmod(0o666)
    assert {**bad(look(url)), "version": ""} == {"permissions": "risky", "version": ""}


def test_a_file_of_another_program_is_refused(tmp_path: Path) -> None:
    other = tmp_path / "other.db"
    with contextlib.closing(sqlite3.connect(other)) as connection:
        connection.execute("CREATE TABLE theirs (x)")
    (tmp_path / "text").write_text("no database at all, but long enough to be looked at" * 10)
    for name in ("other.db", "text"):
        with pytest.raises(Misuse, match="another program"):
            look(f"sqlite://{tmp_path / name}")


def test_a_file_below_what_is_no_folder_is_refused_as_it_will_be_when_it_is_to_be_made(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    url = f"sqlite://{tmp_path / 'file' / 'x.db'}"
    with pytest.raises(Misuse, match="cannot be created"):
        look(url)
    with holdfast.connect(url) as client, pytest.raises(Misuse, match="cannot be created"):
        client.lock("x").acquire()


# -- servers that are not there, or something else


ALL = ("redis://{}", "redis+sentinel://{}/main", "redis+cluster://{}", "redis+quorum://{},127.0.0.1:1,127.0.0.1:2",
       "zookeeper://{}", "etcd://{}", "postgresql://{}/db")  # fmt: skip


@pytest.mark.parametrize("form", ALL)
def test_a_server_that_is_not_there_is_unavailable(form: str) -> None:
    with pytest.raises(Unavailable):
        look(form.format(f"127.0.0.1:{free_port()}"), timeout_s=0.3)


@pytest.mark.parametrize("form", ALL)
def test_a_server_that_says_nothing_is_given_up(form: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(Unavailable):
        look(form.format(f"127.0.0.1:{silent.getsockname()[1]}"), timeout_s=0.3)


@pytest.mark.parametrize("form", [one for one in ALL if one != "redis://{}"])
def test_a_server_that_is_something_else_is_told(form: str, well_kept: RedisServer) -> None:
    """A Redis, where none is meant; a plain one for the quorum would be one of its nodes."""
    if "quorum" in form:
        form = form.replace("127.0.0.1:1", "{}").replace("127.0.0.1:2", "localhost:1")
    with pytest.raises((Unavailable, Unsupported, Misuse)) as told:
        look(form.format(*[f"127.0.0.1:{well_kept.port}"] * 2), timeout_s=0.5)
    assert isinstance(told.value, HoldfastError)


def test_bad_calls_and_outages_are_one_line_and_their_own_exit_codes(doctor: Callable[..., Ended]) -> None:
    for arguments, code, says in (
        (["redsi://h"], 2, "no engine is called 'redsi'"),
        (["localhost:6379"], 2, "is not a URL"),
        (["sqlite://", "--for", "nan"], 2, "is not a duration"),
        (["sqlite://", "--ttl", "0"], 2, "--ttl"),
        ([f"redis://127.0.0.1:{free_port()}"], 69, "no connection to Redis"),
    ):
        done = doctor(*arguments)
        assert (done.code, done.out) == (code, ""), arguments
        assert says in done.complaint
