"""A fence refuses a stale token with each driver and in each of its modes, or says that it cannot."""

import asyncio
import contextlib
import gc
import sqlite3
from collections.abc import AsyncIterator, Iterator
from typing import Any

import aiosqlite
import asyncpg
import mysql.connector
import pg8000.dbapi
import psycopg
import pymysql
import pytest
import redis
import redis.asyncio
import sqlalchemy
from psycopg.rows import dict_row, scalar_row, tuple_row
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from holdfast import Misuse, StaleToken, fence
from holdfast.integrations.sqlalchemy import execute_fenced
from holdfast.lab.servers.mysql import MySqlServer
from holdfast.lab.servers.postgres import PostgresServer

pytestmark = pytest.mark.live

CREATE = "CREATE TEMPORARY TABLE stock (id int, fence bigint)"
FILL = "INSERT INTO stock VALUES (1, 5), (2, NULL)"
STOCK = sqlalchemy.table("stock", sqlalchemy.column("fence"))


@pytest.fixture
def url(postgres_session: PostgresServer) -> str:
    return f"postgresql://postgres@127.0.0.1:{postgres_session.port}/postgres"


@pytest.fixture
def sqlite() -> Iterator[sqlite3.Connection]:
    with contextlib.closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(f"{CREATE}; {FILL}")
        yield connection


@contextlib.asynccontextmanager
async def autocommitting(driver: str, url: str) -> AsyncIterator[Any]:
    """Yield what `fence.row` takes of an asyncio driver."""
    if driver == "asyncpg":
        async with asyncpg.create_pool(url, min_size=1) as pool, pool.acquire() as connection:
            yield connection
    elif driver == "aiosqlite":
        async with aiosqlite.connect(":memory:", isolation_level=None) as db:
            yield await db.cursor()
    else:
        async with await psycopg.AsyncConnection.connect(url, autocommit=True, row_factory=dict_row) as postgres:
            yield postgres.cursor()


@pytest.mark.parametrize("driver", ["asyncpg", "aiosqlite", "psycopg", "psycopg in a pipeline"])
def test_an_asyncio_driver_refuses_a_stale_token(driver: str, url: str, caplog: pytest.LogCaptureFixture) -> None:
    async def use() -> None:
        async with autocommitting(driver, url) as cursor:

            def check(row: int, token: int) -> Any:
                return fence.row(cursor, "stock", {"id": row}, token, mark="?" if driver == "aiosqlite" else "%s")

            await cursor.execute(CREATE)
            await cursor.execute(FILL)
            with pytest.raises(Misuse, match="outside a transaction"):
                await check(1, 9)  # if it stored this token, those below would be stale
            made_before_begin = check(1, 6)
            await cursor.execute("BEGIN")
            await made_before_begin
            async with cursor.connection.pipeline() if "pipeline" in driver else contextlib.nullcontext():
                await check(1, 7)
                await asyncio.create_task(check(1, 7))
                with pytest.raises(StaleToken, match="token 6 is older than token 7"):
                    await check(1, 6)
                with pytest.raises(Misuse, match="NOT NULL"):
                    await check(2, 8)
                with pytest.raises(Misuse, match="no row"):
                    await check(3, 8)
            await cursor.execute("ROLLBACK")

    asyncio.run(use())
    assert "never awaited" not in caplog.text


@pytest.mark.parametrize("rows", [tuple_row, dict_row, scalar_row])
def test_in_a_pipeline_an_earlier_result_is_not_taken_for_the_check(url: str, rows: Any) -> None:
    with psycopg.connect(url, row_factory=rows) as connection, connection.pipeline():
        cursor = connection.cursor()
        cursor.execute(CREATE).execute(FILL)
        for _ in range(20):
            cursor.execute("SELECT 4")
            with pytest.raises(StaleToken, match="older than token 5"):
                fence.row(cursor, "stock", {"id": 1}, 4)
        fence.row(cursor, "stock", {"id": 1}, 6)


def test_an_unknown_rowcount_admits_no_stale_token(sqlite: sqlite3.Connection) -> None:
    cursor = sqlite.cursor(type("Uncounted", (sqlite3.Cursor,), {"rowcount": -1}))
    fence.row(cursor, "stock", {"id": 1}, 7, mark="?")
    with pytest.raises(StaleToken):
        fence.row(cursor, "stock", {"id": 1}, 6, mark="?")


def test_on_mysql_a_snapshot_with_the_own_token_admits_no_late_write(mysql_session: MySqlServer) -> None:
    engine = sqlalchemy.make_url(mysql_session.url)
    address = engine.translate_connect_args(username="user")
    with pymysql.connect(**address) as late, pymysql.connect(**address, autocommit=True) as new:
        new.cursor().execute("CREATE TABLE snapshots (id int PRIMARY KEY, fence bigint) SELECT 1 id, 5 fence")
        cursor = late.cursor(pymysql.cursors.DictCursor)
        fence.row(cursor, "snapshots", {"id": 1}, 5)
        late.commit()
        cursor.execute("SELECT * FROM snapshots")
        new.cursor().execute("UPDATE snapshots SET fence = 6")
        with pytest.raises(StaleToken):
            fence.row(cursor, "snapshots", {"id": 1}, 5)
        late.rollback()
        cursor.execute("DROP TABLE snapshots")


class LikeMysqlclient(pymysql.Connection):
    """Stands in for mysqlclient, which needs a compiler. That driver shows its setting, but not the server's status."""

    __module__ = "MySQLdb.connections"
    server_status = property(lambda self: None, lambda self, status: setattr(self, "hidden_status", status))

    def get_autocommit(self) -> bool:
        return bool(self.hidden_status & 2)

    def escape(self, value: int, mapping: object = None) -> str:
        return str(value)


def connect(driver: str, request: pytest.FixtureRequest, *, autocommit: bool) -> Any:
    if driver == "sqlite3":
        return sqlite3.connect(":memory:", isolation_level=None if autocommit else "DEFERRED")
    if driver == "psycopg":
        return psycopg.connect(request.getfixturevalue("url"), autocommit=autocommit)
    if driver == "pg8000":
        port = request.getfixturevalue("postgres_session").port
        connection = pg8000.dbapi.connect("postgres", host="127.0.0.1", port=port)
        connection.autocommit = autocommit
        return connection
    address = sqlalchemy.make_url(request.getfixturevalue("mysql_session").url).translate_connect_args(username="user")
    if driver.startswith("mysql-connector"):
        return mysql.connector.connect(**address, autocommit=autocommit, use_pure="pure" in driver)
    return (pymysql.connect if driver == "pymysql" else LikeMysqlclient)(**address, autocommit=autocommit)


each_driver = pytest.mark.parametrize(
    "driver",
    [
        "sqlite3",
        "psycopg",
        pytest.param("pg8000", marks=pytest.mark.filterwarnings("ignore:DB-API extension cursor.connection")),
        "pymysql",
        "like mysqlclient",
        "mysql-connector",
        "mysql-connector, pure and prepared",
    ],
)


@each_driver
def test_without_autocommit_a_check_begins_its_transaction(driver: str, request: pytest.FixtureRequest) -> None:
    mark = "?" if driver == "sqlite3" else "%s"
    with contextlib.closing(connect(driver, request, autocommit=False)) as connection:
        cursor = connection.cursor(prepared=True) if "prepared" in driver else connection.cursor()
        cursor.execute(CREATE)
        cursor.execute(FILL)
        connection.commit()
        fence.row(cursor, "stock", {"id": 1}, 7, mark=mark)
        with pytest.raises(StaleToken):
            fence.row(cursor, "stock", {"id": 1}, 6, mark=mark)


@each_driver
def test_under_autocommit_a_check_needs_a_transaction_and_stores_nothing_without_one(
    driver: str, request: pytest.FixtureRequest
) -> None:
    connection = connect(driver, request, autocommit=True)
    mark = "?" if driver == "sqlite3" else "%s"

    def stored() -> int:
        cursor.execute("SELECT fence FROM stock WHERE id = 1")
        return cursor.fetchall()[0][0]

    with contextlib.closing(connection):
        cursor = connection.cursor()
        cursor.execute(CREATE)
        cursor.execute(FILL)
        checking = connection.cursor(prepared=True) if "prepared" in driver else cursor
        with pytest.raises(Misuse, match=r"outside a transaction.*BEGIN"):
            fence.row(checking, "stock", {"id": 1}, 7, mark=mark)
        assert stored() == 5
        cursor.execute("BEGIN")
        fence.row(checking, "stock", {"id": 1}, 8, mark=mark)
        cursor.execute("ROLLBACK")  # the detection has not ended the transaction
        cursor.execute("BEGIN")
        fence.row(checking, "stock", {"id": 1}, 6, mark=mark)
        cursor.execute("COMMIT")
        assert stored() == 6


def test_a_transaction_that_begins_with_the_check_costs_no_second_statement(url: str) -> None:
    statements = []

    class Recording(psycopg.Cursor[Any]):
        def execute(self, statement: Any, *args: Any, **options: Any) -> Any:
            statements.append(statement)
            return super().execute(statement, *args, **options)

    with psycopg.connect(url) as connection:
        connection.execute(CREATE).execute(FILL)
        connection.commit()
        fence.row(Recording(connection), "stock", {"id": 1}, 6)
    assert len(statements) == 1


def test_what_cannot_check_a_token_is_refused_by_name(sqlite: sqlite3.Connection) -> None:
    for wrong in (sqlite, AsyncSession()):
        with pytest.raises(Misuse, match=type(wrong).__name__):
            fence.row(wrong, "stock", {"id": 1}, 7)
    with pytest.raises(Misuse, match="None"):
        fence.sql("stock", {"id": 1, "shop": None}, 7)


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_a_sessionmaker_is_refused_if_nobody_would_commit_its_write(url: str, driver: str) -> None:
    async def delete() -> None:
        engine = create_async_engine(f"postgresql+{driver}://{url.partition('://')[2]}")
        with pytest.raises(Misuse, match="sessionmaker"):
            await execute_fenced(async_sessionmaker(engine), statement, 7)  # type: ignore[call-overload]
        await engine.dispose()

    engine = sqlalchemy.create_engine(f"postgresql+psycopg://{url.partition('://')[2]}", poolclass=sqlalchemy.NullPool)
    stock = sqlalchemy.Table("uncommitted", sqlalchemy.MetaData(), sqlalchemy.Column("fence", sqlalchemy.BigInteger))
    statement = stock.delete()
    with engine.begin() as connection:
        stock.create(connection)
        connection.execute(stock.insert().values(fence=5))
    with pytest.raises(Misuse, match="sessionmaker"):
        execute_fenced(sessionmaker(engine), statement, 7)  # type: ignore[call-overload]
    asyncio.run(delete())
    with engine.begin() as connection:
        assert connection.scalar(sqlalchemy.select(stock.c.fence)) == 5
        stock.drop(connection)


def test_a_statement_does_not_skip_a_row_without_a_token(sqlite: sqlite3.Connection) -> None:
    with sqlalchemy.create_engine("sqlite://", creator=lambda: sqlite).connect() as connection:
        stock = sqlalchemy.Table("stock", sqlalchemy.MetaData(), autoload_with=connection)
        assert execute_fenced(connection, stock.update(), 7).rowcount == 2


def test_a_redis_pipeline_is_accepted_only_while_it_runs_commands_at_once(redis_url: str) -> None:
    with redis.Redis.from_url(redis_url) as client, client.pipeline() as pipeline:
        pipeline.watch("other")
        assert fence.redis(pipeline, 5, "SET", "piped", 1) == b"OK"
        with pytest.raises(StaleToken):
            fence.redis(pipeline, 4, "SET", "piped", 2)
        pipeline.multi()
        with pytest.raises(Misuse, match="pass the client itself"):
            fence.redis(pipeline, 6, "SET", "piped", 3)
        assert pipeline.execute() == []


def test_an_asyncio_pipeline_of_redis_is_refused_before_anything_is_queued(redis_url: str) -> None:
    pipeline = redis.asyncio.Redis.from_url(redis_url).pipeline()
    with pytest.raises(Misuse, match="Pipeline"):
        fence.redis(pipeline, 5, "SET", "piped", 1)
    assert len(pipeline) == 0
    with redis.Redis.from_url(redis_url) as client, pytest.raises(Misuse, match="None"):
        fence.redis(client, 5, "GET", None)  # type: ignore[arg-type]


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_check_that_nobody_awaits_is_logged(redis_url: str, caplog: pytest.LogCaptureFixture) -> None:
    async def forget() -> None:
        async with autocommitting("aiosqlite", "") as cursor, redis.asyncio.Redis.from_url(redis_url) as client:
            fence.row(cursor, "stock", {"id": 1}, 7)
            fence.redis(client, 7, "GET", "stock")
            execute_fenced(AsyncSession(), STOCK.delete(), 7)  # type: ignore[unused-coroutine]

    asyncio.run(forget())
    gc.collect()
    errors = [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]
    assert [error.partition("(")[0] for error in errors] == ["fence.row", "fence.redis", "execute_fenced"]
