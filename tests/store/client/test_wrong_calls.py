"""Calls as redis-py, clients of memcached and dicts have them are refused with the right call."""

import asyncio
import inspect
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import aio
from holdfast.errors import Misuse


@pytest.fixture(params=["blocking", "asyncio", "blocking with a local cache"])
def call(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[Callable[[Any], Any]], Any]:
    """Call a function with a store of either API."""
    nodes = [f"sqlite:///{tmp_path}/{name}.db" for name in "abc"]

    def call(function: Callable[[Any], Any]) -> Any:
        if request.param != "asyncio":
            with holdfast.ShardedStore(nodes, keep=False, local=10 if "local" in request.param else 0) as store:
                return function(store)

        async def wait() -> Any:
            async with aio.ShardedStore(nodes, keep=False) as store:
                result = function(store)
                return await result if inspect.isawaitable(result) else result

        return asyncio.run(wait())

    return call


@pytest.mark.parametrize(
    ("wrong", "says"),
    [
        (
            lambda s: s.set("k", b"v", ex=60),
            r"'ex'; to make a value expire, pass ttl_s=, in seconds.*set\(key, value, \*, ttl_s",
        ),
        (lambda s: s.set("k", b"v", time=60), "to make a value expire, pass ttl_s="),
        (lambda s: s.set("k", b"v", 60), "too many positional arguments; to make a value expire, pass ttl_s="),
        (lambda s: s.set("k", b"v", nx=True), r"cas\(key, value, version=None\)"),
        (lambda s: s.set("k"), "missing a required argument: 'value'"),
        (lambda s: s.set(name="k", value=b"v"), "the first argument is key"),
        (lambda s: s.get("k", b"other"), "too many"),
        (lambda s: s.get("k", default=b"other"), "returns None if there is no value"),
        (lambda s: s.delete("a", "b"), r"delete_many\(keys\)"),
        (lambda s: s.get_many("a", "b"), "put the keys into a list"),
        (lambda s: s.incr("n", amount=2), "the number to add is by"),
        (lambda s: s.update({"k": b"v"}), r"set_many\(values\)"),
        (lambda s: s.update("k", b"v"), "change must be a function that returns the value, not b'v'; to write a fixed"),
        (lambda s: s.get_or_fill("k", b"v"), "fill must be a function"),
        (lambda s: s.cas("k", b"v", None), "write version=…"),
        (lambda s: s.get_many(None), "keys must be a list of keys, not None"),
        (lambda s: s.get_many(b"k"), "keys must be a list of keys, not one key"),
        (lambda s: s.set_many([("k", b"v")]), "values must be a dict"),
        (lambda s: s.delete_many("abc"), "keys must be a list of keys, not one key"),
        (lambda s: s.delete_many(None), "keys must be a list of keys, not None"),
        (lambda s: s.delete_many(iter(["\udc80", "k"])), "cannot be encoded as UTF-8"),
        (lambda s: s.incr("n", 10**4000), "at most 4000 digits"),
        (lambda s: s.get_or_fill("k", bytes, lock=True), "lock= takes the client .* from holdfast.connect"),
        (lambda s: s.get_or_fill("k", bytes, wait_s="3"), "wait_s must be a number of seconds"),
        (lambda s: s.scan(0), "prefix must be str or bytes that the keys start with"),
        (lambda s: s.restore([("k", b"v", float("nan"))]), "expires_at must be a Unix time"),
        (lambda s: s.restore([("k", b"v", float("inf"))]), "expires_at must be a Unix time"),
        (lambda s: s.restore(None), r"takes the items that export\(\) returned"),
        (lambda s: s.keys("user:*"), "the keys start with, not a pattern with a wildcard: use 'user:'"),
        (lambda s: s.scan(match="user:*"), "pass prefix= to select the keys that begin with it"),
        (lambda s: s.get(["a", "b"]), "get_many"),
        (lambda s: s.set("k", "text"), r"value\.encode\(\)"),
        (lambda s: s.set("k", 7), r"str\(value\)\.encode\(\), or count with incr"),
        (lambda s: s.set("k", {"a": 1}), r"json\.dumps"),
        (lambda s: s.set("k", None), "use delete"),
        (
            lambda s: s.set("k", b"v", ttl_s=0.0),
            r"above 0 \(or None for no expiry\), not 0.0; to remove a value, use delete",
        ),
        (lambda s: s["k"], r"instead of store\[key\] use get\(key\)"),
        (lambda s: s.__setitem__("k", b"v"), r"use set\(key, value\)"),
        (lambda s: s.__delitem__("k"), r"use delete\(key\)"),
        (lambda s: "k" in s, r"get\(key\) is not None"),
        (list, r"use scan\(\)"),
        (len, r"use count\(\)"),
        (lambda s: s.setex("k", 60, b"v"), r"store has no setex\(\) method: use set\(key, value, ttl_s=seconds\)"),
        (lambda s: s.expire("k", 60), "to change only the TTL and keep the value"),
        (lambda s: s.hset("k", "field", b"v"), "serialize the whole structure"),
        (lambda s: s.pipeline(), r"get_many\(keys\) and set_many\(values\)"),
        (lambda s: s.get_or_set("k", b"v"), r"get_or_fill\(key, fill\)"),
    ],
)
def test_a_call_of_another_library_is_refused_with_the_right_one(
    call: Callable[[Callable[[Any], Any]], Any], wrong: Callable[[Any], Any], says: str
) -> None:
    with pytest.raises(Misuse, match=says):
        call(wrong)


def test_a_store_is_made_with_nodes(tmp_path: Path) -> None:
    for wrong in ({"host": "localhost"}, {"url": "redis://localhost"}):
        with pytest.raises(Misuse, match=r"ShardedStore\(nodes, \*, name='store'"):
            holdfast.ShardedStore(**wrong)  # type: ignore[arg-type]


def test_nodes_and_options_of_other_libraries_are_refused_with_the_right_ones() -> None:
    for make in (holdfast.ShardedStore, holdfast.ShardedStore.cache, aio.ShardedStore):
        with pytest.raises(Misuse, match=r"nodes must be a list of URLs, not NoneType: for example, "):
            make(None)  # type: ignore[arg-type]
        with pytest.raises(Misuse, match="'timeout'; to limit how long a call may take, use within_s="):
            make(["redis://127.0.0.1:1"], timeout=3)  # type: ignore[call-arg]


def test_a_store_is_true_and_has_only_its_own_methods(call: Callable[[Callable[[Any], Any]], Any]) -> None:
    assert call(bool)
    assert not call(lambda store: hasattr(store, "expire") or hasattr(store, "anything"))
    with pytest.raises(AttributeError, match="no attribute 'anything'"):
        call(lambda store: store.anything)


def test_a_store_is_closed_by_the_method_of_its_api(tmp_path: Path) -> None:
    nodes = [f"sqlite:///{tmp_path}/{name}.db" for name in "abc"]
    with pytest.raises(Misuse, match=r"no close\(\) method: with asyncio, use aclose\(\)"):
        aio.ShardedStore(nodes).close()
    with pytest.raises(Misuse, match=r"with the blocking API, use close\(\)"):
        holdfast.ShardedStore(nodes).aclose()


def test_an_error_of_a_users_function_is_no_wrong_call(call: Callable[[Callable[[Any], Any]], Any]) -> None:
    with pytest.raises(TypeError, match="NoneType"):
        call(lambda store: store.update("k", lambda found: found + b"!"))


def test_methods_of_the_asyncio_api_are_still_coroutine_functions() -> None:
    assert inspect.iscoroutinefunction(aio.ShardedStore.aclose)
    assert list(inspect.signature(aio.ShardedStore.set).parameters) == ["self", "key", "value", "ttl_s"]
