"""The two digests of a call's arguments that stored records have. Their texts must never change.

The *plain* digest sees a pydantic model as ``model_dump()`` shows it, and no names of classes. The *whole* digest sees
the rest. Both change when a field is added, so `match_earlier_version` tries the arguments without optional fields.
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import itertools
import json
from collections.abc import Iterator, Sequence
from typing import Any

from .columns import ArgumentColumn, ArgumentColumns, FieldSite, plain_value

MOST_TRIES = 1000
FEWEST_TRIES = 10
SEARCHED_BYTES = 1_000_000
"""Each try reads all arguments, so large ones get fewer tries."""


def plain_digest(values: dict[str, Any]) -> str:
    return digest(json.dumps(values, sort_keys=True, default=_plain))


def whole_digest(values: dict[str, Any], without: Sequence[FieldSite] = (), inverted: Sequence[FieldSite] = ()) -> str:
    """Return the whole digest, or "" if no value has fields. ``inverted`` fields swap being set and unset."""
    whole = _WholeText(without, inverted)
    text = whole.of(whole.remaining(values, values))
    return digest(text) if whole.has_met_fields else ""


def match_earlier_version(values: dict[str, Any], columns: ArgumentColumns, plain: str, whole: str) -> bool:
    """Return whether the digests are those of ``values`` before optional fields were added, or a trip through JSON."""
    text = json.dumps(values, sort_keys=True, default=_plain_or_type)
    most = max(FEWEST_TRIES, min(MOST_TRIES, SEARCHED_BYTES // len(text)))
    optional = [column for column in columns.by_name.values() if column.is_default]
    # Whether a factory has filled a field does not matter if the plain digest has compared all of its value.
    tree = json.loads(text)
    from_factories = [column for column in columns.by_name.values() if column.has_factory]
    shown = [column for column in from_factories if all(_is_shown(tree, site) for site in column.sites)]
    fitting = (without for without in _choices(optional, most) if digest(_text_without(text, without)) == plain)
    tries = ((without, inverted) for without in fitting for inverted in _choices(shown, most))
    return any(not whole or whole_digest(values, *sites) == whole for sites in itertools.islice(tries, most))


def _choices(columns: list[ArgumentColumn], most: int) -> Iterator[list[FieldSite]]:
    """Yield the sites of some columns: first of the last ones, where fields are mostly added, then of any few."""
    last = (columns[start:] for start in range(len(columns), -1, -1))
    few = (choice for count in range(1, len(columns)) for choice in itertools.combinations(columns, count))
    for choice in itertools.islice(itertools.chain(last, few), most):
        yield [site for column in choice for site in column.sites]


def _at(tree: Any, path: Sequence[str | int]) -> Any:
    for key in path:
        tree = tree[key]
    return tree


def _text_without(text: str, sites: list[FieldSite]) -> str:
    tree = json.loads(text)
    for site in sites:
        with contextlib.suppress(LookupError, TypeError):  # the model's dump does not have the field
            del _at(tree, site.path[:-1])[str(site.path[-1])]
    return json.dumps(tree)


def _is_shown(tree: Any, site: FieldSite) -> bool:
    def unmasked(value: Any) -> object:
        return dict(value) if hasattr(value, "model_dump") else _plain(value)

    try:
        return bool(_at(tree, site.path) == json.loads(json.dumps(getattr(site.parent, site.name), default=unmasked)))
    except LookupError, TypeError, ValueError:
        return False


def digest(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=12).hexdigest()


def _plain(value: Any) -> object:
    if hasattr(value, "model_dump"):  # pydantic
        return value.model_dump()
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    return plain_value(value)


def _plain_or_type(value: Any) -> object:
    try:
        return _plain(value)
    except TypeError:  # an added field may have a type that the digests refuse
        return repr(value.__class__)


class _WholeText:
    """Writes a value with the class and all fields of each model and dataclass in it."""

    def __init__(self, without: Sequence[FieldSite], inverted: Sequence[FieldSite]) -> None:
        self._without = {(id(site.parent), site.name) for site in without}
        self._inverted = {(id(site.parent), site.name) for site in inverted}
        self.has_met_fields = False
        self._enclosing: set[int] = set()

    def remaining(self, parent: object, fields: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if (id(parent), name) not in self._without}

    def of(self, value: Any) -> str:
        if id(value) in self._enclosing:  # an excluded field may refer back to its parent
            return "..."
        self._enclosing.add(id(value))
        text = self._of_new(value)
        self._enclosing.remove(id(value))
        return text

    def _of_new(self, value: Any) -> str:
        kind: type = value.__class__
        if (fields := _fields_of(value, self._inverted)) is not None:
            self.has_met_fields = True
            return kind.__name__ + self.of(self.remaining(value, fields))
        if issubclass(kind, dict):
            return "{" + ",".join(sorted(f"{self.of(key)}:{self.of(item)}" for key, item in value.items())) + "}"
        if issubclass(kind, set | frozenset):
            return "{" + ",".join(sorted(map(self.of, value))) + "}"
        if issubclass(kind, list | tuple):
            return "[" + ",".join(map(self.of, value)) + "]"
        if hasattr(value, "get_secret_value"):  # pydantic's `SecretStr`
            return self.of(value.get_secret_value())
        try:
            return json.dumps(value, default=_plain)
        except TypeError, ValueError, OverflowError:
            # Only a field that the plain digest leaves out or converts gets here, such as an open connection.
            return kind.__name__


def _is_from_factory(model: Any, name: str, field: Any, inverted: set[tuple[int, str]]) -> bool:
    """Return whether a field has a value that its caller has not chosen, such as a new id for a trace."""
    if field.default_factory is None:
        return False
    value = getattr(model, name, None)
    is_unset = (name in model.model_fields_set) == ((id(model), name) in inverted)
    # An empty list that was passed must count as the same as the one that the factory makes.
    return is_unset or (type(value) in (list, dict, set) and not value)


def _fields_of(value: Any, inverted: set[tuple[int, str]]) -> dict[str, object] | None:
    """Return the fields of a pydantic model or a dataclass, whatever their serialization hides."""
    kind: type = value.__class__
    if hasattr(kind, "model_fields") and hasattr(kind, "model_extra"):
        declared: dict[str, Any] = getattr(kind, "model_fields")  # noqa: B009
        given = [name for name, field in declared.items() if not _is_from_factory(value, name, field, inverted)]
        extra: dict[str, object] = value.model_extra or {}
        return {name: getattr(value, name, None) for name in given} | extra
    if dataclasses.is_dataclass(kind):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(kind)}
    return None
