"""Options are checked once for each combination, and no lock gets another's."""

import enum
import re
from dataclasses import dataclass, field, fields
from typing import Any, get_type_hints
from unittest import mock

import pytest

from holdfast import Misuse, Queue, Spin, sync
from holdfast.core.locks import lease, options
from holdfast.core.locks.options import CommonLockOptions, LockOptions, LockSpec
from holdfast.engines.memory import MemoryEngine
from holdfast.model import Turnstile
from tests.support.apis import Api, go, held

OPTIONS = list(LockOptions.__annotations__)

OTHER_VALUES: dict[str, Any] = {
    "timeout_s": 3.0,
    "ttl_s": 7.0,
    "renew": False,
    "max_hold_s": 60.0,
    "strategy": Spin(),
    "reentrant": True,
    "on_busy": "raise",
    "on_unsure": "raise",
    "cancel_on_lost": False,
    "sticky": True,
    "batch_s": 0.5,
    "payload": b"other",
    "max_waiters": 3,
    "transaction": False,
}
"""For each option, a value that is not its default."""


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
    unknown: dict[str, Any] = {name: 1}
    with pytest.raises(TypeError, match=f"unexpected option '{name}'") as raised:
        sync.Client(MemoryEngine()).lock("x", **unknown)
    assert raised.value.__context__ is None


def test_each_option_is_declared_kept_and_described() -> None:
    assert {one.name for one in fields(LockSpec)} - {"turnstile", "weight", "key"} == set(OPTIONS)
    assert set(OPTIONS) - set(CommonLockOptions.__annotations__) == {"on_busy"}
    assert set(re.findall(r"^ *- ``(\w+)``:", LockOptions.__doc__ or "", re.MULTILINE)) == set(OPTIONS)


@pytest.mark.parametrize("option", [name for name, kind in get_type_hints(LockOptions).items() if kind is not bool])
def test_each_option_is_checked(option: str) -> None:
    with pytest.raises(Misuse, match=option):
        sync.Client(MemoryEngine()).lock("x", **{option: object()})  # type: ignore[call-overload]


def test_the_claim_options_are_exactly_those_that_reach_the_claim() -> None:
    def claim_for(**given: Any) -> object:
        session = mock.Mock()
        lease.new_claim_state(session, LockSpec(Turnstile("lock", "x", 1), **given))
        return session.new_claim_state.call_args

    reaching = {name for name in OPTIONS if claim_for(**{name: OTHER_VALUES[name]}) != claim_for()}
    assert reaching == set(options.CLAIM_OPTIONS)


@pytest.mark.parametrize("option", ["ttl_s", "renew", "max_hold_s", "payload"])
def test_a_set_and_a_sticky_lock_make_the_same_claim_as_a_plain_lock(api: Api, option: str) -> None:
    given = {option: OTHER_VALUES[option]}

    def terms_of(hf: Any) -> object:
        (state,) = [state for state in hf.session.claim_states.values() if state.admitted]
        return state.claim.ttl_s, state.terms.renews, state.terms.max_hold_s, state.claim.payload

    async def scenario(hf: Any) -> None:
        async with held(hf.lock("x", **given)):
            expected = terms_of(hf)
        async with held(hf.locks(["x"], **given)):
            assert terms_of(hf) == expected
        async with held(hf.lock("x", sticky=True)):
            assert terms_of(hf) != expected
        async with held(hf.lock("x", sticky=True, **given)):
            assert terms_of(hf) == expected

    api.run(scenario)


def test_a_sticky_lock_shows_the_payload_of_its_latest_acquisition(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        for payload in (b"first", b"second", b""):
            lock = hf.lock("x", sticky=True, payload=payload)
            async with held(lock):
                assert [holder.payload for holder in await go(lock.holders())] == [payload]

    api.run(scenario)


def test_a_set_of_locks_refuses_an_option_that_it_was_not_written_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(LockOptions.__annotations__, "newest", int)
    with pytest.raises(Misuse, match=r"the option newest is for lock\(\), not for locks\(\)"):
        sync.Client(MemoryEngine()).locks(["x"], newest=1)  # type: ignore[call-arg]


def test_a_lock_never_gets_the_name_of_the_one_before() -> None:
    class Name(enum.StrEnum):
        TEA = "tea"

    with sync.Client(MemoryEngine()) as hf:
        for name in ("tea", "tea", "coffee", "tea", Name.TEA, "tea"):
            given = hf.lock(name, timeout_s=1).name
            assert (given, type(given)) == (name, type(name))
        for bad in ("", "", None, ["tea"]):
            with pytest.raises(Misuse):
                hf.lock(bad, timeout_s=1)
