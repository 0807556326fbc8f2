"""`once` while an application's classes and functions change, and beside earlier releases."""

import json
import pickle
import subprocess
import sys
from types import ModuleType

import pytest

from holdfast import KeyReused, Misuse, NoResult, connect
from tests.support.releases import PREVIOUS, since, unpack

IMPORTS = """
import collections, datetime, enum, ipaddress, pathlib, re, uuid
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Generic, TypeVar
from pydantic import *
class Status(enum.StrEnum): PAID = "paid"
Point = collections.namedtuple("Point", "x y")
Doubled = Annotated[int, AfterValidator(lambda number: 2 * number)]
Revealed = Annotated[SecretStr, PlainSerializer(lambda secret: secret.get_secret_value(), when_used="json")]
RATE = "1.5"
def pay(request): return "paid"
"""


def model(fields, arguments=""):
    return f"class A(BaseModel):\n {fields}\nvalue = A({arguments})\n"


def data(fields, arguments=""):
    return f"@dataclass\nclass A:\n {fields}\nvalue = A({arguments})\n"


EVENT = "id: int = Field(default_factory=lambda: 7)"
HIDDEN = "a: int = Field(exclude=True)"
EXTRAS = "model_config = ConfigDict(extra='allow')"
NESTED = "value = {'lines': [value, value]}"
SAME = {
    "json": (model(EVENT), model(EVENT, "id=7")),
    "model": (model("a: int; b: int = 1", "a=1"), model("a: int; c: set = set(); b: int = 1", "a=1")),
    "nested": (data("a: int", "1") + NESTED, data("a: int; b: list = field(default_factory=list)", "1") + NESTED),
    "factory": (model(HIDDEN, "a=1"), model(HIDDEN + "; b: uuid.UUID = Field(default_factory=uuid.uuid4)", "a=1")),
    "parameter": ("value = 1", "value = 1\ndef pay(request, coupon=None): return 'paid'"),
    "old default": (data("a: int = 1"), data("a: int = 2; b: int = 0", "1")),
}
DIFFERENT = {
    "new field": (data("a: int", "1"), data("a: int; b: int = 0", "1, 2")),
    "new default": (data("a: int = 1", "1"), data("a: int = 2", "2")),
    "to default": (data("a: int = 1", "2"), data("a: int = 1")),
    "other id": (model(EVENT), model(EVENT, "id=8")),
    "extra": (model(EXTRAS), model(EXTRAS, "a=None")),
    "hidden": (model(HIDDEN, "a=1"), model(HIDDEN + "; b: int = 0", "a=2")),
}
DERIVES = "a: int; b: int = 0\n def model_post_init(self, _): self.b = self.a + 1"
UNCHANGED = {
    "validator": model("a: Doubled", "a=1"),
    "converter": model("a: Annotated[int, AfterValidator(str)]", "a=1"),
    "loose": data("a: int", "'1'"),
    "loose default": model("a: int = None"),
    "enum values": model("a: Status; model_config = ConfigDict(use_enum_values=True)", "a='paid'"),
    "private": model(f"{HIDDEN}; _b: int = 0; {EXTRAS}", "a=1, c=3") + "value._b = 2",
    "root": "class A(RootModel[list[int]]): pass\nvalue = A([1])",
}
RIGHT = {name: (source, source) for name, source in UNCHANGED.items()} | {
    "alias": (model("a: str", "a='paid'"), model("b: Status | None = Field(None, alias='a')", "a='paid'")),
    "added": (model("a: Doubled", "a=1"), model("a: Doubled; b: int = 0; _c: int = 0", "a=1")),
    "constant": (model("a: int = 1"), model(f"a: int = 1; {EVENT}")),
    "setting": (data("a: int = 1"), data("a: int = 1; b: Decimal = field(default_factory=lambda: Decimal(RATE))")),
    "removed": (model("a: int = 1; b: int = 2"), model("a: int = 1")),
    "derived": (model("a: int", "a=1"), model(DERIVES, "a=1")),
    "declared extra": (model(EXTRAS, "a=1"), model("a: int = 0", "a=1")),
}
LOST = {
    "renamed": (model("a: int = 1"), model("b: int | None = None")),
    "renamed data": (data("a: int = 1"), data("b: int | None = None")),
    "retyped": (model("a: list[int] = [1]"), model("a: list[str] = []")),
    "this year": (model("pass"), model("a: int = Field(default_factory=lambda: datetime.date.today().year)")),
    "new id": (data("a: int = 1"), data("a: int = 1; b: uuid.UUID = field(default_factory=uuid.uuid4)")),
    "retyped data": (data("a: int = 1"), data("a: str = ''")),
    "renumbered": tuple(f"E = enum.Enum('E', '{names}')\n" + data("a: E = E.X") for names in ("X Y", "Y X")),
}


@pytest.fixture
def deploy(monkeypatch):
    def load(source):
        module = ModuleType("deployed")
        monkeypatch.setitem(sys.modules, "deployed", module)
        exec(IMPORTS + source, vars(module))
        return module

    return load


def is_accepted(hf, key, app):
    try:
        return hf.once(key, same_arguments=True).call(app.pay, app.value) == "paid"
    except KeyReused as error:
        message = str(error)
    assert "new key" not in message
    return False


def comes_back(hf, key, app):
    try:
        result = hf.once(key).call(pytest.fail)
    except NoResult:
        return False
    assert (result, repr(result)) == (app.value, repr(app.value))
    return True


@pytest.mark.parametrize("direction", [1, -1], ids=["deploy", "rollback"])
@pytest.mark.parametrize("case", SAME | DIFFERENT)
def test_only_equal_arguments_are_the_same_request(hf, deploy, case, direction):
    before, after = (SAME | DIFFERENT)[case][::direction]
    assert is_accepted(hf, "a", deploy(before))
    assert is_accepted(hf, "a", deploy(after)) == (case in SAME)


@pytest.mark.parametrize("case", RIGHT | LOST)
def test_a_result_comes_back_right_or_not_at_all(hf, deploy, case):
    before, after = (RIGHT | LOST)[case]
    hf.once("a").call(lambda: deploy(before).value)
    assert comes_back(hf, "a", deploy(after)) == (case in RIGHT)


FIELD_TYPES = {
    "HttpUrl": "'https://example.com/1'",
    "Revealed": "'1'",
    "IPvAnyAddress": "'::1'",
    "pathlib.Path": "'a/1'",
    "re.Pattern": "'1+'",
    "collections.deque[int]": "[1]",
    "set[Decimal]": "[1]",
    "dict[uuid.UUID, int]": "{uuid.UUID(int=1): 0}",
    "Point": "(0, 1)",
}


@pytest.mark.parametrize("annotation", FIELD_TYPES)
def test_a_field_type_of_pydantic_is_compared_and_stored(hf, deploy, annotation):
    arguments = f"a={FIELD_TYPES[annotation]}"
    app = deploy(model(f"a: {annotation}", arguments))
    assert is_accepted(hf, "request", app)
    hf.once("result").call(lambda: app.value)
    app = deploy(model(f"a: {annotation}; b: int = 0", arguments))
    assert is_accepted(hf, "request", app)
    assert comes_back(hf, "result", app)
    assert not is_accepted(hf, "request", deploy(model(f"a: {annotation}", arguments.replace("1", "2"))))


SECRETS = {
    "alone": "value = SecretStr('sesame')",
    "field": model("a: SecretStr", "a='sesame'"),
    "dataclass": data("a: SecretStr", "SecretStr('sesame')"),
    "private": model("_a: SecretStr") + "value._a = SecretStr('sesame')",
    "equal by id": model(
        "a: SecretStr; id: int = 1\n def __eq__(self, other): return self.id == other.id", "a='sesame'"
    ),
}


@pytest.mark.parametrize("case", SECRETS)
def test_a_secret_is_not_stored_and_does_not_come_back_as_its_mask(hf, deploy, caplog, case):
    app = deploy(SECRETS[case])
    assert hf.once("a").call(lambda: app.value) is app.value
    with pytest.raises(NoResult, match="could not be stored"):
        hf.once("a").call(pytest.fail)
    assert "sesame" not in caplog.text


def test_secrets_in_arguments_are_compared(hf, deploy):
    assert is_accepted(hf, "a", deploy(SECRETS["field"]))
    assert is_accepted(hf, "a", deploy(SECRETS["field"]))
    assert not is_accepted(hf, "a", deploy(model("a: SecretStr", "a='other'")))


def test_an_argument_that_its_model_dumps_need_not_allow_a_copy(hf, deploy):
    handle = "class Handle:\n def __deepcopy__(self, memo): raise RuntimeError('no copies')\n"
    fields = "a: Annotated[object, PlainSerializer(lambda _: 'handle')]; b: int"
    assert is_accepted(hf, "a", deploy(handle + model(fields, "a=Handle(), b=1")))
    assert not is_accepted(hf, "a", deploy(handle + model(fields, "a=Handle(), b=2")))


def test_an_iterator_in_a_model_is_not_used_up(hf, deploy):
    app = deploy(model("a: collections.abc.Iterable[int]", "a=[1, 2]"))
    with pytest.raises(Misuse, match="cannot be compared"):
        is_accepted(hf, "request", app)
    assert list(hf.once("result").call(lambda: app.value).a) == [1, 2]


def test_a_pickled_result_whose_class_is_gone_is_no_result(hf, deploy):
    once = hf.once("a", serializer=pickle)
    once.call(lambda: deploy(data("a: int = 1")).value)
    deploy("")
    with pytest.raises(NoResult, match="cannot be read"):
        once.call(pytest.fail)


def test_a_generic_model_comes_back(hf, deploy):
    source = "T = TypeVar('T')\nclass Page(BaseModel, Generic[T]): a: T\nvalue = (lambda: Page[int](a=1))()"
    hf.once("a").call(lambda: deploy(source).value)
    assert comes_back(hf, "a", deploy(source))


def test_a_committed_row_of_sqlmodel_comes_back_and_is_not_inserted_again(hf, deploy):
    app = deploy(
        "from sqlmodel import Field, Session, SQLModel, create_engine\n"
        "from sqlalchemy.orm import registry\n"
        "class Base(SQLModel, registry=registry()): pass\n"
        "class Row(Base, table=True): id: int | None = Field(None, primary_key=True); cents: int"
    )
    engine = app.create_engine("sqlite://")
    app.Base.metadata.create_all(engine)
    with app.Session(engine) as session:
        app.value = app.Row(cents=42)
        session.add(app.value)
        session.commit()
        hf.once("a").call(lambda: app.value)
        assert is_accepted(hf, "request", app)
    with app.Session(engine) as session:
        app.value = session.get(app.Row, 1)
        assert is_accepted(hf, "request", app)
    with app.Session(engine) as session:
        duplicate = hf.once("a").call(pytest.fail)
        assert duplicate.model_dump() == {"id": 1, "cents": 42}
        session.add(duplicate)
        assert not session.new
    engine.dispose()


EARLIER_PROCESS = """
import json, sys, types
code, url, imports, prefixes, requests, results = json.load(sys.stdin)
sys.path.insert(0, code)
import holdfast
assert holdfast.__file__.startswith(code)
with holdfast.connect(url) as hf:
    for key, source in (requests | results).items():
        app = sys.modules["deployed"] = types.ModuleType("deployed")
        exec(imports + source, vars(app))
        for name in [prefix + key for prefix in prefixes]:
            if key in requests:
                hf.once(name, same_arguments=True).call(app.pay, app.value)
            else:
                assert hf.once(name).call(lambda: app.value if name == key else None) == app.value, name
"""


@pytest.mark.parametrize("release", since("0.1.0"))
def test_records_are_shared_with_an_earlier_release(deploy, tmp_path, release):
    requests = SAME | DIFFERENT
    results = dict(RIGHT)
    if release in since("0.3.0"):  # which notes the types of fields
        results |= LOST
    if release == "0.1.0":  # which sees no hidden fields, and stores only JSON
        del requests["hidden"]
        results = {}
    url = f"sqlite:///{tmp_path}/once.db"
    with connect(url) as hf:
        for key, (before, _) in requests.items():
            assert is_accepted(hf, f"new:{key}", deploy(before))
        for key, (before, _) in results.items():
            hf.once(f"new:{key}", same_arguments=False).call(lambda source: deploy(source).value, before)
        sources = [{key: before for key, (before, _) in cases.items()} for cases in (requests, results)]
        prefixes = ["", "new:"] if release == PREVIOUS else [""]  # only that release has to read today's records
        orders = json.dumps([unpack(release), url, IMPORTS, prefixes, *sources])
        subprocess.run([sys.executable, "-c", EARLIER_PROCESS], input=orders, text=True, check=True)
        assert {key for key, (_, after) in requests.items() if is_accepted(hf, key, deploy(after))} == set(SAME)
        returned = {key for key, (_, after) in results.items() if comes_back(hf, key, deploy(after))}
        assert returned == results.keys() & RIGHT.keys()
