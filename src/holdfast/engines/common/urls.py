"""What the URLs of all engines have in common: hosts, ports and options."""

from __future__ import annotations

import re
from urllib.parse import parse_qsl

from ...errors import Misuse, shown

_NO_HOST = re.compile(r"[\s&=;,#?@/]")


def is_port(text: str) -> bool:
    """Return whether a text is the number of a TCP port, from 1 to 65535."""
    # Check the text first, because int() fails for very long numbers and for digits such as "²".
    return len(text) <= 5 and text.isascii() and text.isdigit() and 0 < int(text) < 65536


def is_host(text: str) -> bool:
    """Return whether ``text`` looks like a host name or an IP address.

    It must not be empty, or contain whitespace or URL punctuation such as ``/``, ``@`` or ``?``.
    """
    return text != "" and _NO_HOST.search(text) is None


def parse_options(query: str, *, may_be_empty: bool = True) -> dict[str, str]:
    """Return the options that follow the ``?`` of a URL."""
    # Raises `Misuse` if an option has no `=`, or is given twice with different values. With `may_be_empty=False`, an
    # empty value raises `Misuse` too.
    options: dict[str, str] = {}
    # An @ in the query suggests that the URL was split at a ? inside the password. Errors
    # must not quote the query then.
    is_secret = "@" in query
    if any(pair and "=" not in pair for pair in query.split("&")):
        raise Misuse(
            "an option of this URL has no value: write options as ?name=value&name=value; a ? in a password must "
            "be written as %3F"
        )
    if not may_be_empty and any(pair.endswith("=") for pair in query.split("&")):
        raise Misuse("an option of this URL has an empty value: set it, or leave the option out")
    for name, value in parse_qsl(query, keep_blank_values=True):
        if options.setdefault(name, value) != value:
            raise Misuse(f"this URL has two values for {'an option' if is_secret else f'the option {shown(name)}'}")
    return options
