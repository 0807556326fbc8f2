"""Which values are data, and the fields of dataclasses and pydantic models, in one form."""

import dataclasses
import inspect
from collections import UserDict
from collections.abc import Callable, Sequence, ValuesView
from collections.abc import Set as AbstractSet
from dataclasses import MISSING
from enum import Enum
from numbers import Number
from types import GeneratorType, MappingProxyType, NoneType
from typing import Any, NamedTuple

from ..._insides.interruptions import raise_interruption
from ..._orms import rows

# Not every `Mapping` is data: the requests of Starlette and aiohttp are mappings.
_DATA_TYPES: tuple[type, ...] = (NoneType, Number, Sequence, AbstractSet, dict, UserDict, MappingProxyType, Enum)
# Models of pydantic 1 and msgspec cannot be compared. As data they are refused, where skipping them would be silent.
_MODULES_OF_DATA = ("datetime", "decimal", "uuid", "pydantic.main", "pydantic.v1.main", "msgspec")
_MODULES_OF_TEXT_TYPES = ("ipaddress", "pathlib", "pydantic.networks")


class DeclaredField(NamedTuple):
    """What a class says of one field, or a function of one parameter."""

    default: Any = MISSING
    factory: Callable[..., Any] | None = None
    annotation: Any = Any
    is_excluded: bool = False
    aliases: tuple[object, ...] = ()


def is_model(kind: type) -> bool:
    """Return whether a class is a model of pydantic 2."""
    return any(base.__name__ == "BaseModel" and base.__module__ == "pydantic.main" for base in kind.__mro__)


def has_fields(kind: type) -> bool:
    return is_model(kind) or dataclasses.is_dataclass(kind)


def is_text_type(kind: type) -> bool:
    """Return whether `str` says all about the instances of a class: URLs, addresses and paths."""
    if kind.__module__.startswith("pydantic_core"):
        return kind.__name__.endswith("Url")
    to_text: object = kind.__str__
    return kind.__module__.startswith(_MODULES_OF_TEXT_TYPES) and to_text is not object.__str__


def _is_data_without_digest(kind: type) -> bool:
    """Return whether a class holds data that cannot be compared. To skip it would give one user another's result."""
    is_of_attrs = hasattr(kind, "__attrs_attrs__")
    return is_of_attrs or rows.is_mapped(kind) or issubclass(kind, GeneratorType | ValuesView)


def is_data(value: object) -> bool:
    """Return whether a value is data, unlike a session or a request.

    Only its class counts. A dict with one value that cannot be compared must be refused, and not skipped whole.
    """
    try:
        kind = value.__class__
        return (
            issubclass(kind, _DATA_TYPES)
            or _is_data_without_digest(kind)
            or any(base.__module__ in _MODULES_OF_DATA for base in kind.__mro__)
            or has_fields(kind)
            or is_text_type(kind)
            # Some clients, and mocks, have an attribute of every name, but not a method.
            or any(inspect.ismethod(getattr(value, name, None)) for name in ("model_dump", "get_secret_value"))
        )
    except Exception as error:  # a proxy may have nothing to stand for here
        raise_interruption(error)
        return False


def declared_fields(kind: Any) -> dict[str, DeclaredField]:
    if is_model(kind):
        return {name: _of_pydantic(field) for name, field in kind.model_fields.items()}
    return {field.name: _of_dataclass(field) for field in dataclasses.fields(kind)}


def _of_dataclass(field: dataclasses.Field[Any]) -> DeclaredField:
    if type(field.default).__module__ == "pydantic.fields":  # `Field()` in a dataclass of pydantic
        return _of_pydantic(field.default)._replace(annotation=field.type)
    return DeclaredField(field.default, None if field.default_factory is MISSING else field.default_factory, field.type)


def _of_pydantic(field: Any) -> DeclaredField:
    return DeclaredField(
        default=MISSING if field.is_required() or field.default_factory else field.default,
        factory=field.default_factory,
        annotation=field.annotation,
        is_excluded=bool(field.exclude),
        aliases=(field.serialization_alias, *getattr(field.validation_alias, "choices", [field.validation_alias])),
    )
