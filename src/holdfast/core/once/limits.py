"""How large compared arguments may be. They often come from a client, and comparing them delays renewals."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from decimal import Decimal
from typing import Any

from .fields import declared_fields, has_fields, is_model

MOST_LEVELS = 100
MOST_VALUES = 100_000
MOST_CHARACTERS = 10_000_000
MOST_DIGITS = 4300
"""Python's own limit for writing an integer."""


class TooLarge(ValueError):
    """A value is beyond a limit, which the message states."""


def checked_digits(number: int | Decimal) -> int:
    """Return about how many digits a number has without an exponent. Raises `TooLarge`."""
    if isinstance(number, int):
        digits = number.bit_length() * 3 // 10
    else:
        digits = max(len(str(number)), abs(number.adjusted())) if number else 1
    if digits > MOST_DIGITS:
        raise TooLarge(f"a number may have {MOST_DIGITS:,} digits")
    return digits


class ArgumentSize:
    """The size of one call's arguments. Measuring stops at the first limit, so it is quick for any value."""

    def __init__(self) -> None:
        self._values = 0
        self._characters = 0
        self._enclosing: set[int] = set()

    def add(self, value: Any) -> None:
        """Count a value and all that it contains. Raises `TooLarge`."""
        self._values += 1
        if isinstance(value, str | bytes | bytearray):
            self._characters += len(value)
        elif isinstance(value, int | Decimal):
            self._characters += checked_digits(value)
        elif id(value) not in self._enclosing:  # an excluded field may refer back to its parent
            self._add_parts(value)
        if self._values > MOST_VALUES:
            raise TooLarge(f"the arguments may have {MOST_VALUES:,} values")
        if self._characters > MOST_CHARACTERS:
            raise TooLarge(f"the arguments may have {MOST_CHARACTERS:,} characters, bytes and digits")

    def _add_parts(self, value: Any) -> None:
        self._enclosing.add(id(value))
        for part in _parts_of(value):
            if len(self._enclosing) > MOST_LEVELS:
                raise TooLarge(f"values may be nested {MOST_LEVELS} levels deep")
            self.add(part)
        self._enclosing.remove(id(value))


def _parts_of(value: Any) -> Iterable[object]:
    kind: type = value.__class__
    if has_fields(kind):
        is_row = hasattr(kind, "__mapper__")  # whose expired columns must stay unloaded for the first digest
        for name in declared_fields(kind):
            yield value.__dict__.get(name) if is_row else getattr(value, name, None)
        if is_model(kind) and value.model_extra:
            yield value.model_extra
    elif issubclass(kind, dict):
        for item in value.items():
            yield from item
    elif issubclass(kind, list | tuple | deque):
        yield from value
    elif issubclass(kind, set | frozenset):
        # Comparing reads a set twice, first to sort it. So the work doubles with each set inside a set.
        yield from value
        yield from value
    elif hasattr(value, "get_secret_value"):
        yield value.get_secret_value()
