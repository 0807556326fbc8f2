"""`once` stores a row of SQLModel without changing the row or its session."""

import re

import pytest
from pydantic import BaseModel
from sqlalchemy import JSON, event, inspect, orm, text
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlmodel import Field, Session, SQLModel, create_engine, select

import holdfast

pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning", "error::sqlalchemy.exc.SAWarning")


class Table(SQLModel, registry=orm.registry()):
    pass


class Order(Table, table=True):
    shop: str = Field(default="north", primary_key=True)
    id: int = Field(default=1, primary_key=True)
    cents: int = Field(default=0, sa_column_kwargs={"name": "amount"})
    tags: list = Field(default=[], sa_type=JSON)


class Search(BaseModel):
    """A model that only pydantic can dump, because of its pattern."""

    order: Order
    pattern: re.Pattern


@pytest.fixture
def databases(tmp_path):
    engines = {name: create_engine(f"sqlite:///{tmp_path}/{name}.db") for name in ("north", "south")}
    for engine in engines.values():
        Table.metadata.create_all(engine)
    yield engines
    for engine in engines.values():
        engine.dispose()


@pytest.fixture
def session(databases):
    with Session(databases["north"]) as session:
        yield session


def save(session, row, *others):
    session.add_all([*others, row])
    session.commit()
    return row


def copy_for_duplicates(hf, result):
    assert hf.once("order").call(lambda: result) is result
    return hf.once("order").call(pytest.fail)


def test_a_committed_row_stays_expired_and_duplicates_get_its_columns(hf, session):
    order = save(session, Order(cents=7, tags=["gift"]), Order(id=2), Order(shop="east"))
    assert copy_for_duplicates(hf, order).model_dump() == {"shop": "north", "id": 1, "cents": 7, "tags": ["gift"]}
    assert inspect(order).unloaded == set(Order.model_fields)
    assert not session.in_transaction()
    assert not session.info


def test_a_query_keeps_an_edit_in_place_that_is_flagged_later(hf, session):
    order = hf.once("order").call(lambda: save(session, Order()))
    order.tags.append("gift")
    session.exec(select(Order)).all()
    orm.attributes.flag_modified(order, "tags")
    session.commit()
    assert order.tags == ["gift"]


def test_the_row_shows_a_write_that_its_session_has_not_seen(hf, session):
    order = hf.once("order").call(lambda: save(session, Order()))
    session.connection().execute(text('UPDATE "order" SET amount = 9'))
    assert order.cents == 9


def test_a_change_since_the_commit_is_stored_but_not_flushed(hf, session):
    order = save(session, Order(tags=["gift"]))
    order.cents = 5
    duplicate = copy_for_duplicates(hf, order)
    assert (duplicate.cents, duplicate.tags) == (5, ["gift"])
    assert order in session.dirty
    assert inspect(order).unloaded == {"shop", "id", "tags"}


def test_a_value_that_the_open_transaction_has_computed_is_stored(hf, session):
    order = save(session, Order(cents=1))
    order.cents = Order.cents + 1
    session.flush()
    assert copy_for_duplicates(hf, order).cents == 2
    session.commit()
    assert order.cents == 2


def test_a_row_that_the_application_filters_out_is_stored(hf, session):
    @event.listens_for(session, "do_orm_execute")
    def hide_refunded(query):
        if query.is_select and not query.is_column_load:
            query.statement = query.statement.options(orm.with_loader_criteria(Order, Order.cents > 0))

    assert copy_for_duplicates(hf, save(session, Order(cents=-3))).cents == -3


def test_a_row_is_read_from_the_database_of_its_class(hf, databases):
    with Session(databases["north"], binds={Order: databases["south"]}) as session:
        assert copy_for_duplicates(hf, save(session, Order(cents=7))).cents == 7


def test_a_row_is_read_from_its_own_shard(hf, databases):
    with ShardedSession(
        shards=databases,
        shard_chooser=lambda mapper, row, **_: "south" if row.cents else "north",
        identity_chooser=lambda *_, **__: list(databases),
        execute_chooser=lambda query: list(databases),
    ) as session:
        save(session, Order())
        assert copy_for_duplicates(hf, save(session, Order(cents=7))).cents == 7


def test_a_row_that_was_deleted_meanwhile_gives_duplicates_no_result(hf, session):
    order = save(session, Order())
    with session.bind.begin() as other:
        other.execute(text('DELETE FROM "order"'))
    with pytest.raises(holdfast.NoResult):
        copy_for_duplicates(hf, order)
    assert not session.in_transaction()


def test_a_model_that_pydantic_dumps_is_stored_with_the_columns_of_its_expired_row(hf, session):
    search = Search(order=save(session, Order(cents=7)), pattern="a+")
    assert copy_for_duplicates(hf, search).order.cents == 7
    assert inspect(search.order).unloaded == set(Order.model_fields)
