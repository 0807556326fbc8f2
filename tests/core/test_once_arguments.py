"""Of any two calls, `same_arguments` takes exactly the equal ones for one request, also after a parameter was added."""

import enum
import itertools
import math
import re
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from functools import partial
from pathlib import PurePosixPath
from typing import Any
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field, RootModel, SecretStr, computed_field, create_model

from holdfast import Misuse
from holdfast.core.once import arguments
from holdfast.core.once.arguments import ComparedArguments

Colour = enum.Enum("Colour", "RED BLUE")


@dataclass
class Line:
    price: Any = 0


class Refund(Line):
    pass


class Order(BaseModel, extra="allow"):
    hidden: Any = Field(None, exclude=True)
    trace: UUID = Field(default_factory=uuid4, exclude=True)
    notes: list = Field(default_factory=list, exclude=True)


class Priced(BaseModel):
    _price: int = 0

    @computed_field
    def price(self) -> int:
        return self._price


def priced(price):
    found = Priced()
    found._price = price
    return found


def circular():
    order = Order()
    order.hidden = [order]
    return order


# The values in one list are the same request, and no others.
PLAIN = [
    *([value] for value in (None, 1, 1.5, math.inf, "1", b"1", b"2", *Colour, UUID(int=1), date(2020, 1, 1))),
    [Decimal("10.00"), Decimal(10)],
    [datetime(2020, 1, 1, tzinfo=UTC), datetime(2020, 1, 1, 1, tzinfo=timezone(timedelta(hours=1)))],
    [datetime.fromisoformat("2020-01-01")],
    [[1, 2], (1, 2)],
    [{"a": 1, "b": 2}, {"b": 2, "a": 1}],
    *([value] for value in (Line(), Line(1), Refund(1), [Line(), Line(1)], [Line(1), Line()], {"a": Line(1)})),
    [[Line(2)] * 2, [Line(2), Line(2)]],
]
MODELS = [
    [Order(), Order(), Order(notes=[])],
    *([Order(hidden=value)] for value in (1, [1], {1: 1}, {1: 2}, {2}, SecretStr("a"), SecretStr("b"), b"1", b"2")),
    [Order(hidden=set(order)) for order in ([0, 8], [8, 0])],
    [circular(), circular()],
    *([value] for value in (Order(trace=UUID(int=1)), Order(notes=[1]), [Order(x=1), Order()], [Order(), Order(x=1)])),
    *([value] for value in (Order(x=Line()), Order(x=Refund()), priced(1), priced(2), RootModel[int](1))),
]
NEWER_TYPES = [[value] for value in (PurePosixPath("a"), PurePosixPath("b"), {1}, {2}, {(1, 2): 0}, {(2, 1): 0})]


def before(request):
    pass


def after(request, coupon=None, currency="EUR"):
    pass


def call(function, *args, **keywords):
    return ComparedArguments(None, partial(function, *args, **keywords))


def matches(first, second):
    return second.match(first.plain_digest, first.record_owner("host"))


@pytest.mark.parametrize(
    ("requests", "has_outline"), [(PLAIN, True), (PLAIN, False), (MODELS, True), (MODELS, False), (NEWER_TYPES, True)]
)
@pytest.mark.parametrize("function", [before, after])
def test_only_equal_values_match(monkeypatch, requests, has_outline, function):
    if not has_outline:
        monkeypatch.setattr(arguments, "LONGEST_OUTLINE", 0)
    calls = [
        (number, call(before, value), call(function, value)) for number, same in enumerate(requests) for value in same
    ]
    for (number, first, _), (other, _, second) in itertools.product(calls, repeat=2):
        if abs(number - other) < 4:  # similar values are neighbours
            assert matches(first, second) is (number == other), (requests[number], requests[other])
    assert (arguments.BEFORE_OUTLINE in calls[0][1].record_owner("host")) is has_outline


@pytest.mark.parametrize("notes", [[], [1], [2]])
def test_a_list_that_was_passed_counts_although_its_field_has_a_factory(notes):
    assert matches(call(before, Order(notes=[1])), call(before, Order(notes=notes))) is (notes == [1])


def test_a_parameter_that_one_version_lacks_must_have_its_default():
    for coupon in (None, "x"):
        calls = call(before, 1), call(after, 1, coupon)
        assert matches(*calls) is matches(*reversed(calls)) is (coupon is None)


def test_a_number_is_the_same_after_a_trip_through_json():
    assert matches(call(before, [0, Decimal("1.5"), 10**400, {1: 0}]), call(before, [0.0, 1.5, 10**400, {"1": 0}]))


@pytest.mark.parametrize("value", [object(), {object(): 1}, Line(object()), Line])
def test_a_value_that_cannot_be_compared_is_refused(value):
    with pytest.raises(Misuse):
        call(before, value)


def test_only_the_named_arguments_are_compared_and_there_must_be_one():
    assert matches(*(ComparedArguments(["request"], partial(after, 1, coupon)) for coupon in "ab"))
    assert call(before, 1).match(b"", "a record without same_arguments")
    with pytest.raises(Misuse):
        call(lambda: None)


def test_an_added_field_may_be_a_whole_object_whose_factory_runs_only_for_a_mismatch():
    made = []

    def factory():
        made.append(Line(5))
        return made[-1]

    old = call(before, make_dataclass("Data", ["a"])(1))
    kind = make_dataclass("Data", ["a", ("line", Line, field(default_factory=factory))])
    new = call(before, kind(1, Line(5)))
    assert matches(new, new)
    assert not made
    assert matches(old, new)
    assert not matches(old, call(before, kind(1, Line(6))))


class Search(BaseModel):
    pattern: re.Pattern
    connection: Any = Field(None, exclude=True)


def test_a_value_that_only_its_model_can_dump_is_compared_unless_it_is_hidden():
    first, same, other = (call(before, Search(pattern=text, connection=object())) for text in "aab")
    assert matches(first, same)
    assert not matches(first, other)


@pytest.mark.parametrize("by_alias", [True, False])
def test_a_record_without_an_outline_matches_after_json_and_an_added_field(monkeypatch, by_alias):
    monkeypatch.setattr(arguments, "LONGEST_OUTLINE", 0)
    event = partial(
        create_model, "Event", __config__={"serialize_by_alias": by_alias}, id=(UUID, Field(default_factory=uuid4))
    )
    first = event()()
    newer = event(note=(str, Field("", serialization_alias="Note")))
    assert matches(call(before, first), call(before, newer(id=first.id)))
    assert not matches(call(before, first), call(before, newer()))
