"""Without ``transaction=``, `once` follows the sessions in which its function has left uncommitted writes."""

import asyncio
import contextlib
import contextvars
import gc
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import sqlalchemy
from sqlalchemy import Engine, create_engine, event, func, insert, make_url, select, text, update
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import holdfast
from holdfast import AcquireTimeout, Unavailable, testing
from holdfast._orms import sqlalchemy_writes
from holdfast._orms.sqlalchemy_writes import _is_write
from holdfast._runtime.threads import drive
from holdfast.core.contention.shared_requests import look
from holdfast.core.once import found_sessions, per_key
from holdfast.core.once.duplicates import AT_LOCK
from holdfast.core.once.marks import find_mark
from holdfast.lab.servers import eventually
from holdfast.model import Turnstile


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    state: Mapped[str] = mapped_column(default="new")

    def pay(self) -> None:
        self.state = "paid"


@pytest.fixture
def engine(tmp_path: Any) -> Iterator[Engine]:
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    event.listen(engine, "connect", lambda driver, _: driver.execute("PRAGMA synchronous = OFF"))
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(insert(Order).values(id=1))
    yield engine
    engine.dispose()


@pytest.fixture
def session(hf: Any, engine: Engine) -> Iterator[Session]:
    hf.once("a")  # as a decorator does, before any transaction
    with Session(engine) as session:
        yield session


def run(hf: Any, work: Callable[[], object], **options: Any) -> object:
    return hf.once("a", **options).call(lambda: [work(), "first"][1])


def duplicate(hf: Any) -> object:
    """Return what another process gets at once."""
    try:
        return hf.other().once("a", timeout_s=0).call(lambda: "ran")
    except AcquireTimeout:
        return "waits"


WRITES: dict[str, Callable[[Session, Order], object]] = {
    "add": lambda session, order: session.add(Order(id=2)),
    "flush": lambda session, order: (session.add(Order(id=2)), session.flush()),
    "autoflush": lambda session, order: (order.pay(), session.scalar(select(func.count(Order.id)))),
    "merge": lambda session, order: session.merge(Order(id=1, state="paid")),
    "attribute": lambda session, order: order.pay(),
    "delete": lambda session, order: session.delete(order),
    "statement": lambda session, order: session.execute(update(Order).values(state="paid")),
    "many": lambda session, order: session.scalars(insert(Order).returning(Order.id), [{"id": 2}, {"id": 3}]).all(),
    "text": lambda session, order: session.execute(text("/* select */ UPDATE orders SET state = 'paid'")),
    "connection": lambda session, order: session.connection().exec_driver_sql("UPDATE orders SET state = 'paid'"),
    "bulk": lambda session, order: session.bulk_insert_mappings(Order, [{"id": 2}]),
    "after a commit": lambda session, order: (session.commit(), order.pay()),
}


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("callers_work", ["none", "pending"])
@pytest.mark.parametrize(("end", "answer"), [("commit", "first"), ("rollback", "ran"), ("close", "ran")])
def test_a_key_is_recorded_only_with_the_functions_writes(
    hf: Any, session: Session, write: str, callers_work: str, end: str, answer: str
) -> None:
    order = session.get_one(Order, 1)
    if callers_work == "pending":
        order.state = "reserved"
        session.add(Order(id=9))
    assert run(hf, lambda: WRITES[write](session, order)) == "first"
    assert duplicate(hf) == "waits"
    getattr(session, end)()
    hf.clock.advance(1)
    assert duplicate(hf) == answer


NO_WRITES: dict[str, Callable[[Session], object]] = {
    "nothing": lambda session: None,
    "query": lambda session: session.scalars(select(Order).with_for_update()).all(),
    "text": lambda session: session.execute(text("WITH found AS (SELECT 1) SELECT * FROM found")),
    "savepoint": lambda session: session.begin_nested().commit(),
    "committed": lambda session: (session.add(Order(id=2)), session.commit(), session.get(Order, 1)),
    "rolled back by itself": lambda session: (session.add(Order(id=2)), session.flush(), session.rollback()),
}


@pytest.mark.parametrize("work", NO_WRITES)
@pytest.mark.parametrize("callers_work", ["none", "pending", "flushed"])
def test_a_function_without_uncommitted_writes_is_recorded_at_once(
    hf: Any, session: Session, caplog: pytest.LogCaptureFixture, work: str, callers_work: str
) -> None:
    if callers_work != "none":
        session.get_one(Order, 1).pay()
        session.add(Order(id=9))
    if callers_work == "flushed":
        session.flush()
    run(hf, lambda: NO_WRITES[work](session))
    assert (duplicate(hf), caplog.messages) == ("first", [])


@pytest.mark.parametrize(
    ("sql", "is_write"),
    [
        ("-- insert\n (SELECT 1)", False),
        ("WITH a AS (SELECT updated FROM t FOR UPDATE) SELECT 1 FOR NO KEY UPDATE", False),
        ("SET LOCAL lock_timeout = 5", False),
        ("WITH a AS (UPDATE t SET n = 1 RETURNING n) SELECT * FROM a", True),
        ("CALL book(1)", True),
    ],
)
def test_a_statement_counts_as_a_write_unless_it_is_known_not_to_be(sql: str, is_write: bool) -> None:
    assert _is_write(sql) is is_write


def test_the_callers_rows_stay_the_callers_if_two_threads_have_added_the_listeners(hf: Any, session: Session) -> None:
    event.listen(session, "before_flush", sqlalchemy_writes._on_flush)
    session.add(Order(id=9))
    run(hf, lambda: session.scalars(select(Order)).all())
    assert duplicate(hf) == "first"


@pytest.mark.parametrize("version", ["1.3.24", "1.4.54"])
def test_the_sessions_of_sqlalchemy_1_are_left_alone(monkeypatch: pytest.MonkeyPatch, version: str) -> None:
    monkeypatch.setattr(sqlalchemy, "__version__", version)
    monkeypatch.setattr(event, "listen", pytest.fail)
    monkeypatch.setattr(sqlalchemy_writes, "_listen", sqlalchemy_writes._listen.__wrapped__)
    assert not sqlalchemy_writes.watch_sessions()


def test_writes_that_the_database_has_committed_are_not_waited_for(hf: Any, engine: Engine) -> None:
    with Session(engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
        run(hf, lambda: session.execute(text("DELETE FROM orders")))
    assert duplicate(hf) == "first"


def test_a_write_on_another_connection_is_not_the_sessions(hf: Any, session: Session, engine: Engine) -> None:
    def work() -> None:
        session.get(Order, 1)
        with engine.begin() as connection:
            connection.execute(text("DELETE FROM orders"))

    run(hf, work)
    assert duplicate(hf) == "first"


def test_a_row_among_the_arguments_shows_its_session(hf: Any, session: Session) -> None:
    order = contextvars.Context().run(session.get_one, Order, 1)  # as a dependency of FastAPI loads it
    hf.once("a", same_arguments=False).call(order.pay)
    session.rollback()
    assert hf.once("a").call(lambda: "ran") == "ran"


def test_false_records_at_once_and_does_not_warn(hf: Any, session: Session, caplog: pytest.LogCaptureFixture) -> None:
    run(hf, lambda: session.add(Order(id=2)), transaction=False)
    assert (duplicate(hf), caplog.messages) == ("first", [])


def test_one_warning_for_each_function_names_both_choices(
    hf: Any, session: Session, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(found_sessions, "_warned", set())

    def place() -> None:
        session.add(Order())

    for key in "a", "b":
        hf.once(key).call(place)
    (warning,) = caplog.messages
    assert all(part in warning for part in ("place has left", "transaction=session", "transaction=False"))


def test_the_same_thread_gets_the_result_and_can_forget_it_before_the_commit(hf: Any, session: Session) -> None:
    run(hf, lambda: session.add(Order(id=2)))
    assert hf.once("a").call(pytest.fail) == "first"
    assert hf.once("a").forget()
    session.commit()
    assert hf.once("a").call(lambda: "ran") == "ran"


def test_the_writes_of_an_inner_run_are_those_of_the_outer_run_too(hf: Any, session: Session) -> None:
    run(hf, lambda: hf.once("inner").call(lambda: session.add(Order(id=2))))
    session.rollback()
    assert [hf.once(key).call(lambda: "ran") for key in ("a", "inner")] == ["ran", "ran"]


@pytest.mark.parametrize(("end", "answer"), [("commit", "first"), ("rollback", "ran")])
def test_all_sessions_must_commit(hf: Any, session: Session, engine: Engine, end: str, answer: str) -> None:
    with Session(engine) as second:
        run(hf, lambda: (session.add(Order(id=2)), second.add(Order(id=3))))
        session.commit()
        assert duplicate(hf) == "waits"
        getattr(second, end)()
    hf.clock.advance(1)
    assert duplicate(hf) == answer


def test_a_session_that_is_dropped_frees_its_key(hf: Any) -> None:
    run(hf, lambda: Session().add(Order(id=2)))
    gc.collect()
    assert hf.once("a").call(lambda: "ran") == "ran"


def test_a_duplicate_waits_a_minute_for_the_commit(hf: Any, session: Session) -> None:
    run(hf, lambda: session.add(Order(id=2)))
    began = hf.clock.now()
    with pytest.raises(AcquireTimeout):
        hf.other().once("a").call(pytest.fail)
    assert hf.clock.now() - began == pytest.approx(60, abs=1)


def test_a_duplicate_waits_as_long_as_the_function_runs() -> None:
    async def main() -> list[str]:
        async with testing.aio_client() as hf:

            async def work() -> str:
                await hf.clock.advance(200)
                return "first"

            return await asyncio.gather(*(hf.once("a").call(work) for _ in range(12)))

    assert asyncio.run(main()) == ["first"] * 12


def test_many_duplicates_that_have_waited_over_a_minute_get_the_result_without_delay() -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            may_end = asyncio.Event()
            first = asyncio.create_task(hf.other().once("a").call(may_end.wait))
            await hf.clock.advance(1)
            duplicates = [asyncio.create_task(hf.once("a").call(may_end.wait)) for _ in range(AT_LOCK + 4)]
            await hf.clock.advance(70)
            waiting = (await look(hf.session, Turnstile("lock", "a", 1))).claims[1:]
            may_end.set()
            await first
            await hf.clock.advance(5)
            assert all(duplicate.done() for duplicate in duplicates)
            assert len(waiting) <= AT_LOCK

    asyncio.run(main())


def test_a_timeout_of_the_function_is_not_taken_for_that_of_a_duplicate(hf: Any) -> None:
    with hf.other().lock("b"), pytest.raises(AcquireTimeout):
        run(hf, lambda: hf.lock("b").acquire(timeout_s=1))


def test_the_limit_of_the_wait_does_not_make_a_call_outwait_an_outage(hf: Any) -> None:
    hf.ping()
    began = hf.clock.now()
    with hf.engine.unavailable(op="enter"), pytest.raises(Unavailable):
        run(hf, pytest.fail)
    assert hf.clock.now() - began < 30


@pytest.mark.live
@pytest.mark.parametrize("server", ["sqlite", "redis", "postgres"])
def test_a_duplicate_gives_up_on_a_real_engine_and_no_mark_is_left(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, session: Session, server: str
) -> None:
    url = request.getfixturevalue(f"{server}_url")
    with holdfast.connect(url) as hf, holdfast.connect(url) as other:
        run(hf, lambda: session.add(Order(id=2)))
        monkeypatch.setattr(per_key, "DEADLOCK_S", 0.0)
        with pytest.raises(AcquireTimeout):
            other.once("a").call(pytest.fail)
        name = found_sessions.UNCOMMITTED + drive(look(hf.session, Turnstile("lock", "a", 1))).admitted[0].id
        session.commit()
        assert other.once("a").call(pytest.fail) == "first"
        eventually(lambda: drive(find_mark(other.session, name)) is None)


@pytest.mark.live
def test_a_commit_that_postgresql_turns_into_a_rollback_records_nothing(hf: Any, postgres_url: str) -> None:
    engine = create_engine(make_url(postgres_url).set(drivername="postgresql+psycopg", query={}))
    with Session(engine) as session, session.begin():
        run(hf, lambda: session.execute(text("CREATE TEMPORARY TABLE bookings (event int)")))
        with contextlib.suppress(DBAPIError):
            session.execute(text("SELECT 1 / 0"))
    engine.dispose()
    assert hf.once("a").call(lambda: "ran") == "ran"


# -- asyncio


@pytest.mark.parametrize("kind", ["async", "child task", "blocking", "thread", "blocking client"])
def test_async_code_runs_again_after_a_rollback_and_not_after_a_commit(
    engine: Engine, tmp_path: Any, kind: str
) -> None:
    url = f"sqlite:///{tmp_path}/locks.db"
    statement = insert(Order)
    runs: list[str] = []

    async def request(hf: Any, async_engine: Any, end: str) -> None:
        async with AsyncSession(async_engine) as async_session:
            with Session(engine) as session, holdfast.connect(url) as blocking:

                async def work() -> None:
                    runs.append(end)
                    if kind == "async":
                        await async_session.execute(statement)
                    elif kind == "child task":
                        await asyncio.gather(async_session.execute(statement))
                    elif kind == "blocking":
                        session.execute(statement)
                    else:
                        await asyncio.to_thread(session.execute, statement)

                if kind == "blocking client":
                    blocking.once("a").call(lambda: runs.append(end) or async_session.add(Order()))
                else:
                    await hf.once("a").call(work)
                    await hf.once("a").call(work)
                await getattr(async_session, end)()
                await asyncio.to_thread(getattr(session, end)) if kind == "thread" else getattr(session, end)()

    async def main(*ends: str) -> None:
        async_engine = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        try:
            async with holdfast.aio.connect(url) as hf:
                for end in ends:
                    await request(hf, async_engine, end)
        finally:
            await async_engine.dispose()

    asyncio.run(main("rollback", "rollback"))
    asyncio.run(main("commit"))
    asyncio.run(main("commit"))
    assert runs == ["rollback", "rollback", "commit"]


def test_a_rollback_after_the_async_client_has_closed_logs_that_the_record_stays(
    session: Session, tmp_path: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async def place() -> None:
        session.add(Order())

    async def main() -> None:
        async with holdfast.aio.connect(f"sqlite:///{tmp_path}/locks.db") as hf:
            await hf.once("a").call(place)

    asyncio.run(main())
    session.rollback()
    assert "call forget() for each key that has not run again: ['a']" in caplog.text


def test_a_task_does_not_follow_what_the_task_that_started_it_writes(session: Session) -> None:
    async def main() -> object:
        async with testing.aio_client() as hf:
            has_begun, may_end = asyncio.Event(), asyncio.Event()
            charges: list[str] = []

            async def charge() -> None:
                charges.append("charged")
                has_begun.set()
                await may_end.wait()

            order = session.get_one(Order, 1)
            task = asyncio.create_task(hf.once("a").call(charge))
            await has_begun.wait()
            order.pay()
            session.execute(insert(Order))
            order.state = "shipped"
            may_end.set()
            await task
            session.rollback()
            await hf.once("a").call(charge)
            return charges

    assert asyncio.run(main()) == ["charged"]
