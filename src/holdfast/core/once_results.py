"""The payload of a key's record: its result, and a digest of its arguments.

In layout 1 that is the result in JSON, or nothing if it could not be stored. With a serializer or a digest, it is
``#DIGEST:FORM:`` and then the result. Releases that know only layout 1 fail on that, so they do not run the key again.
"""

from __future__ import annotations

import dataclasses
import hashlib
import json
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from enum import Enum
from typing import Any, Protocol

from .._util.interruptions import raise_interruption
from ..errors import KeyReused, Misuse, NoResult, shown
from .locks.names import function_with
from .locks.options import MAX_PAYLOAD


class Serializer(Protocol):
    """What stores the results of `Client.once`, such as the module `pickle`."""

    def dumps(self, result: Any, /) -> bytes | str:
        """Return the stored form of a result."""
        ...

    def loads(self, stored: Any, /) -> Any:
        """Return the result for what `dumps` has returned."""
        ...


def check_options(same_arguments: Any, serializer: Any) -> None:
    are_names = type(same_arguments) in (list, tuple) and {type(name) for name in same_arguments} == {str}
    if type(same_arguments) is not bool and not are_names:
        raise Misuse(f"same_arguments must be True, False or a list of names, not {shown(same_arguments)}")
    if serializer is not None and not (hasattr(serializer, "dumps") and hasattr(serializer, "loads")):
        raise Misuse(f"serializer must have dumps() and loads(), as pickle has, and {shown(serializer)} has not")


def digest_of(names: bool | Sequence[str], function: Callable[..., Any]) -> bytes:
    """Return a digest of the arguments that ``function`` has bound: of those ``names``, of all, or of none."""
    if names is False:
        return b""
    try:
        called = function_with(None if names is True else set(names), function)
        given = called.arguments((), {})
        chosen = given if names is True else {name: given[name] for name in names}
        if not chosen:
            raise TypeError("the function has no arguments")
        text = json.dumps(chosen, sort_keys=True, default=_plain)
    except (KeyError, TypeError, ValueError, OverflowError) as error:
        raise Misuse(f"the arguments cannot be compared ({error!r}): name plain ones in same_arguments") from None
    return hashlib.blake2b(text.encode(), digest_size=12).hexdigest().encode()


def _plain(value: Any) -> object:
    """Return what stands for a value in each process. A `repr` may not, or may leave out what differs."""
    if hasattr(value, "model_dump"):  # pydantic
        return value.model_dump()
    if type(value).__module__ == "decimal":
        return str(value.as_integer_ratio())  # 10.00 is 10
    if isinstance(value, datetime) and value.tzinfo is not None:
        return str(value.astimezone(UTC))
    if isinstance(value, Enum) or type(value).__module__ in ("uuid", "datetime"):
        return str(value)
    if isinstance(value, bytes):
        return value.hex()
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    raise TypeError(f"{type(value).__name__} is no plain value")


def encode(result: Any, digest: bytes, serializer: Serializer | None) -> tuple[bytes, str]:
    """Return the payload for a result, and what is wrong with the result if the payload lacks it."""
    plain = b"#%b:json:" % digest if digest else b""
    stored: bytes | str
    try:
        if serializer is None:
            head, stored = plain, json.dumps(result, separators=(",", ":"), ensure_ascii=False)
        else:
            stored = serializer.dumps(result)
            head = b"#%b:%b:" % (digest, b"text" if isinstance(stored, str) else b"bytes")
        payload = head + (stored.encode("utf-8", "surrogatepass") if isinstance(stored, str) else stored)
        if len(payload) > MAX_PAYLOAD:
            raise ValueError(f"it has {len(payload)}")
    except Exception as error:  # whatever a serializer raises, the run has to be recorded
        raise_interruption(error)
        return plain, str(error) or repr(error)
    return payload, ""


def decode(name: str, payload: bytes, digest: bytes, serializer: Serializer | None) -> Any:
    """Return the result in a payload. Raises `KeyReused` if both have a digest and those differ, or `NoResult`."""
    theirs, form, data = payload[1:].split(b":", 2) if payload.startswith(b"#") else (b"", b"json", payload)
    if digest and theirs not in (b"", digest):
        raise KeyReused(f"{name!r} has run with other arguments: use a new key for a new request")
    if form == b"json" and data:
        return json.loads(data)
    if form == b"json" or serializer is None:
        why = "could not be stored" if form == b"json" else "needs the serializer that has stored it"
        raise NoResult(f"{name!r} has run, but its result {why}")
    return serializer.loads(data.decode("utf-8", "surrogatepass") if form == b"text" else data)
