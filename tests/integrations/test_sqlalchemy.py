"""Each way in which SQLAlchemy's ORM can write a `Fenced` row: checked, or refused with the way that works."""

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from sqlalchemy import CTE, ClauseElement, Engine, ForeignKey, create_engine, delete, insert, select, text, update
from sqlalchemy.dialects import sqlite
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    MappedAsDataclass,
    Session,
    load_only,
    mapped_column,
    relationship,
    scoped_session,
    sessionmaker,
)

from holdfast import Misuse, StaleToken, Unsupported
from holdfast.integrations.sqlalchemy import Fenced, execute_fenced, own_tokens


class Base(DeclarativeBase):
    pass


class Shop(Base):
    __tablename__ = "shops"
    id: Mapped[int] = mapped_column(primary_key=True)
    invoices: Mapped[list[Invoice]] = relationship(cascade="all, delete-orphan")
    visits: Mapped[list[Visit]] = relationship()
    parcels: Mapped[list[Parcel]] = relationship(post_update=True)


class Invoice(Fenced, Base):
    __tablename__ = "invoices"
    id: Mapped[int] = mapped_column(primary_key=True)
    paid: Mapped[int] = mapped_column(default=0)
    shop_id: Mapped[int | None] = mapped_column(ForeignKey("shops.id"))
    kind: Mapped[str] = mapped_column(default="invoice")
    __mapper_args__ = {"polymorphic_on": "kind", "polymorphic_identity": "invoice"}  # noqa: RUF012


class Refund(Invoice):
    __tablename__ = "refunds"
    id: Mapped[int] = mapped_column(ForeignKey("invoices.id"), primary_key=True)
    reason: Mapped[str] = mapped_column(default="")
    __mapper_args__ = {"polymorphic_identity": "refund"}  # noqa: RUF012


class Visit(Fenced, Base):
    __tablename__ = "visits"
    id: Mapped[int] = mapped_column(primary_key=True)
    shop_id: Mapped[int | None] = mapped_column(ForeignKey("shops.id"))
    changes: Mapped[int] = mapped_column(default=0, onupdate=text("changes + 1"))


class Document(Base):
    __tablename__ = "documents"
    id: Mapped[int] = mapped_column(primary_key=True)


class Contract(Fenced, Document):
    __tablename__ = "contracts"
    id: Mapped[int] = mapped_column(ForeignKey("documents.id"), primary_key=True)


class Parcel(Fenced, Base):
    __tablename__ = "parcels"
    id: Mapped[int] = mapped_column(primary_key=True)
    shop_id: Mapped[int | None] = mapped_column(ForeignKey("shops.id"))


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    """An engine whose rows were written under the token 7."""
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Shop(id=1, invoices=[Invoice(id=1, paid=100, fence=7)], visits=[Visit(id=1, fence=7)]))
        session.add_all([Parcel(id=1, shop_id=1, fence=7), Parcel(id=2, fence=7)])
        session.add(Refund(id=2, paid=100, fence=7))
    yield engine
    engine.dispose()


def stored(engine: Engine) -> list[tuple[int, int]]:
    with engine.connect() as connection:
        return [(paid, fence) for paid, fence in connection.execute(select(Invoice.paid, Invoice.fence))]


PAID = update(Invoice).where(Invoice.id == 1).values(paid=0, fence=6)
UPSERT = sqlite.insert(Invoice).values(id=1, paid=0)

UNCHECKED: dict[str, Callable[[Session], Any]] = {
    "update": lambda session: session.execute(PAID),
    "update, evaluated": lambda session: session.execute(PAID.execution_options(synchronize_session="evaluate")),
    "update, fetched": lambda session: session.execute(PAID, execution_options={"synchronize_session": "fetch"}),
    "update, not synchronized": lambda session: session.execute(PAID.execution_options(synchronize_session=False)),
    "update of a subclass": lambda session: session.execute(update(Refund).values(reason="late")),
    "update by keys": lambda session: session.execute(update(Invoice), [{"id": 1, "paid": 0, "fence": 6}]),
    "update returning": lambda session: session.scalars(PAID.returning(Invoice)),
    "delete": lambda session: session.execute(delete(Invoice)),
    "query, update": lambda session: session.query(Invoice).update({"paid": 0, "fence": 6}),
    "query, delete": lambda session: session.query(Invoice).filter_by(id=1).delete(),
    "bulk_update_mappings": lambda session: session.bulk_update_mappings(Invoice, [{"id": 1, "paid": 0}]),  # type: ignore[arg-type]
    "bulk_save_objects": lambda session: session.bulk_save_objects(iter([session.get(Invoice, 1)])),
    "upsert": lambda session: session.execute(UPSERT.on_conflict_do_update(set_={"paid": 0})),
    "upsert in the first clause": lambda session: session.execute(
        UPSERT.on_conflict_do_update(index_elements=["id"], set_={"paid": 0}).on_conflict_do_nothing()
    ),
    "upsert in the last clause": lambda session: session.execute(
        UPSERT.on_conflict_do_nothing(index_elements=["id"]).on_conflict_do_update(set_={"paid": 0})
    ),
    "upsert in a select": lambda session: session.scalars(
        select(Invoice).from_statement(UPSERT.on_conflict_do_update(set_={"paid": 0}).returning(Invoice))
    ),
    "update in a CTE": lambda session: session.execute(select(PAID.returning(Invoice.id).cte())),
    "delete in an added CTE": lambda session: session.execute(insert(Shop).add_cte(delete(Invoice).cte())),
    "update of several tables": lambda session: session.execute(update(Shop).values({Invoice.paid: 0})),
    "ordered update of several tables": lambda session: session.execute(update(Shop).ordered_values((Invoice.paid, 0))),
    "delete by a base class": lambda session: session.execute(delete(Document)),
    "replace": lambda session: session.execute(insert(Invoice).prefix_with("OR REPLACE").values(id=1, paid=0)),
}


@pytest.mark.parametrize("write", UNCHECKED.values(), ids=UNCHECKED)
def test_a_write_that_would_bypass_the_fence_is_refused(engine: Engine, write: Callable[[Session], Any]) -> None:
    with Session(engine) as session:
        with pytest.raises(Misuse, match=r"execute_fenced\(session, update\(…\), lease\)"):
            write(session)
        session.commit()
    assert stored(engine) == [(100, 7), (100, 7)]


@pytest.mark.parametrize(
    ("name", "write"),
    [
        ("_post_values_clause", "upsert"),
        ("_prefixes", "replace"),
        ("_values", "update of several tables"),
        ("_annotations", "update"),
    ],
)
def test_a_write_is_refused_also_if_sqlalchemy_renames_a_private_name(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, name: str, write: str
) -> None:
    def hide_from_holdfast(element: object, attribute: str) -> Any:
        if attribute == name and sys._getframe(1).f_globals.get("__name__", "").startswith("holdfast."):
            raise AttributeError(name, name=name)
        return object.__getattribute__(element, attribute)

    monkeypatch.setattr(ClauseElement, "__getattribute__", hide_from_holdfast)
    with Session(engine) as session:
        with pytest.raises(Unsupported, match=rf"has no {name}: pip install"):
            UNCHECKED[write](session)
        session.commit()
    assert stored(engine) == [(100, 7), (100, 7)]


def chain_of_ctes(first: Any, length: int) -> Any:
    """Return a query of the last of ``length`` CTEs, each of which refers several times to the one before."""
    step = first.cte()
    for number in range(length - 1):
        step = select(step).where(step.c.id > -number).cte()
    return select(step.c.id)


def test_the_search_for_writes_takes_linear_work_in_a_chain_of_ctes(engine: Engine) -> None:
    def count_visits(length: int) -> int:
        counting = mock.patch.object(CTE, "get_children", autospec=True, side_effect=CTE.get_children)
        with Session(engine) as session, counting as get_children:
            assert session.scalars(chain_of_ctes(select(Shop.id), length)).all() == [1]
        return get_children.call_count

    assert 0 < count_visits(12) <= 3 * count_visits(6)


def test_a_write_at_the_start_of_a_chain_of_ctes_is_refused(engine: Engine) -> None:
    with Session(engine) as session, pytest.raises(Misuse, match="execute_fenced"):
        session.execute(chain_of_ctes(PAID.returning(Invoice.id), 15))


def test_an_insert_is_accepted_if_all_its_conflict_clauses_do_nothing(engine: Engine) -> None:
    rows = sqlite.insert(Invoice).values([{"id": 1, "paid": 0}, {"id": 3, "paid": 5}])
    with Session(engine) as session, session.begin():
        session.execute(rows.on_conflict_do_nothing(index_elements=["id"]).on_conflict_do_nothing())
    assert stored(engine) == [(100, 7), (100, 7), (5, 0)]


def test_new_rows_tables_and_other_classes_need_no_check(engine: Engine) -> None:
    with Session(engine) as session, session.begin():
        session.execute(insert(Invoice), [{"id": 3}, {"id": 4}])
        session.execute(UPSERT.on_conflict_do_nothing())
        session.bulk_insert_mappings(Invoice, [{"id": 5}])  # type: ignore[arg-type]
        session.bulk_save_objects([Invoice(id=6), Shop(id=2)])
        session.bulk_update_mappings(Shop, [{"id": 1}])  # type: ignore[arg-type]
        session.execute(delete(Shop).where(Shop.id == 2))
        table = Base.metadata.tables["invoices"]
        session.execute(update(table).where(table.c.id > 2).values(paid=5))
        with pytest.raises(Misuse, match=r"unchecked write, run the statement on Invoice\.__table__"):
            session.execute(update(Invoice).values(paid=5))
    assert stored(engine)[2:] == [(5, 0)] * 4


@pytest.mark.parametrize("kind", ["session", "scoped session", "connection"])
def test_a_checked_statement_changes_rows_and_raises_their_fence(engine: Engine, kind: str) -> None:
    factory = scoped_session(sessionmaker(engine)) if kind == "scoped session" else lambda: Session(engine)
    with engine.connect() if kind == "connection" else factory() as target:
        assert execute_fenced(target, update(Invoice).where(Invoice.id == 1).values(paid=1), 8).rowcount == 1
        target.commit()
        with pytest.raises(StaleToken, match="token 7 is older than 8"):
            execute_fenced(target, update(Invoice).values(paid=0), 7)
        target.rollback()
    assert stored(engine) == [(1, 8), (100, 7)]


def test_a_session_of_asyncio_is_checked_as_well(engine: Engine) -> None:
    pytest.importorskip("aiosqlite")

    async def use() -> None:
        asynchronous = create_async_engine(f"sqlite+aiosqlite:///{engine.url.database}")
        async with async_sessionmaker(asynchronous)() as session:
            assert isinstance(session, AsyncSession)
            assert (await execute_fenced(session, update(Invoice).values(paid=1), 8)).rowcount == 2
            await session.commit()
            with pytest.raises(Misuse, match="execute_fenced"):
                await session.execute(PAID)
        async with asynchronous.connect() as connection:
            with pytest.raises(StaleToken, match="token 6 is older than 8"):
                await execute_fenced(connection, delete(Invoice), 6)
        scoped = async_scoped_session(async_sessionmaker(asynchronous), asyncio.current_task)
        with pytest.raises(StaleToken, match="token 6 is older than 8"):
            await execute_fenced(scoped, delete(Invoice), 6)
        await scoped.remove()
        await asynchronous.dispose()

    asyncio.run(use())
    assert stored(engine) == [(1, 8), (1, 8)]


def late_merge(session: Session) -> None:
    session.merge(Invoice(id=1, paid=0, fence=6))


def late_orphan(session: Session) -> None:
    session.get(Shop, 1).invoices.clear()


def late_cascade(session: Session) -> None:
    session.delete(session.get(Shop, 1))


def late_removal(session: Session) -> None:
    session.get(Shop, 1).visits.clear()


def late_parcel(session: Session) -> None:
    session.get(Shop, 1).parcels.append(session.get(Parcel, 2))


def late_removal_of_parcels(session: Session) -> None:
    session.get(Shop, 1).parcels.clear()


WRITES = (late_merge, late_orphan, late_cascade, late_removal, late_parcel, late_removal_of_parcels)


@pytest.mark.parametrize("write", WRITES)
def test_merged_objects_and_cascades_are_checked(engine: Engine, write: Callable[[Session], None]) -> None:
    with Session(engine) as session, Session(engine) as newer:
        session.expire_on_commit = False
        shop, parcel = session.get(Shop, 1), session.get(Parcel, 2)
        assert {one.fence for one in (*shop.invoices, *shop.visits, *shop.parcels, parcel)} == {7}
        session.commit()  # SQLite lets one transaction write at a time
        execute_fenced(newer, update(Invoice).values(paid=1), 9)
        execute_fenced(newer, update(Visit), 9)
        execute_fenced(newer, update(Parcel), 9)
        newer.commit()
        write(session)
        with pytest.raises(StaleToken, match="is older than token 9"):
            session.commit()
        session.rollback()
    assert stored(engine) == [(1, 9), (1, 9)]


@pytest.mark.parametrize("orphan", [True, False])
def test_a_new_object_in_the_place_of_a_deleted_one_is_checked(engine: Engine, orphan: bool) -> None:
    def replace(token: int) -> None:
        with Session(engine) as session, session.begin():
            new = Invoice(id=1, paid=0, fence=token)
            if orphan:
                session.get(Shop, 1).invoices = [new]
            else:
                session.delete(session.get(Invoice, 1))
                session.add(new)

    with pytest.raises(StaleToken, match="token 6 is older than token 7"):
        replace(6)
    replace(8)
    assert stored(engine)[0] == (0, 8)


def test_a_checked_statement_cannot_lower_the_fence(engine: Engine) -> None:
    table = Base.metadata.tables["invoices"]
    statements = (
        update(table).values({table.c.fence: 2}),
        update(table).values(fence=2),
        update(Invoice).values(fence=2),
    )
    for token, statement in enumerate(statements, 8):
        with Session(engine) as session, session.begin():
            execute_fenced(session, statement, token)
        assert stored(engine) == [(100, token)] * 2


def test_a_session_with_a_database_for_each_class_is_checked(engine: Engine) -> None:
    with Session(binds={Base: engine}) as session, pytest.raises(StaleToken):
        execute_fenced(session, update(Invoice).values(paid=0), 6)


def test_the_check_does_not_count_as_a_change_of_the_row(engine: Engine) -> None:
    with Session(engine) as session:
        visit = session.get(Visit, 1)
        visit.fence = 8
        session.commit()
        assert visit.changes == 1


def test_a_fence_that_is_no_token_is_refused(engine: Engine) -> None:
    with Session(engine) as session:
        session.get(Invoice, 1).fence = None  # type: ignore[assignment]
        with pytest.raises(Misuse, match=r"must be the token of your lease \(lease.token\), not None"):
            session.commit()


def test_an_object_is_checked_by_the_key_that_it_had(engine: Engine) -> None:
    with Session(engine) as session:
        invoice, refund = session.get(Invoice, 1), session.get(Refund, 2)
        invoice.id, invoice.fence, refund.reason, refund.fence = 5, 8, "broken", 8
        session.commit()
        refund.fence = 7
        with pytest.raises(StaleToken, match=r"token 7 is older than token 8, which is stored in Refund \(2,\)"):
            session.commit()


def test_an_object_read_without_its_fence_is_refused(engine: Engine) -> None:
    with Session(engine) as session:
        invoice = session.scalars(select(Invoice).options(load_only(Invoice.paid)).where(Invoice.id == 1)).one()
        invoice.paid = 0
        with pytest.raises(Misuse, match="was read without its 'fence' column"):
            session.commit()
        session.rollback()
        invoice.paid, invoice.fence = 0, 7
        session.commit()
    assert stored(engine)[0] == (0, 7)


def test_only_statements_that_have_a_fence_are_taken(engine: Engine) -> None:
    with Session(engine) as session:
        with pytest.raises(Misuse, match="takes an UPDATE or DELETE statement, not Select"):
            execute_fenced(session, select(Invoice), 8)  # type: ignore[call-overload]
        with pytest.raises(Misuse, match="Refund inherits its 'fence' column from another table"):
            execute_fenced(session, update(Refund).values(reason="x"), 8)
        with pytest.raises(Misuse, match="has no column 'fence'"):
            execute_fenced(session, delete(Shop), 8)


def use_fence(cls: Any, engine: Engine) -> None:
    with Session(engine) as session:
        row = cls(id=1)
        session.add(row)
        session.commit()
        assert row.fence == 0
        row.fence, row.paid = 7, 1
        session.commit()
        row.fence = 6
        with pytest.raises(StaleToken, match="token 6 is older than token 7"):
            session.commit()


@pytest.mark.parametrize("fenced_first", [True, False])
def test_dataclasses_can_be_fenced(engine: Engine, fenced_first: bool) -> None:
    class DataBase(MappedAsDataclass, DeclarativeBase):
        pass

    class Order(*((Fenced, DataBase) if fenced_first else (DataBase, Fenced))):  # type: ignore[misc]
        __tablename__ = "orders"
        id: Mapped[int] = mapped_column(primary_key=True)
        paid: Mapped[int] = mapped_column(default=0)

    DataBase.metadata.create_all(engine)
    use_fence(Order, engine)


def test_a_model_of_sqlmodel_can_be_fenced(engine: Engine) -> None:
    sqlmodel = pytest.importorskip("sqlmodel")

    class Letter(Fenced, sqlmodel.SQLModel, table=True):  # type: ignore[misc]
        id: int = sqlmodel.Field(primary_key=True)
        paid: int = 0

    sqlmodel.SQLModel.metadata.create_all(engine)
    use_fence(Letter, engine)
    assert Letter(id=2, fence=8).model_dump() == {"id": 2, "paid": 0, "fence": 8}
    with sqlmodel.Session(engine) as session, pytest.raises(Misuse, match="execute_fenced"):
        session.exec(delete(Letter))


def test_a_flush_is_checked_although_the_driver_counts_no_rows(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sqlalchemy.CursorResult.rowcount", -1)
    with Session(engine) as session:
        session.get(Invoice, 1).fence = 6
        with pytest.raises(StaleToken):
            session.flush()


def test_a_related_object_keeps_its_writers_token_in_a_merge(engine: Engine) -> None:
    with Session(engine) as session:
        session.get(Invoice, 1).fence = 6
        session.rollback()
        shop = session.get(Shop, 1)
        shop.invoices[0].paid = 0
    with Session(engine) as session:
        session.merge(shop)
        with pytest.raises(StaleToken, match="token 6 is older than token 7"):
            session.commit()


def test_a_token_for_one_row_does_not_count_for_another(engine: Engine) -> None:
    with Session(engine) as session:
        refund = session.get(Refund, 2)
        refund.fence = 6
        session.rollback()
        execute_fenced(session, update(Invoice).where(Invoice.id == 1), 9)
        refund.reason = "late"
        with pytest.raises(StaleToken, match="token 6 is older than token 7"):
            session.commit()


def test_each_changed_row_needs_its_token_by_the_commit(engine: Engine) -> None:
    with Session(engine) as session:
        invoice = session.get(Invoice, 1)
        refund = session.get(Refund, 2)
        invoice.paid = refund.paid = 0
        session.flush()
        invoice.fence = 8
        with pytest.raises(Misuse, match=r"Refund \(2,\) was changed without a fencing token"):
            session.commit()
        assert stored(engine) == [(100, 7), (100, 7)]
        refund.fence = 8
        session.commit()
    assert stored(engine) == [(0, 8), (0, 8)]


def test_a_statement_gives_its_token_to_a_change_although_another_locks_statement_follows(engine: Engine) -> None:
    with Session(engine) as session, session.begin():
        for key, token in [(1, 20), (2, 10)]:
            execute_fenced(session, update(Invoice).where(Invoice.id == key), token)
            session.get(Invoice, key).paid = 0
    assert stored(engine) == [(0, 20), (0, 10)]


def test_a_session_remembers_the_tokens_of_its_latest_rows(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(own_tokens, "MAX_ROWS", 2)
    with Session(engine) as session:
        for token in (10, 11, 12):
            session.add(Parcel(fence=token))
            session.commit()
        assert [*own_tokens.tokens_of(session).of_rows.values()] == [11, 12]


@pytest.mark.live
@pytest.mark.parametrize("has_new_lease", [True, False])
@pytest.mark.parametrize("is_released", [True, False])
def test_a_change_in_a_savepoint_is_judged_at_the_commit(
    postgres_url: str, is_released: bool, has_new_lease: bool
) -> None:
    engine = create_engine("postgresql+psycopg://" + postgres_url.partition("://")[2].partition("?")[0])
    Base.metadata.create_all(engine)
    try:
        with Session(engine) as session:
            session.add(invoice := Invoice(id=1, paid=100, fence=6))
            session.commit()
            with Session(engine) as other, other.begin():
                other.get(Invoice, 1).fence = 7
            with nullcontext() if has_new_lease else pytest.raises(StaleToken), session.begin():
                savepoint = session.begin_nested()
                invoice.paid = 0
                if is_released:
                    savepoint.commit()
                if has_new_lease:
                    invoice.fence = 8
        assert stored(engine) == [(0, 8) if has_new_lease else (100, 7)]
    finally:
        Base.metadata.drop_all(engine)
        engine.dispose()


@pytest.mark.parametrize("is_flushed", [True, False])
def test_a_savepoint_of_sqlite_commits_no_late_write(engine: Engine, is_flushed: bool) -> None:
    with Session(engine) as session:
        invoice = session.get(Invoice, 1)
        invoice.fence = 6
        session.rollback()
        savepoint = session.begin_nested()
        invoice.paid = 0
        if is_flushed:
            session.flush()
        with pytest.raises(StaleToken):
            savepoint.commit()
    assert stored(engine)[0] == (100, 7)
