"""A release that only the former primary has got frees the lock on its successor too."""

import contextlib
import shutil

import pytest

pytest.importorskip("redis")
pytest.importorskip("psycopg")

from holdfast.compat import DistributedLock
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer, binary, new_folder, prepare
from holdfast.lab.servers.redis import RedisServer

pytestmark = pytest.mark.live


def folder_in(parent, name):
    (parent / name).mkdir()
    return parent / name


def release_on_former_primary(client, promote, move):
    lease = client.lock("invoice", ttl_s=3600).acquire()
    later = client.lock("later", ttl_s=3600).acquire()
    kept = client.lock("kept", ttl_s=3600).acquire()
    promote()
    lease.release()
    later.release()
    move()
    eventually(lambda: not client.lock("invoice").holders())
    kept.release()


def release_minimal_lock(observer, url, promote, move):
    lock = DistributedLock("invoice", url)
    assert lock.acquire(3600)
    promote()
    assert lock.release()
    move()
    with lock._client as client:
        client.lock("other").holders()  # any call shows the change
        eventually(lambda: not observer.lock("invoice").holders())


@pytest.mark.parametrize("is_minimal", [False, True])
def test_on_redis(tmp_path, connect, is_minimal):
    with (
        RedisServer(folder_in(tmp_path, "old"), "--repl-diskless-sync-delay", "0") as old,
        RedisServer(folder_in(tmp_path, "new")) as new,
        contextlib.closing(TcpProxy(old.port)) as address,
    ):

        def promote():
            new.command("REPLICAOF", "127.0.0.1", str(old.port))
            eventually(lambda: b"master_link_status:up" in new.command("INFO", "replication"))
            new.command("REPLICAOF", "NO", "ONE")

        def move():
            address.target = ("127.0.0.1", new.port)
            old.kill()

        if is_minimal:
            release_minimal_lock(connect(new.url), address.url, promote, move)
        else:
            release_on_former_primary(connect(address.url, patience_s=30.0), promote, move)


def test_on_postgres(tmp_path, connect):
    with contextlib.ExitStack() as stack:
        old = stack.enter_context(PostgresServer(folder_in(tmp_path, "old")))
        copy = new_folder()
        stack.callback(shutil.rmtree, copy)
        prepare(binary("pg_basebackup"), "-D", str(copy / "data"), "-d", old.url, "-R", "-c", "fast", "--no-sync")
        new = stack.enter_context(PostgresServer(folder_in(tmp_path, "new"), data=copy / "data"))

        def promote():
            ((position,),) = old.sql("SELECT pg_current_wal_lsn()")
            eventually(lambda: new.sql("SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn", position)[0][0])
            new.sql("SELECT pg_promote()")

        url = f"postgresql://postgres@127.0.0.1:{old.port},127.0.0.1:{new.port}/postgres"
        release_on_former_primary(connect(url, patience_s=30.0), promote, old.kill)
