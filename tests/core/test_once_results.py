"""What `once` does with results and arguments. Work that has run never runs again because of its result."""

import dataclasses
import enum
import json
import sys
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import partial, reduce
from types import SimpleNamespace
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest

from holdfast import KeyReused, LeaseLost, NoResult, Unavailable, current_run
from holdfast._runtime.threads import drive
from holdfast.core.once import KeyRun, set_mark, typed_json


class Currency(enum.StrEnum):
    EURO = "EUR"


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass(frozen=True, slots=True)
class Price:
    amount: Decimal
    currency: Currency = Currency.EURO


class Method(pydantic.BaseModel):
    pass


class Card(Method):
    number: str


class Account(Method):
    number: str


class Payment(pydantic.BaseModel):
    method: Method
    price: Price | None = None


class Hidden(pydantic.BaseModel):
    number: str = pydantic.Field(exclude=True)
    connection: object = pydantic.Field(default_factory=object, exclude=True)


class Masked(pydantic.BaseModel):
    number: pydantic.SecretStr

    @pydantic.field_serializer("number")
    def mask(self, _):
        return "****"


class Traced(pydantic.BaseModel):
    tags: list[str] = pydantic.Field(default_factory=list)
    trace: UUID = pydantic.Field(default_factory=uuid4, exclude=True)


@dataclasses.dataclass
class Invoice:
    net: Decimal

    def __post_init__(self):
        self.gross = 2 * self.net


RESULTS = [
    Decimal("9.90"),
    UUID(int=7),
    b"\xff",
    date(2031, 5, 5),
    time(12, 30, tzinfo=UTC),
    timedelta(days=-1, microseconds=1),
    datetime.fromisoformat("2031-05-05T12:00:00.000001"),
    datetime(2031, 10, 26, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
    datetime(2031, 5, 5, tzinfo=timezone(timedelta(hours=-3, minutes=-30))),
    {1: (Decimal(1), ["list", "dict"]), "set": {2}, None: frozenset([True]), (1, 2): 0.1},
    Price(Decimal("9.90")),
    Payment(method=Card(number="4242"), price=Price(Decimal(1))),
]


@pytest.mark.parametrize("result", RESULTS, ids=lambda result: type(result).__name__)
def test_a_result_comes_back_as_it_was(hf, result):
    first, duplicate = hf.once("a").call(lambda: result), hf.once("a").call(pytest.fail)
    assert first == duplicate == result
    assert repr(duplicate) == repr(result)


CHANGED_BY_JSON = [
    {7: 2},
    {7: "a number", "7": "a text"},
    {None: 1, True: 2, 0.5: 3},
    {"orders": [[{7: 2}]]},
    Currency.EURO,
    {Currency.EURO: 1},
    {"rights": [Access.READ | Access.WRITE]},
]


@pytest.mark.parametrize("result", CHANGED_BY_JSON, ids=repr)
def test_enums_and_keys_that_are_no_strings_survive(hf, result, caplog):
    assert repr(hf.once("a").call(lambda: result)) == repr(result)
    assert repr(hf.once("a").call(pytest.fail)) == repr(result)
    assert not caplog.records


def test_a_result_without_enums_and_such_keys_is_stored_as_plain_json(hf):
    assert hf.once("a").call(lambda: {"7": (1, None)}) == {"7": [1, None]}
    assert drive(set_mark(hf.session, "done:a", 1)).payload == b'{"7":[1,null]}'


def deeply_nested():
    return reduce(lambda inner, _: [inner], range(sys.getrecursionlimit() // 2), {7: 2})


ONLY_AS_JSON = {
    "a local enum": lambda: enum.StrEnum("Local", "PAID").PAID,
    "too large with its types": lambda: [Currency.EURO] * 20_000,
    "nested too deeply": deeply_nested,
}


@pytest.mark.parametrize("case", ONLY_AS_JSON)
def test_a_result_whose_types_cannot_be_stored_reaches_duplicates_as_json(hf, case, caplog):
    result = ONLY_AS_JSON[case]()
    assert hf.once("a").call(lambda: result) == hf.once("a").call(pytest.fail) == json.loads(json.dumps(result))
    [warning] = caplog.messages
    assert "is stored as plain JSON" in warning


@pytest.mark.parametrize("deployed", [None, enum.StrEnum("Currency", {"POUND": "GBP"})], ids=["class", "member"])
def test_a_duplicate_that_lacks_an_enum_gets_its_value_if_json_could_hold_the_result(hf, deployed, monkeypatch, caplog):
    hf.once("a").call(lambda: {7: Currency.EURO, 8: Access.READ})
    hf.once("with a date").call(lambda: [Currency.EURO, date.min])
    monkeypatch.setattr(sys.modules[__name__], "Currency", deployed)
    assert repr(hf.once("a").call(pytest.fail)) == repr({7: "EUR", 8: Access.READ})
    assert "the result of 'a' has a plain value in place of an enum" in caplog.text
    with pytest.raises(NoResult):
        hf.once("with a date").call(pytest.fail)


def test_a_dataclass_keeps_the_attributes_that_are_no_fields(hf):
    invoice = Invoice(Decimal(1))
    assert hf.once("a").call(lambda: invoice) is invoice
    assert hf.once("a").call(pytest.fail).gross == 2


def test_a_field_that_was_added_to_a_model_since_gets_its_default_or_is_missed():
    def stored(name):
        text = typed_json.dumps(Method()).replace(":Method", f":{name}")
        return text.encode()

    assert typed_json.loads(stored("Traced")).tags == []
    with pytest.raises(LookupError, match="no field number"):
        typed_json.loads(stored("Card"))


def test_a_hidden_field_that_a_factory_fills_is_no_other_argument(hf):
    pay = partial(hf.once("a", same_arguments=True).call, lambda request: "paid")
    assert pay(Traced()) == pay(Traced()) == pay(Traced(tags=[])) == "paid"


def test_the_result_of_an_inner_run_is_not_passed_off_as_that_of_the_outer(hf):
    with pytest.raises(LeaseLost) as raised:
        hf.once("outer").call(hf.once("inner").call, lambda: hf.lose(current_run().lease) or "inner")
    assert (raised.value.has_result, raised.value.result) == (False, None)


def local_dataclass():
    return dataclasses.make_dataclass("Local", ["amount"])(1)


@pytest.mark.parametrize("make", [object, lambda: "x" * 256 * 1024, local_dataclass], ids=["object", "large", "local"])
def test_only_the_first_caller_gets_a_result_that_cannot_be_stored(hf, make, caplog):
    result = make()
    assert hf.once("a").call(lambda: result) is result
    assert "duplicates will get no result" in caplog.text
    with pytest.raises(NoResult, match="could not be stored"):
        hf.once("a").call(pytest.fail)


def test_the_first_caller_gets_a_result_that_its_serializer_cannot_read(hf):
    once = hf.once("a", serializer=SimpleNamespace(dumps=str, loads=json.loads))
    assert once.call(lambda: "no JSON") == "no JSON"


def test_a_key_is_recorded_without_a_result_that_the_server_refuses(hf, monkeypatch):
    enter = hf.session.enter

    async def refuse_large(claim_state, *args, **options):
        if len(claim_state.claim.payload) > 5000:
            raise Unavailable("the server is full")
        return await enter(claim_state, *args, **options)

    monkeypatch.setattr(hf.session, "enter", refuse_large)
    assert hf.once("a", ttl_s=1).call(lambda: "x" * 9000) == "x" * 9000
    with pytest.raises(NoResult):
        hf.once("a").call(pytest.fail)


def test_a_loss_of_the_lease_after_the_record_costs_no_result(hf, monkeypatch):
    finish = KeyRun.finish

    async def finish_and_lose(run, result):
        await finish(run, result)
        hf.session.registry.lose(run._lease, "the host was paused")

    monkeypatch.setattr(KeyRun, "finish", finish_and_lose)
    assert hf.once("a").call(lambda: "paid") == "paid"


def test_a_duplicate_that_lacks_the_class_of_the_result_runs_nothing(hf, monkeypatch):
    hf.once("a", same_arguments=False).call(Price, Decimal(1))
    monkeypatch.delattr(sys.modules[__name__], "Price")
    with pytest.raises(NoResult, match="has not imported the class Price"):
        hf.once("a").call(pytest.fail)


def test_a_field_that_was_added_since_gets_its_default():
    stored = ["dataclass", f"{__name__}:Price", ["dict", "amount", ["decimal", "1"]]]
    assert typed_json.loads(json.dumps(stored).encode()) == Price(Decimal(1))


@pytest.mark.parametrize("kind", ["dataclass", "model", "enum"])
def test_a_stored_text_makes_no_object_of_another_kind_of_class(kind):
    with pytest.raises(LookupError, match="another kind of class"):
        typed_json.loads(json.dumps([kind, "decimal:Decimal", ["dict"]]).encode())


MAKERS = {
    "a subclass in a field": lambda number: Payment(method=Card(number=number)),
    "an excluded field": lambda number: Hidden(number=number),
    "a masked secret": lambda number: Masked(number=number),
    "only the class": lambda number: (Card if number == "1" else Account)(number="the same"),
}


@pytest.mark.parametrize("maker", MAKERS)
def test_all_of_an_argument_is_compared(hf, maker):
    pay = partial(hf.once("a", same_arguments=True).call, lambda request: "paid")
    assert pay(MAKERS[maker]("1")) == pay(MAKERS[maker]("1")) == "paid"
    with pytest.raises(KeyReused):
        pay(MAKERS[maker]("2"))


def test_records_with_arguments_are_the_same_as_those_of_earlier_releases(hf):
    def pay(request):
        return "paid"

    request = Hidden(number="1")
    earlier_payload = b'#d23b74152f2969ef438bac05:json:"paid"'
    hf.once("new", same_arguments=True).call(pay, request)
    assert drive(set_mark(hf.session, "done:new", 1)).payload == earlier_payload
    drive(set_mark(hf.session, "done:old", 60, earlier_payload))
    assert hf.once("old", same_arguments=True).call(lambda request: "ran again", request) == "paid"
