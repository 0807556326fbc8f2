"""Fills in the placeholders of a lock's name from the arguments of a call to a decorated function.

For example, the name ``invoice:{invoice_id}`` is filled in with the decorated function's argument ``invoice_id``.
"""

import re
import string
from collections.abc import Callable, Sequence
from numbers import Number
from typing import Any, NamedTuple, cast, override

from ...errors import Misuse
from .decorated import CalledFunction, function_with
from .names import TEMPLATES, FilledName, as_literal, is_literal, note_template, refuse_address

_VALUE_MODULES = frozenset({"datetime", "enum", "ipaddress", "pathlib", "uuid", "zoneinfo"})
"""Modules whose types are identified by their text. They are named, since a plain lock should not import them."""

_FORMATTER = string.Formatter()


def call_namer(name: str, function: Callable[..., Any]) -> Callable[..., str] | None:
    """Return a function that fills in the lock name template ``name`` from the arguments of a call to ``function``.

    For example, ``invoice:{id}`` becomes ``invoice:7`` for a call with ``id=7``. Return None if the template has no
    placeholders. Raises `Misuse` if a placeholder is not a parameter of ``function``.
    """
    return _NameTemplate(name, function).fill if _placeholders(name) else None


type _ValueCheck = Callable[[str, object], None]


def key_namer(
    name: str, function: Callable[..., Any], *, merges_equal_calls: bool = False, check_value: _ValueCheck | None = None
) -> Callable[..., FilledName] | None:
    """Do as `call_namer` does, for a name under which calls count as one.

    A value of None or "" is refused, unless its placeholder has a conversion, such as ``{coupon!r}``. So is an
    object whose text need not identify it, unless its placeholder has ``!s`` or a format.

    ``merges_equal_calls`` says that calls with equal arguments ask for the same work, as two ticks of a timer do, but
    not two payments. None and "" are accepted then if the name has every argument that the call passes.

    ``check_value`` gets the field and the value of each placeholder, before that value is written out in full.
    """
    if not _placeholders(name):
        return None
    return _KeyTemplate(name, function, merges_equal_calls=merges_equal_calls, check_value=check_value).fill_key


class _Placeholder(NamedTuple):
    """``{order.id!r:>9}`` has the field "order.id", the conversion "r" and the format ">9"."""

    field: str
    conversion: str | None
    format: str

    @override
    def __str__(self) -> str:
        conversion = f"!{self.conversion}" if self.conversion else ""
        return f"{{{self.field}{conversion}:{self.format}}}"


def _placeholders(name: str) -> list[_Placeholder]:
    if is_literal(name):
        return []
    try:
        pieces = list(_FORMATTER.parse(name))
    except ValueError as error:
        raise Misuse(f"the placeholders in the lock name {name!r} are not valid: {error}") from None
    return [_Placeholder(field, conversion, spec or "") for _, field, spec, conversion in pieces if field is not None]


def parameters_in(name: str) -> dict[str, str]:
    """Return the fields of a template's placeholders by their parameters, such as "order.id" for "order"."""
    fields = [placeholder.field for placeholder in _placeholders(name)]
    return {re.split(r"[.[]", field, maxsplit=1)[0]: field for field in fields}


def _literals(name: str) -> tuple[str, ...]:
    """Return the text before each placeholder of a valid template, and after the last one."""
    literals = [""]
    for literal, field, _, _ in _FORMATTER.parse(name):
        literals[-1] += literal  # a doubled brace splits the text without a placeholder
        if field is not None:
            literals.append("")
    return tuple(literals)


def shape_of(name: str) -> tuple[str, ...]:
    """Return a valid template's text and formats. Templates that differ only in their fields have the same shape."""
    return (*_literals(name), *(placeholder.format for placeholder in _placeholders(name)))


def _is_identified_by_text(value: object) -> bool:
    """Return whether the text of ``value`` identifies it. The text of a user may be a name that others share."""
    if value is None or isinstance(value, str | bytes | bytearray | Number | range | type):
        return True
    if isinstance(value, tuple | list):
        return all(map(_is_identified_by_text, cast("Sequence[object]", value)))
    if isinstance(value, dict):
        return all(map(_is_identified_by_text, cast("dict[object, object]", value).items()))
    return any(base.__module__.partition(".")[0] in _VALUE_MODULES for base in type(value).__mro__)


class _NameTemplate:
    """A lock name with placeholders, and the function whose arguments fill them."""

    def __init__(self, name: str, function: Callable[..., Any]) -> None:
        self._name = name
        self._placeholders = _placeholders(name)
        self._fields = [placeholder.field for placeholder in self._placeholders]
        self._field_by_parameter = parameters_in(name)
        self._called = function_with(set(self._field_by_parameter), function)
        self._check_parameters()
        note_template(name)

    def _check_parameters(self) -> None:
        called = self._called
        for parameter, field in self._field_by_parameter.items():
            may_be_in_kwargs = called.extra and parameter.isidentifier()
            if parameter not in called.signature.parameters and not may_be_in_kwargs:
                raise Misuse(
                    f"the placeholder {{{field}}} in the lock name {self._name!r} is not a parameter of "
                    f"{_title(called)}"
                )

    def fill(self, /, *args: Any, **kwargs: Any) -> str:
        """Return the lock's name for a call with these arguments."""
        filled = self._format(self._name, self._arguments(args, kwargs))
        refuse_address(filled)
        return as_literal(filled) if filled in TEMPLATES else filled

    def _arguments(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        arguments = self._called.arguments(args, kwargs)
        for parameter, field in self._field_by_parameter.items():
            if parameter not in arguments:
                raise Misuse(
                    f"{_title(self._called)} was called without an argument for the placeholder {{{field}}} in the "
                    f"lock name {self._name!r}"
                )
        return arguments

    def _format(self, template: str, arguments: dict[str, Any]) -> str:
        try:
            return template.format_map(arguments)
        except (AttributeError, LookupError, TypeError, ValueError) as error:
            raise Misuse(
                f"the placeholders in the lock name {self._name!r} cannot be filled from the arguments of "
                f"{_title(self._called)}: {error!r}"
            ) from error


class _KeyTemplate(_NameTemplate):
    """A template for a name under which calls count as one. `key_namer` explains the options."""

    def __init__(
        self, name: str, function: Callable[..., Any], *, merges_equal_calls: bool, check_value: _ValueCheck | None
    ) -> None:
        super().__init__(name, function)
        self._check_value = check_value
        self._merges_equal_calls = merges_equal_calls
        self._literals = _literals(name)
        self._part_templates = [str(placeholder) for placeholder in self._placeholders]

    def fill_key(self, /, *args: Any, **kwargs: Any) -> FilledName:
        """Return the name for a call with these arguments, and where its parts end."""
        arguments = self._arguments(args, kwargs)
        self._check_values(arguments)
        text = self._literals[0]
        ends: list[int] = []
        for template, literal in zip(self._part_templates, self._literals[1:], strict=True):
            text += self._format(template, arguments)
            ends.append(len(text))
            text += literal
        refuse_address(text)
        for placeholder in self._placeholders:
            if placeholder.conversion != "s":
                value, _ = _FORMATTER.get_field(placeholder.field, (), arguments)
                self._refuse_display_text(placeholder, value)
                self._refuse_empty(placeholder, value, args, kwargs)
        return FilledName(text, tuple(ends), self._literals) if len(ends) > 1 else FilledName(text)

    def _check_values(self, arguments: dict[str, Any]) -> None:
        if self._check_value is None:
            return
        for placeholder in self._placeholders:
            if placeholder.format:  # it may cut the text short, as {title:.20} does
                continue
            try:
                value, _ = _FORMATTER.get_field(placeholder.field, (), arguments)
            except AttributeError, LookupError, TypeError, ValueError:
                return  # `_format` reports that
            self._check_value(placeholder.field, value)

    def _refuse_display_text(self, placeholder: _Placeholder, value: object) -> None:
        field = placeholder.field
        has_own_format = placeholder.format and not placeholder.conversion  # as in {day:%F}
        if has_own_format or _is_identified_by_text(value):
            return
        # Changing `!r` to `!s` would change the key, so that is not advised.
        way_to_keep = "build the same key yourself for call()" if placeholder.conversion else f"write {{{field}!s}}"
        raise Misuse(
            f"{{{field}}} in {self._name!r} would be the display text of a {type(value).__name__}, which different "
            f"objects may share. If that text identifies the object, {way_to_keep}, which keeps the records. Otherwise "
            f"use a value such as {{{field}.id}}, but only when finished work cannot be retried, since a new key has "
            "no records"
        )

    def _refuse_empty(
        self, placeholder: _Placeholder, value: object, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        field = placeholder.field
        is_empty = not placeholder.conversion and (value is None or format(value) in ("", "b''"))
        if is_empty and not (self._merges_equal_calls and self._called.passed(args, kwargs) <= {*self._fields}):
            raise Misuse(
                f"{_title(self._called)} was called with {value!r} for {{{field}}} in {self._name!r}, so all such "
                f"calls would count as one: give each a key, or write {{{field}!s}} if that is meant"
            )


def _title(called: CalledFunction) -> str:
    return f"{getattr(called.function, '__qualname__', repr(called.function))}{called.signature}"
