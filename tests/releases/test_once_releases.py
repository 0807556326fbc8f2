"""A result of `once` that a release has stored is read as that release reads it."""

import json
import subprocess
import sys

import pytest

import holdfast
from tests.support.releases import PREVIOUS, launcher, since

IMPORTS = """
import collections, enum, functools, ipaddress, pathlib, re, uuid, zoneinfo
from dataclasses import dataclass, field
from datetime import *
from decimal import Decimal
from typing import *
from pydantic import AfterValidator, BaseModel, Field, HttpUrl, Json, PrivateAttr, RootModel
State = enum.Enum("State", {"PAID": "paid"})
Point = collections.namedtuple("Point", "x y")
class Line(BaseModel): sku: str
def generate(): return 7
"""


def model(fields, value="A()"):
    return f"class A(BaseModel):\n {fields}\nvalue = {value}"


def data(fields, value="A()", options=""):
    return f"@dataclass({options})\nclass A:\n {fields}\nvalue = {value}"


SHAPES = {
    "json": "value = {'a': (1, 2.5, None), 3: 'ä'}",
    "standard": "value = {(1, 2): [Decimal('1.50'), uuid.UUID(int=1), b'\\xff', {1}, frozenset(), State.PAID]}",
    "times": "value = [date.min, time(1), timedelta(1), datetime(2020, 1, 2, tzinfo=zoneinfo.ZoneInfo('UTC'))]",
    "flags": "Mode = enum.Flag('Mode', 'R W'); value = Mode.R | Mode.W",
    "nested": model("a: dict[str, list[Line]]", "A(a={'x': [{'sku': 'a'}]})"),
    "assigned": model("a: float = 0", "A(); value.a = Decimal('19.99')"),
    "assigned and equal": model("a: float = 0", "A(); value.a = Decimal(20)"),
    "assigned none": model("a: int = 0", "A(); value.a = None"),
    "patched": model("a: list[Line] = []", "A().model_copy(update={'a': [{'sku': 'a'}]})"),
    "constructed": model("a: date", "A.model_construct(a='2020-01-02')"),
    "appended": model("a: list[int] = []", "A(); value.a.append('1')"),
    "loose factory": model("a: str = Field(default_factory=generate)"),
    "json field": model("a: Json", "A(a='[1]')"),
    "enum value": model("a: Literal[State.PAID]; model_config = {'use_enum_values': True}", "A(a=State.PAID)"),
    "converter": model("a: Annotated[int, AfterValidator(str)]", "A(a=1)"),
    "post init": model("a: int = 1\n def model_post_init(self, _): self.a = 'one'"),
    "named tuple": model("a: Point", "A(a=(1, 2))"),
    "extras": model("_b: int = 0; _c: int; model_config = {'extra': 'allow'}", "A(a=1); value._b = 2"),
    "attribute": model("a: int = 1", "A(); object.__setattr__(value, 'note', 2)"),
    "cached": model("@functools.cached_property\n def total(self): return 3", "A(); value.total"),
    "root": "class A(RootModel[list[int]]): pass\nvalue = A([1])",
    "frozen": data("a: Line", "A(Line(sku='a'))", "frozen=True, slots=True"),
    "loose data": data("a: int\n def __post_init__(self): self.b = 2", "A('1')"),
}
SHAPES_SINCE_0_3_0 = {
    "texts": model("a: HttpUrl", "[A(a='https://example.com'), pathlib.PurePath('a'), ipaddress.ip_address('::1')]"),
    "dumped": model("a: re.Pattern; b: collections.deque[int]", "A(a='1+', b=[1])"),
    "generic": "T = TypeVar('T')\nclass A(BaseModel, Generic[T]): a: T\nvalue = (lambda: A[int](a=1))()",
}
LENIENT_ENUM = "class E(enum.Enum):\n X = {}\n _missing_ = classmethod(lambda cls, _: cls.X)\nvalue = dict(a=E.X)"
DEPLOYS = {
    "added": (model("a: float = 0", "A(); value.a = Decimal(20)"), model("a: float = 0; b: int = 2")),
    "required": (model("a: int = 1"), model("a: int; b: int", "None")),
    "generated": (model("a: int = 1"), model("a: int = 1; b: int = Field(default_factory=generate)")),
    "generated data": (data("a: int = 1"), data("a: int = 1; b: int = field(default_factory=generate)")),
    "replaced": (model("a: int = 1"), model("b: int = 2")),
    "replaced data": (data("a: int = 1"), data("b: int = 2")),
    "removed": (model("a: int = 1; b: int = 2"), model("a: int = 1")),
    "retyped": (model("a: list[int] = [1]"), model("a: list[str] = []")),
    "removed member": (LENIENT_ENUM.format(1), LENIENT_ENUM.format(2)),
}

PROCESS = """
import json, sys, types
import holdfast
url, imports, cases, stores = json.load(sys.stdin)
def deploy(source):
    app = sys.modules["deployed"] = types.ModuleType("deployed")
    exec(imports + source, vars(app))
    return app.value
seen = {}
with holdfast.connect(url) as hf:
    for key, (before, after) in cases.items():
        if stores:
            hf.once(key).call(lambda: deploy(before))
        deploy(after)
        try:
            result = hf.once(key).call(lambda: sys.exit("ran again"))
        except holdfast.NoResult:
            seen[key] = None
            continue
        attributes = sorted(getattr(result, "__dict__", {}).items())
        fields_set = sorted(getattr(result, "model_fields_set", ()))
        seen[key] = repr([result, attributes, fields_set, getattr(result, "__pydantic_private__", None)])
print(json.dumps(seen))
"""


def run(start, source, *orders):
    return json.loads(
        subprocess.check_output([*start, sys.executable, "-c", source], input=json.dumps(orders).encode())
    )


@pytest.mark.parametrize("release", since("0.2.0"))
def test_results_of_many_shapes_are_read_as_their_release_reads_them(release, tmp_path):
    shapes = SHAPES | SHAPES_SINCE_0_3_0 if release in since("0.3.0") else SHAPES
    cases = {key: (source, source) for key, source in shapes.items()} | DEPLOYS
    orders = (f"sqlite:///{tmp_path}/once.db", IMPORTS, cases)
    theirs = run(launcher(release), PROCESS, *orders, True)
    assert [key for key in shapes if theirs[key] is None] == []
    assert run((), PROCESS, *orders, False) == theirs


CHANGED_BY_JSON = {
    "keys": "value = {7: 2, None: {0.5: 1}}",
    "enum": "Status = enum.StrEnum('Status', 'PAID'); value = [Status.PAID]",
    "enum with notes": "Level = enum.IntEnum('Level', 'LOW'); value = {'levels': {Level.LOW: Level.LOW}}",
    "local enum": "value = [enum.StrEnum('Local', 'PAID').PAID]",
}


def test_the_previous_release_reads_integer_keys_and_enums_as_this_one_does(tmp_path):
    cases = {key: (source, source) for key, source in CHANGED_BY_JSON.items()}
    orders = (f"sqlite:///{tmp_path}/once.db", IMPORTS, cases)
    ours = run((), PROCESS, *orders, True)
    assert None not in ours.values()
    assert "{7: 2" in ours["keys"]
    assert "<Status.PAID" in ours["enum"]
    assert run(launcher(PREVIOUS), PROCESS, *orders, False) == ours


EXPIRED_ARGUMENT = """
import json, sys
import holdfast
from sqlmodel import Field, Session, SQLModel, create_engine
class Order(SQLModel, table=True):
    id: int = Field(primary_key=True)
url, answer = json.load(sys.stdin)
engine = create_engine("sqlite://")
SQLModel.metadata.create_all(engine)
answers = []
with holdfast.connect(url) as hf, Session(engine) as session:
    for order in (Order(id=1), Order(id=2)):
        session.add(order)
        session.commit()
        try:
            answers.append(hf.once("pay", same_arguments=True).call(lambda order: answer, order))
        except holdfast.KeyReused:
            answers.append("reused")
print(json.dumps(answers))
"""


@pytest.mark.slow
def test_a_retry_with_an_expired_row_matches_the_record_of_0_2_0(tmp_path):
    url = f"sqlite:///{tmp_path}/once.db"
    assert run(launcher("0.2.0"), EXPIRED_ARGUMENT, url, "first") == ["first", "reused"]
    assert run((), EXPIRED_ARGUMENT, url, "second") == ["first", "reused"]


KEYS_WITH_PARTS = """
import json, sys
import holdfast
url, answer, calls = json.load(sys.stdin)
def invite(team, user):
    return answer
answers = []
with holdfast.connect(url) as hf:
    guards = [
        hf.once("plain:{team}:{user}", at_most_once=True),
        hf.once("compared:{team}:{user}", same_arguments=True),
        hf.once_per("periodic:{team}:{user}", 300 * 86_400, slack_s=3600),
    ]
    for call in calls:
        answers.append([guard(invite)(*call) for guard in guards])
print(json.dumps(answers))
"""


@pytest.mark.parametrize("is_roll_back", [False, True])
def test_keys_with_several_parts_stay_finished_across_releases(is_roll_back, tmp_path):
    url = f"sqlite:///{tmp_path}/once.db"
    first, second = ((), launcher(PREVIOUS)) if is_roll_back else (launcher(PREVIOUS), ())
    calls = [["a", 7], ["a:b", "c"]]
    assert run(first, KEYS_WITH_PARTS, url, "first", calls) == [["first", "first", "first"]] * 2
    assert run(second, KEYS_WITH_PARTS, url, "second", calls) == [["first", "first", None]] * 2
    with holdfast.connect(url) as hf:
        assert hf.once(("plain", "a", 7)).call(pytest.fail) == "first"
