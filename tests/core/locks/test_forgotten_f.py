"""A lock whose name is the unfilled template of a decorated function is refused, since it would exclude no call."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast.core.locks import names
from holdfast.integrations.celery import locked

TEMPLATE = "forgotten:{number}"


@pytest.fixture
def hf() -> Iterator[Any]:
    with holdfast.connect("memory://forgotten-f") as client:
        yield client
    names.TEMPLATES.discard(TEMPLATE)


def enter(manager: Any) -> None:
    with manager:
        pass


WAYS: dict[str, Callable[[Any], Any]] = {
    "block": lambda hf: enter(hf.lock(TEMPLATE)),
    "acquire": lambda hf: hf.lock(TEMPLATE).acquire(),
    "try": lambda hf: hf.lock(TEMPLATE).try_acquire(),
    "on_busy": lambda hf: enter(hf.lock(TEMPLATE, on_busy="raise")),
    "sticky": lambda hf: enter(hf.lock(TEMPLATE, sticky=True)),
    "bounded": lambda hf: enter(hf.lock(TEMPLATE, max_waiters=1)),
    "set": lambda hf: enter(hf.locks(["a", TEMPLATE])),
    "read": lambda hf: enter(hf.rwlock(TEMPLATE).read()),
    "write": lambda hf: enter(hf.rwlock(TEMPLATE).write()),
    "semaphore": lambda hf: enter(hf.semaphore(TEMPLATE, 2)),
    "pair": lambda hf: enter(holdfast.Both(threading.Lock(), hf.lock(TEMPLATE))),
}

DECORATORS: dict[str, Callable[[Any], Any]] = {
    "lock": lambda hf: hf.lock(TEMPLATE),
    "celery": lambda hf: locked(hf, TEMPLATE),
    "once": lambda hf: hf.once(TEMPLATE),
}


@pytest.mark.parametrize("way", WAYS)
def test_each_way_to_acquire_refuses_a_template_and_names_the_fix(hf: Any, way: str) -> None:
    hf.lock(TEMPLATE)(lambda number: None)
    with pytest.raises(holdfast.Misuse, match=r"write f'forgotten:\{number\}'"):
        WAYS[way](hf)
    assert hf.lock(TEMPLATE).holders() == hf.lock("a").holders() == []


@pytest.mark.parametrize("decorator", DECORATORS)
def test_the_template_of_any_decorator_is_refused_on_any_client(hf: Any, decorator: str) -> None:
    async def acquire() -> None:
        async with holdfast.aio.connect("memory://forgotten-f") as ahf, ahf.lock(TEMPLATE):
            pass

    DECORATORS[decorator](hf)(lambda number: None)
    with pytest.raises(holdfast.Misuse, match="unfilled placeholder"):
        asyncio.run(acquire())


def test_creating_the_lock_and_decorating_with_it_never_raise(hf: Any) -> None:
    functions = [hf.lock(TEMPLATE)(lambda number: number) for _ in range(2)]
    hf.locks([TEMPLATE])
    hf.rwlock(TEMPLATE).write()
    assert [function(7) for function in functions] == [7, 7]


def test_other_names_with_braces_are_taken_literally(hf: Any) -> None:
    enter(hf.lock(TEMPLATE))
    with pytest.raises(holdfast.Misuse, match="not a parameter"):
        hf.lock(TEMPLATE)(lambda other: None)
    enter(hf.lock(TEMPLATE))
    hf.lock(TEMPLATE)(lambda number: None)
    enter(hf.lock("forgotten:{42}"))


@pytest.mark.parametrize("decorator", DECORATORS)
def test_an_argument_that_looks_like_the_placeholder_is_no_mistake(hf: Any, decorator: str) -> None:
    assert DECORATORS[decorator](hf)(lambda number: "ran")("{number}") == "ran"


def test_decorating_in_a_loop_piles_up_only_so_many_templates(hf: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(names, "_MOST_TEMPLATES", len(names.TEMPLATES) + 1)
    for template in (TEMPLATE, "beyond:{number}"):
        hf.lock(template)(lambda number: None)
    assert TEMPLATE in names.TEMPLATES
    assert "beyond:{number}" not in names.TEMPLATES
