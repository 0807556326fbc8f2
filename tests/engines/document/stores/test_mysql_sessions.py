"""holdfast's connections to MySQL and MariaDB: their settings, their number, their logins and their ends."""

import contextlib
import json
import socket
import subprocess
import sys
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock
from urllib.parse import quote

import pytest

import holdfast
from holdfast import doctor
from holdfast._transport import shrinking_pool
from holdfast.engines import engine_for
from holdfast.engines.document import advisory_waits, observed_queues
from holdfast.errors import Misuse, OutcomeUnknown, Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.mysql import MySqlServer

pymysql = pytest.importorskip("pymysql")

from holdfast.engines.document.stores.mysql import MySqlStore, connection  # noqa: E402

pytestmark = pytest.mark.live

type Sql = Callable[..., Any]


@contextlib.contextmanager
def administrator(server: MySqlServer) -> Iterator[Sql]:
    with pymysql.connect(host="127.0.0.1", port=server.port, user="root", autocommit=True) as root:

        def run(statement: str, *values: object) -> Any:
            with root.cursor() as cursor:
                cursor.execute(statement, values or None)
                return cursor.fetchall()

        yield run


@pytest.fixture
def sql(mysql_session: MySqlServer) -> Iterator[Sql]:
    with administrator(mysql_session) as run:
        yield run


class Account:
    """A new user with a database of the same name, whose connections are those of one test."""

    def __init__(self, sql: Sql, port: int) -> None:
        self._sql = sql
        self.name = f"u{uuid.uuid4().hex[:12]}"
        self.url = f"mysql://{self.name}@127.0.0.1:{port}/{self.name}"
        self.user = f"{self.name}@'127.0.0.1'"
        sql(f"CREATE DATABASE {self.name}")
        sql(f"CREATE USER {self.user}")
        sql(f"GRANT ALL ON {self.name}.* TO {self.user}")

    def connections(self) -> list[int]:
        return [id for (id,) in self._sql("SELECT id FROM information_schema.processlist WHERE user = %s", self.name)]

    def claims(self) -> int:
        queues = self._sql(f"SELECT document FROM {self.name}.holdfast WHERE name LIKE 'queue.%'")
        return sum(len(json.loads(text).get("claims", ())) for (text,) in queues)


@pytest.fixture
def account(sql: Sql, mysql_session: MySqlServer) -> Account:
    return Account(sql, mysql_session.port)


@contextlib.contextmanager
def global_settings(sql: Sql, **settings: object) -> Iterator[None]:
    before = {name: sql(f"SELECT @@global.{name}")[0][0] for name in settings}
    try:
        for name, value in settings.items():
            sql(f"SET GLOBAL {name} = %s", value)
        yield
    finally:
        for name, value in before.items():
            sql(f"SET GLOBAL {name} = %s", value)


def test_a_session_sets_what_it_relies_on(sql: Sql, account: Account, monkeypatch: pytest.MonkeyPatch) -> None:
    # MySQL says at the login that autocommit is on, even if it is off. MariaDB tells the truth.
    monkeypatch.setattr(pymysql.connections.Connection, "get_autocommit", lambda _: True)
    is_mariadb = "MariaDB" in sql("SELECT VERSION()")[0][0]
    odd = {
        "autocommit": 0,
        "tx_isolation" if is_mariadb else "transaction_isolation": "READ-UNCOMMITTED",
        "sql_mode": "EMPTY_STRING_IS_NULL,ORACLE" if is_mariadb else "ANSI",
        "sql_select_limit": 0,
        "max_join_size": 1,
    }
    with global_settings(sql, **odd), contextlib.closing(MySqlStore(account.url)) as store:
        versions = [store.write(key, key, None, 60) for key in "abc"]
        assert sql(f"SELECT COUNT(*) FROM {account.name}.holdfast") == ((3,),), "the writes are committed"
        assert store.list("", "", 60) == ["a", "b", "c"]
        sql("BEGIN")
        sql(f"UPDATE {account.name}.holdfast SET document = 'never committed'")
        found = store.read("a", 60)
        sql("ROLLBACK")
        assert found == ("a", versions[0])


@pytest.mark.parametrize("table", ["lock", "select"])
def test_a_table_may_be_named_like_a_keyword(account: Account, table: str) -> None:
    with holdfast.connect(f"{account.url}?table={table}") as hf, hf.lock("x") as lease:
        assert lease.is_held


def test_a_table_of_the_application_is_refused(sql: Sql, account: Account) -> None:
    sql(f"CREATE TABLE {account.name}.holdfast (id INT PRIMARY KEY)")
    with holdfast.connect(account.url) as hf, pytest.raises(Misuse, match="is not holdfast's"):
        hf.lock("x").acquire()


@pytest.mark.parametrize("password", ["pä/ss", "密码"])
def test_a_password_need_not_be_ascii(sql: Sql, account: Account, password: str) -> None:
    sql("SET NAMES utf8mb4")
    sql(f"ALTER USER {account.user} IDENTIFIED BY '{password}'".encode())
    with holdfast.connect(account.url.replace("@", f":{quote(password, safe='')}@")) as hf, hf.lock("x") as lease:
        assert lease.is_held
    with holdfast.connect(account.url.replace("@", ":%C3%B6@")) as hf, pytest.raises(Misuse, match="Access denied"):
        hf.lock("x").acquire()


def test_a_password_that_was_set_in_latin_1_must_be_given_as_bytes(sql: Sql, account: Account) -> None:
    sql("SET NAMES latin1")
    sql(f"ALTER USER {account.user} IDENTIFIED BY 'pä'".encode("latin-1"))
    with (
        holdfast.connect(account.url.replace("@", ":p%C3%A4@")) as hf,
        pytest.raises(Misuse, match=r"Access denied.*SET NAMES utf8mb4"),
    ):
        hf.lock("x").acquire()
    with contextlib.closing(MySqlStore(account.url, password=lambda: "pä".encode("latin-1"))) as store:
        assert store.write("x", "1", None, 60) is not None


@pytest.mark.parametrize("block", ["SELECT * FROM {} FOR UPDATE", "LOCK TABLES {} WRITE"])
def test_writes_that_were_given_up_do_not_stay_blocked_on_the_server(
    sql: Sql, account: Account, mysql_session: MySqlServer, block: str
) -> None:
    with contextlib.closing(MySqlStore(account.url)) as store, administrator(mysql_session) as blocker:
        version = store.write("x", "1", None, 60)
        blocker("BEGIN")
        blocker(block.format(f"{account.name}.holdfast"))
        for _ in range(3):
            with pytest.raises((OutcomeUnknown, Unavailable)):
                store.write("x", "2", version, 0.1)
        store.close()
        eventually(lambda: not account.connections(), 30)


def test_losing_the_race_to_create_a_document_costs_no_connection(account: Account) -> None:
    with contextlib.closing(MySqlStore(account.url)) as store:
        version = store.write("x", "1", None, 60)
        before = account.connections()
        assert store.write("x", "2", None, 60) is None
        assert store.read("x", 60) == ("1", version)
        assert set(account.connections()) <= set(before)


@pytest.mark.parametrize("server_id", [1, 2])
def test_after_a_failover_to_another_server_nobody_is_let_in_at_once(
    sql: Sql, account: Account, server_id: int
) -> None:
    with global_settings(sql, server_id=1), holdfast.connect(account.url, patience_s=30) as client:
        client.ping()
        sql("SET GLOBAL server_id = %s", server_id)
        for id in account.connections():
            sql("KILL %s", id)
        assert (client.lock("x", ttl_s=300).try_acquire() is None) is (server_id != 1)


@pytest.mark.parametrize("is_idle", [True, False])
def test_a_client_leaves_a_primary_that_has_become_read_only(
    sql: Sql, account: Account, monkeypatch: pytest.MonkeyPatch, is_idle: bool
) -> None:
    monkeypatch.setattr(connection, "IDLE_S", 0 if is_idle else 3600)
    with contextlib.closing(MySqlStore(account.url)) as store:
        version = store.write("x", "1", None, 60)
        (first,) = account.connections()
        with global_settings(sql, read_only=1):
            if is_idle:
                assert store.read("x", 60) == ("1", version)
            else:
                with pytest.raises(Unavailable, match="needs the primary"):
                    store.write("x", "2", version, 60)
            eventually(lambda: first not in account.connections())
        assert store.write("x", "2", version, 60)


def test_an_administrator_gets_no_lock_on_a_read_only_server(sql: Sql, mysql_url: str) -> None:
    with contextlib.closing(MySqlStore(mysql_url)) as store:
        version = store.write("x", "1", None, 60)
        store.close()
        with global_settings(sql, read_only=1):
            with pytest.raises(Unavailable, match="needs the primary"):
                store.write("x", "2", version, 60)
            assert store.read("x", 60) == ("1", version)


@pytest.mark.parametrize("number", [1105, 1158, 1180, 1927, 9001])
def test_an_error_of_a_proxy_or_a_commit_leaves_the_outcome_unknown(sql: Sql, account: Account, number: int) -> None:
    with contextlib.closing(MySqlStore(account.url)) as store:
        version = store.write("x", "1", None, 60)
        sql(f"USE {account.name}")
        sql(
            f"CREATE TRIGGER t AFTER UPDATE ON holdfast FOR EACH ROW SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {number}"
        )
        with pytest.raises(OutcomeUnknown):
            store.write("x", "2", version, 60)


@pytest.mark.parametrize("greeting", [b"", b"HTTP/1.1 503 Busy\r\n\r\n", b"\0\0\0\0", b"\3\0\0\0\n5\0"])
def test_a_greeting_that_is_not_mysqls_is_an_outage(greeting: bytes) -> None:
    def greet() -> None:
        with listener.accept()[0] as client:
            client.sendall(greeting)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        threads.submit(greet)
        with pytest.raises(Unavailable):
            MySqlStore(f"mysql://u@127.0.0.1:{listener.getsockname()[1]}/test").read("x", 60)


def wait_in_threads(account: Account, threads: ThreadPoolExecutor, clients: list[Any]) -> list[Any]:
    """Queue the clients for the lock ``x``, which is held, in their order. They would renew after 20 minutes."""
    waits = list[Any]()
    for client in clients:
        waits.append(threads.submit(lambda lock: lock.acquire().release(), client.lock("x", ttl_s=3600, timeout_s=60)))
        eventually(lambda: account.claims() > len(waits))
    return waits


@pytest.mark.parametrize("trouble", ["killed", "refused"])
def test_a_waiter_without_its_advisory_lock_polls(
    mysql_session: MySqlServer, account: Account, monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    monkeypatch.setattr(observed_queues, "WAITING_S", 3600)  # otherwise a waiter looks after 10 s in any case
    failed, connect = threading.Event(), MySqlStore.advisory_locks

    def advisory_locks(store: MySqlStore, timeout_s: float) -> Any:
        try:
            if trouble == "refused":
                raise Unavailable("too many connections")
            locks: Any = connect(store, timeout_s)
            with administrator(mysql_session) as sql:
                sql(f"KILL {locks._connection._connection.thread_id()}")
            return locks
        finally:
            failed.set()

    monkeypatch.setattr(MySqlStore, "advisory_locks", advisory_locks)
    with (
        holdfast.connect(account.url) as holder,
        holdfast.connect(account.url) as waiter,
        ThreadPoolExecutor() as threads,
    ):
        with holder.lock("x", ttl_s=3600):
            (wait,) = wait_in_threads(account, threads, [waiter])
            assert failed.wait(60)
        wait.result()


def test_a_wait_brings_no_copy_from_a_server_that_has_become_read_only(sql: Sql, account: Account) -> None:
    with contextlib.closing(MySqlStore(account.url)) as store:
        version = store.write("x", "1", None, 60)
        locks: Any = store.advisory_locks(60)
        with contextlib.closing(locks):
            assert locks.wait_and_read(account.name, "nobody", "x", 60) == ("1", version)
            with global_settings(sql, read_only=1):
                assert locks.wait_and_read(account.name, "nobody", "x", 60) is None


def test_a_wait_for_a_document_that_is_gone_ends_without_an_error(account: Account) -> None:
    with contextlib.closing(MySqlStore(account.url)) as store:
        store.write("another", "1", None, 60)  # this creates the table
        locks: Any = store.advisory_locks(60)
        with contextlib.closing(locks):
            assert locks.wait_and_read(account.name, "nobody", "x", 60) is None


def test_advisory_locks_bypass_no_wrapper_no_subclass_and_no_new_primary(account: Account) -> None:
    class Subclass(MySqlStore):
        pass

    with contextlib.ExitStack() as stack:
        store, other = (stack.enter_context(contextlib.closing(kind(account.url))) for kind in (MySqlStore, Subclass))
        locks: Any = stack.enter_context(contextlib.closing(store.advisory_locks(60)))
        others_locks: Any = stack.enter_context(contextlib.closing(other.advisory_locks(60)))
        assert locks.stands_in_for(store)
        assert not locks.stands_in_for(mock.Mock(wraps=store))
        assert not others_locks.stands_in_for(other)
        store._primaries.saw(mock.Mock(), 60)
        assert not locks.stands_in_for(store)


def test_a_long_queue_needs_one_connection_for_most_waiters_and_gives_all_back(
    account: Account, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(advisory_waits, "NEAR", 2)
    monkeypatch.setattr(advisory_waits, "IDLE_S", 0.05)
    monkeypatch.setattr(shrinking_pool, "REVIEW_S", 0.05)
    monkeypatch.setattr("holdfast.engines.document.stores.mysql.store.SPARE_S", 0.05)
    with contextlib.ExitStack() as stack:
        stores = [stack.enter_context(contextlib.closing(MySqlStore(account.url))) for _ in range(6)]
        holder, *waiters = (stack.enter_context(holdfast.connect(store)) for store in stores)
        with ThreadPoolExecutor(5) as threads, holder.lock("x", ttl_s=3600):
            waits = wait_in_threads(account, threads, waiters)
            eventually(lambda: len(account.connections()) == 6 + 2)
        for wait in waits:
            wait.result()
        for store in stores:
            store._pool._last_s = 0.05
        eventually(lambda: not account.connections())
        assert holder.lock("x").try_acquire()


FORKS = """
import os, signal, sys, threading, pymysql
from holdfast.engines.document.stores.mysql import MySqlStore

store, root = MySqlStore(sys.argv[1]), pymysql.connect(host="127.0.0.1", port=int(sys.argv[2]), user="root").cursor()
database = sys.argv[1].rpartition("/")[2]
store.write("x", "1", None, 60)
root.execute(f"LOCK TABLES {database}.holdfast WRITE")
found = []
reader = threading.Thread(target=lambda: found.append(store.read("x", 60)))
reader.start()
blocked = "SELECT 1 FROM information_schema.processlist WHERE user = %s AND state LIKE 'Waiting%%'"
while not root.execute(blocked, database):
    pass
if not os.fork():
    signal.alarm(30)
    store.abandon()
    os._exit(0)
assert os.wait()[1] == 0
root.execute("UNLOCK TABLES")
reader.join()
assert found[0].text == "1"
"""


@pytest.mark.skipif(sys.platform == "win32", reason="there is no fork")
def test_a_fork_during_a_query_disturbs_neither_child_nor_parent(mysql_session: MySqlServer, account: Account) -> None:
    subprocess.run([sys.executable, "-c", FORKS, account.url, str(mysql_session.port)], check=True)


def test_the_doctor_names_mysqldump_if_the_database_has_other_tables(sql: Sql, account: Account) -> None:
    def fixes() -> str:
        return " ".join(one.fix for one in doctor.examine(engine_for(account.url), measure_s=0, watch_s=0).findings)

    with holdfast.connect(account.url) as hf, hf.lock("x"):
        assert "--single-transaction" not in fixes()
        sql(f"CREATE TABLE {account.name}.orders (id INT PRIMARY KEY)")
        assert "--single-transaction" in fixes()


def test_a_server_without_tls_gets_no_login_if_tls_was_asked_for(monkeypatch: pytest.MonkeyPatch) -> None:
    logins = list[object]()
    monkeypatch.setattr(pymysql.connections.Connection, "_request_authentication", logins.append)  # 1.1 checks nothing
    capabilities = pymysql.constants.CLIENT.PROTOCOL_41.to_bytes(2, "little")
    packet = b"\n5.7.0\0" + bytes(4) + b"saltsalt\0" + capabilities + bytes(16)

    def greet() -> None:
        with listener.accept()[0] as client:
            client.sendall(len(packet).to_bytes(4, "little") + packet)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        threads.submit(greet)
        with pytest.raises(Unavailable, match="TLS is required"):
            MySqlStore(f"mysql://u@127.0.0.1:{listener.getsockname()[1]}/test?ssl_ca=system").read("x", 60)
    assert not logins


@pytest.fixture(scope="module")
def with_tls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MySqlServer]:
    """A server that only this file uses. Its self-signed certificate ``cert.pem`` is for 127.0.0.1 alone."""
    folder = tmp_path_factory.mktemp("mysql_tls")
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=server "
        "-addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem"
    )
    subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    with MySqlServer(folder, f"--ssl-cert={folder / 'cert.pem'}", f"--ssl-key={folder / 'key.pem'}") as server:
        yield server


@pytest.mark.slow
def test_the_systems_authorities_can_vouch_for_the_server(
    with_tls: MySqlServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read(url: str) -> None:
        with contextlib.closing(MySqlStore(f"{url}?ssl_ca=system")) as store:
            store.read("x", 60)

    with pytest.raises(Unavailable, match="certificate verify failed"):
        read(with_tls.url)
    monkeypatch.setenv("SSL_CERT_FILE", str(with_tls.folder / "cert.pem"))
    read(with_tls.url)
    with pytest.raises(Unavailable, match="Hostname mismatch"):
        read(with_tls.url.replace("127.0.0.1", "localhost"))


@pytest.mark.slow
def test_a_closed_client_is_not_counted_as_aborted(with_tls: MySqlServer) -> None:
    with administrator(with_tls) as sql:
        account = Account(sql, with_tls.port)
        eventually(lambda: sql("SHOW STATUS LIKE 'Threads_connected'")[0][1] == "1")
        before = sql("SHOW STATUS LIKE 'Aborted_clients'")
        with contextlib.closing(MySqlStore(account.url)) as store:
            store.read("x", 60)
            store.advisory_locks(60).close()
        eventually(lambda: not account.connections())
        assert sql("SHOW STATUS LIKE 'Aborted_clients'") == before
