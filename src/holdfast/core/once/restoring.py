"""Stored fields become an object of today's class, which a deploy may have changed. `LookupError` says they cannot.

A record's values have passed their validators, and a second pass could change them again. So pydantic validates a value
only if it does not have its field's type, and the outcome counts only if it equals that value.

A record of layout 1.2 has no types, so it cannot show that a class has changed. Its values come back as they are, and
it is refused only if it lacks a required field.
"""

import contextlib
import copy
import dataclasses
import functools
import inspect
import itertools
import re
import typing
import zlib
from annotationlib import type_repr
from datetime import timedelta
from decimal import Decimal
from enum import Enum, EnumType
from types import NoneType, UnionType
from typing import Annotated, Any, Literal

from ..._insides.interruptions import raise_interruption
from ..._insides.modules import imported
from ..._orms import rows
from .fields import DeclaredField, declared_fields, has_fields, is_model

type StoredTypes = dict[str, str]
"""The `type_digest` of each field when it was stored."""

FLATTENED = "~"
"""Follows the digest of a field in which a subclass, such as a named tuple, was stored as its base."""

MAX_SPELLINGS = 1024
"""Bounds the work of `_spellings`. It covers every way to write ten unions in one field's type."""

_SCALARS = (str, bytes, bool, int, float, Decimal, timedelta)


def type_digest(field: DeclaredField) -> str:
    return _digest(repr(field.annotation))


def _digest(text: str) -> str:
    without_addresses = re.sub(r" at 0x\w+", "", text)
    return f"{zlib.crc32(without_addresses.encode()):x}"


def _spellings(annotation: Any) -> list[str]:
    """Return the texts that a record may have for a type, beginning with the one that has no ``|``.

    Before Python 3.14, a union was written as it was declared: with ``|``, or with ``Optional`` or ``Union``.
    """
    arguments = typing.get_args(annotation)
    outlines = [repr(annotation)]
    if isinstance(annotation, UnionType):
        outlines.insert(0, _with_optional_or_union(arguments))
    nested = {repr(argument): _spellings(argument) for argument in arguments if typing.get_args(argument)}
    if not nested:
        return outlines
    # The longest comes first, because one argument's text can begin with another's.
    any_nested = "|".join(map(re.escape, sorted(nested, key=len, reverse=True)))
    texts: list[str] = []
    for outline in outlines:
        choices = [nested.get(piece, [piece]) for piece in re.split(f"({any_nested})", outline)]
        texts += map("".join, itertools.islice(itertools.product(*choices), MAX_SPELLINGS))
    return texts


def _with_optional_or_union(members: tuple[Any, ...]) -> str:
    others = [member for member in members if member is not NoneType]
    if len(others) == 1:
        return f"typing.Optional[{type_repr(others[0])}]"
    return f"typing.Union[{', '.join(map(type_repr, members))}]"


def _restore_untyped_dataclass(kind: Any, stored: dict[str, Any]) -> object:
    instance: object = object.__new__(kind)
    for name, value in _with_defaults(kind, stored).items():
        if name in kind.__dataclass_fields__ or hasattr(instance, "__dict__"):  # a removed field has no slot
            object.__setattr__(instance, name, value)
    return instance


def _restore_untyped_model(kind: Any, state: dict[str, Any]) -> object:
    fields = declared_fields(kind)
    if fields.keys() - state["__dict__"].keys():
        unchanged = {name: type_digest(field) for name, field in fields.items() if name in state["__dict__"]}
        with contextlib.suppress(LookupError):  # an alias or a validator may know better than the default
            return restore_model(kind, unchanged, state)
    state["__dict__"] = _with_defaults(kind, state["__dict__"])
    if kind.__private_attributes__:
        with contextlib.suppress(LookupError):
            state["__pydantic_private__"] = _private_values(kind, state["__pydantic_private__"] or {})
    model: Any = object.__new__(kind)
    model.__setstate__(state)
    return model


def _with_defaults(kind: Any, stored: dict[str, Any]) -> dict[str, Any]:
    values = dict(stored)
    for name, field in declared_fields(kind).items():
        if key := _stored_name(name, field, stored):
            values[name] = stored[key]
        else:
            values[name] = field.factory() if field.factory else _default_of(name, field)
    return values


def restore_dataclass(kind: Any, types: StoredTypes | None, stored: dict[str, Any]) -> object:
    if types is None:
        return _restore_untyped_dataclass(kind, stored)
    for field in dataclasses.fields(kind):
        if field.name not in stored and not field.init and hasattr(kind, "__post_init__"):
            raise LookupError(f"the result has no field {field.name}")
    values, others = _fit_fields(kind, stored, types)
    instance: object = object.__new__(kind)
    if hasattr(instance, "__dict__"):
        vars(instance).update(others)
    for name, value in values.items():
        object.__setattr__(instance, name, value)  # this also works if the class is frozen
    return instance


def restore_model(kind: Any, types: StoredTypes | None, state: dict[str, Any]) -> object:
    if types is None:
        return _restore_untyped_model(kind, state)
    extras: dict[str, Any] = dict(state["__pydantic_extra__"] or {}) if "__pydantic_extra__" in state else {}
    allows_extras = kind.model_config.get("extra") == "allow"
    stored = extras | state["__dict__"]
    values, others = _fit_fields(kind, stored, types, extras=set(extras) if allows_extras else set())
    cached = {name: others.pop(name) for name in list(others) if name not in extras and _is_no_field(kind, name, types)}
    renamed = {
        name for name, field in declared_fields(kind).items() if _stored_name(name, field, stored) not in (name, None)
    }
    if added := values.keys() - stored.keys() - renamed:
        values |= _derived_values(kind, values, added)
    former_extras = {name: value for name, value in others.items() if name in extras}
    current = {
        "__dict__": values | cached,
        "__pydantic_extra__": others if allows_extras else former_extras or None,
        "__pydantic_fields_set__": state["__pydantic_fields_set__"] | renamed,
        "__pydantic_private__": _private_values(kind, state.get("__pydantic_private__") or {}),
    }
    model: Any = object.__new__(kind)
    model.__setstate__(state | current)
    return model


def restore_row(kind: Any, types: StoredTypes, stored: dict[str, Any], is_saved: bool) -> object:
    return rows.make_row(kind, _fit_fields(kind, stored, types)[0], is_saved=is_saved)


def _private_values(kind: Any, stored: dict[str, Any]) -> dict[str, Any] | None:
    declared = kind.__private_attributes__
    added = declared.keys() - stored.keys()
    if added and stored.keys() - declared.keys():
        raise LookupError(f"the result has no attribute {min(added)}")
    values = dict(stored)
    for name in added:
        if declared[name].default_factory:
            values[name] = declared[name].default_factory()
        elif declared[name].default is not imported("pydantic_core").PydanticUndefined:
            values[name] = copy.deepcopy(declared[name].default)
    return values if declared else None


def _derived_values(kind: Any, values: dict[str, Any], added: set[str]) -> dict[str, Any]:
    """Return the added fields that the model's validators set to something other than their default."""
    given = {name: value for name, value in values.items() if name not in added}
    aliases = {name: field.alias or name for name, field in kind.model_fields.items()}
    try:
        by_alias = {aliases[name]: value for name, value in given.items()}
        model = kind.model_validate(copy.deepcopy(by_alias))
        again = kind.model_validate(copy.deepcopy(by_alias))  # which differs if a value is made up, such as a new id
    except Exception as error:  # validators need not accept their own output
        raise_interruption(error)
        return {}
    visible = [name for name in added if not kind.model_fields[name].exclude]
    derived = {name: getattr(model, name) for name in visible if getattr(model, name) != values[name]}
    if derived and any(getattr(again, name) != value for name, value in (given | derived).items()):
        raise LookupError(f"the result has no field {min(derived)}")
    return derived


def _stored_name(name: str, field: DeclaredField, stored: dict[str, Any]) -> str | None:
    return next((key for key in (name, *field.aliases) if isinstance(key, str) and key in stored), None)


def _fit_fields(
    kind: Any, stored: dict[str, Any], types: StoredTypes, extras: typing.Collection[str] = ()
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the value of each field of ``kind``, and the stored attributes that are left."""
    fields = declared_fields(kind)
    values: dict[str, Any] = {}
    added: list[str] = []
    others = {name: value for name, value in stored.items() if name not in fields}
    for name, field in fields.items():
        if key := _stored_name(name, field, stored):
            values[name] = _fit_value(kind, name, field, stored[key], types.get(key))
            others.pop(key, None)
        else:
            values[name] = _default_of(name, field)
            added.append(name)
    removed = [name for name in others if name not in extras and not _is_no_field(kind, name, types)]
    for old in removed:
        for new in added:
            if others[old] != values[new]:
                raise LookupError(f"the field {old} of {kind.__name__} may have been renamed to {new}")
    return values, others


def _is_no_field(kind: type, name: str, types: StoredTypes) -> bool:
    """Return whether a stored attribute is known to have been no field."""
    if types:
        return name not in types
    return name.startswith("_") or isinstance(getattr(kind, name, None), functools.cached_property)


def _default_of(name: str, field: DeclaredField) -> object:
    if field.default is not dataclasses.MISSING:
        return copy.deepcopy(field.default)
    if field.factory is not None:
        value = field.factory()
        # A new id or today's date would pass for that of the first run.
        kind: type = value.__class__
        is_structured = has_fields(kind) or issubclass(kind, list | tuple | set | frozenset | dict | Enum)
        may_be_constant = not value or is_structured or _names_only_scalars(field.factory)
        if field.is_excluded or (may_be_constant and value == field.factory()):
            return value
    raise LookupError(f"the result has no field {name}")


def _names_only_scalars(factory: object) -> bool:
    """Return whether a factory has no clock or generator to ask, as ``lambda: Decimal(RATE)`` has none."""
    # Any other function could import a clock by itself.
    if not inspect.isfunction(factory) or factory.__name__ != "<lambda>" or inspect.signature(factory).parameters:
        return False
    names = inspect.getclosurevars(factory)
    used = [*names.nonlocals.values(), *names.globals.values(), *names.builtins.values()]
    return not names.unbound and all(value.__class__ in _SCALARS or value in _SCALARS for value in used)


def _fit_value(kind: Any, name: str, field: DeclaredField, value: Any, stored_type: str | None) -> object:
    if stored_type == type_digest(field):
        return value
    digests = {type_digest(field), *map(_digest, _spellings(field.annotation))}
    if stored_type in digests:
        return value
    annotation = field.annotation
    if not is_model(kind):
        with contextlib.suppress(NameError, TypeError, AttributeError, SyntaxError):  # only type checkers know it
            annotation = typing.get_type_hints(kind)[name]
    if _has_type(value, annotation) or (value.__class__ is field.default.__class__ and value == field.default):
        return value
    with contextlib.suppress(ValueError, TypeError, RuntimeError):
        converted = _convert(kind, annotation, value)
        if converted == value:
            return converted
    is_flattened = any(stored_type == known + FLATTENED for known in digests)
    if is_flattened or (stored_type is None and _may_hold_any_type(kind, name)):
        return value
    raise LookupError(f"the field {name} of {kind.__name__} has another type than the stored {type(value).__name__}")


def _convert(kind: Any, annotation: Any, value: object) -> object:
    if not is_model(kind):
        if isinstance(annotation, EnumType):
            return typing.cast(Any, annotation)(value)
        raise TypeError("a dataclass converts nothing")
    config = {"use_enum_values": True} if kind.model_config.get("use_enum_values") else None
    return imported("pydantic").TypeAdapter(annotation, config=config).validate_python(value)


def _may_hold_any_type(kind: Any, name: str) -> bool:
    """Return whether a value of another type than its field's is no sign that the class has changed."""
    if not is_model(kind):
        return True
    decorators = kind.__pydantic_decorators__
    is_validated = any({name, "*"} & set(validator.info.fields) for validator in decorators.field_validators.values())
    field = kind.model_fields[name]
    is_annotated = "Validat" in repr([field.metadata, field.annotation])  # `AfterValidator`, `SkipValidation`
    return bool(is_validated or is_annotated or decorators.model_validators or decorators.validators)


def _has_type(value: Any, annotation: Any) -> bool:
    """Return False if a value is known not to have a type."""
    origin: Any = typing.get_origin(annotation) or annotation
    parts = typing.get_args(annotation)
    if origin is Annotated:
        return _has_type(value, parts[0])
    if origin in (typing.Union, UnionType):
        return any(_has_type(value, part) for part in parts)
    if origin is Literal:
        return value in parts
    try:
        if not issubclass(value.__class__, (int, float) if origin is float else origin):
            return origin is Any
    except TypeError:  # such as a type variable or a `TypedDict`
        return True
    if origin is dict and parts:
        return all(_has_type(key, parts[0]) and _has_type(item, parts[1]) for key, item in value.items())
    if origin is tuple and parts and ... not in parts:
        return len(value) == len(parts) and all(map(_has_type, value, parts, strict=False))
    if value.__class__ in (list, tuple, set, frozenset) and parts:
        return all(_has_type(item, parts[0]) for item in value)
    return True
