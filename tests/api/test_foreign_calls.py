"""Somebody who writes a call of redis-py's Lock on a native lock or lease is told the right one."""

from typing import Any
from unittest import mock

import pytest

from holdfast import Misuse
from tests.support.apis import Api, go

METHODS = {"owned": "lease.is_held", "locked": r"lock.holders\(\)", "reacquire": r"lease.extend\(seconds\)"}
OPTIONS = {"blocking": "try_acquire", "blocking_timeout": "timeout_s", "timeout": "ttl_s", "thread_local": "detach"}


def locks_of(hf: Any) -> list[Any]:
    return [hf.lock("a"), hf.lock("b", sticky=True), hf.semaphore("c", 2), hf.rwlock("d").read(), hf.locks(["e", "f"])]


@pytest.mark.parametrize(("method", "advice"), METHODS.items())
def test_a_foreign_method_is_missing_and_its_error_names_the_right_call(api: Api, method: str, advice: str) -> None:
    async def scenario(hf: Any) -> None:
        for lock in locks_of(hf):
            lease = await go(lock.acquire())
            for native in (lock, lease):
                assert not hasattr(native, method)
                assert not hasattr(type(native), method)
                assert not hasattr(mock.Mock(spec=native), method)
                with pytest.raises(AttributeError, match=f"no attribute '{method}': .*{advice}.*compat.RedisLock"):
                    getattr(native, method)
            await go(lease.release())

    api.run(scenario)


def test_a_program_can_add_a_foreign_method_itself(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x")
        with mock.patch.object(lock, "owned", return_value=True, create=True):
            assert lock.owned()
        with mock.patch.object(type(lock), "owned", return_value=True, create=True):
            assert lock.owned()
        with pytest.raises(AttributeError, match="is_held"):
            lock.owned()

    api.run(scenario)


@pytest.mark.parametrize(("option", "advice"), OPTIONS.items())
def test_a_foreign_option_is_refused_with_the_right_one(api: Api, option: str, advice: str) -> None:
    async def scenario(hf: Any) -> None:
        message = f"'{option}': use .*{advice}.*compat.RedisLock"
        for make, name in ((hf.lock, "x"), (hf.rwlock, "x"), (hf.locks, ["x"])):
            with pytest.raises(TypeError, match=message):
                make(name, **{option: False})
        for lock in locks_of(hf):
            with pytest.raises(TypeError, match=message):
                await go(lock.acquire(**{option: False}))

    api.run(scenario)


@pytest.mark.parametrize("blocking", [False, True])
def test_blocking_as_the_first_argument_is_refused_with_the_right_call(api: Api, blocking: bool) -> None:
    async def scenario(hf: Any) -> None:
        for lock in locks_of(hf):
            with pytest.raises(Misuse, match=r"try_acquire\(\) does not"):
                await go(lock.acquire(blocking))

    api.run(scenario)
