"""Parses one entry in a file that lists servers, when the entry has named fields, as in a CSV row or a JSON object."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

from ...errors import shown
from .described import NAME_FIELDS, NodeList
from .text import NamedText, Position

HOST_FIELDS = ("host", "hostname", "server", "address")
FIELDS = (*NAME_FIELDS, "port", "weight", "zone")


def field_name(written: str) -> str:
    """Normalize a CSV column name or JSON field name for comparison: strip surrounding
    whitespace, and fold its case.
    """
    return written.strip().casefold()


def add_record(
    nodes: NodeList, record: Mapping[str, object], at: Position, find_field: Callable[[str], Position]
) -> None:
    """Validate one record from a file that lists servers, and add the server that it describes to ``nodes``.

    ``record`` maps field names to values, as in a table row or a JSON object. For error messages, ``at`` is the
    record's position in the file, and ``find_field`` returns the position of one of its fields.
    """
    fields: dict[str, object] = {}
    for written, value in record.items():
        field = field_name(written)
        if field not in FIELDS:
            nodes.text.wrong(
                find_field(written), f"a node can have the fields 'name', 'weight' and 'zone', not {shown(written)}"
            )
        if field in fields:
            nodes.text.wrong(find_field(written), f"{field} is given twice for one node")
        fields[field] = value
    named_by = next((field for field in NAME_FIELDS if field in fields), None)
    name, port = fields.get(named_by or ""), fields.get("port")
    if named_by is None or name is None:
        nodes.text.wrong(at, f"this node has no name: {shown({**record})}")
    if port not in (None, "") and isinstance(name, str):
        if named_by in HOST_FIELDS:
            name = _with_port(nodes.text, name, port, at)
        elif not any(field in fields for field in (*HOST_FIELDS, "url")):
            nodes.text.wrong(
                at,
                (
                    f"node {name!r} has a port, but no host: if the node's name is its host, rename the field "
                    f"'{named_by}' to 'host'"
                ),
            )
    nodes.add(name, at, fields.get("weight", 1.0), fields.get("zone"))
    url = fields.get("url")
    if named_by != "url" and isinstance(name, str) and isinstance(url, str):
        nodes.urls[name] = url


def _with_port(text: NamedText, host: str, port: object, at: Position) -> str:
    """Join ``host`` and ``port`` as ``HOST:PORT``, with brackets around an IPv6 address.

    Raise `Misuse` if either is invalid. For the error message, ``text`` holds the contents of the file that they came
    from, and ``at`` is their position in it.
    """
    number = re.fullmatch(r"(\d{1,5})(\.0+)?", str(port))  # spreadsheets may save a port as 6379.0
    if number is None:
        text.wrong(at, f"the port of node {host!r} must be a whole number, not {shown(port)}")
    if host.count(":") == 1 or "]:" in host or "://" in host:
        text.wrong(
            at,
            (
                f"the host {host!r} already has a port or is a URL, but a separate port is given too: remove that "
                "port, or give only the host name"
            ),
        )
    return f"[{host}]:{number[1]}" if ":" in host and not host.startswith("[") else f"{host}:{number[1]}"
