"""Reads nodes files in YAML. This needs the package PyYAML."""

import re
from collections.abc import Iterator
from importlib import import_module
from typing import Any, cast

from ..._lazy_imports import import_gate
from ...errors import needing, shown
from .limits import TOO_DEEP
from .short_forms import NUMBER
from .text import NamedText

MAX_DEPTH = 8

_EMPTY = ("", "~", "null", "Null", "NULL")


def parse_yaml(text: NamedText) -> Any:
    """Parse a YAML file that lists servers, reading scalars as strings instead of guessing their types.

    This allows server names such as ``no`` and ``1e3``. Only weights, and the top-level options other than
    "nodes", are converted to numbers.
    """
    # That extra is PyYAML alone.
    with needing("kubernetes", f"{text.name}: this looks like YAML, which"), import_gate.importing():
        yaml: Any = import_module("yaml")
    try:
        data = _Reader(text, yaml.parse(text.text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))).document()
    except yaml.MarkedYAMLError as wrong:
        position = wrong.problem_mark or wrong.context_mark
        text.wrong_syntax(
            position and position.index, f"this looks like YAML, but {wrong.problem or wrong.context}", allowed=""
        )
    except yaml.YAMLError as wrong:
        text.wrong(None, f"this looks like YAML, but {' '.join(str(wrong).split())}")
    if isinstance(data, dict) and "nodes" in data:
        fields = cast(dict[str, Any], data)
        return {option: value if option == "nodes" else _whole(value) for option, value in fields.items()}
    return cast(object, data)


def _whole(value: object) -> object:
    """Convert a string of digits to an integer. Return any other value unchanged."""
    return int(value) if isinstance(value, str) and re.fullmatch(r"\d{1,18}", value) else value


class _Reader:
    def __init__(self, text: NamedText, events: Iterator[Any]) -> None:
        self.text = text
        self.events = events

    def document(self) -> Any:
        found: list[Any] = []
        for event in self.events:
            if type(event).__name__ == "DocumentStartEvent":
                if found:
                    self.text.wrong(
                        event.start_mark.index, "there is a second YAML document, after ---: nodes files have one"
                    )
                found.append(self._value(next(self.events), 0))
        return found[0] if found else None

    def _value(self, event: Any, depth: int) -> Any:
        at = event.start_mark.index
        if depth > MAX_DEPTH:
            self.text.wrong(at, TOO_DEEP)
        kind = type(event).__name__
        if kind == "ScalarEvent":
            return None if event.implicit[0] and event.value in _EMPTY else event.value
        if kind == "SequenceStartEvent":
            items: list[Any] = []
            while type(event := next(self.events)).__name__ != "SequenceEndEvent":
                items.append(self._value(event, depth + 1))
            return items
        if kind == "AliasEvent":
            self.text.wrong(at, "nodes files in YAML cannot have aliases such as *name: write the value again")
        return self._mapping(depth + 1)

    def _mapping(self, depth: int) -> dict[str, Any]:
        found: dict[str, Any] = {}
        while type(event := next(self.events)).__name__ != "MappingEndEvent":
            at = event.start_mark.index
            if type(event).__name__ != "ScalarEvent":
                self.text.wrong(at, "a name must be text, not a list or another map")
            if event.value in found:
                self.text.wrong(at, f"{shown(event.value)} is given twice")
            value = self._value(next(self.events), depth)
            found[event.value] = float(value) if event.value == "weight" and NUMBER.fullmatch(str(value)) else value
        return found
