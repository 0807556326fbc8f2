"""How large compared arguments may be. They often come from a client, and comparing them delays renewals."""

import itertools
from collections import deque
from collections.abc import Iterable
from decimal import Decimal
from typing import Any, cast

from .batches import BackReference, Enclosing, Scalar, field_values, flattened, for_each_part, inside, runs
from .fields import declared_fields, has_fields, is_model

MOST_LEVELS = 100
MOST_VALUES = 100_000
MOST_CHARACTERS = 10_000_000
MOST_DIGITS = 4300
"""Python's own limit for writing an integer."""

_TEXT_TYPES = (str, bytes, bytearray)
_TYPES_WITH_DIGITS = (int, Decimal)


class TooLarge(ValueError):
    """A value is beyond a limit, which the message states."""


def checked_digits(number: int | Decimal) -> int:
    """Return about how many digits a number has without an exponent. Raises `TooLarge`."""
    if isinstance(number, int):
        digits = number.bit_length() * 3 // 10
    elif number:
        digits = len(str(number))
        if (magnitude := abs(number.adjusted())) > digits:
            digits = magnitude
    else:
        digits = 1
    if digits > MOST_DIGITS:
        raise TooLarge(f"a number may have {MOST_DIGITS:,} digits")
    return digits


class ArgumentSize:
    """The size of one call's arguments. Measuring stops at the first limit, so it is quick for any value."""

    def __init__(self) -> None:
        self._values = 0
        self._characters = 0

    def add(self, value: Any) -> None:
        """Count a value and all that it contains. Raises `TooLarge`."""
        self._count(1)
        self._measure([value], [()])

    def _count(self, values: int) -> None:
        self._values += values
        if self._values > MOST_VALUES:
            raise TooLarge(f"the arguments may have {MOST_VALUES:,} values")

    def _measure(self, values: list[Any], enclosing: list[Enclosing]) -> None:
        """Add the characters and the parts of values that are counted already."""
        if values and len(enclosing[0]) > MOST_LEVELS:
            raise TooLarge(f"values may be nested {MOST_LEVELS} levels deep")
        for kind, run in runs(values, enclosing):
            if kind is Scalar or issubclass(kind, _TEXT_TYPES + _TYPES_WITH_DIGITS):
                self._add_characters(values[run])
            elif kind is not BackReference:
                self._add_parts(kind, values[run], inside(values[run], enclosing[run]))  # pyright: ignore[reportUnknownArgumentType]

    def _add_characters(self, values: list[Any]) -> None:
        characters = self._characters
        for value in values:
            if isinstance(value, _TEXT_TYPES):
                characters += len(value)
            elif isinstance(value, _TYPES_WITH_DIGITS):
                characters += checked_digits(value)
            if characters > MOST_CHARACTERS:
                raise TooLarge(f"the arguments may have {MOST_CHARACTERS:,} characters, bytes and digits")
        self._characters = characters

    def _add_parts(self, kind: type, values: list[Any], enclosing: list[Enclosing]) -> None:
        if has_fields(kind):
            is_row = hasattr(kind, "__mapper__")  # whose expired columns must stay unloaded for the first digest
            for name in declared_fields(kind):
                self._count(len(values))
                column = [row.__dict__.get(name) for row in values] if is_row else field_values(values, name)
                self._measure(column, enclosing)
            if is_model(kind) and any(extras := field_values(values, "model_extra")):
                self._add_groups(([extra] if extra else [] for extra in extras), enclosing)
        else:
            self._add_groups((_parts_of(kind, value) for value in values), enclosing)

    def _add_groups(self, parts: Iterable[Iterable[object]], enclosing: list[Enclosing]) -> None:
        groups: list[list[object]] = []
        for group in parts:
            groups.append(list(itertools.islice(group, MOST_VALUES - self._values + 1)))
            self._count(len(groups[-1]))
        self._measure(flattened(groups), for_each_part(enclosing, groups))


def _parts_of(kind: type, value: Any) -> Iterable[object]:
    """Return the parts of a value without fields, and copy none of them."""
    if issubclass(kind, dict):
        return itertools.chain.from_iterable(value.items())
    if issubclass(kind, list | tuple | deque):
        return cast("Iterable[object]", value)
    if issubclass(kind, set | frozenset):
        # Comparing reads a set twice, first to sort it. So the work doubles with each set inside a set.
        return itertools.chain(value, value)
    return [value.get_secret_value()] if hasattr(value, "get_secret_value") else []
