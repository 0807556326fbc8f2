"""Helpful errors for users who call `ShardedStore` as if it were redis-py, a memcached client or a dict.

For example, they may write ``ex=60``, ``time=60`` or ``store["k"]``. Each error says what to write instead.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, NoReturn, TypeVar

from ...errors import Misuse
from ...secret_url import hide_variables

C = TypeVar("C", bound=type[Any])

_LIFETIME = "the lifetime is ttl_s, in seconds from now"
_ONLY_NEW = "cas(key, value, version=None) writes only if there is no value"
_ONLY_PRESENT = "update(key, lambda found: found and value) writes only if there is a value"
_NEW_LIFETIME = "update(key, lambda found: found, ttl_s=seconds) gives a value another lifetime"

ARGUMENTS = {
    **dict.fromkeys(("ex", "exat", "expire", "expires", "expires_in", "expiry", "exptime", "px", "pxat"), _LIFETIME),
    **dict.fromkeys(("time", "timeout", "ttl"), _LIFETIME),
    "nx": _ONLY_NEW,
    "xx": _ONLY_PRESENT,
    "keepttl": "update(key, lambda found: value) keeps the lifetime",
    "default": "it returns None if there is no value",
    **dict.fromkeys(("amount", "delta", "value"), "the number to add is by"),
    **dict.fromkeys(("match", "pattern"), "it takes the beginning of the keys, prefix"),
    "name": "the first argument is key",
}
"""For the names of arguments in other libraries: what to write here."""

OPTIONS = {
    **dict.fromkeys(("timeout", "socket_timeout", "connect_timeout"), "within_s says how long a call may take"),
    **dict.fromkeys(("ttl", "ttl_s", "expire"), "give the lifetime with each write: set(key, value, ttl_s=seconds)"),
    **dict.fromkeys(("host", "port", "db", "password", "url"), "nodes is a list of URLs, as redis://host:6379/0"),
    "decode_responses": "values are always bytes",
}
"""For the names of options of other libraries' clients: what to write here."""

METHODS = {
    "setex": "use set(key, value, ttl_s=seconds)",
    "psetex": "use set(key, value, ttl_s=seconds)",
    **dict.fromkeys(("setnx", "add", "setdefault"), _ONLY_NEW),
    "replace": _ONLY_PRESENT,
    **dict.fromkeys(("mset", "set_multi"), "use set_many(values)"),
    **dict.fromkeys(("mget", "get_multi"), "use get_many(keys)"),
    **dict.fromkeys(("unlink", "delete_multi", "remove"), "use delete_many(keys)"),
    **dict.fromkeys(("exists", "has_key"), "use get(key) is not None"),
    **dict.fromkeys(("expire", "pexpire", "touch", "persist"), _NEW_LIFETIME),
    **dict.fromkeys(("ttl", "pttl", "gets"), "entry(key) has the version of a value and when it expires"),
    **dict.fromkeys(("incrby", "decrby"), "use incr(key, by)"),
    **dict.fromkeys(("append", "prepend", "incrbyfloat"), "use update(key, change)"),
    **dict.fromkeys(("flushdb", "flushall", "flush_all"), "use clear()"),
    **dict.fromkeys(("scan_iter", "iterkeys"), "use scan(prefix)"),
    "dbsize": "use count()",
    **dict.fromkeys(("items", "values"), "export() yields keys, values and lifetimes"),
    "get_or_set": "use get_or_fill(key, fill)",
    "getset": "use get(key), then set(key, value); update(key, change) does both in one atomic step",
    "pipeline": "get_many(keys) and set_many(values) send one request to each node",
    "lock": "use holdfast.connect(URL).lock(name)",
    "close": "with asyncio, use aclose()",
    "aclose": "with the blocking API, use close()",
    **dict.fromkeys(("pop", "getdel"), "use get(key), then delete(key)"),
    **dict.fromkeys(
        ("hset", "hget", "hgetall", "hmset", "lpush", "rpush", "lrange", "sadd", "smembers", "zadd", "xadd"),
        "a value is bytes: serialize the whole structure, and change it by update(key, change)",
    ),
}
"""For the names of methods in other libraries: what to write here."""

_SYNTAX = {
    "__getitem__": ("store[key]", "get(key)"),
    "__setitem__": ("store[key] = value", "set(key, value)"),
    "__delitem__": ("del store[key]", "delete(key)"),
    "__contains__": ("key in store", "get(key) is not None"),
    "__iter__": ("for key in store", "scan()"),
    "__len__": ("len(store)", "count()"),
}


class NoSuchMethod(Misuse, AttributeError):
    """Raised when a method of another library, such as redis-py, is called on holdfast's key-value
    store, which has no such method.

    It is also an `AttributeError`, so that ``hasattr`` returns False.
    """


def explained(kind: C) -> C:
    """Decorate the class ``kind`` so that calling one of its public methods with the wrong arguments raises `Misuse`,
    with an example of a correct call.
    """
    # Users may also try dict syntax (``store[key]``) or method names from other client libraries. The class
    # gets stubs for these, which raise an error that shows the correct call. The stubs are added at run time,
    # so type checkers do not see them.
    for name, method in list(vars(kind).items()):
        if name == "__init__":
            # Keep the passwords in node URLs out of error reports.
            setattr(kind, name, hide_variables(_explained(method)))
        elif inspect.isfunction(method) and not name.startswith("_"):
            setattr(kind, name, _explained(method))
    for name, (written, right) in _SYNTAX.items():
        setattr(kind, name, _refusal(name, f"a store is no dict: instead of {written} use {right}"))
    kind.__bool__ = _is_true
    kind.__getattr__ = _missing
    return kind


def _explained(method: Callable[..., Any]) -> Callable[..., Any]:
    if inspect.iscoroutinefunction(method):

        @functools.wraps(method)
        async def call_later(*args: Any, **options: Any) -> Any:
            try:
                coroutine = method(*args, **options)
            except TypeError:
                _explain(method, args, options)
                raise
            return await coroutine

        return call_later

    @functools.wraps(method)
    def call(*args: Any, **options: Any) -> Any:
        try:
            return method(*args, **options)
        except TypeError:
            _explain(method, args, options)
            raise

    return call


def _explain(method: Callable[..., Any], args: tuple[Any, ...], options: dict[str, Any]) -> None:
    """Check that ``method`` can be called with ``args`` and the keyword arguments ``options``. If not, raise `Misuse`
    with hints and the method's correct signature.
    """
    signature = inspect.signature(method)
    try:
        signature.bind(*args, **options)
        return
    except TypeError as wrong:
        why = str(wrong)
    known = signature.parameters
    plain = [one.replace(annotation=inspect.Parameter.empty) for one in list(known.values())[1:]]
    name, advice = ("ShardedStore", OPTIONS) if method.__name__ == "__init__" else (method.__name__, ARGUMENTS)
    hints = [advice[option] for option in options if option not in known and option in advice]
    if "too many" in why:
        if missing := [one.name for one in plain if one.kind is one.KEYWORD_ONLY and one.default is one.empty]:
            hints += [f"write {one}=…" for one in missing if one not in options]
        elif "ttl_s" in known:
            hints.append(_LIFETIME)
        elif name in ("get", "delete"):
            hints.append(f"for several keys use {name}_many(keys)")
        elif "keys" in known:
            hints.append("put the keys into a list")
    elif name == "update" and "change" not in options and len(args) < 3:
        hints.append("set_many(values) writes many values")
    right = f"{name}{inspect.Signature(plain)}"
    raise Misuse("; ".join([f"{name}() {why}", *dict.fromkeys(hints), f"it is {right}"])) from None


def _refusal(name: str, text: str) -> Callable[..., NoReturn]:
    def refuse(self: Any, *args: Any) -> NoReturn:
        raise Misuse(text)

    refuse.__name__ = name
    return refuse


def _is_true(self: Any) -> bool:
    """Return True. This serves as the key-value store's ``__bool__``, so that ``if store:`` does not fall
    back to counting all keys.
    """
    return True


def _missing(self: Any, name: str) -> NoReturn:
    if name in METHODS:
        raise NoSuchMethod(f"holdfast's key-value store has no {name}() method: {METHODS[name]}")
    raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}", name=name, obj=self)
