"""A fence that refuses every holder after a move to another engine names the option that ends this."""

import contextlib
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis
from sqlalchemy import create_engine, orm, update

import holdfast
from holdfast import fence
from holdfast.integrations.sqlalchemy import Fenced, execute_fenced
from tests.support.advice import part

pytestmark = pytest.mark.live

type Write = Callable[[holdfast.sync.Lease], object]


class Stock(Fenced, orm.declarative_base()):
    __tablename__ = "stock"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


@pytest.fixture(params=["row", "redis", "store", "statement", "object"])
def write(request: pytest.FixtureRequest, tmp_path: Path, redis_url: str) -> Iterator[Write]:
    """Makes one kind of fenced write."""
    database = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Stock.metadata.create_all(database)
    with orm.Session(database) as session, session.begin():
        session.add(Stock(id=1, fence=1))

    def to_row(lease: holdfast.sync.Lease) -> None:
        with contextlib.closing(sqlite3.connect(tmp_path / "shop.db")) as connection, connection:
            fence.row(connection.cursor(), "stock", {"id": 1}, lease, mark="?")

    def to_redis(lease: holdfast.sync.Lease) -> None:
        with redis.Redis.from_url(redis_url) as client:
            fence.redis(client, lease, "SET", "stock", 1)

    def to_store(lease: holdfast.sync.Lease) -> None:
        with holdfast.ShardedStore([f"sqlite://{tmp_path}/{name}.db" for name in "abc"]) as store:
            store.put("stock", b"1", token=lease)

    def by_statement(lease: holdfast.sync.Lease) -> None:
        with orm.Session(database) as session, session.begin():
            execute_fenced(session, update(Stock).where(Stock.id == 1).values(id=1), lease)

    def to_object(lease: holdfast.sync.Lease) -> None:
        with orm.Session(database) as session, session.begin():
            session.get_one(Stock, 1).fence = lease.token

    writes = {"row": to_row, "redis": to_redis, "store": to_store, "statement": by_statement, "object": to_object}
    yield writes[request.param]
    database.dispose()


def test_the_option_that_the_refusal_names_lets_holders_write_again(
    write: Write, redis_url: str, zookeeper_url: str
) -> None:
    def write_under(url: str) -> int:
        with holdfast.connect(url) as client, client.lock("stock") as lease:
            write(lease)
            return lease.token

    highest = write_under(redis_url)
    with pytest.raises(holdfast.StaleToken) as refused:
        write_under(zookeeper_url)
    option = part(r"if every holder is refused after a move to another engine, add (\w+)", str(refused.value))
    write_under(f"{zookeeper_url}?{option}={highest}")
