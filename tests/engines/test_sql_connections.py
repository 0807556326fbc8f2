"""How clients of PostgreSQL and MySQL get a connection: host names, slow and dead networks, and rotated passwords."""

import asyncio
import contextlib
import os
import pickle
import socket
import subprocess
import sys
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock
from urllib.parse import quote

import psycopg
import pymysql
import pytest

import holdfast
from holdfast import aio
from holdfast._renewer_process import process
from holdfast._transport import opener
from holdfast._util import clock
from holdfast.engines import engine_for
from holdfast.engines.document.stores.mysql import MySqlStore
from holdfast.engines.postgres.connection import PostgresConnection
from holdfast.engines.postgres.system import REAL, System
from holdfast.engines.postgres.target import Postgres
from holdfast.errors import Misuse, OutcomeUnknown, Unavailable
from holdfast.lab.proxy import TcpProxy, existing
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer
from tests.support.name_server import NameServer, silent_address

type Connect = Callable[..., Any]

pytestmark = pytest.mark.live
on_postgres = pytest.mark.parametrize("account", ["postgresql"], indirect=True)
on_mysql = pytest.mark.parametrize("account", ["mysql"], indirect=True)


@pytest.fixture(scope="module")
def with_passwords(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PostgresServer]:
    server = PostgresServer(tmp_path_factory.mktemp("passwords"))
    rules = "local all all trust\nhost all postgres all trust\nhost all all all scram-sha-256\n"
    (server.data / "pg_hba.conf").write_text(rules)
    with server:
        yield server


class Account:
    """A new user, who reaches the server through ``proxy``. ``file`` has the URL."""

    def __init__(self, scheme: str, server: Any, file: Path) -> None:
        self.scheme = scheme
        self.server = server
        self.file = file
        self.name = f"u{uuid.uuid4().hex[:12]}"
        self.proxy = TcpProxy(server.port)
        if scheme == "mysql":
            self._on_mysql(f"CREATE USER {self.name}@'127.0.0.1'")
            self._on_mysql(f"GRANT ALL ON {server.database}.* TO {self.name}@'127.0.0.1'")
        else:
            server.sql(f"CREATE USER {self.name} SUPERUSER")
        self.rotate("first")

    def _on_mysql(self, statement: str) -> None:
        with pymysql.connect(host="127.0.0.1", port=self.server.port, user="root") as root:
            root.query(statement)

    def url(self, host: str = "127.0.0.1") -> str:
        place = f"{self.server.database}?table" if self.scheme == "mysql" else "postgres?schema"
        return f"{self.scheme}://{self.name}:{self.password}@{host}:{self.proxy.port}/{place}={self.name}"

    def rotate(self, password: str, *, writes: bool = True) -> None:
        """Change the password, and end all connections."""
        self.password = password
        if writes:
            self.file.write_text(self.url())
        if self.scheme == "mysql":
            self._on_mysql(f"ALTER USER {self.name}@'127.0.0.1' IDENTIFIED BY '{password}'")
        else:
            self.server.sql(f"ALTER USER {self.name} PASSWORD '{password}'")
        self.proxy.cut()


@pytest.fixture(params=["postgresql", "mysql"])
def account(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Account]:
    server = request.getfixturevalue("mysql_session" if request.param == "mysql" else "with_passwords")
    account = Account(request.param, server, tmp_path / "url")
    yield account
    account.proxy.close()


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    with NameServer(monkeypatch) as name_server:
        yield name_server


def locks(client: Any) -> None:
    client.lock("x").acquire(timeout_s=30).release()


def ping_in_short_attempts(url: str) -> None:
    def answers() -> bool:
        with contextlib.suppress(Unavailable, OutcomeUnknown):
            link.call(engine.ping(), 0.5)
            return True
        return False

    engine = engine_for(url)
    with contextlib.closing(engine.blocking_link()) as link:
        eventually(answers, 40)


# -- credentials


def test_a_lease_outlives_a_rotation(account: Account, connect: Connect) -> None:
    client = connect(f"file:{account.file}")
    lease = client.lock("held", ttl_s=120).acquire()
    account.rotate("second")
    locks(client)
    lease.release()


def test_a_client_recovers_once_the_file_has_the_new_password(account: Account, connect: Connect) -> None:
    client = connect(f"file:{account.file}")
    account.rotate("second", writes=False)
    with pytest.raises(Misuse, match=r"refused the user|Access denied"):
        locks(client)
    account.file.write_text(account.url())
    locks(client)


@on_postgres
def test_a_pickled_client_follows_the_file(account: Account) -> None:
    with holdfast.connect(f"file:{account.file}") as client:
        data = pickle.dumps(client)
    account.rotate("second")
    program = "import pickle, sys; pickle.load(sys.stdin.buffer).ping()"
    subprocess.run([sys.executable, "-c", program], input=data, check=True)


@on_postgres
def test_the_command_follows_the_file(account: Account) -> None:
    command = ["run", "--engine", f"file:{account.file}", "--ttl", "600", "x", "--", "sh", "-c", "echo; cat"]
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-m", "holdfast", *command], stdin=pipe, stdout=pipe) as run:
        assert run.stdout is not None
        run.stdout.readline()
        account.rotate("second")
    assert run.returncode == 0
    with holdfast.connect(account.url()) as client:
        locks(client)


@on_postgres
def test_the_second_renewer_follows_the_file(account: Account, monkeypatch: pytest.MonkeyPatch) -> None:
    def overdue(*arguments: Any) -> Any:
        return table_lease(*arguments)._replace(deadline=clock.now() + 100)

    table_lease = process._table_lease
    monkeypatch.setattr(process, "_table_lease", overdue)
    with holdfast.connect(f"file:{account.file}", renewer="process") as client:
        account.rotate("second")
        with client.lock("x", ttl_s=600):
            sessions = "SELECT pid FROM pg_stat_activity WHERE usename = %s"
            eventually(lambda: len(account.server.sql(sessions, account.name)) == 2, 30)


@on_postgres
def test_the_login_of_a_listen_url_rotates_too(account: Account, connect: Connect) -> None:
    def write() -> None:
        listen_url = quote(account.url(), safe="")
        account.file.write_text(f"{account.url()}&ends_with_connection=true&recovery_s=0&listen_url={listen_url}")

    write()
    client = connect(f"file:{account.file}")
    account.rotate("second")
    write()
    locks(client)


@on_postgres
def test_a_new_user_does_not_lead_to_another_database(
    account: Account, connect: Connect, caplog: pytest.LogCaptureFixture
) -> None:
    account.file.write_text(f"postgresql://{account.name}:wrong@127.0.0.1:{account.proxy.port}")
    client = connect(f"file:{account.file}")
    account.file.write_text(f"postgresql://postgres@127.0.0.1:{account.proxy.port}")
    with pytest.raises(Misuse, match="refused the user"):
        locks(client)
    assert "names no database" in caplog.text


@on_mysql
def test_mysql_takes_a_token_for_each_connection(account: Account, connect: Connect) -> None:
    outages = [RuntimeError("the issuer is down")]

    def token() -> str:
        if outages:
            raise outages.pop()
        return account.password

    client = connect(MySqlStore(account.url(), password=token))
    for password in ("second", "third"):
        account.rotate(password)
        locks(client)


@on_mysql
@pytest.mark.parametrize("password", ["first", asyncio.sleep, lambda: None, lambda: ""])
def test_a_function_that_gives_no_password_is_misuse(account: Account, password: Any) -> None:
    with pytest.raises(Misuse, match="password"):
        MySqlStore(account.url(), password=password).read("x", 30)


@on_mysql
def test_the_first_token_is_fetched_in_the_thread_that_may_be_importing(account: Account) -> None:
    threads: list[threading.Thread] = []

    def token() -> str:
        threads.append(threading.current_thread())
        return account.password

    with holdfast.connect(MySqlStore(account.url(), password=token)) as client:
        locks(client)
    assert threads[0] is threading.current_thread()


# -- host names. The name is localhost, so that not even a driver's own look-up would leave this machine.


def test_a_call_ends_while_dns_hangs(account: Account, dns: NameServer, connect: Connect) -> None:
    dns.hang()
    # On a busy machine, a call's time may be over before its look-up has begun.
    for _ in range(30):
        with pytest.raises(Unavailable):
            connect(account.url("localhost")).lock("x").acquire(timeout_s=0.3)
        if dns.asked:
            break
    assert dns.asked == ["localhost"]


def test_the_last_answer_serves_while_dns_hangs(account: Account, dns: NameServer, connect: Connect) -> None:
    client = connect(account.url("localhost"))
    locks(client)
    dns.hang()
    account.proxy.cut()
    locks(client)
    assert len(dns.asked) > 1


@pytest.mark.parametrize("accepts", [False, True])
def test_a_silent_address_is_passed_over(account: Account, dns: NameServer, accepts: bool) -> None:
    with silent_address(account.proxy.port, accepts=accepts) as silent:
        dns.records["localhost"] = [silent, "127.0.0.1"]
        ping_in_short_attempts(account.url("localhost"))
    assert dns.asked


@on_postgres
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has many loopback addresses")
def test_an_address_that_takes_no_writes_is_passed_over(account: Account, dns: NameServer, tmp_path: Path) -> None:
    class Replica(PostgresServer):
        @property
        def url(self) -> str:
            return f"postgresql://postgres@127.0.0.2:{port}/postgres"

    port = account.server.port
    dns.records["localhost"] = ["127.0.0.2", "127.0.0.1"]
    with Replica(tmp_path, "listen_addresses=127.0.0.2", f"port={port}", "default_transaction_read_only=on"):
        ping_in_short_attempts(f"postgresql://postgres@localhost:{port}/postgres")


@on_postgres
@pytest.mark.parametrize("hangs", [False, True])
def test_a_name_without_an_answer_does_not_hide_the_next_host(
    account: Account, dns: NameServer, connect: Connect, hangs: bool
) -> None:
    dns.records.clear()
    if hangs:
        dns.hang()
    locks(connect(account.url(f"localhost:{account.proxy.port},127.0.0.1")))
    assert dns.asked


@on_postgres
@pytest.mark.parametrize("source", ["PGHOST", "PGSERVICE", "service", "PGHOSTADDR", "socket"])
def test_libpqs_other_sources_of_hosts_and_passwords_count(
    account: Account, dns: NameServer, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    port = account.server.port
    files = {
        "PGPASSFILE": f"localhost:{port}:*:*:first\n",
        "PGSERVICEFILE": f"[mine]\nhost=localhost,localhost\nport={port}\n",
    }
    for variable, text in files.items():
        file = account.file.with_name(variable)
        file.write_text(text)
        file.chmod(0o600)
        monkeypatch.setenv(variable, str(file))
    variables = {
        "PGHOST": {"PGHOST": "localhost"},
        "PGSERVICE": {"PGSERVICE": "mine"},
        "service": {"PGHOST": str(account.file.parent)},  # a service's host comes first
        "PGHOSTADDR": {"PGHOST": "localhost", "PGHOSTADDR": "127.0.0.1"},
        "socket": {"PGHOST": str(account.server.home)},
    }
    url = f"postgresql://{account.name}@/postgres{'?service=mine' if source == 'service' else ''}"
    with mock.patch.dict(os.environ, variables[source], PGPORT=str(port)), holdfast.connect(url) as client:
        locks(client)
    assert bool(dns.asked) == (source not in ("PGHOSTADDR", "socket"))


# -- slow and dead connections


def test_a_handshake_may_take_longer_than_each_attempt(account: Account, monkeypatch: pytest.MonkeyPatch) -> None:
    async def delay_new_connections() -> None:
        task = asyncio.current_task()
        if task not in delayed:
            delayed.add(task)
            await asyncio.sleep(1.2)

    delayed = set[object]()
    monkeypatch.setattr(opener, "LONGEST_S", 60.0)
    monkeypatch.setattr(account.proxy, "delay", delay_new_connections)
    ping_in_short_attempts(account.url())
    assert len(account.proxy.connections) > 1


def test_idle_connections_that_died_in_silence_cost_no_error(account: Account, connect: Connect) -> None:
    client = connect(account.url())
    locks(client)
    account.proxy.slow(0.06)

    def fill_pool() -> bool:
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(lambda name: client.lock(name).acquire().release(), "abcdefgh"))
        return len(account.proxy.connections) > 1

    eventually(fill_pool, 10)
    account.proxy.heal()
    account.proxy.silence(existing)
    client.lock("x").acquire().release()


@on_postgres
def test_a_full_executor_does_not_hold_up_a_client(account: Account) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        busy = loop.run_in_executor(None, done.wait, 40)
        try:
            async with aio.connect(f"{account.url()}&ends_with_connection=true") as client, client.lock("x"):
                pass
            assert not busy.done()
        finally:
            done.set()

    done = threading.Event()
    asyncio.run(main())


@on_postgres
def test_a_connection_function_that_hangs_does_not_hold_up_the_next_attempt(account: Account, connect: Connect) -> None:
    def make() -> Any:
        if hangs and hangs.pop().wait():
            raise socket.gaierror("no answer")
        return psycopg.connect(account.url().partition("?")[0])

    hangs = list[threading.Event]()
    client = connect(make)
    locks(client)
    done = threading.Event()
    hangs.append(done)
    account.proxy.cut()
    try:
        locks(client)
        assert not hangs
    finally:
        done.set()


@on_postgres
def test_an_opening_that_was_overtaken_by_a_failover_is_not_believed(account: Account) -> None:
    def connect_slowly(target: Postgres, timeout_s: float) -> Any:
        target.history.life = b"of the next primary"
        return REAL.connect(target, timeout_s)

    target = Postgres(account.url())
    system = System()
    with mock.patch.object(system, "connect", connect_slowly), pytest.raises(Unavailable, match="has changed"):
        PostgresConnection(target, system, 30)
    assert target.history.life == b"of the next primary"


def test_a_cut_right_after_an_error_of_postgres_does_not_freeze_the_process() -> None:
    def message(kind: bytes, body: bytes) -> bytes:
        return kind + (len(body) + 4).to_bytes(4, "big") + body

    program = (
        "import sys, holdfast\n"
        "try:\n"
        "    holdfast.connect(sys.argv[1], patience_s=1).ping()\n"
        "except holdfast.Unavailable:\n"
        "    sys.exit(7)\n"
    )
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"postgresql://u@127.0.0.1:{listener.getsockname()[1]}/d?sslmode=disable&gssencmode=disable"
        with subprocess.Popen([sys.executable, "-c", program, url]) as run, listener.accept()[0] as client:
            client.recv(4096)
            client.sendall(message(b"R", bytes(4)) + message(b"S", b"server_version\x0016.0\0") + message(b"Z", b"I"))
            client.recv(4096)
            client.sendall(message(b"E", b"SERROR\0C53200\0Mout of memory\0\0"))  # and no ReadyForQuery
            assert run.wait(30) == 7
