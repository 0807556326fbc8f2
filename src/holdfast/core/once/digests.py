"""The two digests of a call's arguments that stored records have. Their texts must never change.

The *plain* digest sees a pydantic model as ``model_dump()`` shows it, and no names of classes. The *whole* digest sees
the rest. Both change when a field is added, so `match_earlier_version` tries the arguments without optional fields.
"""

import contextlib
import dataclasses
import hashlib
import itertools
import json
import math
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from typing import Any

from .batches import BackReference, Enclosing, Scalar, field_values, flattened, for_each_part, inside, regrouped, runs
from .columns import JSON_WRITERS, ArgumentColumn, ArgumentColumns, FieldSite, plain_value, ratio_text

MOST_TRIES = 1000
FEWEST_TRIES = 10
SEARCHED_BYTES = 1_000_000
"""Each try reads all arguments, so large ones get fewer tries."""


def plain_digest(values: dict[str, Any]) -> str:
    return digest(json.dumps(values, sort_keys=True, default=_plain))


def whole_digest(values: dict[str, Any], without: Sequence[FieldSite] = (), inverted: Sequence[FieldSite] = ()) -> str:
    """Return the whole digest, or "" if no value has fields. ``inverted`` fields swap being set and unset."""
    whole = _WholeText(without, inverted)
    (text,) = whole.of([whole.remaining(values, values)], [()])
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
    if type(value) is Decimal:  # by far the most frequent
        return ratio_text(value)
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

    def remaining(self, parent: object, fields: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if (id(parent), name) not in self._without}

    def of(self, values: list[Any], enclosing: list[Enclosing]) -> list[str]:
        """Return the text of each value of a batch."""
        texts: list[str] = []
        for kind, run in runs(values, enclosing):
            if kind is Scalar:
                texts += _scalar_texts(values[run])
            elif kind is BackReference:
                texts += ["..."] * len(values[run])
            else:
                texts += self._of_class(kind, values[run], inside(values[run], enclosing[run]))
        return texts

    def _of_class(self, kind: type, values: list[Any], enclosing: list[Enclosing]) -> list[str]:
        is_model = hasattr(kind, "model_fields") and hasattr(kind, "model_extra")
        if is_model or dataclasses.is_dataclass(kind):
            self.has_met_fields = True
            entries = self._field_entries(kind, values, enclosing, is_model=is_model)
            start = kind.__name__ + "{"
            return [f"{start}{','.join(sorted(filter(None, own)))}}}" for own in entries]
        if issubclass(kind, dict):
            return ["{" + ",".join(sorted(own)) + "}" for own in self._dict_entries(values, enclosing)]
        if issubclass(kind, set | frozenset):
            return ["{" + ",".join(sorted(own)) + "}" for own in self._items(values, enclosing)]
        if issubclass(kind, list | tuple):
            return ["[" + ",".join(own) + "]" for own in self._items(values, enclosing)]
        return [
            self.of([value.get_secret_value()], [ids])[0] if hasattr(value, "get_secret_value") else _json_text(value)
            for value, ids in zip(values, enclosing, strict=True)
        ]

    def _items(self, collections: list[Any], enclosing: list[Enclosing]) -> list[list[str]]:
        groups = [list(collection) for collection in collections]
        return regrouped(self.of(flattened(groups), for_each_part(enclosing, groups)), groups)

    def _dict_entries(self, dicts: list[Any], enclosing: list[Enclosing]) -> list[list[str]]:
        groups = [list(mapping.items()) for mapping in dicts]
        pairs = flattened(groups)
        around_pairs = for_each_part(enclosing, groups)
        keys = self.of([key for key, _ in pairs], around_pairs)
        items = self.of([item for _, item in pairs], around_pairs)
        return regrouped([f"{key}:{item}" for key, item in zip(keys, items, strict=True)], groups)

    def _field_entries(
        self, kind: Any, objects: list[Any], enclosing: list[Enclosing], *, is_model: bool
    ) -> Iterator[Sequence[str]]:
        """Return the entries of each object, whatever its serialization hides. That of an omitted field is empty."""
        declared: dict[str, Any] = kind.model_fields if is_model else {f.name: None for f in dataclasses.fields(kind)}
        extras = field_values(objects, "model_extra") if is_model else []
        has_extras = any(extras)
        columns: list[list[str]] = []
        for name, field in declared.items():
            omitted = self._omitting(objects, name, field)
            if has_extras:  # an extra takes the place of the field with its name
                omitted += [index for index, extra in enumerate(extras) if extra and name in extra]
            columns.append(self._column(objects, name, omitted, enclosing))
        entries = zip(*columns, strict=True) if columns else itertools.repeat((), len(objects))
        if not has_extras:
            return entries
        remaining = [self.remaining(model, extra or {}) for model, extra in zip(objects, extras, strict=True)]
        return ([*own, *more] for own, more in zip(entries, self._dict_entries(remaining, enclosing), strict=True))

    def _omitting(self, objects: list[Any], name: str, model_field: Any) -> list[int]:
        """Return the indexes of the objects whose text omits a field."""
        has_factory = model_field is not None and model_field.default_factory is not None
        if not has_factory and not self._without:
            return []
        return [
            index
            for index, parent in enumerate(objects)
            if (id(parent), name) in self._without or (has_factory and _is_from_factory(parent, name, self._inverted))
        ]

    def _column(self, objects: list[Any], name: str, omitted: list[int], enclosing: list[Enclosing]) -> list[str]:
        values = field_values(objects, name)
        for index in omitted:
            values[index] = None
        key = json.dumps(name) + ":"
        entries = [key + text for text in self.of(values, enclosing)]
        for index in omitted:
            entries[index] = ""
        return entries


def _json_text(value: Any) -> str:
    try:
        return json.dumps(value, default=_plain)
    except TypeError, ValueError, OverflowError:
        # Only a field that the plain digest leaves out or converts gets here, such as an open connection.
        return str(value.__class__.__name__)


_SCALAR_WRITERS: dict[type, Callable[[Any], str]] = {
    **JSON_WRITERS,
    int: repr,
    float: lambda number: repr(number) if math.isfinite(number) else json.dumps(number),
    Decimal: lambda number: f'"{ratio_text(number)}"',
}


def _scalar_texts(values: list[Any]) -> list[str]:
    """Return `_json_text` of each value, without making a JSON encoder for each."""
    try:
        return [_SCALAR_WRITERS[type(value)](value) for value in values]
    except ValueError, OverflowError:  # a number is too long, or has no ratio
        return [_json_text(value) for value in values]


def _is_from_factory(model: Any, name: str, inverted: set[tuple[int, str]]) -> bool:
    """Return whether the caller has left a field to its factory, which may make a new id for a trace."""
    value = getattr(model, name, None)
    is_unset = (name in model.model_fields_set) == ((id(model), name) in inverted)
    # An empty list that was passed must count as the same as the one that the factory makes.
    return is_unset or (type(value) in (list, dict, set) and not value)
