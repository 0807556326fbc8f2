"""Parses TOML files that list nodes (servers)."""

import re
import tomllib
from typing import Any

from .limits import TOO_DEEP, describe_excess
from .text import NamedText

MAX_KEY_PARTS = 512
"""The most parts in a key such as ``a.b.c``. A node's name has no more bytes than this."""

_PART = r"""(?:[\w-]++|"[^"\n]*+"|'[^'\n]*+')"""
KEY = rf"{_PART}(?:[ \t]*+\.[ \t]*+{_PART})*+"
"""A regular expression for a key, which may be quoted and have dots."""

_KEY = re.compile(KEY)
_PLACE = re.compile(r" \(at (?:line (\d+), column (\d+)|end of document)\)$")


def parse_toml(text: NamedText) -> dict[str, Any]:
    """Parse a text in TOML."""
    for key in _KEY.finditer(text.text):
        # tomllib takes hours for a key with a million parts.
        if len(key[0]) > MAX_KEY_PARTS and key[0].count(".") >= MAX_KEY_PARTS:
            text.wrong(key.start(), TOO_DEEP)
    try:
        return tomllib.loads(text.text)
    except tomllib.TOMLDecodeError as wrong:
        place = _PLACE.search(str(wrong))
        line, column = (place[1], place[2]) if place else (None, None)
        at = text.index(int(line), int(column)) if line and column else len(text.text.rstrip())
        text.wrong_syntax(at, f"this looks like TOML, but is not valid: {_PLACE.sub('', str(wrong))}")
    except (RecursionError, ValueError, MemoryError) as wrong:
        text.wrong(None, describe_excess(wrong))
