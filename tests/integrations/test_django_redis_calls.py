"""The calls of django-redis give its results on `ShardedCache`, or an error that names what to use."""

import asyncio
import inspect
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import Mock

import pytest
from django.test import override_settings

import holdfast
from holdfast.integrations.django.cache import ShardedCache
from holdfast.integrations.django.redis_calls import ADVICE
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support.django_live import clients

django_redis = pytest.importorskip("django_redis")
RedisCache = pytest.importorskip("django_redis.cache").RedisCache
DefaultClient = pytest.importorskip("django_redis.client").DefaultClient

pytestmark = pytest.mark.live

OPTIONS = {"within_s": 30.0}
HOUR_S = 3600
LATER = datetime.now(UTC) + timedelta(hours=5)
KEYS = ["timed", "lasting", "missing"]


def call(name: str, *args: Any, **options: Any) -> Any:
    return pytest.param(name, args, options, id=f"{name}-{'-'.join(options)}")


CALLS = [
    call("set", "new", nx=True),
    call("set", "new", xx=True),
    call("set", "new", nx=False),
    call("set", "new", 0, nx=True),
    call("set", "new", 0, xx=False),
    call("set", "new", -1, xx=True),
    call("set", "new", None, xx=True),
    call("set", None, 2 * HOUR_S, 2, None, True),
    call("add", "new", client=None),
    call("get", "default", None, None),
    call("has_key", client=None),
    call("incr", ignore_key_check=True),
    call("incr", -3, None, None, True),
    call("incr", ignore_key_check=False),
    call("incr", 0, ignore_key_check=True),
    call("decr", 2, client=None),
    call("incr_version", client=None),
    call("touch", 2 * HOUR_S, client=None),
    call("expire", timedelta(hours=2), client=None),
    call("pexpire", 2000 * HOUR_S),
    call("pexpire", timeout=timedelta(hours=2)),
    call("pexpire", 0),
    call("expire_at", LATER),
    call("expire_at", when=datetime.now() + timedelta(hours=5)),  # noqa: DTZ005
    call("expire_at", int(LATER.timestamp())),
    call("expire_at", 1),
    call("expire_at", LATER, version=2),
    call("pexpire_at", LATER),
    call("pexpire_at", int(LATER.timestamp() * 1000)),
    call("pexpire_at", LATER - timedelta(days=1)),
    call("delete", client=None),
    call("delete", None, "shop"),
    call("delete", prefix=""),
    call("delete_pattern", itersize=100_000),
    call("delete_pattern", prefix="shop", client=None),
    call("keys", client=None),
]


@pytest.fixture(scope="module")
def urls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    with ExitStack() as stack, clients({"URL": "memory://"}):
        started = [stack.enter_context(RedisServer(tmp_path_factory.mktemp("redis"))).url for _ in range(3)]
        yield started
        ours(started).store.close()


def ours(urls: list[str], **params: Any) -> Any:
    return ShardedCache(urls[1:], {"TIMEOUT": 3 * HOUR_S, "OPTIONS": OPTIONS, **params})


def theirs(urls: list[str], **params: Any) -> Any:
    return RedisCache(urls[0], {"TIMEOUT": 3 * HOUR_S, **params})


def observe(caches: list[Any], name: str, args: tuple[Any, ...], options: dict[str, Any]) -> list[object]:
    """Make a call for each of `KEYS`. Return the results, and then each key's value and remaining hours."""
    caches[0].clear()
    for cache in caches:
        cache.set("timed", 5, HOUR_S)
        cache.set("lasting", 5, None)
    seen: list[object] = []
    for key in KEYS:
        try:
            result = getattr(caches[0], name)(key, *args, **options)
            seen.append(repr(asyncio.run(result) if inspect.iscoroutine(result) else result))
        except ValueError:
            seen.append(ValueError)
    for cache in caches:
        for key in KEYS:
            for version in (1, 2):
                left_s = cache.ttl(key, version)
                seen.append((cache.get(key, "absent", version), left_s and round(left_s / HOUR_S)))
    return seen


@pytest.mark.parametrize(("name", "args", "options"), CALLS)
def test_a_call_has_the_result_and_effect_that_it_has_in_django_redis(
    urls: list[str], name: str, args: tuple[Any, ...], options: dict[str, Any]
) -> None:
    expected = observe([theirs(urls), theirs(urls, KEY_PREFIX="shop")], name, args, options)
    caches = [ours(urls), ours(urls, KEY_PREFIX="shop")]
    assert observe(caches, name, args, options) == expected
    assert observe(caches, f"a{name}", args, options) == expected


def test_expiry_times_are_as_precise_as_in_django_redis(urls: list[str]) -> None:
    when = LATER.replace(microsecond=900_000)
    for cache in (theirs(urls), ours(urls)):
        for method, expected_s in ((cache.pexpire_at, when.timestamp()), (cache.expire_at, int(when.timestamp()))):
            cache.set("precise", 1)
            before_s = time.time()
            method("precise", when)
            left_s = cache.pttl("precise") / 1000
            took_s = time.time() - before_s
            assert abs(before_s + left_s - expected_s) <= took_s + 0.01


def test_every_attribute_and_argument_of_django_redis_is_there_or_has_advice(urls: list[str]) -> None:
    cache = ours(urls)
    names = {name for name in vars(RedisCache) if not name.startswith("_")}
    assert {name for name in names if not hasattr(cache, name)} == ADVICE.keys() & names  # old versions have fewer
    for name in ADVICE:
        with pytest.raises(AttributeError, match=f"django-redis's '{name}'.*redis.Redis.from_url"):
            getattr(cache, name)
    for name in names - ADVICE.keys() - {"clear", "close"}:
        lacking = inspect.signature(getattr(DefaultClient, name)).parameters.keys() - {"self"}
        lacking -= inspect.signature(getattr(cache, name)).parameters.keys()
        assert lacking <= ({"blocking", "thread_local"} if name == "lock" else set()), name
        required = inspect.signature(getattr(cache, name)).parameters.values()
        args = [1 for parameter in required if parameter.default is parameter.empty and parameter.name != "options"]
        with pytest.raises(holdfast.Misuse, match="leave out django-redis's argument client="):
            getattr(cache, name)(*args, client=object())
    with pytest.raises(TypeError, match="try_acquire"):
        cache.lock("key", blocking=False)
    with pytest.raises(AttributeError, match="no attribute 'other'"):
        _ = cache.other


def test_get_redis_connection_refuses_as_for_any_other_backend(urls: list[str]) -> None:
    backend = {"BACKEND": "holdfast.integrations.django.cache.ShardedCache", "LOCATION": urls[1:], "OPTIONS": OPTIONS}
    raw = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": urls[0]}
    with override_settings(CACHES={"default": backend, "redis": raw}):
        with pytest.raises(NotImplementedError, match="This backend does not support this feature"):
            django_redis.get_redis_connection()
        assert django_redis.get_redis_connection("redis").ping()


def test_an_unclear_call_changes_nothing(urls: list[str]) -> None:
    cache = ours(urls)
    cache.set("kept", 1)
    with pytest.raises(holdfast.Misuse, match="not both"):
        cache.set("kept", 2, nx=True, xx=True)
    with pytest.raises(holdfast.Misuse, match="prefix='shop'"):
        cache.delete_pattern("*", None, "shop")
    assert cache.get("kept") == 1


def test_threads_that_create_a_counter_at_once_lose_no_increment(urls: list[str]) -> None:
    cache = ours(urls)
    with ThreadPoolExecutor(4) as pool:
        counts = pool.map(lambda _: cache.incr("visits", ignore_key_check=True), range(40))
        assert sorted(counts) == list(range(1, 41))


def test_a_counter_that_begins_again_has_no_old_expiry_time(urls: list[str]) -> None:
    cache = ours(urls)
    cache.set("expired", 7, 0.05)
    cache.set("deleted", 7, HOUR_S)
    cache.delete("deleted")
    eventually(lambda: "expired" not in cache)
    for key in ("expired", "deleted"):
        assert cache.incr(key, ignore_key_check=True) == 1
        assert cache.ttl(key) is None


def test_adding_a_fraction_keeps_the_expiry_time(urls: list[str]) -> None:
    cache = ours(urls)
    for timeout in (None, HOUR_S):
        cache.set("sum", 1, timeout)
        assert cache.incr("sum", 0.5, ignore_key_check=True) == cache.get("sum") == 1.5
        assert (cache.ttl("sum") is None) == (timeout is None)


def test_an_ignored_outage_gives_none(monkeypatch: pytest.MonkeyPatch) -> None:
    cache = ShardedCache("memory://redis-calls", {"OPTIONS": {"IGNORE_EXCEPTIONS": True}})
    with monkeypatch.context() as patch:
        patch.setattr(holdfast.ShardedStore, "_open", Mock(side_effect=holdfast.Unavailable("all are down")))
        for options in ({"nx": True}, {"xx": True}, {"nx": False}):
            assert cache.set("key", 1, **options) is None
        assert cache.incr("key", ignore_key_check=True) is None
        assert cache.pexpire("key", 1) is cache.expire_at("key", LATER) is cache.pexpire_at("key", LATER) is None
    cache.store.close()
