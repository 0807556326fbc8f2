"""`once` sends as many requests, and compares arguments with as many calls, as `record.toml` says."""

import functools
import sys
from decimal import Decimal

import pydantic
import pytest

import holdfast
from holdfast.core.once.arguments import ComparedArguments
from tests.costs.test_counts import TRIES, Meter, assert_recorded, relayed


class Line(pydantic.BaseModel):
    sku: str
    quantity: int
    price: Decimal
    note: str = ""
    is_gift: bool = False


class Order(pydantic.BaseModel):
    lines: list[Line]


@pytest.mark.parametrize("path", ["a new key on Redis", "a finished key on Redis"])
def test_once_takes_the_round_trips_that_are_recorded(redis_url, path):
    with relayed(redis_url) as (url, trips), holdfast.connect(url) as client:
        meter = Meter(calls=False, trips=trips)
        for number in range(TRIES):
            with meter.one_try():
                client.once(("order", number if "new" in path else 0)).call(int)
    assert_recorded("once", path, meter.least)


@pytest.mark.parametrize("form", ["models", "dicts"])
def test_comparing_a_large_order_takes_the_calls_that_are_recorded(form, monkeypatch):
    # With SQLModel, which an earlier test may have imported, the arguments get one more digest.
    monkeypatch.delitem(sys.modules, "sqlmodel", raising=False)
    order = Order(lines=[Line(sku=f"sku-{number}", quantity=number, price="9.99") for number in range(1300)])
    book = functools.partial(lambda order: None, order if form == "models" else order.model_dump(mode="json"))
    meter = Meter(calls=True)
    with meter.one_try():
        ComparedArguments(None, book).record_owner("")
    assert_recorded("once", f"same_arguments, 1,300 lines as {form}", meter.least)
