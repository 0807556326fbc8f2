"""What Django's `RedisCache` accepts as an argument works on `ShardedCache` too, or its error gives the reason."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Any

import pytest
from django.core.cache.backends.redis import RedisCache
from django.utils.functional import lazy

from holdfast import Misuse
from holdfast.integrations.django.cache import ShardedCache
from holdfast.lab.servers.redis import RedisServer
from tests.support.django_live import clients

pytestmark = [pytest.mark.live, pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")]

TIMEOUTS = [
    *(3600, 3600.5, "3600", b"3600", " 3600\n", Decimal(3600), Fraction(7201, 2), lazy(lambda: 3600, int)()),
    *(0, -1, "0", "-1", False, Decimal(0)),
    *(None, 2**31, 9_999_999_999, 10**15),
]

CALLS = [
    *(("set", "new", 1, timeout) for timeout in TIMEOUTS),
    *(("add", "new", 1, timeout) for timeout in TIMEOUTS),
    *(("touch", "old", timeout) for timeout in TIMEOUTS),
    *(("set_many", {"new": 1}, timeout) for timeout in TIMEOUTS),
    *(("get_or_set", "new", int, timeout) for timeout in TIMEOUTS),
    *(("aget_or_set", "new", int, timeout) for timeout in TIMEOUTS),
    *(("get_or_set", key, 1) for key in ("", 1, None, b"new", (1, 2), "é", "\0", "a b\n", "x" * 2000)),
    *(("set", "new", value) for value in (None, b"", "5", True, 2**80)),
    *(("get_or_set", "new", 1, 3600, version) for version in ("1", 0, -1, 1.5, "beta")),
    *(("incr", "old", delta) for delta in (0, -7, 2**62)),
    *(("decr", "old", delta) for delta in (0, -7)),
    *(("incr_version", "old", delta) for delta in (0, -1, 2)),
    *(("get_many", keys) for keys in ([], "", {"old"}, {"old": 1}, ["old", "old"])),
    *(("delete_many", keys) for keys in ([], "", {"old"}, {"old": 1}, ["old", "old"])),
    *(("set_many", data) for data in ({}, {1: 1, "new": None})),
]


@pytest.fixture(scope="module")
def caches(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Any, Any]]:
    with ExitStack() as stack, clients({"URL": "memory://"}):
        urls = [stack.enter_context(RedisServer(tmp_path_factory.mktemp("redis"))).url for _ in range(2)]
        ours = ShardedCache(urls[0], {"OPTIONS": {"within_s": 30.0}})
        yield ours, RedisCache(urls[1], {})
        ours.store.close()


@pytest.fixture
def ours(caches: tuple[Any, Any]) -> Any:
    caches[0].clear()
    return caches[0]


def observe(cache: Any, name: str, *args: Any) -> object:
    """Make a call, and return its result and the values that it leaves."""
    cache.clear()
    cache.set("old", 5)
    result = getattr(cache, name)(*args)
    if asyncio.iscoroutine(result):
        result = asyncio.run(result)
    return result, cache.get_many(["old", "new"])


@pytest.mark.parametrize("call", CALLS, ids=lambda call: f"{call!a:.50}")
def test_a_call_does_what_it_does_on_djangos_redis_cache(caches: tuple[Any, Any], call: tuple[Any, ...]) -> None:
    ours, theirs = caches
    assert observe(ours, *call) == observe(theirs, *call)


@pytest.mark.parametrize("timeout", [True, "3600", Decimal("3600.5"), 100 * 365 * 86400])
def test_a_timeout_has_djangos_length(caches: tuple[Any, Any], timeout: Any) -> None:
    ours, theirs = caches
    assert ours.get_backend_timeout(timeout) == theirs.get_backend_timeout(timeout)


@pytest.mark.parametrize("timeout", [0.5, timedelta(milliseconds=500)])
def test_a_timeout_keeps_its_fraction(ours: Any, timeout: Any) -> None:
    assert ours.get_backend_timeout(timeout) == 0.5


def test_a_timeout_of_centuries_is_cut_to_one(ours: Any) -> None:
    ours.set("new", 1, 9_999_999_999)
    assert round(ours.ttl("new") / (365 * 86400)) == 100


@pytest.mark.parametrize("timeout", [3_600_000, Decimal(3_600_000), "3600000", b"3600000", timedelta(hours=1)])
def test_pexpire_takes_every_kind_of_number_for_milliseconds(ours: Any, timeout: Any) -> None:
    ours.set("old", 1)
    assert ours.pexpire("old", timeout)
    assert 0 < ours.ttl("old") <= 3601


@pytest.mark.parametrize(("value", "delta"), [(1, 0.5), (Decimal(1), Decimal("0.1")), (2**63, 1), ("a", "b")])
def test_incr_also_adds_what_redis_cannot(ours: Any, value: Any, delta: Any) -> None:
    ours.set("old", value)
    assert ours.incr("old", delta) == value + delta


@pytest.mark.parametrize(
    ("call", "error", "reason"),
    [
        (("set", "x" * 70_000, 1), Misuse, "key of 70003 bytes is too long"),
        (("set", "new", bytes(17 << 20)), Misuse, "too large: the limit is 16777216 bytes"),
        (("set", ["new"], 1), TypeError, "unhashable type: 'list'"),
        (("set_many", []), AttributeError, "'list' object has no attribute 'items'"),
        (("delete_many", None), TypeError, "'NoneType' object is not iterable"),
        (("incr", "old", "2"), TypeError, "'int' and 'str'"),
    ],
    ids=["long key", "large value", "list as key", "list as mapping", "no keys", "text as delta"],
)
def test_what_only_djangos_cache_takes_is_refused_with_the_reason(
    caches: tuple[Any, Any], call: tuple[Any, ...], error: type[Exception], reason: str
) -> None:
    ours, theirs = caches
    observe(theirs, *call)
    with pytest.raises(error, match=reason):
        observe(ours, *call)
