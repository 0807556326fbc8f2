"""Checks the arguments of a store's methods, before anything is sent. A bad one raises `Misuse`."""

import re
from collections.abc import Callable, Iterable, Mapping

from ...errors import Misuse, shown
from ...fence import HasToken as HasToken
from ...fence import token_of as token_of
from ...placement.hashing import is_whole
from .record import WriteStamp

MOST_KEY_BYTES = 64 * 1024
MOST_VALUE_BYTES = 16 * 1024 * 1024
"""A value this large already blocks Redis for tens of milliseconds."""

MOST_TTL_S = 100 * 365 * 86400.0

type Key = str | bytes
"""A key as users give it. Text is encoded as UTF-8, so ``"a"`` and ``b"a"`` are the same key."""

"""A type variable, because type checkers reject a `dict[str, bytes]` as a `Mapping[str | bytes, bytes]`."""


def key_of(key: Key) -> bytes:
    if isinstance(key, str):
        try:
            data = key.encode()
        except UnicodeEncodeError:
            raise Misuse(
                f"the key {key[:80]!r} cannot be encoded as UTF-8, since it holds half of a surrogate pair: "
                "pass the key as bytes instead"
            ) from None
    elif isinstance(key, bytes):  # pyright: ignore[reportUnnecessaryIsInstance]
        data = key
    else:
        several = (
            "; for several keys use get_many, set_many or delete_many" if isinstance(key, list | tuple | set) else ""
        )
        raise Misuse(f"a key must be str or bytes, not {type(key).__name__}: {shown(key)}{several}")
    if len(data) > MOST_KEY_BYTES:
        raise Misuse(f"a key of {len(data)} bytes is too long: {MOST_KEY_BYTES} at most; use its hash as the key")
    return data


def keys_of[K: Key](keys: Iterable[K]) -> dict[K, bytes]:
    if isinstance(keys, str | bytes):
        raise Misuse(f"keys must be a list of keys, not one key: write [{keys[:80]!r}]")
    if not isinstance(keys, Iterable):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise Misuse(f"keys must be a list of keys, not {shown(keys)}")
    keys = list(keys)  # it may be an iterator, and is read twice
    try:
        found = {key: key.encode() if isinstance(key, str) else key_of(key) for key in keys}
    except UnicodeEncodeError:
        return {key: key_of(key) for key in keys}
    if found and max(map(len, found.values())) > MOST_KEY_BYTES:
        # `key_of` raises the error that names the key.
        return {key: key_of(key) for key in found}
    return found


_TO_BYTES: dict[type, str] = {
    str: "write value.encode()",
    int: "write str(value).encode(), or count with incr",
    bytearray: "write bytes(value)",
    memoryview: "write bytes(value)",
    type(None): "to remove a value use delete",
}


def prefix_of(prefix: Key) -> bytes:
    """Return a prefix as bytes. Text that ends with ``*``, like a pattern, is refused."""
    if isinstance(prefix, str) and prefix.endswith("*"):
        raise Misuse(
            "prefix must be the text that the keys start with, not a pattern with a wildcard: use "
            f"{prefix.rstrip('*')!r} instead. If the keys contain a literal *, pass the prefix as bytes: "
            f"{prefix.encode()!r}"
        )
    if not isinstance(prefix, str | bytes):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise Misuse(
            f"prefix must be str or bytes that the keys start with, such as 'user:', not {shown(prefix)}; "
            "omit it to match all keys"
        )
    return key_of(prefix)


def values_of[K: Key](values: Mapping[K, bytes]) -> Mapping[K, bytes]:
    if not isinstance(values, Mapping):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise Misuse(f"values must be a dict of keys and values, such as {{'user:7': b'Ada'}}, not {shown(values)}")
    return values


def function_of[T](name: str, function: Callable[..., T]) -> Callable[..., T]:
    if not callable(function):
        raise Misuse(
            f"{name} must be a function that returns the value, not {shown(function)}; to write a fixed value, "
            "call set()"
        )
    return function


def value_of(value: bytes) -> bytes:
    if not isinstance(value, bytes):  # pyright: ignore[reportUnnecessaryIsInstance]
        how = _TO_BYTES.get(type(value), "serialize it first, for example by json.dumps(value).encode()")
        raise Misuse(f"a value must be bytes, not {type(value).__name__}: {how}")
    if len(value) > MOST_VALUE_BYTES:
        raise Misuse(
            f"a value of {len(value)} bytes is too large: the limit is {MOST_VALUE_BYTES} bytes; split it into "
            "several values"
        )
    return value


def expires_ms(ttl_s: float | None, now_ms: int) -> int:
    """Return when a value that lives for ``ttl_s`` expires, or 0 for None."""
    if ttl_s is None:
        return 0
    number = isinstance(ttl_s, (int, float)) and not isinstance(ttl_s, bool)  # pyright: ignore[reportUnnecessaryIsInstance]
    if not number or not 0 < ttl_s <= MOST_TTL_S:
        hint = ""
        if number and ttl_s <= 0:
            hint = "; to remove a value, use delete()"
        raise Misuse(f"ttl_s must be a number of seconds above 0 (or None for no expiry), not {shown(ttl_s)}{hint}")
    return now_ms + max(1, round(ttl_s * 1000))


def whole_number(name: str, number: int) -> int:
    if not is_whole(number):
        raise Misuse(f"{name} must be a whole number, not {shown(number)}")
    return number


def number_in(key: bytes, value: bytes | None) -> int:
    if value is None or not _NUMBER.fullmatch(value):
        raise Misuse(
            f"cannot increment {shown(key)}: its value {shown(value)} is not a whole number written in decimal digits"
        )
    return int(value)


def number_as_value(number: int) -> bytes:
    if abs(number) >= _TOO_LARGE:
        raise Misuse(
            "nothing was added to the counter, because the result would be too large: a counter has at most "
            f"{_MOST_DIGITS} digits"
        )
    return b"%d" % number


_MOST_DIGITS = 4000  # By default, Python's int() and str() refuse numbers of over 4300 digits.
_NUMBER = re.compile(rb"[+-]?[0-9]{1,%d}" % _MOST_DIGITS)
_TOO_LARGE = 10**_MOST_DIGITS


def stamp_of(version: tuple[int, int, int]) -> WriteStamp:
    is_one = isinstance(version, tuple) and len(version) == 3  # pyright: ignore[reportUnnecessaryIsInstance]
    if not is_one or not all(map(is_whole, version)):
        raise Misuse(
            f"version must be entry.version from an earlier read, not {shown(version)}; pass None to require "
            "that the key has no value"
        )
    return WriteStamp(*version)


def check_fill_options(lock: object, client_type: type, wait_s: float) -> None:
    if lock is not None and not isinstance(lock, client_type):
        raise Misuse(
            f"lock= takes the client that will acquire the lock, not {shown(lock)}: pass a client from "
            "holdfast.connect, or from aio.connect if you use asyncio"
        )
    if not isinstance(wait_s, int | float) or not wait_s >= 0:  # pyright: ignore[reportUnnecessaryIsInstance]
        raise Misuse(f"wait_s must be a number of seconds, 0 or more, not {shown(wait_s)}")


def check_seconds(name: str, seconds: float) -> None:
    number = isinstance(seconds, (int, float)) and not isinstance(seconds, bool)  # pyright: ignore[reportUnnecessaryIsInstance]
    if not number or not 0.001 <= seconds <= 3600:
        raise Misuse(f"{name} must be a number of seconds from 0.001 to 3600, not {shown(seconds)}")
