"""Users as in docs/managed-services.md can do all that a client needs, and cannot touch other data."""

import shutil
import subprocess
from collections.abc import Iterator

import psycopg
import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError

from holdfast import Misuse, connect
from holdfast.lab.servers import NotInstalled
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.zookeeper import classpath
from tests.support.least_privilege import as_user, blocks, can_do_everything, make_redis_user, more_for, rights, run

pytestmark = pytest.mark.live


# -- Redis


@pytest.fixture
def redis_users(redis_session: RedisServer, redis_url: str) -> Iterator[RedisServer]:
    yield redis_session
    redis_session.command("ACL", "DELUSER", "app", "billing")


def test_the_redis_user_can_do_everything_and_harm_nobody_else(redis_users: RedisServer) -> None:
    redis_users.command("ACL", "LOG", "RESET")
    make_redis_user([redis_users])
    (command,) = blocks("Redis and Valkey")
    command = command.replace("redis-cli", f"redis-cli -p {redis_users.port}").replace("SETUSER app", "SETUSER billing")
    run(command.replace("~holdfast:*", "~holdfast:{billing:*"))
    url = redis_users.url
    can_do_everything(as_user(url, "app:s3cret"))
    can_do_everything(as_user(url, "billing:s3cret"), "billing")
    assert redis_users.command("ACL", "LOG") == b"*0\r\n"  # nothing was refused
    with (
        connect(as_user(url, "billing:s3cret")) as client,
        pytest.raises(Misuse, match="forbids a command, key or channel that holdfast needs"),
    ):
        client.lock("x").acquire()
    for harm in (
        "GET other",
        "SET other 1",
        "PUBLISH other 1",
        "FLUSHALL",
        "KEYS *",
        "CLIENT KILL TYPE normal",
        "CONFIG GET *",
    ):
        assert redis_users.command("ACL", "DRYRUN", "app", *harm.split()) not in (b"+OK\r\n", b""), harm
    for user, namespace in (("app", ""), ("billing", "billing")):
        assert rights(as_user(url, f"{user}:s3cret"), namespace) == "fine"  # by the trial alone
        redis_users.command("ACL", "SETUSER", user, *more_for("`holdfast doctor`"))
        assert rights(as_user(url, f"{user}:s3cret"), namespace) == "fine"


def test_the_redis_user_can_be_made_where_new_users_may_use_all_channels(redis_users: RedisServer) -> None:
    """As they may by default on Redis 6.2."""
    assert redis_users.command("CONFIG", "SET", "acl-pubsub-default", "allchannels").startswith(b"+OK")
    try:
        make_redis_user([redis_users], "the nodes of a [store](store.md)")
    finally:
        redis_users.command("CONFIG", "SET", "acl-pubsub-default", "resetchannels")
    assert redis_users.command("ACL", "DRYRUN", "app", "PUBLISH", "other", "1") != b"+OK\r\n"
    assert redis_users.command("ACL", "DRYRUN", "app", "PUBLISH", "holdfast:x", "1") == b"+OK\r\n"


# -- PostgreSQL


@pytest.fixture
def database(postgres_session: PostgresServer) -> Iterator[str]:
    """The URL of a new database with a table of somebody else's; afterwards the page's roles are gone.

    It belongs to ``admin``, who may create roles and is no superuser, as on managed services.
    """
    postgres_session.sql("CREATE ROLE admin LOGIN CREATEROLE")
    postgres_session.sql("CREATE DATABASE guide OWNER admin")
    postgres_session.sql("CREATE TABLE theirs (x int)", database="guide")
    yield f"postgresql://127.0.0.1:{postgres_session.port}/guide"
    postgres_session.sql("DROP DATABASE guide WITH (FORCE)")
    for role in ("app", "second", "admin"):
        postgres_session.sql(f"DROP ROLE IF EXISTS {role}")


def test_the_postgres_roles_can_do_everything_and_harm_nobody_else(
    database: str, postgres_session: PostgresServer
) -> None:
    for block, user in zip(blocks("PostgreSQL"), ("app:s3cret", "second:0ther"), strict=True):
        with psycopg.connect(as_user(database, "admin"), autocommit=True) as admin:
            admin.execute(block.encode())
        url = as_user(database, user)
        can_do_everything(url)
        assert rights(url) == "fine"
        with psycopg.connect(url, autocommit=True) as connection:
            for harm in (
                "SELECT * FROM theirs",
                "DROP TABLE theirs",
                "CREATE SCHEMA mine",
                "CREATE TABLE public.mine ()",
            ):
                with pytest.raises(psycopg.errors.InsufficientPrivilege):
                    connection.execute(harm.encode())
        # what was open to all is open to nobody who was not named: the page's last line is for that
        postgres_session.sql("REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA holdfast FROM PUBLIC", database="guide")


# -- etcd


def test_the_etcd_user_can_do_everything_and_harm_nobody_else(etcd_server: EtcdServer) -> None:
    if shutil.which("etcdctl") is None:
        raise NotInstalled("etcdctl", "etcd-client")
    user, root = blocks("etcd")
    other = user.replace("app", "billing").replace("holdfast/", "holdfast/billing/")
    run(user + other + root, ETCDCTL_API="3", ETCDCTL_ENDPOINTS=etcd_server.address)
    can_do_everything(as_user(etcd_server.url, "app:s3cret"))
    can_do_everything(as_user(etcd_server.url, "billing:s3cret"), "billing")
    with (
        connect(as_user(etcd_server.url, "billing:s3cret")) as client,
        pytest.raises(Misuse, match="denied permission to user billing"),
    ):
        client.lock("x").acquire()
    assert rights(as_user(etcd_server.url, "app:s3cret")) == "fine"
    etcd_server.login("app", "s3cret")
    for path in ("kv/range", "kv/deleterange"):
        assert "permission denied" in str(etcd_server.request(path, {"key": "AA==", "range_end": "AA=="}))


# -- ZooKeeper


def test_the_zookeeper_user_can_do_everything_and_harm_nobody_else(zookeeper_url: str) -> None:
    (commands,) = blocks("ZooKeeper")
    place = zookeeper_url.partition("://")[2]  # a tree of its own: its top is "/" to the commands
    shell = [
        "java",
        "-XX:TieredStopAtLevel=1",
        "-cp",
        classpath("commons-cli"),
        "org.apache.zookeeper.ZooKeeperMain",
        "-server",
        place,
    ]
    done = subprocess.run(shell, input=commands + "quit\n", check=True, capture_output=True, text=True)
    assert "Created /app" in done.stderr
    can_do_everything(as_user(zookeeper_url, "app:s3cret") + "/app?ttl_s=39")
    assert rights(as_user(zookeeper_url, "app:s3cret") + "/app") == "fine"
    # ZooKeeper deletes the znodes of free locks once a minute. Without that znode, the refusal is an `Unavailable`.
    with connect(as_user(zookeeper_url, "app:s3cret") + "/app") as owner, owner.lock("x"):
        for url in (as_user(zookeeper_url, "app:s3cret"), as_user(zookeeper_url, "admin:r00t") + "/app"):
            with connect(url) as client, pytest.raises(Misuse, match=r"denies user \w+ access to holdfast's znodes"):
                client.lock("x").acquire()
    stranger = KazooClient(place)
    stranger.start(60)
    for harm in (
        lambda: stranger.create("/mine"),
        lambda: stranger.get_children("/app"),
        lambda: stranger.delete("/app"),
    ):
        with pytest.raises(NoAuthError):
            harm()
    stranger.stop()
    stranger.close()
