"""Options are checked once for each combination, and no lock gets another's."""

from __future__ import annotations

import re
from dataclasses import dataclass, field, fields
from typing import Any, get_type_hints

import pytest

from holdfast import Misuse, Queue, sync
from holdfast.core.locks.options import CommonLockOptions, LockOptions, LockSpec
from holdfast.engines.memory import MemoryEngine
from tests.support import ROOT

OPTIONS = list(LockOptions.__annotations__)


def test_a_bad_value_is_refused_although_it_equals_one_that_was_accepted() -> None:
    hf = sync.Client(MemoryEngine())
    hf.lock("x", ttl_s=1)
    with pytest.raises(Misuse, match="ttl_s must be"):
        hf.lock("x", ttl_s=True)


def test_values_that_cannot_be_hashed_are_checked_like_others() -> None:
    class Unhashable(Queue):
        __hash__: Any = None

    hf, strategy = sync.Client(MemoryEngine()), Unhashable()
    assert hf.lock("x", strategy=strategy)._spec.strategy is strategy
    with pytest.raises(Misuse, match="payload must be bytes, not bytearray"):
        hf.lock("x", payload=bytearray())  # type: ignore[call-overload]
    with pytest.raises(Misuse, match="payload must be bytes, not memoryview"):  # its hash raises ValueError
        hf.lock("x", payload=memoryview(bytearray()))  # type: ignore[call-overload]


def test_a_lock_gets_its_own_strategy_although_an_earlier_one_equals_it() -> None:
    @dataclass(frozen=True)
    class Recording(Queue):
        waits: list[float] = field(default_factory=list, compare=False)

    hf = sync.Client(MemoryEngine())
    for strategy in (Recording(), Recording()):
        assert hf.lock("x", strategy=strategy)._spec.strategy is strategy


@pytest.mark.parametrize("name", ["kind", "weight", "engine"])
def test_an_unknown_option_is_refused_by_its_name(name: str) -> None:
    options: dict[str, Any] = {name: 1}
    with pytest.raises(TypeError, match=f"unexpected option '{name}'") as raised:
        sync.Client(MemoryEngine()).lock("x", **options)
    assert raised.value.__context__ is None


def test_each_option_is_declared_kept_and_described() -> None:
    assert {one.name for one in fields(LockSpec)} - {"turnstile", "weight", "key"} == set(OPTIONS)
    assert set(OPTIONS) - set(CommonLockOptions.__annotations__) == {"on_busy"}
    assert set(re.findall(r"^ *- ``(\w+)``:", LockOptions.__doc__ or "", re.MULTILINE)) == set(OPTIONS)
    table = (ROOT / "docs" / "locks.md").read_text("utf-8").partition("## Options")[2].partition("\n## ")[0]
    first_column = "".join(re.findall(r"^\|(.*?)\|", table, re.MULTILINE))
    assert set(re.findall(r"`(\w+)`", first_column)) == set(OPTIONS), "the table of options in docs/locks.md"


@pytest.mark.parametrize("option", [name for name, kind in get_type_hints(LockOptions).items() if kind is not bool])
def test_each_option_is_checked(option: str) -> None:
    with pytest.raises(Misuse, match=option):
        sync.Client(MemoryEngine()).lock("x", **{option: object()})  # type: ignore[call-overload]


def test_a_set_of_locks_refuses_an_option_that_it_was_not_written_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(LockOptions.__annotations__, "newest", int)
    with pytest.raises(Misuse, match=r"the option newest is for lock\(\), not for locks\(\)"):
        sync.Client(MemoryEngine()).locks(["x"], newest=1)  # type: ignore[call-arg]
