"""Errors that say what to write instead, for users who call `ShardedStore` like redis-py, memcached or a dict."""

import functools
import inspect
from collections.abc import Callable
from typing import Any, NoReturn

from ..._util.secret_url import hide_variables
from ...errors import Misuse

_LIFETIME = "to make a value expire, pass ttl_s=, in seconds from now"
_ONLY_NEW = "cas(key, value, version=None) writes only if there is no value"
_ONLY_PRESENT = (
    "to write only if the key exists, use update(key, lambda old: None if old is None else value); a missing key "
    "then stays missing"
)
_NEW_LIFETIME = "to change only the TTL and keep the value, use update(key, lambda old: old, ttl_s=seconds)"

ARGUMENTS = {
    **dict.fromkeys(("ex", "exat", "expire", "expires", "expires_in", "expiry", "exptime", "px", "pxat"), _LIFETIME),
    **dict.fromkeys(("time", "timeout", "ttl"), _LIFETIME),
    "nx": _ONLY_NEW,
    "xx": _ONLY_PRESENT,
    "keepttl": "to write a value and keep the key's TTL, use update(key, lambda old: value)",
    "default": "there is no default= argument: get() returns None if there is no value",
    **dict.fromkeys(("amount", "delta", "value"), "the number to add is by"),
    **dict.fromkeys(
        ("match", "pattern"), "patterns are not supported: pass prefix= to select the keys that begin with it"
    ),
    "name": "the first argument is key",
}
"""Hints by the argument names of other libraries."""

OPTIONS = {
    **dict.fromkeys(
        ("timeout", "socket_timeout", "connect_timeout"), "to limit how long a call may take, use within_s="
    ),
    **dict.fromkeys(("ttl", "ttl_s", "expire"), "give the lifetime with each write: set(key, value, ttl_s=seconds)"),
    **dict.fromkeys(
        ("host", "port", "db", "password", "url"),
        "pass the servers as a list of URLs instead, such as nodes=['redis://host:6379/0']",
    ),
    "decode_responses": "values are always bytes",
}
"""Hints by the constructor options of other libraries."""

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
    **dict.fromkeys(
        ("ttl", "pttl", "gets"), "use entry(key), which returns the value with its version and expiry time"
    ),
    **dict.fromkeys(("incrby", "decrby"), "use incr(key, by)"),
    **dict.fromkeys(("append", "prepend", "incrbyfloat"), "use update(key, change)"),
    **dict.fromkeys(("flushdb", "flushall", "flush_all"), "use clear()"),
    **dict.fromkeys(("scan_iter", "iterkeys"), "use scan(prefix)"),
    "dbsize": "use count()",
    **dict.fromkeys(("items", "values"), "export() yields keys, values and lifetimes"),
    "get_or_set": "use get_or_fill(key, fill)",
    "getset": (
        "to read and replace a value atomically, use update(key, change), where change is a function from the "
        "old value to the new one"
    ),
    "pipeline": "get_many(keys) and set_many(values) send one request to each node",
    "lock": "use holdfast.connect(URL).lock(name)",
    "close": "with asyncio, use aclose()",
    "aclose": "with the blocking API, use close()",
    **dict.fromkeys(("pop", "getdel"), "use get(key), then delete(key)"),
    **dict.fromkeys(
        ("hset", "hget", "hgetall", "hmset", "lpush", "rpush", "lrange", "sadd", "smembers", "zadd", "xadd"),
        (
            "values can only be bytes, so serialize the whole structure; to modify it, use update(key, change), "
            "where change is a function from the old bytes to the new ones"
        ),
    ),
}
"""Hints by the method names of other libraries."""

_SYNTAX = {
    "__getitem__": ("store[key]", "get(key)"),
    "__setitem__": ("store[key] = value", "set(key, value)"),
    "__delitem__": ("del store[key]", "delete(key)"),
    "__contains__": ("key in store", "get(key) is not None"),
    "__iter__": ("for key in store", "scan()"),
    "__len__": ("len(store)", "count()"),
}


class NoSuchMethod(Misuse, AttributeError):
    """Raised for a method of another library. It is an `AttributeError`, so that ``hasattr`` returns False."""


def explained[C: type[Any]](kind: C) -> C:
    """Make the public methods of ``kind`` raise `Misuse`, with the right call, for wrong arguments."""
    for name, method in list(vars(kind).items()):
        if name == "__init__":
            # Its arguments may include URLs with passwords.
            setattr(kind, name, hide_variables(_explained(method)))
        elif inspect.isfunction(method) and not name.startswith("_"):
            setattr(kind, name, _explained(method))
    # These are added at run time, to hide them from type checkers.
    for name, (written, right) in _SYNTAX.items():
        setattr(kind, name, _refusal(name, f"a store is not a dict: instead of {written} use {right}"))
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


def _required_keywords(parameters: list[inspect.Parameter]) -> list[str]:
    keywords = [parameter for parameter in parameters if parameter.kind is parameter.KEYWORD_ONLY]
    return [keyword.name for keyword in keywords if keyword.default is keyword.empty]


def _explain(method: Callable[..., Any], args: tuple[Any, ...], options: dict[str, Any]) -> None:
    """Raise `Misuse` with hints and the signature, if the arguments do not fit ``method``."""
    signature = inspect.signature(method)
    try:
        signature.bind(*args, **options)
        return
    except TypeError as wrong:
        why = str(wrong)
    known = signature.parameters
    plain = [parameter.replace(annotation=parameter.empty) for parameter in list(known.values())[1:]]
    is_constructor = method.__name__ == "__init__"
    name = "ShardedStore" if is_constructor else method.__name__
    advice = OPTIONS if is_constructor else ARGUMENTS
    hints = [advice[option] for option in options if option not in known and option in advice]
    if "too many" in why:
        if missing := _required_keywords(plain):
            hints += [f"write {option}=…" for option in missing if option not in options]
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
    """Keep ``if store:`` from falling back to ``__len__``, which raises."""
    return True


def _missing(self: Any, name: str) -> NoReturn:
    if name in METHODS:
        raise NoSuchMethod(f"holdfast's key-value store has no {name}() method: {METHODS[name]}")
    raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}", name=name, obj=self)
