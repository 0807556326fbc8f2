"""Reads nodes files in JSON: one value, or one on each line as in JSON Lines."""

import json
import re
from typing import Any

from .limits import describe_excess
from .text import NamedText

_SPACE = re.compile(r"\s*")


class _GivenTwice(Exception):
    """Raised if a JSON object has the same key twice."""


def parse_json(text: NamedText) -> Any:
    """Parse a text in JSON. If there are several values, return a list of them."""
    decoder = json.JSONDecoder(object_pairs_hook=_object)
    values: list[Any] = []
    at = _end_of_space(text.text, 0)
    try:
        while at < len(text.text):
            value, at = decoder.raw_decode(text.text, at)
            values.append(value)
            at = _end_of_space(text.text, at)
    except json.JSONDecodeError as wrong:
        if wrong.msg.startswith("Illegal trailing comma"):
            text.wrong(wrong.pos, "remove the comma after the last item")
        if values and text.text[wrong.pos : wrong.pos + 1] == ",":
            text.wrong(wrong.pos, "a list in JSON begins with [ and ends with ]")
        text.wrong_syntax(wrong.pos, wrong.msg)
    except _GivenTwice as wrong:
        (key,) = wrong.args
        text.wrong(lambda: text.find_key(key, text.find_key(key)), f"{key!r} is given twice")
    except (RecursionError, ValueError, MemoryError) as wrong:
        text.wrong(None, describe_excess(wrong))
    return values[0] if len(values) == 1 and not isinstance(values[0], str) else values


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        keys = [key for key, _ in pairs]
        raise _GivenTwice(next(key for key in found if keys.count(key) > 1))
    return found


def _end_of_space(text: str, at: int) -> int:
    found = _SPACE.match(text, at)
    return at if found is None else found.end()
