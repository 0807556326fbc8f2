"""In a transaction of Django or SQLAlchemy, a key is recorded only if that commits."""

import asyncio
import contextlib
import gc
import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django import db
from django.db import transaction
from django.test import TestCase
from sqlalchemy import create_engine, event, make_url, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import holdfast
from holdfast import AcquireTimeout, Misuse, testing
from holdfast.core.once import per_key
from holdfast.engines.memory import MemoryLink
from tests.support.django_live import clients

pytestmark = pytest.mark.live


class Failed(Exception):
    """Rolls a transaction back."""


class Shop:
    """Runs keys, whose results count the runs, in the transactions of one library."""

    def __init__(self, hf: Any, session: Session | None) -> None:
        self.hf, self.session, self.runs = hf, session, itertools.count(1)

    def book(self, key: str = "a") -> int:
        return self.hf.once(key, transaction=self.session or True).call(next, self.runs)

    def atomic(self) -> Any:
        if self.session is None:
            return transaction.atomic()
        return self.session.begin_nested() if self.session.in_transaction() else self.session.begin()

    @contextlib.contextmanager
    def rolled_back(self) -> Iterator[None]:
        with contextlib.suppress(Failed), self.atomic():
            yield
            raise Failed

    def duplicate(self, key: str = "a") -> object:
        """Return what another caller gets at once."""
        try:
            return self.hf.other().once(key, transaction=False, timeout_s=0).call(lambda: "ran")
        except AcquireTimeout:
            return "waits"


@pytest.fixture
def hf() -> Iterator[Any]:
    with clients({"URL": "memory://once"}), testing.client(patience_s=0.05) as hf:
        yield hf


@pytest.fixture
def session() -> Iterator[Session]:
    engine = create_engine("sqlite://")
    with Session(engine) as session:
        yield session
    engine.dispose()


@pytest.fixture(params=["django", "sqlalchemy"])
def shop(request: pytest.FixtureRequest, hf: Any, session: Session) -> Shop:
    return Shop(hf, session if request.param == "sqlalchemy" else None)


def test_duplicates_wait_for_the_commit_and_then_get_the_result(shop: Shop) -> None:
    with shop.atomic():
        with shop.atomic():
            assert shop.book() == 1
        assert (shop.book(), shop.duplicate()) == (1, "waits")
    assert (shop.duplicate(), shop.hf.lock("a").holders()) == (1, [])


def test_a_key_runs_again_after_a_rollback(shop: Shop) -> None:
    with shop.rolled_back(), shop.atomic():
        assert shop.book() == 1
    with shop.atomic():
        assert shop.book() == 2
    assert shop.duplicate() == 2


def test_a_savepoint_that_is_rolled_back_undoes_only_its_own_keys(shop: Shop) -> None:
    with shop.atomic():
        shop.book("before")
        with shop.rolled_back(), shop.atomic():
            assert (shop.book("inside"), shop.book("again")) == (2, 3)
        assert shop.book("again") == 4
    assert (shop.duplicate("before"), shop.book("inside"), shop.duplicate("again")) == (1, 5, 4)


def test_a_key_that_is_forgotten_in_its_transaction_runs_again(shop: Shop) -> None:
    with shop.atomic():
        shop.book()
        assert shop.hf.once("a", transaction=shop.session).forget()
    assert shop.book() == 2


def test_a_thread_does_not_wait_for_its_own_key_in_django(hf: Any) -> None:
    shop = Shop(hf, None)
    with transaction.atomic("other"):
        assert shop.book() == 1
        with transaction.atomic():
            assert shop.book() == hf.once("a", transaction=False).call(pytest.fail) == 1


def test_a_listener_of_sqlalchemy_that_raises_does_not_cost_the_record(hf: Any, session: Session) -> None:
    event.listen(session, "after_commit", lambda _: 1 / 0)
    session.begin()
    Shop(hf, session).book()
    with pytest.raises(ZeroDivisionError):
        session.commit()
    session.close()
    assert Shop(hf, session).duplicate() == 1


def test_a_connection_is_refused_as_a_transaction(hf: Any, session: Session) -> None:
    with pytest.raises(Misuse, match="must be an SQLAlchemy Session"):
        hf.once("a", transaction=session.connection()).call(pytest.fail)


def test_outside_a_transaction_a_key_is_recorded_at_once(shop: Shop) -> None:
    assert shop.book() == shop.duplicate() == 1


def test_a_commit_succeeds_with_a_warning_if_its_key_cannot_be_recorded(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    with shop.atomic():
        shop.book()
        shop.hf.engine.unavailable(op="enter")
    assert "its work may run again" in caplog.text


def test_a_transaction_does_not_wait_for_ever(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(per_key, "DEADLOCK_S", 0.0)
    url = f"memory://deadlock-{type(shop.session).__name__}"
    with holdfast.connect(url) as shop.hf, holdfast.connect(url) as other, other.lock("b"), shop.atomic():
        with pytest.raises(AcquireTimeout):
            shop.book("b")
        assert shop.book("a") == 1


def test_work_that_no_rollback_undoes_can_be_recorded_at_once(hf: Any) -> None:
    shop = Shop(hf, None)
    with shop.rolled_back():
        hf.once("a", transaction=False).call(lambda: "sent")
    assert shop.duplicate() == "sent"


def test_a_transaction_does_not_keep_the_lock_of_a_run_that_is_recorded_at_once(hf: Any) -> None:
    def query() -> None:
        with db.connection.cursor() as cursor:
            cursor.execute("SELECT 1")

    with transaction.atomic():
        hf.once("a", transaction=False).call(query)
        hf.once_per("b", 3600).call(query)
        assert hf.lock("a").holders() == hf.lock("b").holders() == []


def test_a_callback_of_django_that_raises_does_not_cost_the_record(hf: Any) -> None:
    shop = Shop(hf, None)
    with contextlib.suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        shop.book()
    assert shop.duplicate() == 1


@pytest.mark.parametrize("fails", ["default", "other", ""])
def test_all_databases_of_django_must_commit(hf: Any, fails: str) -> None:
    shop = Shop(hf, None)
    with transaction.atomic(), transaction.atomic("other"):
        shop.book()
        if fails:
            transaction.set_rollback(True, fails)
    assert hf.once("a").call(lambda: "ran") == ("ran" if fails else 1)


def test_the_transaction_of_a_test_case_of_django_does_not_count(hf: Any) -> None:
    shop, atomics = Shop(hf, None), TestCase._enter_atomics()
    try:
        with transaction.atomic():
            shop.book()
        assert shop.duplicate() == 1
    finally:
        TestCase._rollback_atomics(atomics)


@pytest.mark.parametrize("database", ["default", "other"])
@pytest.mark.parametrize("is_in_test_case", [False, True])
def test_a_call_inside_atomic_must_say_when_it_is_recorded(hf: Any, database: str, is_in_test_case: bool) -> None:
    atomics = TestCase._enter_atomics() if is_in_test_case else None
    try:
        assert hf.once("done").call(lambda: "ran") == "ran"
        with transaction.atomic(database):
            for key in "new", "done":
                with pytest.raises(Misuse, match=r"atomic\(\).*transaction=True .* transaction=False"):
                    hf.once(key)(lambda: pytest.fail("ran"))()
            assert hf.once("done").forget()
            assert hf.once_per("report", 3600).call(lambda: "ran") == "ran"
    finally:
        if atomics is not None:
            TestCase._rollback_atomics(atomics)


def test_a_transaction_inside_the_function_or_before_a_callback_needs_no_option(hf: Any) -> None:
    results = [hf.once("a").call(transaction.atomic(lambda: "ran"))]
    with transaction.atomic():
        transaction.on_commit(lambda: results.append(hf.once("b").call(lambda: "ran")))
    assert results == ["ran", "ran"]


def test_djangos_connection_is_neither_refused_nor_compared(hf: Any) -> None:
    once = hf.once("a", transaction=True, same_arguments=True)
    assert once.call(lambda database, cents: "ran", db.connection, 1) == "ran"
    assert once.call(lambda database, cents: "again", db.connections["other"], 1) == "ran"


@pytest.mark.parametrize("rolls_back", ["django", "sqlalchemy", ""])
def test_djangos_transaction_and_a_session_that_was_found_must_both_commit(
    hf: Any, session: Session, rolls_back: str
) -> None:
    session.execute(text("CREATE TABLE orders (id INT)"))
    with transaction.atomic():
        hf.once("a", transaction=True).call(lambda: session.execute(text("INSERT INTO orders VALUES (1)")).rowcount)
        transaction.set_rollback(rolls_back == "django")
    (session.rollback if rolls_back == "sqlalchemy" else session.commit)()
    assert hf.once("a").call(lambda: "ran") == ("ran" if rolls_back else 1)


@pytest.mark.parametrize(
    ("steps", "result"), [("commit", 1), ("rollback commit", 1), ("commit read", 1), ("rollback", "ran")]
)
def test_work_that_ends_the_transaction_itself_is_recorded_if_it_commits(
    hf: Any, session: Session, steps: str, result: object
) -> None:
    def work() -> int:
        for step in steps.split():
            session.execute(text("SELECT 1"))
            getattr(session, step, int)()
        return 1

    hf.once("a", transaction=session).call(work)
    assert Shop(hf, session).duplicate() == result


@pytest.mark.parametrize("end", ["closed", "dropped"])
def test_a_session_that_ends_without_a_commit_frees_its_keys(hf: Any, end: str) -> None:
    sessions = scoped_session(sessionmaker())
    sessions.begin()
    assert hf.once("a", transaction=sessions).call(lambda: 1) == 1
    (sessions.remove if end == "closed" else sessions.registry.clear)()
    gc.collect()
    assert hf.once("a").call(lambda: 2) == 2


def test_an_asyncio_session_records_at_its_commit() -> None:
    async def main() -> list[int]:
        engine, runs, results = create_async_engine("sqlite+aiosqlite://"), itertools.count(1), []
        async with holdfast.aio.connect("memory://async-once") as hf, AsyncSession(engine) as session:

            async def work() -> int:
                await session.execute(text("SELECT 1"))
                return next(runs)

            for end in session.rollback, session.commit, session.commit:
                results.append(await hf.once("a", transaction=session).call(work))
                await end()
            with pytest.raises(Misuse, match="must be an SQLAlchemy AsyncSession"):
                await hf.once("a", transaction=session.sync_session).call(work)
        await engine.dispose()
        return results

    assert asyncio.run(main()) == [1, 2, 2]


@pytest.mark.parametrize("wrong", [1, "default", sessionmaker(), AsyncSession()], ids=lambda _: "")
def test_anything_else_is_refused_as_a_transaction(hf: Any, wrong: object) -> None:
    with pytest.raises(Misuse, match="has no 'default'" if wrong == "default" else "must be an SQLAlchemy Session"):
        hf.once("a", transaction=wrong).call(pytest.fail)


@pytest.mark.parametrize("result", [object(), "x" * 300_000], ids=["no JSON", "too large"])
def test_a_result_that_cannot_be_stored_does_not_roll_the_record_back(shop: Shop, result: object) -> None:
    with shop.atomic():
        assert shop.hf.once("a", transaction=shop.session or True).call(lambda: result) is result
    with pytest.raises(holdfast.NoResult):
        shop.duplicate()


@pytest.fixture
def joined(session: Session) -> Iterator[Session]:
    """A session that has joined the transaction of ``joined.bind``."""
    with Session(session.connection()) as joined:
        yield joined


def test_a_record_is_removed_once_the_engine_is_back_if_that_was_down_at_the_outer_rollback(
    hf: Any, joined: Session
) -> None:
    shop = Shop(hf, joined)
    with joined.begin():
        shop.book()
    with hf.engine.unavailable():
        joined.bind.rollback()
    hf.clock.advance(1)
    assert shop.duplicate() == "ran"


@pytest.mark.parametrize(("isolation", "duplicate"), [("READ COMMITTED", "ran"), ("AUTOCOMMIT", 1)])
def test_the_outer_rollback_removes_a_record_on_mysql_unless_it_autocommits(
    hf: Any, mysql_url: str, isolation: str, duplicate: object
) -> None:
    engine = create_engine(make_url(mysql_url).set(drivername="mysql+pymysql", query={}), isolation_level=isolation)
    with engine.connect() as connection:
        connection.begin()
        with Session(connection) as joined, joined.begin():
            shop = Shop(hf, joined)
            shop.book()
    engine.dispose()
    assert shop.duplicate() == duplicate


def test_a_retry_finds_no_record_that_its_client_has_yet_to_remove(hf: Any, joined: Session) -> None:
    shop = Shop(hf, joined)
    with joined.begin():
        shop.book()
    with hf.engine.unavailable():
        joined.bind.rollback()
    assert hf.once("a").call(lambda: "ran") == "ran"
    hf.clock.advance(1)
    assert hf.once("a").call(pytest.fail) == "ran"


def test_an_outer_rollback_makes_one_short_attempt_if_the_engine_hangs(
    joined: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    timeouts_s = []

    def hang(link: object, request: object, timeout_s: float) -> None:
        timeouts_s.append(timeout_s)
        raise holdfast.OutcomeUnknown("no reply")

    with testing.client() as hf:
        with joined.begin():
            Shop(hf, joined).book("a")
            Shop(hf, joined).book("b")
        with monkeypatch.context() as patch:
            patch.setattr(MemoryLink, "call", hang)
            joined.bind.rollback()
        assert timeouts_s == [0.5]
        hf.clock.advance(1)
        assert Shop(hf, joined).duplicate("b") == "ran"


def test_the_records_that_an_outer_rollback_cannot_remove_are_logged_in_one_line(
    joined: Session, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with holdfast.connect(f"sqlite:///{tmp_path}/locks.db") as hf, joined.begin():
        Shop(hf, joined).book("first")
        Shop(hf, joined).book("second")
    joined.bind.rollback()
    (line,) = [line for line in caplog.messages if "may remain" in line]
    assert line.endswith("['first', 'second']")
