"""Divides a call with many keys into parts. Each part has all of ``within_s``, so that a call of any size can succeed.

A call with several parts is checked whole before its first part is sent.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from operator import length_hint

from ..data import validation
from ..data.validation import K
from .operations import MOST_AT_ONCE, MOST_BYTES_AT_ONCE


def of_keys(keys: Iterable[K]) -> list[Iterable[K]]:
    """Return the parts of a call on ``keys``, and at least one. Raises `Misuse` for a bad key."""
    is_short_list = issubclass(type(keys), list) and length_hint(keys) <= MOST_AT_ONCE
    if is_short_list:
        return [keys]  # the operation checks them
    checked = list(validation.keys_of(keys))
    return [checked[start : start + MOST_AT_ONCE] for start in range(0, max(1, len(checked)), MOST_AT_ONCE)]


def of_values(values: Mapping[K, bytes]) -> list[dict[K, bytes]]:
    """Return the parts of a write of ``values``, and at least one. Raises `Misuse` for a bad key or value."""
    parts: list[dict[K, bytes]] = [{}]
    size = 0
    for key, value in validation.values_of(values).items():
        if size >= MOST_BYTES_AT_ONCE or len(parts[-1]) >= MOST_AT_ONCE:
            parts.append({})
            size = 0
        size += len(validation.key_of(key)) + len(validation.value_of(value))
        parts[-1][key] = value
    return parts
