"""`once` asks what other data and a session mean, names the argument that differs, and limits what it compares."""

import asyncio
import functools
import io
import time
from collections import deque
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePosixPath
from types import SimpleNamespace
from typing import Any
from unittest import mock

import asyncpg
import attrs
import psycopg
import pymysql
import pytest
from pydantic import BaseModel, SecretStr, computed_field
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import (
    AsyncConnection,
    AsyncSession,
    async_scoped_session,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker
from starlette.requests import Request
from werkzeug.local import LocalProxy

from holdfast import KeyReused, Misuse, NoResult, aio
from holdfast.core.once import columns, limits
from holdfast.core.once.arguments import ComparedArguments


@dataclass
class Order:
    id: int
    cents: Any = 0

    def pay(self):
        return "paid"


class Card(BaseModel):
    code: SecretStr


def charge(order, customer, cents):
    return [customer, cents]


# -- data that the key does not name


def test_the_first_call_asks_about_data_that_the_key_does_not_name(hf):
    with pytest.raises(Misuse, match=r"\(customer, cents\).*True.*a list.*False.*0\.6\.1"):
        hf.once("charge:{order}")(charge)(1, "ann", 42)
    assert hf.once("charge:1").call(lambda: "had not run") == "had not run"
    assert hf.once("charge:{order}:{customer!r}:{cents:05}")(charge)(1, "ann", 42) == ["ann", 42]


@pytest.mark.parametrize(
    ("key", "function", "argument", "named"),
    [
        ("{order.id}", lambda order: None, Order(1), "order"),
        ("{event[id]}", lambda event: None, {"id": 1, "connection": object()}, "event"),
        ("{order}", lambda order, coupon=None: None, 1, "coupon"),
        ("all", lambda *orders: None, 1, r"orders\[0\]"),
    ],
)
def test_a_part_of_an_argument_a_default_and_further_arguments_are_unnamed_data(hf, key, function, argument, named):
    with pytest.raises(Misuse, match=rf"\({named}\)"):
        hf.once(key)(function)(argument)


def test_keyword_arguments_count_one_by_one(hf):
    pay = hf.once("pay:{order}")(lambda **options: "paid")
    assert pay(order=1, connection=object()) == "paid"
    with pytest.raises(Misuse, match=r"\(cents\)"):
        pay(order=1, cents=2)


@pytest.mark.parametrize(
    "call",
    [(charge, 1, 2, 3), (functools.partial(charge, 1, 2, 3),), (Order(1).pay,), (int, "1"), (lambda a=None: a, None)],
)
def test_all_data_that_is_passed_to_call_is_unnamed(hf, call):
    with pytest.raises(Misuse, match="needs same_arguments"):
        hf.once("charge:1").call(*call)


@pytest.mark.parametrize(
    "other", [object(), Request({"type": "http"}), SimpleNamespace(), mock.MagicMock(), Order, Card, print], ids=type
)
def test_what_is_not_data_needs_no_choice_but_true_refuses_it(hf, other):
    assert hf.once("a").call(lambda context, optional=1: "ran", other) == "ran"
    assert hf.once("b:{order}")(lambda context, order: "ran")(other, 1) == "ran"
    once = hf.once("c", same_arguments=True)

    def pay(cents, context=None, *more, **options):
        return cents

    for name, args, kwargs in [("context", [other], {}), ("more", [1, other], {}), ("self", [], {"self": other})]:
        with pytest.raises(Misuse, match=rf"^the argument '{name}' cannot be compared.*list the names"):
            once.call(pay, 5, *args, **kwargs)
    assert hf.once("c", same_arguments=["cents"]).call(pay, 6, other) == 6


def test_true_refuses_an_upload(hf):
    with pytest.raises(Misuse, match="'upload' cannot be compared"):
        hf.once("a", same_arguments=True).call(lambda name, upload: pytest.fail("ran"), "a.csv", io.BytesIO(b"1"))


def test_true_skips_self_cls_defaults_sessions_connections_and_holdfasts_objects(hf, database):
    once = hf.once("a", same_arguments=True, transaction=False)

    class Shop:
        @once
        def pay(self, cents, *tools, clock=time.time):
            return "first"

        @classmethod
        def pay_again(cls, cents, *tools, clock=time.time):
            return "second"

    with database.connect() as connection, hf.lock("x") as lease:
        driver = connection.connection.driver_connection
        tools = [hf, lease, hf.cell("x"), Session(), AsyncSession(), LocalProxy(Session), connection, driver]
        assert Shop().pay(5, *tools) == Shop().pay(5) == once.call(Shop.pay_again, 5) == "first"
        with pytest.raises(KeyReused, match="'cents' differs"):
            Shop().pay(6, *tools)


def test_true_compares_a_self_that_is_data(hf):
    once = hf.once("a", same_arguments=True)
    assert once.call(Order(1).pay) == "paid"
    with pytest.raises(KeyReused, match="'self' differs"):
        once.call(Order(2).pay)


@pytest.mark.parametrize("value", [{"a": object()}, Order(1, object()), Fraction(1, 2), bytearray(1), deque([1])])
def test_true_never_skips_data_that_it_cannot_compare(hf, value):
    with pytest.raises(Misuse, match="cannot be compared"):
        hf.once("a", same_arguments=True).call(charge, 1, "ann", value)


def test_a_record_without_a_digest_matches_any_arguments(hf):
    hf.once("a", same_arguments=False).call(charge, 1, "ann", 42)
    for choice in (False, True, ["cents"]):
        assert hf.once("a", same_arguments=choice).call(charge, 1, "bob", 99) == ["ann", 42]


# -- data that the name of a periodic job lacks


@pytest.mark.parametrize(
    ("call", "lacking"),
    [
        (lambda job: job("report")(lambda customer: None)(1), "customer"),
        (lambda job: job("report:{order}")(charge)(1, "ann", cents=2), "customer, cents"),
        (lambda job: job("report")(lambda **options: None)(customer=1), "customer"),
        (lambda job: job("report")(functools.partial(charge, 1, object()))(object()), "order"),
        (lambda job: job("report").call(Order(1).pay), "self"),
        (lambda job: job("report").call(lambda customer: None, 1), "customer"),
        (lambda job: job(("report", 12)).call(charge, 12, 1, 2), "customer, cents"),
    ],
)
def test_a_periodic_job_refuses_passed_data_that_its_name_lacks(hf, call, lacking):
    with pytest.raises(Misuse, match=rf"its name lacks \({lacking}\).*same_arguments=False"):
        call(lambda name: hf.once_per(name, 86400))


@pytest.mark.parametrize(
    "call",
    [
        lambda job: job("report")(lambda days=7: "ran")(),
        lambda job: job("report")(lambda session, request: "ran")(Session(), object()),
        lambda job: job("report:{order.id}")(lambda order: "ran")(Order(1)),
        lambda job: job("report:{customers[0]}")(lambda *customers: "ran")(1),
        lambda job: job(("report", 7, "a:b")).call(lambda team, customer: "ran", "a:b", 7),
        lambda job: job("report:7").call(lambda customer: "ran", 7),
        lambda job: job("scan:/data:0.5").call(lambda folder, share: "ran", PurePosixPath("/data"), 0.5),
    ],
)
def test_a_periodic_job_accepts_defaults_other_objects_and_named_data(hf, call):
    assert call(lambda name: hf.once_per(name, 86400)) == "ran"


def test_a_periodic_job_can_ignore_its_data_and_has_the_same_record(hf):
    job = hf.once_per("report", 86400, same_arguments=False)
    assert job.call(charge, 1, "ann", 42) == ["ann", 42]
    assert job(charge)(2, "bob", 42) is None
    assert hf.once_per("report", 86400).call(lambda: "ran") is None


@pytest.mark.parametrize("choice", [True, ["customer"], 0])
def test_a_periodic_job_cannot_compare_arguments(hf, choice):
    with pytest.raises(Misuse, match="can only be False"):
        hf.once_per("report", 60, same_arguments=choice)


# -- which argument differs


@pytest.mark.parametrize(
    ("again", "said"),
    [
        ((Order(1), "ann", 43), "'cents' differs"),
        ((Order(1, 2), "ann", 42.0), "'order' differs"),
        ((Order(1), "bob", 99), "'customer', 'cents' differ"),
    ],
)
def test_a_reused_key_names_the_arguments_that_differ(hf, again, said):
    once = hf.once("a", same_arguments=True)
    once.call(charge, Order(1), "ann", 42)
    with pytest.raises(KeyReused, match=rf"\({said}\)"):
        once.call(charge, *again)


def test_a_record_without_hints_gives_all_compared_arguments(hf, monkeypatch):
    once = hf.once("a", same_arguments=["customer", "cents"])
    with monkeypatch.context() as patch:
        patch.setattr(columns, "MOST_HINTS", 0)
        once.call(charge, 1, "ann", 42)
    assert once.call(charge, 2, "ann", 42) == ["ann", 42]
    with pytest.raises(KeyReused, match="compared: 'customer', 'cents'"):
        once.call(charge, 1, "ann", 43)


def test_a_hint_tells_nothing_about_a_secret():
    owners = [
        ComparedArguments(None, functools.partial(charge, 1, Card(code=code), 2)).record_owner("") for code in "ab"
    ]
    first, second = (owner.partition(",?")[2].partition(" ")[0] for owner in owners)
    assert first == second != ""


# -- sessions


@pytest.fixture
def database(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE orders (id INT)"))
    yield engine
    engine.dispose()


def place(number, session):
    session.execute(text("INSERT INTO orders VALUES (:id)"), {"id": number})
    return "placed"


@pytest.mark.parametrize(
    "session",
    [Session(), scoped_session(sessionmaker()), AsyncSession(), async_scoped_session(async_sessionmaker(), int)],
    ids=type,
)
def test_a_function_that_gets_a_session_must_say_when_it_is_recorded(hf, session):
    with pytest.raises(Misuse, match=r"transaction='session' .* transaction=False"):
        hf.once("order:{number}")(place)(1, session)
    with pytest.raises(Misuse, match=r"transaction=session .* transaction=False"):
        hf.once("order:1", same_arguments=False).call(functools.partial(place, session=session), 1)
    assert hf.once("order:1", transaction=False).call(lambda session: "ran", session) == "ran"


@pytest.mark.parametrize("choice", [None, True])
def test_a_function_that_gets_a_connection_must_commit_itself(hf, database, choice):
    with database.connect() as connection:
        driver = connection.connection.driver_connection
        for given in (
            connection,
            connection.connection,
            driver,
            LocalProxy(lambda: driver),
            AsyncConnection(create_async_engine("sqlite+aiosqlite://")),
        ):
            with pytest.raises(Misuse, match=r"connection as 'db'.*commit inside the function.*transaction=False"):
                hf.once("a", transaction=choice).call(lambda db: pytest.fail("ran"), given)
            assert hf.once("b", transaction=False).call(lambda db: "ran", given) == "ran"


@pytest.mark.parametrize("kind", [psycopg.Connection, psycopg.AsyncConnection, asyncpg.Connection, pymysql.Connection])
def test_the_connections_of_the_usual_drivers_are_recognised(hf, kind):
    with pytest.raises(Misuse, match="gets a database connection"):
        hf.once("a").call(lambda db: pytest.fail("ran"), mock.Mock(spec=kind))


def test_true_is_no_choice_for_a_session(hf):
    with pytest.raises(Misuse, match="transaction='session'"):
        hf.once("order:{number}", transaction=True)(place)(1, Session())


def test_a_decorator_follows_the_session_that_each_call_passes(hf, database):
    guarded = hf.once("order:{number}", transaction="session")(place)
    for end in (Session.rollback, Session.commit, Session.commit):
        with Session(database) as session:
            assert guarded(7, session=session) == "placed"
            end(session)
    with database.connect() as connection:
        assert connection.scalar(text("SELECT count(*) FROM orders")) == 1
    assert hf.once("order:7", transaction="session").forget()


def test_an_async_decorator_follows_its_session():
    async def main():
        runs = []
        async with aio.connect("memory://") as hf:

            @hf.once("named session", transaction="session")
            async def work(session):
                runs.append(session)

            for end in (AsyncSession.rollback, AsyncSession.commit, AsyncSession.commit):
                async with AsyncSession() as session:
                    await session.begin()
                    await work(session)
                    await end(session)
        assert len(runs) == 2

    asyncio.run(main())


def test_a_wrong_name_for_the_session_is_refused_when_the_function_is_decorated(hf):
    with pytest.raises(Misuse, match="place has no 'db'"):
        hf.once("order:{number}", transaction="db")(place)
    with pytest.raises(Misuse, match="has not passed"):
        hf.once("a", transaction="db")(lambda **options: None)()
    with pytest.raises(Misuse, match="must be an SQLAlchemy Session"):
        hf.once("order:{number}", transaction="number")(place)(1, Session())


# -- limits


def nested(levels, wrap=lambda value: [value]):
    return functools.reduce(lambda value, _: wrap(value), range(levels), 1)


class Box(BaseModel):
    content: Any


class Scaled(BaseModel):
    exponent: int

    @computed_field
    def amount(self) -> Decimal:
        return Decimal(f"1e{self.exponent}")


BEYOND_LIMITS = {
    "exponent": lambda: Decimal("1e9999999"),
    "negative exponent": lambda: Box(content={"a": [Order(1, Decimal("1e-9999999"))]}),
    "computed exponent": lambda: Scaled(exponent=9999999),
    "digits": lambda: Decimal("0." + "1" * 100_000),
    "integer": lambda: 1 << 100_000,
    "many long numbers": lambda: [Decimal("1e4000")] * 3000,
    "text": lambda: SecretStr("x" * (limits.MOST_CHARACTERS + 1)),
    "values": lambda: [0] * limits.MOST_VALUES,
    "shared values": lambda: nested(50, lambda value: [value, value]),
    "sets in sets": lambda: nested(50, lambda value: frozenset([value])),
    "one level more": lambda: nested(limits.MOST_LEVELS + 1),
    "levels": lambda: nested(5000),
}


@pytest.mark.parametrize("case", BEYOND_LIMITS)
def test_arguments_beyond_a_limit_are_refused_before_the_run(hf, case):
    with pytest.raises(Misuse, match="too large to be compared"):
        hf.once("a", same_arguments=True).call(lambda value: pytest.fail("ran"), BEYOND_LIMITS[case]())
    assert hf.once("a", same_arguments=["order"]).call(lambda order, value: "ran", 1, BEYOND_LIMITS[case]()) == "ran"


@pytest.mark.parametrize(
    "value",
    [Decimal("1e4000"), Decimal("0e9999999"), nested(limits.MOST_LEVELS), nested(100, lambda value: Order(1, value))],
    ids=["exponent", "zero", "lists", "dataclasses"],
)
def test_arguments_within_the_limits_are_compared(hf, value):
    once = hf.once("a", same_arguments=True)
    assert once.call(lambda value: "first", value) == once.call(lambda value: "second", value) == "first"


@pytest.mark.parametrize("case", ["digits and text", "integer", "levels"])
def test_a_result_beyond_a_limit_is_returned_and_its_run_is_recorded(hf, case):
    result = {"digits and text": [Decimal(1), "x" * 11_000_000], "integer": 1 << 100_000, "levels": nested(200_000)}[
        case
    ]
    once = hf.once("a", same_arguments=True)
    assert once.call(lambda order: result, 1) is result
    with pytest.raises(NoResult):
        once.call(lambda order: pytest.fail("ran again"), 1)


def test_a_result_with_a_large_exponent_is_stored_as_its_text(hf):
    result = Box(content=Decimal("1e9999999"))
    assert hf.once("a").call(lambda: result) == hf.once("a").call(pytest.fail) == result


class Base(DeclarativeBase):
    pass


class MappedUser(Base):
    __tablename__ = "users"
    id: Mapped[int] = mapped_column(primary_key=True)


@attrs.define
class AttrsUser:
    id: int


@pytest.mark.parametrize("choice", [{}, {"same_arguments": True}])
@pytest.mark.parametrize("user", [MappedUser(id=1), AttrsUser(1), (name for name in "a"), {"id": 1}.values()])
def test_data_that_cannot_be_compared_is_refused_and_not_skipped(hf, user, choice):
    pay = hf.once("pay:{key}", **choice)(lambda key, user: "receipt")
    with pytest.raises(Misuse, match="same_arguments"):
        pay("k", user)
