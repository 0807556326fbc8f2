"""After an error, PostgreSQL answers a commit by rolling back. The transaction's keys are then not recorded."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest
from django import db
from django.db import transaction
from sqlalchemy import URL, create_engine, make_url, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import holdfast
from tests.support.django_live import clients

pytestmark = pytest.mark.live

CREATE = "CREATE TEMPORARY TABLE bookings (event int)"
BOOK = "INSERT INTO bookings VALUES (1)"
COUNT = "SELECT count(*) FROM bookings"
FAIL = "SELECT 1 / 0"


class Database(NamedTuple):
    execute: Callable[[str], Any]
    begin: Callable[[], Any]
    savepoint: Callable[[], Any]
    session: Session | None = None


@pytest.fixture
def address(postgres_url: str) -> URL:
    return make_url(postgres_url).set(drivername="postgresql+psycopg", query={})


@pytest.fixture
def with_django(address: URL, monkeypatch: pytest.MonkeyPatch) -> Iterator[Database]:
    settings = {
        **db.connections.settings["default"],
        "ENGINE": "django.db.backends.postgresql",
        "NAME": address.database,
        "USER": address.username,
        "PASSWORD": address.password,
        "HOST": address.host,
        "PORT": address.port,
    }
    monkeypatch.setitem(db.connections.settings, "shop", settings)
    with clients({"URL": "memory://"}), contextlib.closing(db.connections["shop"]) as shop, shop.cursor() as cursor:
        yield Database(cursor.execute, lambda: transaction.atomic("shop"), lambda: transaction.atomic("shop"))
    del db.connections["shop"]


@pytest.fixture
def with_sqlalchemy(address: URL) -> Iterator[Database]:
    engine = create_engine(address)
    with Session(engine) as session:
        yield Database(lambda sql: session.execute(text(sql)), session.begin, session.begin_nested, session)
    engine.dispose()


@pytest.mark.parametrize("library", ["django", "sqlalchemy"])
@pytest.mark.parametrize("error_comes", ["in the work", "after the work"])
@pytest.mark.parametrize("has_savepoint", [False, True], ids=["bare", "savepoint"])
def test_a_booking_exists_once_after_a_caught_error_and_retries(
    hf: Any, request: pytest.FixtureRequest, library: str, error_comes: str, has_savepoint: bool
) -> None:
    caplog = request.getfixturevalue("caplog")
    database: Database = request.getfixturevalue(f"with_{library}")
    once = hf.once("event", same_arguments=False, transaction=database.session or True)

    def catch_error(place: str) -> None:
        if place == error_comes:
            block = database.savepoint() if has_savepoint else contextlib.nullcontext()
            with pytest.raises((db.DataError, DBAPIError)), block:
                database.execute(FAIL)

    def book(*, fails: bool) -> None:
        database.execute(BOOK)
        if fails:
            catch_error("in the work")

    with database.begin():
        database.execute(CREATE)
    with database.begin():
        once.call(book, fails=True)
        catch_error("after the work")
    for _ in range(2):
        with database.begin():
            once.call(book, fails=False)
    assert database.execute(COUNT).fetchone() == (1,)
    assert ("instead of committing it" in caplog.text) is not has_savepoint


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
@pytest.mark.parametrize("work_commits", [False, True])
def test_the_same_holds_with_asyncio(address: URL, driver: str, work_commits: bool) -> None:
    async def main() -> int:
        engine = create_async_engine(address.set(drivername=f"postgresql+{driver}"))
        async with holdfast.aio.connect(f"memory://{driver}-{work_commits}") as hf, AsyncSession(engine) as session:

            async def book(fails: bool) -> None:
                await session.execute(text(BOOK))
                if fails:
                    with pytest.raises(DBAPIError):
                        await session.execute(text(FAIL))
                if work_commits:
                    await session.commit()

            await session.execute(text(CREATE))
            await session.commit()
            for fails in True, False, False:
                await hf.once("event", transaction=session, same_arguments=False).call(book, fails)
                await session.commit()
            count = await session.scalar(text(COUNT))
        await engine.dispose()
        return count

    assert asyncio.run(main()) == 1
