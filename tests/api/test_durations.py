"""Every public duration accepts a timedelta. The signatures say which durations there are."""

import ast
import dataclasses
import inspect
import pickle
import pkgutil
import re
import textwrap
from collections.abc import Iterator
from datetime import timedelta
from typing import Any, get_args, get_type_hints

import pytest
import redis
import redis.asyncio

from holdfast import AcquireTimeout, Adaptive, Backoff, HashRing, LockOptions, Misuse, Poll, Router, compat, current_try
from tests.support.apis import Api, go
from tools.public_names import entries

DURATION = re.compile(r"\w+_s|\w*timeout|\w+_time|seconds|sleep|ttl")

CALLED_BY_HOLDFAST = re.compile(
    r"holdfast\.(engines|continuity|contract)\..*|.*\.(Claimant|Leader|Fault)\.__init__|.*Clock\.wait"
)
"""The interfaces of engines and runtimes, and results. They get their numbers from holdfast."""

PASSES_IT_ON = re.compile(
    r".*\.((ShardedCache|AsyncMethods|DjangoRedisMethods)\..*|(decr|get_or_fill|LeaderOnly\.__init__):ttl_s)"
    r"|.*:period_s|.*\.Router\.call(_many)?:timeout_s"
)
"""These leave the conversion to another function."""

SECOND = timedelta(seconds=1)


def public_functions() -> Iterator[Any]:
    for path in (path for entry in entries() for path in entry.paths()):
        public = pkgutil.resolve_name(path.replace("*", ""))
        if inspect.isclass(public):
            for name, method in inspect.getmembers(public, inspect.isroutine):
                if not name.startswith("_") or (name == "__init__" and "*" not in path):
                    yield method
        elif inspect.isroutine(public):
            yield public


def public_durations() -> Iterator[tuple[str, Any, inspect.Parameter]]:
    for function in public_functions():
        path = f"{getattr(function, '__module__', '')}.{getattr(function, '__qualname__', '')}"
        if path.startswith("holdfast.") and hasattr(function, "__code__") and not CALLED_BY_HOLDFAST.fullmatch(path):
            for name, parameter in inspect.signature(function).parameters.items():
                if DURATION.fullmatch(name):
                    yield f"{path}:{name}", function, parameter


def converts(function: Any, name: str) -> bool:
    """Return whether the function reads the parameter only through `in_seconds`."""
    source = textwrap.dedent(inspect.getsource(function))
    names = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Name) and node.id == name]
    lines = [source.splitlines()[number - 1].strip() for number in sorted(node.lineno for node in names)]
    uses = [line for line in lines if not line.startswith("def ")]
    return uses[0] == f"{name} = in_seconds({name})" or all(f"in_seconds({name})" in line for line in uses)


def test_each_public_duration_declares_and_converts_a_timedelta() -> None:
    assert len({path for path, _, _ in public_durations()}) > 150
    undeclared = []
    unconverted = []
    for path, function, parameter in public_durations():
        if not re.search("timedelta|Any", str(parameter.annotation)):
            undeclared.append(path)
        elif not (PASSES_IT_ON.fullmatch(path) or converts(function, parameter.name)):
            unconverted.append(path)
    assert (undeclared, unconverted) == ([], [])


@pytest.mark.parametrize("option", [*filter(DURATION.fullmatch, LockOptions.__annotations__)])
def test_each_duration_among_a_locks_options_may_be_a_timedelta(api: Api, option: str) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("job", sticky=True, **{option: timedelta(days=1, milliseconds=500)})
        assert getattr(lock._spec, option) == 86_400.5
        with pytest.raises(Misuse, match=option):
            hf.lock("job", sticky=True, **{option: -SECOND})

    assert timedelta in get_args(get_type_hints(LockOptions)[option])
    api.run(scenario)


@pytest.mark.parametrize("strategy", [Poll, Backoff, Adaptive])
def test_a_strategy_keeps_seconds(strategy: Any) -> None:
    made = strategy(SECOND / 4)
    assert made == strategy(0.25) == dataclasses.replace(made) == pickle.loads(pickle.dumps(made))
    with pytest.raises(Misuse):
        strategy(timedelta(0))


def test_a_lease_and_a_wait_last_as_long_as_their_timedeltas(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lease = await go(hf.lock("job", ttl_s=10 * SECOND, renew=False).acquire())
        with pytest.raises(AcquireTimeout, match="waited 3 s"):
            await go(hf.lock("job").acquire(3 * SECOND))
        await go(hf.clock.advance(6 * SECOND))
        assert lease.is_held
        await go(hf.clock.advance(2 * SECOND))
        assert not lease.is_held

    api.run(scenario, patience_s=SECOND)


def test_the_locks_for_redis_py_keep_seconds() -> None:
    for kind, client in ((compat.RedisLock, redis.Redis), (compat.AsyncRedisLock, redis.asyncio.Redis)):
        lock = kind(client(host="127.0.0.1", port=0), "job", 3 * SECOND, SECOND, blocking_timeout=2 * SECOND)
        assert (lock.timeout, lock.sleep, lock.blocking_timeout) == (3, 1, 2)


@pytest.mark.parametrize("option", ["ttl_s", "timeout_s"])
def test_a_duration_given_as_a_string_is_answered_with_the_right_types(api: Api, option: str) -> None:
    async def scenario(hf: Any) -> None:
        with pytest.raises(Misuse, match="pass a number or a timedelta"):
            hf.lock("job", **{option: "5"})

    api.run(scenario)


def test_a_routers_calls_convert_their_timeout() -> None:
    def time_left(*_: object) -> float:
        return current_try().remaining_s

    router = Router(HashRing(["a"]), repeatable=True)
    hour = timedelta(hours=1)
    # If the clock has not ticked, the rounding of the deadline can leave a little more than the hour.
    assert 3000 < router.call("key", time_left, timeout_s=hour) < 3600.001
    ((_, left_s),) = router.call_many(["key"], time_left, timeout_s=hour)
    assert 3000 < left_s < 3600.001
