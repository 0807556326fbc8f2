"""MySQL and MariaDB in situations in which other locks on them failed."""

import contextlib
import os
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast.errors import HoldfastError, Misuse, Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.mysql import MySqlServer

pytestmark = pytest.mark.live


@pytest.fixture
def admin(mysql_session: MySqlServer) -> Iterator[Any]:
    """Execute statements as an administrator would."""
    pymysql = pytest.importorskip("pymysql")
    with pymysql.connect(host="127.0.0.1", port=mysql_session.port, user="root", autocommit=True) as connection:
        yield connection.cursor().execute


def test_leases_do_not_depend_on_the_time_zone_of_a_session(admin: Any, mysql_url: str) -> None:
    admin("SET GLOBAL time_zone = '-11:00'")
    try:
        with holdfast.connect(mysql_url) as one, one.lock("x") as lease:
            admin("SET GLOBAL time_zone = '+13:00'")
            with holdfast.connect(mysql_url) as other:
                assert other.lock("x").try_acquire() is None
                assert lease.is_held
    finally:
        admin("SET GLOBAL time_zone = '+00:00'")


def test_a_connection_of_the_user_gives_its_settings_and_not_its_transaction(mysql_session: MySqlServer) -> None:
    pymysql = pytest.importorskip("pymysql")
    from holdfast.engines.document.stores.mysql import MySqlStore

    server = {"host": "127.0.0.1", "port": mysql_session.port, "user": "root"}
    with pymysql.connect(**server, database=mysql_session.database) as connection:
        connection.begin()
        with holdfast.connect(MySqlStore(connection, "own")) as hf, hf.lock("x"):
            connection.rollback()
            with holdfast.connect(f"{mysql_session.url}?table=own") as other:
                assert other.lock("x").try_acquire() is None
        assert connection.open
    with pytest.raises(Misuse, match="names no database"):
        MySqlStore(pymysql.connect(**server, defer_connect=True))
    with pytest.raises(Misuse, match="a URL or a connection of PyMySQL"):
        MySqlStore(object())


@pytest.mark.parametrize("mode", ["", "NO_BACKSLASH_ESCAPES", "ANSI_QUOTES"])
def test_quotes_and_backslashes_are_stored_as_they_are(admin: Any, mysql_url: str, mode: str) -> None:
    from holdfast.engines.document.stores.mysql import MySqlStore

    admin("SET GLOBAL sql_mode = %s", (mode,))
    try:
        with contextlib.closing(MySqlStore(mysql_url)) as store:
            version = None
            for text in ('{"a":"%s"}', "it's", "ends with \\", "\\'", '\\"', "two\nlines\0"):
                version = store.write("x", text, version, 60)
                assert store.read("x", 60) == (text, version)
    finally:
        admin("SET GLOBAL sql_mode = DEFAULT")


def test_certificates_are_loaded_only_to_check_the_server(mysql_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    loaded = list[object]()
    monkeypatch.setattr(ssl.SSLContext, "load_default_certs", lambda *_: loaded.append("system"))
    monkeypatch.setattr(ssl.SSLContext, "load_verify_locations", lambda _, file, *rest: loaded.append(file))
    with holdfast.connect(mysql_url) as hf, hf.lock("x"):
        assert not loaded
    with holdfast.connect(f"{mysql_url}&ssl_ca=ca.pem", patience_s=0.1) as hf, pytest.raises(Unavailable):
        hf.lock("x").acquire()
    assert set(loaded) == {"ca.pem"}


def test_many_who_create_the_same_lock_at_once_see_no_deadlock_and_no_duplicate(mysql_url: str) -> None:
    clients = [holdfast.connect(mysql_url) for _ in range(8)]
    start, inside, errors = threading.Barrier(8), list[int](), list[BaseException]()

    def work(number: int) -> None:
        try:
            for name in range(5):
                start.wait()
                with clients[number].lock(f"new {name}", timeout_s=100):
                    inside.append(number)
                    assert inside[-1] == number
        except BaseException as error:
            errors.append(error)
            start.abort()

    threads = [threading.Thread(target=work, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for client in clients:
        client.close()
    assert not errors
    assert len(inside) == 40


def test_a_value_beyond_the_servers_packet_size_is_refused_with_the_setting(admin: Any, mysql_url: str) -> None:
    admin("SET GLOBAL max_allowed_packet = 1048576")
    try:
        with holdfast.connect(mysql_url) as hf, hf.lock("x") as lease:
            cell = hf.cell("c").open(lease)
            with pytest.raises(HoldfastError, match="max_allowed_packet"):
                cell.put(b"v" * 2_000_000)
            assert hf.lock("y").try_acquire(), "the connections still work"
    finally:
        admin("SET GLOBAL max_allowed_packet = 16777216")


def test_a_server_with_too_many_connections_is_waited_for(admin: Any, mysql_url: str) -> None:
    pymysql = pytest.importorskip("pymysql")
    admin("CREATE USER IF NOT EXISTS few@'%' WITH MAX_USER_CONNECTIONS 1")
    admin("GRANT ALL ON test.* TO few@'%'")
    port = int(mysql_url.partition("?")[0].rpartition(":")[2].partition("/")[0])
    other = pymysql.connect(host="127.0.0.1", port=port, user="few")
    timer = threading.Timer(0.3, other.close)
    timer.start()
    with holdfast.connect(mysql_url.replace("root", "few")) as hf, hf.lock("x") as lease:
        assert lease.is_held
    timer.join()


def test_a_lease_survives_a_restart_of_the_server(tmp_path: Path) -> None:
    with MySqlServer(tmp_path) as server, holdfast.connect(server.new_url(), patience_s=60) as hf:
        with hf.lock("x", ttl_s=60) as lease:
            server.restart()
            with holdfast.connect(server.new_url()) as other:
                assert other.lock("y").try_acquire()
            assert lease.is_held
        assert hf.lock("x").acquire().token > lease.token


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded, use of fork:DeprecationWarning")
def test_a_forked_child_disturbs_no_connection_of_its_parent(mysql_url: str) -> None:
    with holdfast.connect(mysql_url) as hf, hf.lock("x") as lease:
        child = os.fork()
        if not child:
            try:
                with holdfast.connect(mysql_url) as mine:
                    refused = mine.lock("x").try_acquire() is None
                os._exit(0 if refused else 1)
            finally:
                os._exit(2)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert lease.is_held
        assert hf.lock("y").try_acquire()


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded, use of fork:DeprecationWarning")
def test_a_connection_is_used_again_even_if_a_forked_child_has_closed_the_store(mysql_url: str) -> None:
    from holdfast.engines.document.stores.mysql import MySqlStore

    with contextlib.closing(MySqlStore(mysql_url)) as store:
        first = store._query("SELECT CONNECTION_ID()", (), 60)
        if not (child := os.fork()):
            try:
                store.close()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert store._query("SELECT CONNECTION_ID()", (), 60) == first


def test_a_holder_that_others_look_at_all_the_time_renews(mysql_url: str) -> None:
    with holdfast.connect(mysql_url) as hf, holdfast.connect(mysql_url) as other:
        with hf.lock("x", ttl_s=3) as lease:
            for _ in range(200):
                assert other.lock("x").try_acquire() is None
            assert lease.is_held
        eventually(lambda: other.lock("x").try_acquire())


@pytest.mark.parametrize(
    ("ending", "message"),
    [
        ("/", "must end with the name of the database"),
        ("/x@y", "%40"),
        ("/test?colour=red", "no option 'colour'"),
        ("/test?table=a-b", "plain name"),
    ],
)
def test_a_wrong_url_is_refused_with_the_reason(mysql_session: MySqlServer, ending: str, message: str) -> None:
    with pytest.raises(Misuse, match=message):
        holdfast.connect(f"mysql://root@127.0.0.1:{mysql_session.port}{ending}")


def test_a_server_that_is_not_there_is_told_with_its_address() -> None:
    with socket.socket() as silent:  # bound here, and not listening
        silent.bind(("127.0.0.1", 0))
        where = f"127.0.0.1:{silent.getsockname()[1]}"
        url = f"mysql://root@{where}/test"
        with holdfast.connect(url, patience_s=0.1) as hf, pytest.raises(Unavailable, match=where):
            hf.lock("x").acquire()


def test_a_missing_database_and_missing_rights_are_told_at_once(admin: Any, mysql_url: str) -> None:
    with pytest.raises(Misuse, match="Unknown database"), holdfast.connect(mysql_url.replace("/test", "/none")) as hf:
        hf.lock("x").acquire()
    admin("CREATE USER IF NOT EXISTS reader@'%'")
    admin("GRANT SELECT ON test.* TO reader@'%'")
    with pytest.raises(Misuse, match="CREATE TABLE"), holdfast.connect(mysql_url.replace("root", "reader")) as hf:
        hf.lock("x").acquire()
