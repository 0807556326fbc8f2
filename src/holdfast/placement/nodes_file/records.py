"""Reads a node that has named fields, as in a row of a table or a JSON object."""

import re
from collections.abc import Callable, Mapping

from ...errors import shown
from .described import NAME_FIELDS, NodeList
from .text import NamedText, Position

HOST_FIELDS = ("host", "hostname", "server", "address")
FIELDS = (*NAME_FIELDS, "port", "weight", "zone")

REMARKS = {
    word + end
    for word in ("comment", "note", "remark", "description", "info", "memo", "owner", "contact", "kommentar", "备注")
    for end in ("", "s")
} | {"bemerkung", "beschreibung", "notiz", "commentaire", "remarque", "comentario"}
"""Fields that are ignored. Any other might be a weight, a zone or a node's state under another name, and is refused."""


def field_name(written: str) -> str:
    return written.strip().casefold()


def add_record(
    nodes: NodeList, record: Mapping[str, object], at: Position, find_field: Callable[[str], Position]
) -> None:
    """Add the node of the ``record`` at ``at``. ``find_field`` returns the position of a field."""
    fields: dict[str, object] = {}
    for written, value in record.items():
        field = field_name(written)
        if field in REMARKS:
            continue
        if field not in FIELDS:
            nodes.text.wrong(
                find_field(written), f"a node can have the fields 'name', 'weight' and 'zone', not {shown(written)}"
            )
        if field in fields:
            nodes.text.wrong(find_field(written), f"{field} is given twice for one node")
        fields[field] = value
    named_by = next((field for field in NAME_FIELDS if field in fields), None)
    name = fields.get(named_by or "")
    port = fields.get("port")
    if named_by is None or name is None:
        nodes.text.wrong(at, f"this node has no name: {shown({**record})}")
    if port not in (None, "") and isinstance(name, str):
        if named_by in HOST_FIELDS:
            name = _with_port(nodes.text, name, port, at)
        elif not any(field in fields for field in (*HOST_FIELDS, "url")):
            hint = f"if the node's name is its host, rename the field '{named_by}' to 'host'"
            nodes.text.wrong(at, f"node {name!r} has a port, but no host: {hint}")
    url = None if named_by == "url" else fields.get("url")
    nodes.add(name, at, fields.get("weight", 1.0), fields.get("zone"), url=url)
    nodes.explicit.add(next(reversed(nodes.nodes)))  # as added, with its accents joined


def _with_port(text: NamedText, host: str, port: object, at: Position) -> str:
    """Return ``HOST:PORT``, with brackets around an IPv6 address."""
    number = re.fullmatch(r"(\d{1,5})(\.0+)?", str(port))  # spreadsheets may save a port as 6379.0
    if number is None:
        text.wrong(at, f"the port of node {host!r} must be a whole number, not {shown(port)}")
    if host.count(":") == 1 or "]:" in host or "://" in host:
        hint = "remove that port, or give only the host name"
        text.wrong(at, f"the host {host!r} already has a port or is a URL, but a separate port is given too: {hint}")
    return f"[{host}]:{number[1]}" if ":" in host and not host.startswith("[") else f"{host}:{number[1]}"
