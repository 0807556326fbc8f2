"""Names of nodes with a weight in the same text, as other programs write them."""

from __future__ import annotations

import re

NUMBER = re.compile(r"\d+(\.\d+)?")

_HOST = r"(?:\[[^\]\s]+\]|[^:\s\[\]/]+)"
_HOST_PORT = rf"(?:{_HOST}:\d{{4,5}}|(?=[^:]*[.\[]){_HOST}:\d{{2,3}})"
"""A short port counts only after an address or a domain, since ``rack:12:3`` is a name."""

_TWEMPROXY = re.compile(rf"({_HOST_PORT}|/[^:\s]+\.sock(?:et)?):({NUMBER.pattern})(?:\s+([^=\s]+))?")
_MEMCACHED = re.compile(rf"({_HOST}:\d{{1,5}}|/\S+|\w[\w+]*://\S+)\s+({NUMBER.pattern})")
_EQUALS = re.compile(rf"([^=\s]+)=({NUMBER.pattern})")


def split_weight(text: str) -> tuple[str, str | None]:
    """Split a text such as ``a=2`` into the name and the weight of a server. Without a weight, it is None.

    The forms are ``HOST:PORT:WEIGHT NAME`` of twemproxy, where the name may be missing, ``HOST:PORT WEIGHT`` of
    memcached's clients, and ``NAME=WEIGHT``.
    """
    if found := _TWEMPROXY.fullmatch(text):
        return found[4] or found[1], found[2]
    if found := _MEMCACHED.fullmatch(text):
        return found[1], found[2]
    # The URL of a node may have options, and perhaps a name before it.
    if "://" not in text and (found := _EQUALS.fullmatch(text)):
        return found[1], found[2]
    return text, None
