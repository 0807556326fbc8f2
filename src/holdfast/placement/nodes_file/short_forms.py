"""Parses short notations for a server's name and weight, such as ``a=2`` or twemproxy's ``HOST:PORT:WEIGHT``."""

from __future__ import annotations

import re

NUMBER = re.compile(r"\d+(\.\d+)?")

_HOST = r"(?:\[[^\]\s]+\]|[^:\s\[\]/]+)"
_HOST_PORT = rf"(?:{_HOST}:\d{{4,5}}|(?=[^:]*[.\[]){_HOST}:\d{{2,3}})"
"""Matches ``HOST:PORT``. A port of two or three digits is accepted only after an IP address or a dotted domain name.

Otherwise a node name such as ``rack:12:3`` would be misread as ``HOST:PORT:WEIGHT``.
"""

_TWEMPROXY = re.compile(rf"({_HOST_PORT}|/[^:\s]+\.sock(?:et)?):({NUMBER.pattern})(?:\s+([^=\s]+))?")
_MEMCACHED = re.compile(rf"({_HOST}:\d{{1,5}}|/\S+|\w[\w+]*://\S+)\s+({NUMBER.pattern})")
_EQUALS = re.compile(rf"([^=\s]+)=({NUMBER.pattern})")


def split_weight(text: str) -> tuple[str, str | None]:
    """Split a text such as ``a=2`` into the name and the weight of a server. The weight is None if the text has none.

    The accepted forms are ``NAME=WEIGHT``, twemproxy's ``HOST:PORT:WEIGHT NAME`` (the name is optional), and
    ``HOST:PORT WEIGHT`` as memcached clients write it.
    """
    if found := _TWEMPROXY.fullmatch(text):
        return found[4] or found[1], found[2]
    if found := _MEMCACHED.fullmatch(text):
        return found[1], found[2]
    # Split "a=2" into a server's name and weight. Leave anything with a URL alone, because "=" also occurs in
    # query strings and in NAME=URL.
    if "://" not in text and (found := _EQUALS.fullmatch(text)):
        return found[1], found[2]
    return text, None
