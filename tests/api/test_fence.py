"""Checks of fencing tokens in PostgreSQL, SQLite and Redis, by SQL and through SQLAlchemy."""

import asyncio
import contextlib
import importlib
import sqlite3
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
import redis as redis_py
import sqlalchemy
from sqlalchemy import (
    Column,
    Connection,
    Engine,
    Integer,
    MetaData,
    Table,
    create_engine,
    delete,
    insert,
    select,
    update,
)
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import holdfast
from holdfast import fence
from holdfast.errors import Misuse, StaleToken
from holdfast.integrations import sqlalchemy as ours
from holdfast.lab.servers.mysql import MySqlServer
from holdfast.lab.servers.postgres import PostgresServer

pytestmark = pytest.mark.live

# -- SQL by hand


@pytest.fixture
def database(postgres_session: PostgresServer) -> Iterator[str]:
    """An empty one, with a table of rows that are fenced."""
    postgres_session.sql("CREATE DATABASE fenced")
    postgres_session.sql(
        "CREATE TABLE invoices (id int PRIMARY KEY, paid int NOT NULL DEFAULT 0, fence bigint NOT NULL DEFAULT 0)",
        database="fenced",
    )
    postgres_session.sql("INSERT INTO invoices (id) VALUES (1), (2)", database="fenced")
    yield f"postgresql://postgres@127.0.0.1:{postgres_session.port}/fenced"
    postgres_session.sql("DROP DATABASE fenced WITH (FORCE)")


def test_a_row_refuses_who_is_older_than_its_last_holder(database: str, tmp_path: Path) -> None:
    with psycopg.connect(database) as postgres, contextlib.closing(sqlite3.connect(tmp_path / "db")) as sqlite:
        sqlite.execute("CREATE TABLE invoices (id int, paid int, fence int NOT NULL DEFAULT 0)")
        sqlite.execute("INSERT INTO invoices (id, paid) VALUES (1, 0)")
        for cursor, mark in ((postgres.cursor(), "%s"), (sqlite.cursor(), "?")):
            any_cursor: Any = cursor
            for token in (5, 5, 7):
                fence.row(any_cursor, "invoices", {"id": 1}, token, mark=mark)
            with pytest.raises(StaleToken, match="token 6 is older than token 7"):
                fence.row(any_cursor, "invoices", {"id": 1}, 6, mark=mark)
            with pytest.raises(Misuse, match="no row"):
                fence.row(any_cursor, "invoices", {"id": 3}, 8, mark=mark)


class Changed(sqlite3.Cursor):
    """Counts as MySQL's drivers do: a row that had the value already was not changed."""

    @property
    def rowcount(self) -> int:  # type: ignore[override]
        return 0


def test_where_only_changed_rows_are_counted_a_holder_may_check_twice(tmp_path: Path) -> None:
    with contextlib.closing(sqlite3.connect(tmp_path / "db")) as connection, connection:
        connection.execute("CREATE TABLE invoices (id int, fence int NOT NULL DEFAULT 5)")
        connection.execute("INSERT INTO invoices (id) VALUES (1)")
        fence.row(connection.cursor(Changed), "invoices", {"id": 1}, 5, mark="?")
        with pytest.raises(StaleToken):
            fence.row(connection.cursor(Changed), "invoices", {"id": 1}, 4, mark="?")
    connection.close()


def test_who_was_paused_between_its_check_and_its_write_holds_up_the_next_and_is_not_overtaken(database: str) -> None:
    """The row is locked from the check on: the next holder reads what was written, or the late one is refused."""
    seen: list[Any] = []
    with psycopg.connect(database) as old, psycopg.connect(database) as new:

        def next_holder() -> None:
            with new.cursor() as cursor:
                fence.row(cursor, "invoices", {"id": 1}, 2)
                seen.append(cursor.execute("SELECT paid FROM invoices WHERE id = 1").fetchone())
            new.commit()

        fence.row(old.cursor(), "invoices", {"id": 1}, 1)
        thread = threading.Thread(target=next_holder)
        thread.start()
        old.execute("UPDATE invoices SET paid = paid + 1 WHERE id = 1")
        assert seen == []
        old.commit()
        thread.join(20)
        assert seen == [(1,)]
        with pytest.raises(StaleToken):
            fence.row(old.cursor(), "invoices", {"id": 1}, 1)


@pytest.mark.parametrize(
    ("table", "key", "token"),
    [
        ("x; DROP TABLE x", {"id": 1}, 1),
        ("x", {"id = 1 --": 1}, 1),
        ("x", {}, 1),
        ("x", {"id": 1}, 0),
        ("x", {"id": 1}, "1"),
    ],
)
def test_what_is_no_name_or_token_is_refused(table: str, key: dict[str, Any], token: Any) -> None:
    with pytest.raises(Misuse):
        fence.sql(table, key, token)
    assert fence.sql('shop."order"', {"id": 1}, 3, mark="?") == (
        'UPDATE shop."order" SET fence = ? WHERE id = ? AND fence <= ?',
        [3, 1, 3],
    )


# -- Redis


def test_a_key_refuses_who_is_older_than_its_last_holder(redis_url: str) -> None:
    hf = holdfast.connect(redis_url)
    with redis_py.Redis.from_url(redis_url) as client:
        with hf.lock("stock") as old:
            fence.redis(client, old, "SET", "stock:42", 17)
        with hf.lock("stock") as new:
            assert fence.redis(client, new, "GET", "stock:42") == b"17"  # to read is enough
            with pytest.raises(StaleToken, match="stock:42"):
                fence.redis(client, old.token, "SET", "stock:42", 16)
            assert fence.redis(client, new, "INCRBY", "stock:42", -2) == 15
            assert fence.redis(client, new, "GET", "stock:43") is None
    hf.close()


@pytest.mark.parametrize(
    ("key", "fence_key"),
    [("stock:42", "{stock:42}:fence"), ("{shop}:stock", "{shop}:stock:fence"), ("open{brace", "open{brace:fence")],
)
def test_on_one_server_a_fence_keeps_its_name(redis_url: str, key: str, fence_key: str) -> None:
    """Or older clients, and fences that are stored already, would not count any more."""
    with redis_py.Redis.from_url(redis_url) as client:
        fence.redis(client, 5, "SET", key, 17)
        assert client.get(fence_key) == b"5"


# -- SQLAlchemy


class Base(DeclarativeBase):
    pass


class Invoice(ours.Fenced, Base):
    __tablename__ = "invoices"
    id: Mapped[int] = mapped_column(primary_key=True)
    paid: Mapped[int] = mapped_column(default=0)


@pytest.fixture
def engine(database: str) -> Iterator[Engine]:
    engine = create_engine(database.replace("postgresql", "postgresql+psycopg"))
    yield engine
    engine.dispose()


def test_on_mysql_a_write_is_refused_though_its_snapshot_is_older_than_the_newer_holder(
    mysql_session: MySqlServer,
) -> None:
    pytest.importorskip("pymysql")
    engine = create_engine(mysql_session.url.replace("mysql", "mysql+pymysql", 1))
    Base.metadata.create_all(engine)
    with Session(engine) as late, Session(engine) as new:
        new.add(Invoice(id=1))
        new.commit()
        invoice = late.get_one(Invoice, 1)
        ours.execute_fenced(new, update(Invoice).values(paid=1), 7)
        new.commit()
        with pytest.raises(StaleToken, match="token 6 is older than 7"):
            ours.execute_fenced(late, update(Invoice).values(paid=2), 6)
        invoice.paid, invoice.fence = 3, 6
        with pytest.raises(StaleToken, match="token 6 is older than token 7"):
            late.commit()
    Base.metadata.drop_all(engine)
    engine.dispose()


def test_a_flush_is_refused_once_a_newer_holder_wrote_the_row(engine: Engine) -> None:
    with Session(engine) as old, Session(engine) as new, Session(engine) as without:
        late, unaware = old.get_one(Invoice, 1), without.get_one(Invoice, 1)
        row = new.get_one(Invoice, 1, with_for_update=True)
        row.fence, row.paid = 7, 1
        new.commit()
        row.fence, row.paid = 7, 2  # the same lease, another transaction
        new.commit()
        late.fence, late.paid = 6, 9
        with pytest.raises(StaleToken, match="token 6"):
            old.commit()
        old.rollback()
        old.get_one(Invoice, 1).fence = 6  # though it has read what the newer one wrote
        with pytest.raises(StaleToken, match="token 6"):
            old.commit()
        old.rollback()
        unaware.paid = 9  # under no lease: it has read what is not so any more
        with pytest.raises(StaleToken, match="token 0"):
            without.commit()
        without.rollback()
        unaware.fence = unaware.fence  # it knows the row anew, and needs no lock
        without.delete(unaware)
        without.commit()
        assert new.get(Invoice, 1, populate_existing=True) is None


def test_asyncio_s_sessions_are_refused_as_well(engine: Engine) -> None:
    async def use() -> None:
        asynchronous = create_async_engine(engine.url)
        async with AsyncSession(asynchronous) as session:
            row = await session.get_one(Invoice, 1)
            row.fence = 7
            await session.commit()
            await session.refresh(row)
            row.fence = 6
            with pytest.raises(StaleToken):
                await session.commit()
        await asynchronous.dispose()

    asyncio.run(use())


def test_core_s_changes_are_refused_as_a_whole(engine: Engine) -> None:
    invoices = Table("invoices", MetaData(), autoload_with=engine)

    def paid(connection: Connection) -> list[int]:
        return list(connection.scalars(select(invoices.c.paid).order_by(invoices.c.id)))

    with engine.begin() as connection:
        one = update(invoices).where(invoices.c.id == 1).values(paid=1)
        assert ours.execute_fenced(connection, one, 7).rowcount == 1
        assert ours.execute_fenced(connection, one.where(invoices.c.paid == 5), 8).rowcount == 0
    with pytest.raises(StaleToken, match="token 6 is older than 7"), engine.begin() as connection:
        ours.execute_fenced(connection, update(invoices).values(paid=9), 6)
    with pytest.raises(StaleToken, match="token 6 is older than 7"), engine.begin() as connection:
        ours.execute_fenced(connection, delete(invoices), 6)
    with engine.connect() as connection:
        assert paid(connection) == [1, 0]
        assert ours.execute_fenced(connection, delete(invoices), 7).rowcount == 2
    with pytest.raises(Misuse, match="no column 'fence'"), engine.connect() as connection:
        ours.execute_fenced(connection, update(Table("other", MetaData(), Column("id", Integer))).values(id=1), 6)


def test_a_new_row_has_the_fence_0(engine: Engine) -> None:
    with Session(engine) as session:
        session.add(Invoice(id=5))
        session.execute(insert(Invoice).values(id=6))
        session.commit()
        assert list(session.scalars(select(Invoice.fence).where(Invoice.id > 4))) == [0, 0]


def test_an_sqlalchemy_that_is_too_old_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, ours.__name__)
    monkeypatch.setattr(sqlalchemy, "__version__", "1.4.54")
    with pytest.raises(holdfast.Unsupported, match=r"SQLAlchemy 2 or later, not 1\.4\.54"):
        importlib.import_module(ours.__name__)
