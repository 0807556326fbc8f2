"""The keys of `once` and `once_per`: parts that run together, tuples, and keys that are refused."""

import enum
import functools
import importlib
import ipaddress
import itertools
import pickle
import runpy
import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest
from pydantic import SecretStr

import holdfast
from holdfast import KeyReused, Misuse, NoResult
from holdfast._commands.status.listing import shown_owner
from holdfast.core.locks.templates import key_namer
from holdfast.core.once import join_parts, names
from holdfast.model import MARK
from tests.support.apis import Api, go

LONG_S = 300 * 86_400

both_apis = pytest.mark.parametrize("api", [Api("sync"), Api("aio")], ids=lambda api: api.name)
both_recipes = pytest.mark.parametrize("recipe", ["once", "once_per"])

Color = enum.Enum("Color", "RED")
Size = enum.StrEnum("Size", "SMALL")


@dataclass
class User:
    id: int

    def __str__(self) -> str:
        return "Ann Lee"

    def __format__(self, spec: str) -> str:
        return format(self.id, spec) if spec else str(self)


def invite(team: object, user: object) -> str:
    return f"{user} to {team}"


def charge(order: object) -> str:
    return "charged"


def refund(order: object) -> str:
    return "refunded"


# -- parts that run together


@both_apis
@both_recipes
def test_other_parts_with_the_same_text_are_refused(api: Api, recipe: str) -> None:
    async def scenario(hf: Any) -> None:
        guarded = getattr(hf, recipe)("invite:{team}:{user}", LONG_S)(api.function(lambda team, user: user))
        assert await go(guarded("a:b", "c")) == "c"
        with pytest.raises(KeyReused, match=r"parts \('a:b', 'c'\), but this call has \('a', 'b:c'\).* tuple"):
            await go(guarded("a", "b:c"))
        assert await go(guarded("a:b", "c")) == ("c" if recipe == "once" else None)

    api.run(scenario)


@pytest.mark.parametrize("template", ["{team}{user}", "{team}:{user}", "{{:{team}::{user}:}}", "{team:>2}:{user!r}"])
def test_exactly_the_calls_with_other_parts_collide(template: str) -> None:
    namer = key_namer(template, invite)
    assert namer is not None
    values = ["".join(letters) for size in (1, 2, 3) for letters in itertools.product("a:", repeat=size)]
    keys = {pair: namer(*pair) for pair in itertools.product(values, repeat=2)}
    for pair, key in keys.items():
        assert key.text == template.format(team=pair[0], user=pair[1])
        for other_pair, other in keys.items():
            if other.text == key.text:
                assert key.collides_with(other.ends) is (pair != other_pair)


@both_recipes
@pytest.mark.parametrize(
    ("template", "team", "user"),
    [("invite:eu-{team}:{user}", "a", "7"), ("{team}:eu-a:{user}", "invite", 7), ("{team}:{user}", "invite:eu-a", 7)],
)
def test_a_rewritten_template_keeps_its_records(hf: Any, recipe: str, template: str, team: str, user: object) -> None:
    make = getattr(hf, recipe)
    make("invite:{team}:{user}", LONG_S)(invite)("eu-a", 7)
    duplicate = "7 to eu-a" if recipe == "once" else None
    assert make(template, LONG_S)(invite)(team, user) == duplicate
    for key in "invite:eu-a:7", ("invite", "eu-a", 7):
        assert make(key, LONG_S).call(pytest.fail) == duplicate


def test_a_failed_run_of_other_parts_is_not_taken_for_the_callers_own(hf: Any) -> None:
    fail = hf.once("{team}:{user}", at_most_once=True)(lambda team, user: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        fail("a:b", "c")
    with pytest.raises(KeyReused):
        fail("a", "b:c")
    with pytest.raises(NoResult):
        fail("a:b", "c")


def test_other_parts_may_have_a_later_period(hf: Any) -> None:
    digest = hf.once_per("{team}:{user}", 3600, tz="UTC")(invite)
    midnight = datetime(2031, 5, 5, tzinfo=UTC).timestamp()
    hf.session.runtime.wall = lambda: midnight
    digest("a:b", "c")
    hf.session.runtime.wall = lambda: midnight + 3595  # only the other parts' run makes this call early
    with pytest.raises(KeyReused):
        digest("a", "b:c")
    hf.session.runtime.wall = lambda: midnight + 3700
    assert digest("a", "b:c") == "b:c to a"
    with pytest.raises(KeyReused):
        digest("a:b", "c")


def test_the_owner_of_a_record_is_shown_without_the_ends() -> None:
    assert shown_owner(MARK, "web-1 parts#3,5") == shown_owner(MARK, "web-1 parts#3,5 fields#ab") == "web-1"


# -- tuples


@both_apis
@both_recipes
def test_the_text_of_a_tuple_may_contain_anything(api: Api, recipe: str) -> None:
    texts = ["{id}", "{", "a:b", "a\\:b", "\0", " ", "<User at 0x7f>", "\ud800", "\\ud800", ":" * 200]

    async def scenario(hf: Any) -> None:
        for number, text in enumerate(texts):
            guard = getattr(hf, recipe)(("order", text), LONG_S)
            assert await go(guard.call(api.function(lambda value=number: value))) == number
            assert await go(guard.call(api.function(lambda: "again"))) == (number if recipe == "once" else None)

    api.run(scenario)


def test_different_tuples_have_different_names() -> None:
    pieces = ["a", ":", "\\", " at 0x1", ">", "\ud800", "ud800"]
    texts = {"".join(chosen) for size in (1, 2, 3) for chosen in itertools.product(pieces, repeat=size)}
    short_texts = [text for text in texts if len(text) < 3]
    keys = [(text,) for text in texts] + list(itertools.product(short_texts, repeat=2))
    assert len({join_parts(key) for key in keys}) == len(keys)


def test_the_stored_form_of_a_tuple_never_changes() -> None:
    plain = ("order", -7, UUID(int=1), Size.SMALL, "ä 5%/{x}")
    assert join_parts(plain) == "{}:{}:{}:{}:{}".format(*plain)
    assert join_parts(("a:b", "c\\", "<x at 0x1f>", "\ud800")) == r"a\:b:c\\:<x at 0x1f\>:\ud800"


def test_a_tuple_can_be_forgotten(hf: Any) -> None:
    hf.once(("order", "a:b"), same_arguments=False).call(charge, 1)
    assert hf.once(("order", "a:b")).forget()
    assert hf.once(("order", "a:b"), same_arguments=False).call(refund, 1) == "refunded"


def test_a_pickled_guard_remembers_that_its_key_is_a_tuple(tmp_path: Path) -> None:
    with holdfast.connect(f"sqlite:///{tmp_path}/once.db") as hf:
        copy = pickle.loads(pickle.dumps(hf.once(("order", "{id}"), same_arguments=True)))
        with copy._client:
            assert copy.call(charge, 1) == "charged"


@both_recipes
@pytest.mark.parametrize("part", ["", None, True, 1.0, b"a", ("a",), User(1), pytest.param(10**5000, id="huge")])
def test_a_wrong_part_of_a_tuple_is_named(hf: Any, recipe: str, part: object) -> None:
    with pytest.raises(Misuse, match="part 2 of the key"):
        getattr(hf, recipe)(("order", part), LONG_S)


@both_recipes
def test_a_misplaced_tuple_or_placeholder_is_refused(hf: Any, recipe: str) -> None:
    make = getattr(hf, recipe)
    with pytest.raises(Misuse, match="at least one part"):
        make((), LONG_S)
    with pytest.raises(Misuse, match="a decorator needs text"):
        make(("order", "{order}"), LONG_S)(charge)
    with pytest.raises(Misuse, match="use a tuple"):
        make("order:{order}", LONG_S).call(charge, 1)


# -- display text


@both_recipes
@pytest.mark.parametrize("value", [User(1), SecretStr("a"), [User(1)], {"a": (User(1),)}, {"a", "b"}], ids=type)
def test_the_display_text_of_an_object_is_refused_unless_it_is_meant(hf: Any, recipe: str, value: object) -> None:
    make = getattr(hf, recipe)
    with pytest.raises(Misuse, match=r"display text .* write \{order!s\}"):
        make("order:{order}", LONG_S)(charge)(value)
    with pytest.raises(Misuse, match=r"display text .* call\(\)"):
        make("order:{order.user!r}", LONG_S)(charge)(SimpleNamespace(user=value))
    assert make("order:{order!s}", LONG_S)(charge)(value) == "charged"


def test_ordinary_values_fill_a_placeholder_as_in_an_f_string(hf: Any) -> None:
    numbers = [7, 1.5, True, Decimal("1.50"), Fraction(1, 3)]
    times = [date(2031, 5, 5), datetime(2031, 5, 5, tzinfo=UTC), timedelta(1)]
    texts = ["a", b"a", UUID(int=1), Color.RED, Size.SMALL, PurePosixPath("a/b"), ipaddress.ip_address("::1")]
    for value in *numbers, *times, *texts, (1, "a"), [None], {"a": 1}:
        assert hf.once("order:{order}")(charge)(value) == "charged"
        assert hf.once(f"order:{value}").forget()


def test_an_object_may_fill_a_format_or_the_name_of_a_lock(hf: Any) -> None:
    assert hf.once("order:{order:03d}")(charge)(User(1)) == "charged"
    assert hf.once("order:001").forget()
    assert hf.lock("order:{order}")(charge)(User(1)) == "charged"


# -- two functions with one key


class Mailer:
    def __call__(self, order: object) -> None: ...

    def send(self, order: object) -> None: ...


@both_recipes
@pytest.mark.parametrize("other", [refund, functools.partial(refund), functools.cache(refund), Mailer(), Mailer().send])
def test_two_functions_with_one_key_are_refused(hf: Any, recipe: str, other: Any) -> None:
    make = getattr(hf, recipe)
    make("order:{order}", LONG_S)(charge)
    with pytest.raises(Misuse, match=rf"charge and .* are both decorated .* {recipe}\(.*\)\.call\(\.\.\.\) keeps"):
        make("order:{order!s}", LONG_S)(other)
    assert make("order:{order}", LONG_S)(functools.partial(charge))(7) == "charged"


def test_the_names_of_placeholders_do_not_tell_keys_apart(hf: Any) -> None:
    hf.once("order:{order}")(charge)
    with pytest.raises(Misuse, match="both decorated"):
        hf.once("order:{id}")(lambda id: "refunded")


def test_functions_that_cannot_skip_each_other_are_accepted(hf: Any) -> None:
    hf.once("report:{order:%Y-%m}")(charge)(date(2031, 5, 5))
    assert hf.once("report:{order:%F}")(refund)(date(2031, 5, 5)) == "refunded"
    assert hf.once_per("report:{order:%F}", LONG_S)(charge)(date(2031, 5, 5)) == "charged"


def test_a_factory_may_decorate_its_function_again(hf: Any) -> None:
    def make(answer: str) -> Any:
        return hf.once("order:{order}")(lambda order: answer)

    assert [make("a")(1), make("b")(1), make("c")(2)] == ["a", "a", "c"]


SOURCE = """
@hf.once("order:{order}")
def pay(order): return ANSWER
ship = hf.once("ship:{order}")(lambda order: ANSWER)
"""


def test_a_cell_of_a_notebook_may_run_again(hf: Any) -> None:
    notebook: dict[str, Any] = {"__name__": "__main__", "hf": hf}
    for run in range(2):
        exec(compile("\n" * run + SOURCE.replace("ANSWER", str(run)), f"<cell {run}>", "exec"), notebook)
        assert notebook["pay"](run) == notebook["ship"](run) == run


def test_a_module_may_be_reloaded_and_run_as_a_script(hf: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "reloaded_shop.py"
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "shop_client", SimpleNamespace(hf=hf))
    path.write_text("from shop_client import hf" + SOURCE.replace("ANSWER", "1"))
    try:
        module = importlib.import_module(path.stem)
        path.write_text("from shop_client import hf\n\n" + SOURCE.replace("ANSWER", "2"))
        assert importlib.reload(module).pay(1) == 2
        assert runpy.run_path(str(path), run_name="__main__")["ship"](1) == 2
    finally:
        sys.modules.pop(path.stem, None)


def test_djangos_method_decorator_counts_as_its_method(hf: Any) -> None:
    from django.utils.decorators import method_decorator

    class View:
        @method_decorator(hf.once("import"))
        def post(self) -> str:
            return "imported"

    assert View().post() == View().post() == "imported"


def test_a_client_remembers_a_bounded_number_of_keys(hf: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(names, "REMEMBERED_KEYS", 3)
    for order in range(9):
        hf.once(f"order:{order}")(charge)
    assert len(names._users[hf]) == 3
    with pytest.raises(Misuse, match="both decorated"):
        hf.once("order:0")(refund)
