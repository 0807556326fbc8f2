"""Short notations for a node's name and weight."""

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
    """Return the name and the weight, or None for the weight if there is none.

    The forms are ``NAME=WEIGHT``, twemproxy's ``HOST:PORT:WEIGHT [NAME]``, and memcached's ``HOST:PORT WEIGHT``.
    """
    if found := _TWEMPROXY.fullmatch(text):
        return found[4] or found[1], found[2]
    if found := _MEMCACHED.fullmatch(text):
        return found[1], found[2]
    # "=" also occurs in the query of a URL, and in NAME=URL.
    if "://" not in text and (found := _EQUALS.fullmatch(text)):
        return found[1], found[2]
    return text, None
