"""Divides a call with many keys into parts. Each part has all of ``within_s``, so that a call of any size can succeed.

A call with several parts is checked whole before its first part is sent.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TypeGuard

from ..data import validation
from ..data.batches import MOST_AT_ONCE, MOST_BYTES_AT_ONCE, batches
from ..data.validation import Key


def of_keys[K: Key](keys: Iterable[K]) -> list[Sequence[K]]:
    """Return the parts of a call on ``keys``, and at least one. Raises `Misuse` for a bad key."""
    if _is_small_list(keys):
        return [keys]  # the operation checks them
    checked = validation.keys_of(keys)
    return [*batches(checked, lambda key: len(checked[key]))] or [()]


def of_values[K: Key](values: Mapping[K, bytes]) -> list[dict[K, bytes]]:
    """Return the parts of a write of ``values``, and at least one. Raises `Misuse` for a bad key or value."""
    parts = batches(validation.values_of(values).items(), _checked_size)
    return [dict(part) for part in parts] or [{}]


def _is_small_list[K: Key](keys: Iterable[K]) -> TypeGuard[list[K]]:
    """Return whether ``keys`` is a list that is one part. This saves the usual call from encoding its keys twice."""
    if not isinstance(keys, list) or len(keys) > MOST_AT_ONCE:
        return False
    try:
        return sum(map(len, keys)) <= MOST_BYTES_AT_ONCE
    except TypeError:
        return False  # it has something that is no key


def _checked_size[K: Key](item: tuple[K, bytes]) -> int:
    key, value = item
    return len(validation.key_of(key)) + len(validation.value_of(value))
