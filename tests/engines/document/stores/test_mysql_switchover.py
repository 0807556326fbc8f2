"""A primary and its replica change places. Only a switchover that provably lost nothing costs no pause."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import holdfast
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.mysql import MySqlServer, server_program

pymysql = pytest.importorskip("pymysql")

from holdfast.engines.document.stores.mysql import MySqlStore  # noqa: E402
from holdfast.engines.document.stores.mysql.switchover import mariadb_position, mysql_position  # noqa: E402


def ask(server: MySqlServer, *statements: str) -> Any:
    """Run the statements as root, and return the rows of the last."""
    with pymysql.connect(host="127.0.0.1", port=server.port, user="root", autocommit=True) as root:
        cursor = root.cursor()
        for statement in statements:
            cursor.execute(statement)
        return cursor.fetchall()


class Pair:
    """A primary and its replica, behind an address that can move without breaking connections."""

    def __init__(self, old: MySqlServer, new: MySqlServer, address: TcpProxy) -> None:
        self.old = old
        self.new = new
        self.address = address

    def url(self, user: str = "app") -> str:
        return f"mysql://{user}@127.0.0.1:{self.address.port}/test"

    def catch_up(self) -> None:
        tables = "CHECKSUM TABLE test.holdfast"
        eventually(lambda: ask(self.old, tables) == ask(self.new, tables))

    def stop_replication(self) -> None:
        ask(self.new, "STOP REPLICA")

    def move_address(self) -> None:
        self.address.target = "127.0.0.1", self.new.port

    def switch(self) -> None:
        ask(self.old, "SET GLOBAL read_only = 1")
        ask(self.new, "STOP REPLICA", "SET GLOBAL read_only = 0")
        self.move_address()


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    is_mariadb = Path(server_program()).resolve().name == "mariadbd"
    gtids = () if is_mariadb else ("--gtid-mode=ON", "--enforce-gtid-consistency")
    servers: list[MySqlServer] = []
    for number in (1, 2):
        (folder := tmp_path / str(number)).mkdir()
        servers.append(MySqlServer(folder, f"--server-id={number}", "--log-bin=log", *gtids))
    old, new = servers
    with old, new:
        ask(old, "CREATE USER app@'127.0.0.1'", "GRANT ALL ON test.* TO app@'127.0.0.1'")
        source = f"SOURCE_HOST='127.0.0.1', SOURCE_PORT={old.port}, SOURCE_USER='root'"
        follow = f"CHANGE REPLICATION SOURCE TO {source}, SOURCE_AUTO_POSITION=1"
        if is_mariadb:
            follow = f"CHANGE MASTER TO {source.replace('SOURCE', 'MASTER')}, MASTER_USE_GTID=slave_pos"
        ask(new, "SET GLOBAL read_only = 1", follow, "START REPLICA")
        address = TcpProxy(old.port)
        yield Pair(old, new, address)
        address.close()


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.parametrize("flaw", ["", "the replica lags", "the account ignores read_only", "the old primary is gone"])
def test_only_a_switchover_that_provably_lost_nothing_holds_nobody_back(flaw: str, pair: Pair) -> None:
    user = "root" if "account" in flaw else "app"
    store = MySqlStore(pair.url(user))

    def is_on_new_primary() -> bool:
        client.ping()
        return bool(store._query("SELECT @@server_id", (), 60)[0][0] == 2)

    with holdfast.connect(store, patience_s=60) as client:
        client.lock("x").acquire().release()
        pair.catch_up()
        if "lags" in flaw:
            pair.stop_replication()
            with holdfast.connect(pair.url()) as other:
                other.lock("y", ttl_s=600).acquire().detach()
        pair.switch()
        if "gone" in flaw:
            pair.old.kill()
        eventually(is_on_new_primary)
        assert (client.lock("y").try_acquire() is None) == bool(flaw)
        with holdfast.connect(pair.url(user)) as newcomer:
            assert (newcomer.lock("z").try_acquire() is None) == bool(flaw)


@pytest.mark.live
@pytest.mark.slow
def test_a_client_that_has_seen_the_primary_does_not_read_from_a_replica(pair: Pair) -> None:
    store = MySqlStore(pair.url())
    version = store.write("x", "old", None, 60)
    pair.catch_up()
    pair.stop_replication()
    store.write("x", "new", version, 60)
    pair.move_address()
    store.close()
    with pytest.raises(holdfast.Unavailable, match="read-only"):
        store.read("x", 60)


@pytest.mark.live
@pytest.mark.slow
def test_a_reader_of_aurora_is_not_taken_for_a_new_primary(tmp_path: Path) -> None:
    """Such a reader has another server id and ``innodb_read_only``, but not ``read_only``."""
    with MySqlServer(tmp_path, "--server-id=1") as server:

        def restart_with(*options: str) -> None:
            ask(server, "SHUTDOWN")  # InnoDB cannot recover from a crash while it is read-only
            server.process.wait(60)
            server.options = options
            server.restart()

        with contextlib.closing(MySqlStore(server.url)) as store:
            store.write("x", "text", None, 60)
            store.close()
            restart_with("--server-id=2", "--innodb-read-only")
            with mock.patch.object(type(store.continuity), "lost") as lost:
                with pytest.raises(holdfast.Unavailable, match="read-only"):
                    store.read("x", 60)
                lost.assert_not_called()
        with contextlib.closing(MySqlStore(server.url)) as newcomer:
            assert newcomer.settings(60)["innodb_read_only"] == "ON"
            with contextlib.closing(newcomer.advisory_locks(60)) as locks:
                assert locks.wait_and_read("mine", "ahead", "x", 1) is None


def test_gtids_are_sorted_by_the_server_that_wrote_them() -> None:
    assert mariadb_position("0-1-7,1-1-3,0-2-9,,0-1-8") == {"1": {"0": 8, "1": 3}, "2": {"0": 9}}
    assert mysql_position("aa-01:1-5:7,\nbb-02:1") == {"aa-01": "1-5:7", "bb-02": "1"}
    assert mysql_position("") == mariadb_position(",") == {}
