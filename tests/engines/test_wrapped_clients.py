"""A subclass or a wrapper of a driver's client is accepted wherever the client is, and a mock is refused."""

import asyncio
import contextlib
import copy
import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

import asyncpg
import boto3
import kubernetes
import psycopg
import psycopg_pool
import pymongo
import pymysql
import pytest
import redis
import redis.asyncio
import sqlalchemy
from kazoo.client import KazooClient
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from werkzeug.local import LocalProxy

import holdfast
from holdfast import Misuse, StaleToken, aio, fence
from holdfast.engines.document.stores.dynamodb import DynamoStore
from holdfast.engines.document.stores.kubernetes import KubernetesStore
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.engines.document.stores.mongodb import MongoStore
from holdfast.engines.document.stores.mysql import MySqlStore
from holdfast.engines.document.stores.s3 import S3Store
from holdfast.engines.postgres import Postgres
from holdfast.integrations.sqlalchemy import execute_fenced
from holdfast.lab.servers.aws import local_credentials
from tests.support.apis import go
from tests.support.wrappers import WAYS, Delegate, TimingDelegate, wrapped

each_way = pytest.mark.parametrize("way", WAYS)

STOCK = sqlalchemy.table("stock", sqlalchemy.column("fence"))


def subclass(kind: Any) -> Any:
    """Return an application's subclass, whose name and module tell nothing of its base."""
    return type("Ours", (kind,), {"__module__": __name__})


def check_locks(client: Any, rival: Any, make: Callable[[Any], Any] = lambda client: client) -> None:
    """Check that locks through ``client``, and through each wrapper of it, keep out those of ``rival``."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(holdfast.connect(make(client), patience_s=60))]
        for way in WAYS:
            with wrapped(way, client) as wrapper:
                clients.append(stack.enter_context(holdfast.connect(make(wrapper), patience_s=60)))
        other = stack.enter_context(holdfast.connect(rival, patience_s=60))
        for hf in clients:
            with hf.lock("wrapped", timeout_s=60):
                assert other.lock("wrapped").try_acquire() is None


async def check_async_locks(client: Any, rival: str) -> None:
    for way in WAYS:
        with wrapped(way, client) as wrapper:
            hf = aio.connect(wrapper)
        async with hf, aio.connect(rival) as other, hf.lock("wrapped", timeout_s=60):
            assert await other.lock("wrapped").try_acquire() is None


def test_redis(redis_url: str) -> None:
    with subclass(redis.Redis).from_url(redis_url) as client:
        check_locks(client, redis_url)
        check_locks(TimingDelegate(client), redis_url)
    asyncio.run(check_async_locks(subclass(redis.asyncio.Redis).from_url(redis_url), redis_url))


def addresses_in(url: str) -> list[tuple[str, int]]:
    hosts = url.partition("://")[2].partition("/")[0].partition("?")[0]
    return [(host, int(port)) for host, port in (address.split(":") for address in hosts.split(","))]


def test_sentinel(sentinel_url: str) -> None:
    service = sentinel_url.partition("?")[0].split("/")[3]
    for module in (redis, redis.asyncio):
        sentinels = module.Sentinel(addresses_in(sentinel_url))
        client = sentinels.master_for(service, redis_class=subclass(module.Redis))
        if module is redis:
            check_locks(client, sentinel_url)
        else:
            asyncio.run(check_async_locks(client, sentinel_url))


def test_cluster(cluster_url: str) -> None:
    host, port = addresses_in(cluster_url)[0]
    with subclass(redis.RedisCluster)(host=host, port=port) as client:
        check_locks(client, cluster_url)
        check_locks(TimingDelegate(client), cluster_url)

    async def main() -> None:
        async with subclass(redis.asyncio.RedisCluster)(host=host, port=port) as client:
            await check_async_locks(client, cluster_url)
            await check_async_locks(TimingDelegate(client), cluster_url)

    asyncio.run(main())


@pytest.fixture
def database(postgres_session: Any) -> str:
    return f"postgresql://postgres@127.0.0.1:{postgres_session.port}/postgres"


def test_postgres_pool(database: str) -> None:
    rival = f"{database}?schema=wrapped"
    pool = subclass(psycopg_pool.ConnectionPool)(database, open=False)
    check_locks(pool, rival, lambda pool: Postgres(pool, schema="wrapped"))
    assert holdfast.connect(TimingDelegate(pool)).capabilities.engine == "postgres"


def test_postgres_pool_of_asyncio(postgres_session: Any, database: str) -> None:
    with psycopg.connect(database, autocommit=True) as connection:
        connection.execute("CREATE DATABASE wrapped")
    url = f"postgresql://postgres@127.0.0.1:{postgres_session.port}/wrapped"
    asyncio.run(check_async_locks(subclass(psycopg_pool.AsyncConnectionPool)(url, open=False), url))


def test_postgres_function_that_wraps_its_connections(database: str) -> None:
    def connect() -> Any:
        return Delegate(subclass(psycopg.Connection).connect(database))

    spy = mock.Mock(wraps=connect)
    with holdfast.connect(Postgres(spy, schema="wrapped")) as hf, hf.lock("wrapped", timeout_s=60):
        assert spy.called
    assert holdfast.connect(spy).capabilities == hf.capabilities


def test_zookeeper(zookeeper_url: str) -> None:
    client = subclass(KazooClient)(zookeeper_url.partition("://")[2].partition("?")[0])
    check_locks(client, zookeeper_url)
    check_locks(TimingDelegate(client), zookeeper_url)


def test_mongodb(mongodb_session: Any) -> None:
    with subclass(pymongo.MongoClient)(mongodb_session.url.partition("?")[0], directConnection=True) as client:
        check_locks(client, MongoStore(client, "wrapped"), lambda client: MongoStore(client, "wrapped"))
        check_locks(MongoStore(client, "wrapped"), MongoStore(client, "wrapped"))


def test_mysql(mysql_session: Any) -> None:
    server = {"host": "127.0.0.1", "port": mysql_session.port, "user": "root", "database": mysql_session.database}
    with subclass(pymysql.Connection)(**server) as connection:
        check_locks(connection, f"{mysql_session.url}?table=wrapped", lambda given: MySqlStore(given, "wrapped"))


def test_dynamodb(dynamodb_session: Any) -> None:
    def store(session: Any) -> DynamoStore:
        return DynamoStore(session, "wrapped", region="us-east-1", endpoint=dynamodb_session.endpoint, create=True)

    with local_credentials():
        session = subclass(boto3.Session)()
        check_locks(session, store(session), store)


def test_s3(minio_session: Any) -> None:
    def store(session: Any) -> S3Store:
        return S3Store(session, minio_session.bucket, "wrapped", region="us-east-1", endpoint=minio_session.endpoint)

    with local_credentials():
        session = subclass(boto3.Session)()
        check_locks(session, store(session), store)


@each_way
def test_the_settings_of_a_wrapped_api_client_are_read_later_too(way: str) -> None:
    settings = kubernetes.client.Configuration(host="https://127.0.0.1:1")
    settings.api_key = {"authorization": "Bearer word", "BearerToken": "Bearer word"}
    for given in (settings, subclass(kubernetes.client.ApiClient)(settings)):
        with wrapped(way, given) as wrapper:
            store = KubernetesStore(wrapper, namespace="wrapped")
        assert [*store.api.access.headers().values()] == ["Bearer word"]


def test_a_wrapper_of_a_backend_keeps_its_own_methods() -> None:
    written = []

    class Counting(Delegate):
        def write(self, key: str, *rest: Any) -> Any:
            written.append(key)
            return self._delegated.write(key, *rest)

    with holdfast.connect(Counting(MemoryStore())) as hf, hf.lock("wrapped"):
        assert written


@each_way
def test_a_store_takes_a_wrapper_of_a_client_of_holdfast(way: str, tmp_path: Path) -> None:
    with holdfast.connect(f"sqlite:///{tmp_path / 'locks.db'}") as hf:
        holdfast.StoreAdmin.create(hf, "kept", [f"sqlite:///{tmp_path / 'node.db'}"], replicas=1, write=1, read=1)
        with wrapped(way, hf) as wrapper:
            store = holdfast.ShardedStore(wrapper, name="kept")
        with store:
            store.set("key", b"value")
            assert store.get("key") == b"value"


def test_a_local_proxy_leads_each_tutorial_lock_to_the_current_server(redis_url: str, redis_server: Any) -> None:
    clients = [redis.Redis.from_url(redis_url), redis.Redis.from_url(redis_server.url)]
    proxy = LocalProxy(lambda: clients[-1])
    first = holdfast.DistributedLock("wrapped", proxy)
    clients.reverse()
    second = holdfast.DistributedLock("wrapped", proxy)
    with holdfast.connect(redis_url) as hf, hf.lock("wrapped", timeout_s=60):
        assert not second.acquire()
    assert not first.release()


@each_way
def test_both_takes_a_wrapped_lock_for_what_it_is(way: str, redis_url: str, hf: Any) -> None:
    with redis.Redis.from_url(redis_url) as client:
        with wrapped(way, client.lock("old", timeout=60)) as old, holdfast.Both(old, hf.lock("new", timeout_s=5)):
            assert client.exists("old")
        assert not client.exists("old")


@each_way
def test_a_fence_takes_a_wrapped_client_and_knows_a_wrapped_pipeline(way: str, redis_url: str) -> None:
    with redis.Redis.from_url(redis_url) as client:
        with wrapped(way, client) as wrapper:
            fence.redis(wrapper, 5, "SET", "stock", 1)
            with pytest.raises(StaleToken):
                fence.redis(wrapper, 4, "SET", "stock", 2)
        with wrapped(way, client.pipeline()) as wrapper, pytest.raises(Misuse, match="pass the client itself"):
            fence.redis(wrapper, 4, "SET", "stock", 3)
    with (
        wrapped(way, redis.asyncio.Redis.from_url(redis_url).pipeline()) as wrapper,
        pytest.raises(Misuse, match="pass the client itself"),
    ):
        fence.redis(wrapper, 4, "SET", "stock", 4)


@each_way
def test_a_fence_takes_wrapped_connections_to_postgres(way: str, database: str) -> None:
    create = "CREATE TEMPORARY TABLE stock AS SELECT 1 AS id, 5 AS fence"
    with psycopg.connect(database) as connection, wrapped(way, connection.execute(create)) as cursor:
        fence.row(cursor, "stock", {"id": 1}, 6)
        with pytest.raises(StaleToken):
            fence.row(cursor, "stock", {"id": 1}, 5)

    async def main() -> None:
        connection = await asyncpg.connect(database)
        try:
            await connection.execute(f"BEGIN; {create}")
            with wrapped(way, connection) as wrapper:
                await fence.row(wrapper, "stock", {"id": 1}, 6)
                with pytest.raises(StaleToken):
                    await fence.row(wrapper, "stock", {"id": 1}, 5)
        finally:
            await connection.close()

    asyncio.run(main())


@pytest.fixture
def engine(tmp_path: Path) -> Any:
    made = sqlalchemy.create_engine(f"sqlite:///{tmp_path / 'shop.db'}", poolclass=sqlalchemy.NullPool)
    with made.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE stock AS SELECT 5 AS fence")
    return made


@each_way
def test_a_fenced_statement_takes_what_sqlalchemy_executes_with(way: str, engine: Any) -> None:
    for given in (engine.connect(), subclass(Session)(engine), scoped_session(sessionmaker(engine))):
        with contextlib.closing(given), wrapped(way, given) as wrapper:
            assert execute_fenced(wrapper, STOCK.update(), 6).rowcount == 1
            with pytest.raises(StaleToken):
                execute_fenced(wrapper, STOCK.update(), 5)
    with wrapped(way, subclass(sessionmaker)(engine)) as wrapper, pytest.raises(Misuse, match="nobody can commit"):
        execute_fenced(wrapper, STOCK.update(), 6)

    async def main() -> None:
        async with AsyncSession(create_async_engine(url, poolclass=sqlalchemy.NullPool)) as session:
            with wrapped(way, session) as wrapper, pytest.raises(StaleToken):
                await execute_fenced(wrapper, STOCK.update(), 4)

    url = engine.url.set(drivername="sqlite+aiosqlite")
    asyncio.run(main())


@each_way
def test_once_follows_the_transaction_of_a_wrapped_session(way: str, engine: Any, hf: Any) -> None:
    for key, given in enumerate((Session(engine), scoped_session(sessionmaker(engine)))):
        calls: list[str] = []
        with contextlib.closing(given), wrapped(way, given) as wrapper:
            for end in ("rollback", "commit", "close"):
                given.execute(STOCK.select())
                hf.once(f"order:{key}", keep_s=60, transaction=wrapper, same_arguments=False).call(calls.append, end)
                getattr(given, end)()
        assert calls == ["rollback", "commit"]


@pytest.mark.parametrize("connect", [holdfast.connect, aio.connect])
def test_a_mock_is_refused_at_its_first_use_with_the_way_to_test(connect: Callable[[Any], Any]) -> None:
    async def use(client: Any) -> None:
        await go(client.lock("x").try_acquire())

    specs = (redis.Redis, redis.RedisCluster, KazooClient, psycopg_pool.ConnectionPool, MongoStore)
    mocks = [mock.Mock(), mock.MagicMock(), mock.AsyncMock(), mock.NonCallableMock(), Delegate(mock.Mock())]
    for given in (*mocks, *(mock.Mock(spec=kind) for kind in specs)):
        client = connect(given)
        with pytest.raises(Misuse, match=r"a mock.*memory://.*holdfast\.testing"):
            asyncio.run(use(client))


def test_a_backend_that_passes_attributes_on_to_its_redis_client_stays_a_backend() -> None:
    class Backend(MemoryStore):
        execute_command = redis.Redis(host="127.0.0.1", port=1).execute_command

    assert holdfast.connect(Backend()).capabilities == holdfast.connect(MemoryStore()).capabilities


def test_a_postgres_target_with_a_function_can_be_pickled_and_copied() -> None:
    target = Postgres(psycopg.connect, schema="copied")
    for other in (pickle.loads(pickle.dumps(target)), copy.deepcopy(target)):
        assert (other.schema, dict(other.context)) == ("copied", {})


def test_a_wrapper_of_nothing_is_refused() -> None:
    with pytest.raises(Misuse, match=r"connect\(\) takes a URL.*not Delegate"):
        holdfast.connect(Delegate(None))
