"""Django's cache on a store: the promises of its blocking and async methods."""

import asyncio
import hashlib
import inspect
import itertools
import pickle
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from django.conf import settings
from django.core.cache import CacheKeyWarning, InvalidCacheBackendError, caches
from django.core.cache.backends.base import BaseCache
from django.test import override_settings

import holdfast
from holdfast.integrations import django as ours
from holdfast.integrations.django import checks
from holdfast.integrations.django.async_cache import AsyncMethods
from holdfast.integrations.django.cache import ShardedCache
from holdfast.integrations.django.redis_methods import DjangoRedisMethods
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.protocol.register import RegisterProtocol
from tests.support.django_live import clients

pytestmark = pytest.mark.live

BACKEND = "holdfast.integrations.django.cache.ShardedCache"
STRICT = {"replicas": 3, "write": 2, "read": 2}

numbers = itertools.count()


@pytest.fixture(params=[{}, STRICT], ids=["quick", "strict"])
def cache(request: pytest.FixtureRequest) -> Iterator[Any]:
    """A cache on three nodes, with a name of its own, so that it begins empty."""
    backend = {
        "BACKEND": BACKEND,
        "LOCATION": [f"memory://{name}{next(numbers)}" for name in "abc"],
        "OPTIONS": {"within_s": 30.0, **request.param},
    }
    made = {"default": backend, "v2": {**backend, "VERSION": 2}, "shop": {**backend, "KEY_PREFIX": "shop:[1]"}}
    with clients({"URL": "memory://"}), override_settings(CACHES=made):
        yield caches["default"]
        caches["default"].store.close()


def test_values_come_back_as_they_were(cache: Any) -> None:
    values = {"none": None, "text": "ü", "number": 7, "list": [1, {"a": (2, 3)}], "bytes": b"\0", "true": True}
    assert cache.set_many(values) == []
    assert cache.get_many([*values, "other"]) == values
    assert [cache.get(key, "default") for key in values] == list(values.values())  # None is a value
    assert cache.get("other") is None
    assert cache.get("other", "default") == "default"
    assert "none" in cache
    assert cache.delete("none") is True
    assert cache.delete("none") is False
    assert "none" not in cache
    with pytest.raises((pickle.PicklingError, AttributeError, TypeError)):
        cache.set("text", threading.Lock())
    assert cache.get("text") == "ü"
    cache.clear()
    assert cache.get_many(values) == {}


def test_timeouts_are_django_s(cache: Any) -> None:
    cache.set_many({"ever": 1, "now": 1}, None)
    assert cache.store.entry(":1:ever").expires_at is None
    cache.set("default", 1)
    assert cache.store.entry(":1:default").expires_at is not None
    cache.set("now", 2, timeout=0)  # 0 and less: it is over at once
    cache.set("never", 1, timeout=-1)
    assert cache.add("never", 1, timeout=0) is True
    assert cache.get_many(["now", "never"]) == {}
    cache.set("moment", 1, 0.05)
    eventually(lambda: "moment" not in cache)
    assert cache.touch("moment") is False
    assert cache.touch("default", None) is True
    assert cache.store.entry(":1:default").expires_at is None
    assert cache.touch("default", 0) is True
    assert "default" not in cache


def test_incr_keeps_the_timeout_and_needs_an_existing_number(cache: Any) -> None:
    cache.set("hits", 41, timeout=1000)
    before = cache.store.entry(":1:hits").expires_at
    assert (cache.incr("hits"), cache.decr("hits", 2), cache.get("hits")) == (42, 40, 40)
    assert cache.store.entry(":1:hits").expires_at == pytest.approx(before, abs=0.1)
    with pytest.raises(ValueError, match="not found"):
        cache.incr("missing")


def test_each_version_of_a_key_has_its_own_value(cache: Any) -> None:
    cache.set("k", 1)
    assert caches["v2"].get("k") is None
    assert cache.incr_version("k") == 2
    assert (cache.get("k"), caches["v2"].get("k"), cache.get("k", version=2)) == (None, 1, 1)
    cache.set_many({"ever": 1}, None)
    assert (cache.incr_version("ever"), caches["v2"].ttl("ever"), caches["v2"].decr_version("ever")) == (2, None, 1)
    with pytest.raises(ValueError, match="not found"):
        cache.incr_version("missing")
    with pytest.warns(CacheKeyWarning, match="characters that will cause errors"):
        cache.set("not for memcached", 1)


def test_threads_share_one_store_and_one_of_them_makes_a_value(cache: Any) -> None:
    made: list[int] = []

    def make() -> int:
        made.append(1)
        return 7

    def ask(_: int) -> tuple[int, Any]:
        mine = caches["default"]
        return mine.get_or_set("dear", make, 60), mine.store

    with ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(ask, range(16)))
    assert {value for value, _ in answers} == {7}
    assert {store for _, store in answers} == {cache.store}
    assert made == [1]
    assert cache.get_or_set("plain", "value") == "value"


def test_only_one_concurrent_add_succeeds_and_no_increment_is_lost(cache: Any) -> None:
    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(lambda number: caches["default"].add("one", number), range(8))) == 1
        cache.set("hits", 0)
        counts = list(pool.map(lambda _: caches["default"].incr("hits"), range(24)))
    assert sorted(counts) == list(range(1, 25))


@pytest.mark.parametrize(
    ("location", "options"), [("", {}), ("redis://a;redis://a", {}), ("redis://a", {"MAX_ENTRIES": 9})]
)
def test_invalid_cache_settings_are_refused(location: str, options: dict[str, Any]) -> None:
    backend = {"BACKEND": BACKEND, "LOCATION": location, "OPTIONS": options}
    with override_settings(CACHES={"default": backend}), pytest.raises(InvalidCacheBackendError, match="CACHES: "):
        caches["default"]


def test_async_methods_promise_what_the_blocking_ones_do(cache: Any) -> None:
    """They do not use Django's own, which read and then write."""
    made: list[int] = []

    async def make() -> str:
        made.append(1)
        await asyncio.sleep(0.05)
        return "report"

    async def work() -> None:
        await cache.aset("hits", 0, 1000)
        await asyncio.gather(*(cache.aincr("hits") for _ in range(20)))
        assert await cache.aget_many(["hits", "missing"]) == {"hits": 20}
        assert 900 < await cache.attl("hits") <= 1000
        assert sum(await asyncio.gather(*(cache.aadd("lock", number) for number in range(5)))) == 1
        assert await asyncio.gather(*(cache.aget_or_set("report", make, 60) for _ in range(5))) == ["report"] * 5
        assert await cache.aget_or_set("plain", lambda: 7) == await cache.aget_or_set("plain", 8) == 7
        assert await cache.aget_or_set("none", lambda: None) is None
        assert await cache.aget_or_set("over", lambda: 7, 0) == 7
        assert await cache.aget("over") is None
        assert await cache.ahas_key("none")

    asyncio.run(work())
    assert made == [1]


def test_each_blocking_method_has_its_async_form() -> None:
    names = {*vars(ShardedCache), *vars(DjangoRedisMethods)}
    mine = {name for name in names if not name.startswith("_")} - {"lock", "iter_keys", "store"}
    methods = {name for name in mine if callable(getattr(ShardedCache, name))} - {"get_backend_timeout"}
    theirs = {name for name in vars(BaseCache) if inspect.iscoroutinefunction(getattr(BaseCache, name))} - {"aclose"}
    assert {f"a{name}" for name in methods} | theirs == {
        name for name in vars(AsyncMethods) if inspect.iscoroutinefunction(getattr(AsyncMethods, name))
    }


def test_the_extra_methods_of_django_redis_work(cache: Any) -> None:
    cache.set("user:1", "Ada", 100)
    cache.set_many({"user:2": "Bob", "user[3]": "Eve"}, None)
    assert (cache.ttl("user:2"), cache.ttl("missing"), cache.pttl("missing")) == (None, 0, 0)
    assert 90 < cache.ttl("user:1") <= 100
    assert 90_000 < cache.pttl("user:1") <= 100_000
    assert (cache.persist("user:1"), cache.persist("missing"), cache.ttl("user:1")) == (True, False, None)
    assert (cache.expire("user:1", 50), cache.expire("missing", 50)) == (True, False)
    assert 40 < cache.ttl("user:1") <= 50

    shop = caches["shop"]
    shop.set_many({"user:1": 1, "item": 1})
    assert cache.keys() == ["user:1", "user:2", "user[3]"]
    assert sorted(cache.iter_keys("user:?")) == cache.keys("user:[12]") == ["user:1", "user:2"]
    assert cache.keys("user:[^1]") == ["user:2"]
    assert cache.delete_pattern("user:*") == 2
    assert (cache.keys(), shop.keys("user*"), caches["v2"].keys()) == (["user[3]"], ["user:1"], [])
    made = {"default": {**settings.CACHES["default"], "KEY_FUNCTION": hidden}}
    with override_settings(CACHES=made), pytest.raises(holdfast.Misuse, match="KEY_FUNCTION"):
        caches["default"].keys()


def hidden(key: str, prefix: str, version: int) -> str:
    return hashlib.sha256(key.encode()).hexdigest()


@pytest.mark.parametrize("cache", [{}], indirect=True)
def test_patterns_and_timeouts_have_the_forms_of_django_redis(cache: Any) -> None:
    cache.set_many({"a*": 1, "ab": 2, "a[": 3})
    assert (cache.keys(r"a\*"), cache.keys(r"\a\["), cache.keys("a[^b]")) == (["a*"], ["a["], ["a*", "a["])
    assert cache.expire("ab", timedelta(days=1))
    assert cache.ttl("ab") == pytest.approx(86_400, abs=600)


def test_the_default_timeout_may_be_a_timedelta() -> None:
    cache = ShardedCache(f"memory://day{next(numbers)}", {"TIMEOUT": timedelta(days=1), "OPTIONS": {"within_s": 30.0}})
    with cache.store:
        cache.set("key", 1)
        assert cache.ttl("key") == pytest.approx(86_400, abs=600)


def test_no_scan_of_all_keys_begins_while_the_servers_are_down(cache: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def check_quorums(*_: object) -> None:
        raise holdfast.Unavailable("no server answers")

    cache.set("user:1", 1)
    with monkeypatch.context() as away:
        away.setattr(RegisterProtocol, "check_quorums", check_quorums)
        for walk in (cache.clear, cache.keys, lambda: cache.delete_pattern("user:*")):
            with pytest.raises(holdfast.Unavailable):
                walk()
    assert cache.keys() == ["user:1"]


def test_a_function_that_asks_for_its_own_value_does_not_wait_for_itself(cache: Any) -> None:
    async def outer() -> Any:
        return await cache.aget_or_set("async", lambda: 1) + 1

    async def ask() -> Any:
        async with ours.ahf:
            return await cache.aget_or_set("async", outer)

    # The inner call stores its value first, as with Django's own backends.
    assert cache.get_or_set("blocking", lambda: cache.get_or_set("blocking", lambda: 1) + 1) == 1
    assert asyncio.run(ask()) == 1


def test_a_lock_of_the_cache_is_named_after_its_key(cache: Any) -> None:
    with cache.lock("report", timeout=60, blocking_timeout=5) as lease:
        assert lease.name == "cache::1:report"
        assert ours.hf.lock(lease.name).try_acquire() is None
        with pytest.raises(holdfast.AcquireTimeout):
            ours.hf.lock(lease.name).acquire(timeout_s=0)
        with caches["shop"].lock("report", blocking_timeout=0):
            pass


@pytest.mark.parametrize("cache", [{}], indirect=True)
def test_others_wait_a_minute_for_a_value(cache: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    get_or_fill = Mock(wraps=cache.store._get_or_fill)
    monkeypatch.setattr(type(cache.store), "_get_or_fill", get_or_fill)
    assert cache.get_or_set("report", lambda: 7) == 7
    assert get_or_fill.call_args.kwargs["wait_s"] == 60


def _get_or_set(cache: Any, key: str, default: Any, *, is_async: bool) -> Any:
    async def ask() -> Any:
        async with ours.ahf:
            return await cache.aget_or_set(key, default)

    return asyncio.run(ask()) if is_async else cache.get_or_set(key, default)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_value_that_is_set_during_the_computation_stays(cache: Any, is_async: bool) -> None:
    def compute() -> str:
        cache.set("price", "new", None)
        return "old"

    assert _get_or_set(cache, "price", compute, is_async=is_async) == "new"
    assert (cache.get("price"), cache.ttl("price")) == ("new", None)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("many", [False, True])
def test_a_value_is_not_stored_if_its_key_is_deleted_meanwhile(cache: Any, is_async: bool, many: bool) -> None:
    def compute() -> str:
        cache.delete_many(["price"]) if many else cache.delete("price")
        return "old"

    assert _get_or_set(cache, "price", compute, is_async=is_async) == "old"
    assert cache.get("price") is None
    assert cache.get_or_set("price", lambda: "new") == cache.get("price") == "new"


@pytest.mark.parametrize("is_async", [False, True])
def test_a_caller_computes_the_value_itself_if_another_one_hangs(sqlite_url: str, is_async: bool) -> None:
    has_begun = threading.Event()
    may_end = threading.Event()

    def hang() -> str:
        has_begun.set()
        may_end.wait()
        return "late"

    options = {"fill_wait_s": timedelta(seconds=0.1), "within_s": 30.0}
    cache = ShardedCache(f"memory://hang{next(numbers)}", {"OPTIONS": options})
    with clients({"URL": sqlite_url}), cache.store, ThreadPoolExecutor(1) as pool:
        hanging = pool.submit(cache.get_or_set, "report", hang)
        try:
            assert has_begun.wait(60)
            assert _get_or_set(cache, "report", lambda: "own", is_async=is_async) == "own"
        finally:
            may_end.set()
        assert hanging.result() == cache.get("report") == "own"


@pytest.mark.parametrize("wait_s", [-1, None, "60", True, float("nan")])
def test_a_bad_fill_wait_is_refused_at_once(wait_s: Any) -> None:
    with pytest.raises(InvalidCacheBackendError, match="fill_wait_s must be a number of seconds"):
        ShardedCache("memory://", {"OPTIONS": {"fill_wait_s": wait_s}})


def test_checks_say_which_changes_are_not_atomic(tmp_path: Path) -> None:
    one, *more = [f"sqlite:///{tmp_path}/{name}.db" for name in "abc"]
    made = {
        "default": {"LOCATION": ["memory://"]},
        "one": {"LOCATION": [one]},
        "quick": {"LOCATION": [one, *more]},
        "strict": {"LOCATION": [one, *more], "OPTIONS": STRICT},
        "loose": {"LOCATION": [one, *more], "OPTIONS": {"read": 1}},
    }
    theirs = {"theirs": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
    with override_settings(CACHES={name: {"BACKEND": BACKEND, **one} for name, one in made.items()} | theirs):
        found = [(message.id, message.msg) for message in checks.check_caches(None)]
    assert [(id, text.split("'")[1]) for id, text in found] == [
        ("holdfast.W002", "default"), ("holdfast.I001", "quick"), ("holdfast.I001", "loose"),
    ]  # fmt: skip


def test_checks_say_how_far_locks_reach(sqlite_url: str) -> None:
    for url, says in (("memory://", "process"), (sqlite_url, "machine"), ("redis://127.0.0.1:1", None)):
        with clients({"URL": url}):
            found = checks.check_locks(None)
        assert [message.msg.split()[-1] for message in found] == ([f"{says}."] if says else [])


@pytest.fixture
def tolerant() -> Iterator[Any]:
    options = {"IGNORE_EXCEPTIONS": True, "within_s": 30.0}
    with clients({"URL": "memory://"}):
        made = ShardedCache(f"memory://tolerant{next(numbers)}", {"OPTIONS": options})
        yield made
        made.store.close()


@pytest.mark.parametrize("error", [holdfast.Unavailable, holdfast.OutcomeUnknown])
def test_an_ignored_outage_is_a_logged_miss(
    tolerant: Any, error: type[Exception], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(holdfast.ShardedStore, "_open", Mock(side_effect=error("all are down")))
    assert tolerant.get("k", 7) == tolerant.get_or_set("k", 7) == asyncio.run(tolerant.aget("k", 7)) == 7
    assert "all are down" in caplog.text
    assert tolerant.get_many(["k"]) == {}
    assert "k" not in tolerant
    for name in ("set", "add", "touch", "incr", "decr", "incr_version", "expire"):
        assert getattr(tolerant, name)("k", 1) is None, name
    for name in ("delete", "ttl", "persist", "keys", "delete_pattern"):
        assert getattr(tolerant, name)("k") is None, name
    assert tolerant.delete_many(["k"]) is tolerant.clear() is None
    monkeypatch.setattr(holdfast.ShardedStore, "_open", Mock(side_effect=holdfast.Misuse("wrong nodes")))
    with pytest.raises(holdfast.Misuse):
        tolerant.get("k")


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("failing", ["get", "_begin_fill", "_end_fill"])
def test_an_ignored_outage_neither_repeats_a_function_nor_hides_its_error(
    tolerant: Any, failing: str, is_async: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(holdfast.ShardedStore, failing, Mock(side_effect=holdfast.Unavailable("all are down")))
    function = Mock(side_effect=[7, holdfast.Unavailable("its own")])
    get_or_set = tolerant.aget_or_set if is_async else partial(asyncio.to_thread, tolerant.get_or_set)

    async def ask() -> None:
        async with ours.ahf:
            assert await get_or_set("k", function) == 7
            with pytest.raises(holdfast.Unavailable, match="its own"):
                await get_or_set("k", function)

    asyncio.run(ask())
    assert function.call_count == 2


@pytest.mark.live
@pytest.mark.parametrize("ignores", [False, True])
def test_get_or_set_obeys_ignore_exceptions_although_its_store_fails_open(tmp_path: Path, ignores: bool) -> None:
    with clients({"URL": "memory://"}), RedisServer(tmp_path) as server:
        cache = ShardedCache(server.url, {"OPTIONS": {"IGNORE_EXCEPTIONS": ignores, "within_s": 0.5}})
        with cache.store:
            server.kill()
            assert cache.store.get_or_fill("k", lambda: b"computed") == b"computed"
            for get_or_set in (cache.get_or_set, lambda *args: asyncio.run(cache.aget_or_set(*args))):
                if ignores:
                    assert get_or_set("k", lambda: 7) == 7
                else:
                    with pytest.raises(holdfast.Unavailable):
                        get_or_set("k", lambda: 7)


def test_the_location_can_be_edited_or_be_the_client_of_an_engine(tmp_path: Path) -> None:
    urls = [f"sqlite:///{tmp_path}/{name}.db" for name in "abc"]
    values = {f"k{number}": number for number in range(30)}
    before = ShardedCache(urls[:2], {})
    after = ShardedCache(urls, {})
    with before.store:
        before.set_many(values)
    with after.store:
        assert after.get_many(values) == values
        assert (after.add("k1", 0), after.incr("k2"), after.get_or_set("k3", 0)) == (False, 3, 3)
    with holdfast.connect(f"sqlite:///{tmp_path}/engine.db") as hf:
        holdfast.StoreAdmin.create(hf, "saved", urls, replicas=2, write=1, read=1)
        saved = ShardedCache(hf, {"OPTIONS": {"name": "saved"}})
        with saved.store:
            assert saved.add("k", 1)
            assert not saved.always_atomic
