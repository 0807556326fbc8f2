"""Which stored fields become an object of a class that has changed since, and which give no result."""

import enum
import itertools
from dataclasses import field, make_dataclass
from datetime import date, datetime
from decimal import Decimal
from functools import cached_property
from typing import Annotated, Any, Literal, NamedTuple, Optional, TypeVar, Union

import pytest
from pydantic import AfterValidator, BaseModel, Field, PrivateAttr, field_validator, model_validator

from holdfast.core.once import restoring, typed_json
from tests.support.stage import fails

Status = enum.StrEnum("Status", {"PAID": "paid"})
RETYPED = {"a": "the digest of another type"}
NUMBERS = itertools.count(1)
NO_RESULT = "no result"


class Point(NamedTuple):
    x: int
    y: int


def model(annotations, **body):
    return type("Model", (BaseModel,), {"__annotations__": annotations, "__module__": __name__, **body})


def restored(kind, fields, types=RETYPED, extras=None, private=None):
    state = {"__dict__": fields, "__pydantic_fields_set__": set(fields)}
    state |= {"__pydantic_extra__": extras, "__pydantic_private__": private}
    try:
        if issubclass(kind, BaseModel):
            return restoring.restore_model(kind, types, state)
        return restoring.restore_dataclass(kind, types, fields)
    except LookupError:
        return NO_RESULT


@pytest.mark.parametrize(
    ("annotation", "fitting", "unfitting"),
    [
        ("int", [1], [1.0, "1", None]),
        (float, [1, 1.5], ["1"]),
        (int | None, [1, None], ["1"]),
        (Literal["x"], ["x"], ["y"]),
        (Any, [1], []),
        (TypeVar("T"), [1], []),
        (Status, ["paid"], ["open"]),
        (list, [[1]], [(1,)]),
        (list[int], [[], [1, 2]], [[1, "2"]]),
        (dict, [{1: 1}], [[]]),
        (dict[str, int], [{"x": 1}], [{1: 1}, {"x": "1"}]),
        (tuple, [(1,)], [[1]]),
        (tuple[int, str], [(1, "x")], [(1,), (1, 1)]),
        (tuple[int, ...], [(1, 2, 3)], [(1, "2")]),
        (type[int], [int], [1]),
    ],
)
def test_a_field_whose_type_has_changed_takes_only_values_of_the_new_type(annotation, fitting, unfitting):
    kind = make_dataclass("Data", [("a", annotation)], slots=True)
    for value in fitting:
        assert restored(kind, {"a": value}) == kind(value)
    for value in unfitting:
        assert restored(kind, {"a": value}) == NO_RESULT
        assert restored(kind, {"a": value}, types=None) == kind(value), "an older record shows no change"


@pytest.mark.parametrize(
    ("annotation", "digest"),
    [
        (Optional[Decimal], "ff0cfd58"),  # noqa: UP045
        (Union[str, Decimal], "b44d8e2a"),  # noqa: UP007
        (Union[str, Decimal, None], "1d1f8deb"),  # noqa: UP007
        (Optional[list[Optional[str]]], "9bafa2e2"),  # noqa: UP045
        (dict[str, Union[str, Decimal]], "1f0bbf4f"),  # noqa: UP007
        (dict[Union[int, str], Union[int, str, float]], "35156ed5"),  # noqa: UP007
        (tuple[Union[str, date], Union[str, datetime]], "d2a0fdc"),  # noqa: UP007
        (dict[Optional[str], Optional[list[Optional[str]]]], "fa8e8307"),  # noqa: UP045
        (Optional[dict[str, int | str]], "89f93875"),  # noqa: UP045
        (list[Optional[int]] | None, "71b0c1a3"),  # noqa: UP045
        (tuple[Optional[int], int | None], "442cb584"),  # noqa: UP045
        (tuple[(Optional[int],) * 12], "115f6693"),  # noqa: UP045
    ],
)
def test_a_union_that_python_3_11_has_recorded_counts_as_unchanged(annotation, digest):
    kind = make_dataclass("Result", [("amount", annotation)])
    assert restored(kind, {"amount": 0}, {"amount": digest}) == kind(0)
    assert restored(kind, {"amount": 0}, {"amount": "1"}) == NO_RESULT


def test_only_the_very_default_may_have_another_type_than_its_field():
    kind = make_dataclass("Data", [("a", str, 0)])
    assert [restored(kind, {"a": value}) for value in (0, 1, False)] == [kind(), NO_RESULT, NO_RESULT]


@pytest.mark.parametrize(
    ("annotation", "config", "stored", "value"),
    [
        (Status, {}, "paid", Status.PAID),
        (Status, {"use_enum_values": True}, "paid", "paid"),
        (int, {}, "1", NO_RESULT),
        (list[Annotated[int, "a note"]], {}, ["1"], NO_RESULT),
        (list[Annotated[int, AfterValidator(str)]], {}, [1], [1]),
    ],
)
def test_a_model_converts_a_value_only_to_an_equal_one(annotation, config, stored, value):
    found = restored(model({"a": annotation}, model_config=config), {"a": stored})
    assert repr(getattr(found, "a", found)) == repr(value)


@pytest.mark.parametrize(
    ("annotation", "body", "fits"),
    [
        (int, {}, False),
        (Annotated[int, AfterValidator(str)], {}, True),
        (int, {"check": field_validator("a")(lambda cls, value: value)}, True),
        (int, {"check": model_validator(mode="after")(lambda self: self)}, True),
    ],
)
def test_an_extra_that_became_a_field_of_another_type_is_kept_if_a_validator_may_have_made_it(annotation, body, fits):
    assert (restored(model({"a": annotation}, **body), {}, types={}, extras={"a": "x"}) != NO_RESULT) is fits


def named_factory():
    return 7


@pytest.mark.parametrize(
    ("factory", "is_constant"),
    [
        (int, True),
        (lambda: [len("x")], True),
        (lambda: Decimal(len(NO_RESULT)), False),
        (lambda: str(NO_RESULT), True),
        (lambda: [next(NUMBERS)], False),
        (lambda today=date.today: today(), False),
        (date.today, False),
        (named_factory, False),
    ],
)
def test_an_added_field_is_filled_only_by_a_factory_that_is_plainly_constant(factory, is_constant):
    kind = make_dataclass("Data", [("a", Any, field(default_factory=factory))])
    assert restored(kind, {}) == (kind() if is_constant else NO_RESULT)


def test_an_added_field_that_is_hidden_may_be_made_up():
    assert restored(model({"a": int}, a=Field(default_factory=lambda: next(NUMBERS), exclude=True)), {}).a > 0


def test_only_an_added_field_that_post_init_would_compute_is_missed():
    for is_stored, init, computes in itertools.product([True, False], repeat=3):
        methods = {"__post_init__": id} if computes else {}
        kind = make_dataclass("Data", [("a", int, field(default=0, init=init))], namespace=methods)
        is_missed = restored(kind, {"a": 1} if is_stored else {}) == NO_RESULT
        assert is_missed is (computes and not init and not is_stored)


@pytest.mark.parametrize(
    ("stored", "types", "fits"),
    [
        ({"a": 1}, RETYPED, False),
        ({"a": 0}, RETYPED, True),
        ({"c": 1}, RETYPED, True),
        ({"c": 1}, {}, False),
        ({"total": 1}, {}, True),
        ({"a": 1}, None, True),
    ],
)
def test_a_field_that_may_have_been_renamed_does_not_fall_back_to_its_default(stored, types, fits):
    kind = make_dataclass("Data", [("b", int, 0)], namespace={"total": cached_property(id)})
    assert (restored(kind, stored, types) != NO_RESULT) is fits


@pytest.mark.parametrize(("extra", "kept"), [("allow", {"a": 1, "x": 2}), ("ignore", {"x": 2})])
def test_a_model_keeps_its_extras_apart_from_its_cached_values(extra, kept):
    found = restored(model({}, model_config={"extra": extra}), {"a": 1, "cached": 3}, extras={"x": 2})
    assert (found.model_extra, vars(found)) == (kept, {"cached": 3})
    with_new_field = model({"b": int}, b=0, model_config={"extra": extra})
    assert (restored(with_new_field, {}, types={}, extras={"x": 2}) != NO_RESULT) is (extra == "allow")


def test_a_renamed_field_counts_as_set_and_an_added_one_does_not():
    kind = model({"b": int, "c": int}, b=Field(0, alias="a"), c=0)
    found = restored(kind, {"a": 1})
    assert found.model_dump(exclude_unset=True) == {"b": 1}
    assert found.model_extra is found.__pydantic_private__ is None


def test_private_attributes_are_added_or_removed_but_never_both():
    kind = model({}, _list=PrivateAttr(default_factory=list), _number=PrivateAttr(7), _unset=PrivateAttr())
    assert restored(kind, {}).__pydantic_private__ == {"_list": [], "_number": 7}
    assert restored(kind, {}, private={"_old": 1}) == NO_RESULT
    assert restored(model({}), {}, private={"_old": 1}) != NO_RESULT


@pytest.mark.parametrize(
    ("derive", "value"), [(lambda self: self.a + 1, 2), (lambda _: next(NUMBERS), NO_RESULT), (fails(ValueError()), 0)]
)
def test_an_added_field_is_derived_only_if_that_gives_the_same_each_time(derive, value):
    def set_b(self, _):
        self.b = derive(self)

    found = restored(model({"a": int, "b": int}, a=Field(alias="A"), b=0, model_post_init=set_b), {"a": 1})
    assert getattr(found, "b", found) == value


@pytest.fixture
def deploy(monkeypatch):
    def publish(kind):
        kind.__module__ = __name__
        monkeypatch.setitem(globals(), kind.__name__, kind)
        return kind

    return publish


def test_the_types_of_fields_travel_with_a_result_whatever_follows_it(deploy):
    kind = deploy(make_dataclass("Data", [("a", int), ("at", Point)]))
    result = [kind(1, Point(1, 2)), kind("loose", (3, 4)), {}, {1: 2}]
    text = typed_json.dumps(result)
    assert typed_json.loads(text) == result
    deploy(make_dataclass("Data", [("a", str), ("at", Point)]))
    with pytest.raises(LookupError, match="another type"):
        typed_json.loads(text)


@pytest.mark.parametrize(("members", "fits"), [("A B C", True), ("RENAMED B", True), ("B A", False)])
def test_a_member_of_an_enum_does_not_come_back_as_another(deploy, members, fits):
    text = typed_json.dumps({"kind": deploy(enum.Enum("Kind", "A B")).A})
    kind = deploy(enum.Enum("Kind", members))
    if fits:
        assert typed_json.loads(text) == {"kind": kind(1)}
    else:
        with pytest.raises(LookupError, match="another meaning"):
            typed_json.loads(text)


@pytest.mark.parametrize(
    ("dump", "fits"),
    [
        ({"a": [{"b": 1, "new": 0}], "new": 0}, True),
        ({}, False),
        ({"a": []}, False),
        ({"a": [{"b": 2}]}, False),
        ({"a": 1}, False),
    ],
)
def test_a_dumped_model_may_only_have_gained_fields(dump, fits):
    assert typed_json._has_all(dump, {"a": [{"b": 1}]}) is fits
