"""The nodes that a file describes, and the checks that all formats share."""

from __future__ import annotations

import math
import re
import unicodedata
from typing import Any, NamedTuple

from ...errors import Misuse, shown
from ...model import check_name
from ..node import Node
from .short_forms import split_weight
from .text import NamedText, Position, invisible

MAX_NODES = 1 << 18
"""The most nodes in a nodes file."""

NAME_FIELDS = ("name", "node", "host", "hostname", "server", "address", "url")
"""The CSV columns or JSON fields from which a node's name can be taken, in order of preference."""

HEADINGS = {
    f"{word}{end}"
    for word in (*NAME_FIELDS, "endpoint", "instance", "ip", "machine", "port", "weight", "zone")
    for end in ("", "s")
}
"""Common column titles. If a list of server names begins with one of these words, the word is probably a
heading rather than a server.
"""

CELL_ERRORS = {"#n/a", "#nv", "#ref!", "#name?", "#value!", "#div/0!", "#null!", "#num!"}
"""The error values of spreadsheet formulas, in lower case."""

MISSING = {"-", "n/a", "na", "nan", "<none>", "none", "null", "undefined", *CELL_ERRORS}
"""Texts that programs write where a value is missing."""

_RANGE = re.compile(r"[\w.-](?:\[[\d\w]+[-:,\]]|\[\d+$|\{\w+(?:,|\.\.))")
_VARIABLE = re.compile(r"\$[\w({]|\{\{|^%\w+%")

_RULE = re.compile(r"[-_.*~+]{2,}")
_LETTERS = re.compile(r"[^\W\d]+")
_ADDRESS = re.compile(r"[\d.:/]")

_JOINERS = str.maketrans("", "", "\u200c\u200d")
"""Invisible characters that emojis and some languages need."""


class DescribedNodes(NamedTuple):
    """A parsed configuration file for consistent hashing: the servers that it lists, and options
    such as the hashing algorithm.
    """

    nodes: dict[str, Node]
    options: dict[str, Any]
    # The URL of each server, by name. It covers only servers that were configured with both a name and a URL.
    urls: dict[str, str]


class NodeList:
    """The nodes (servers) read so far from a nodes file. Each one is validated as it is added."""

    # If `exact` is true, node names may contain any characters. This is for formats such as TOML,
    # in which names are quoted.

    def __init__(self, text: NamedText, *, exact: bool = False) -> None:
        self.text = text
        self.exact = exact
        self.nodes: dict[str, Node] = {}
        self.urls: dict[str, str] = {}
        self._blank: list[tuple[str, Position]] = []
        self._weighted = False

    def add(
        self,
        name: object,
        at: Position,
        weight: object = 1.0,
        zone: object = None,
        *,
        weight_at: Position = None,
        zone_at: Position = None,
    ) -> None:
        """Validate a server (node) that was read from a file, and add it to this list with its ``weight`` and ``zone``.

        ``at`` is the position of its name in the file, for error messages.
        """
        text = self.text
        if not isinstance(name, str):
            text.wrong(at, f"a node's name must be text, not {shown(name)}")
        try:
            check_name(name, "node name")
        except Misuse as wrong:
            text.wrong(at, str(wrong))
        if not self.exact and (doubt := _doubt(name)):
            text.wrong(
                at,
                (
                    f"the name {shown(name)} {doubt}; to use this name anyway, list the nodes in a TOML file, where "
                    "names are taken literally"
                ),
            )
        if name in self.nodes:
            text.wrong(at, f"the node {name!r} is given twice; to send it more keys, list it once with a higher weight")
        if len(self.nodes) == MAX_NODES:
            text.wrong(at, f"a nodes file has {MAX_NODES:,} nodes at most, and this one has more")
        if weight is None:
            # A file must not give weights to some servers and leave others blank. Remember this blank
            # weight, to check that at the end.
            self._blank.append((name, at))
        self._weighted |= weight is not None
        number = 1.0 if weight is None else self._number(name, weight, at if weight_at is None else weight_at)
        self.nodes[name] = Node(number, self._zone(zone, at if zone_at is None else zone_at))

    def _number(self, name: str, weight: object, at: Position) -> float:
        text = self.text
        try:
            number = math.nan if isinstance(weight, bool) else float(weight)  # type: ignore[arg-type]
        except OverflowError:
            number = math.inf
        except (TypeError, ValueError):
            text.wrong(at, f"the weight of node {name!r} must be a number, not {shown(weight)}")
        if isinstance(weight, bool):
            text.wrong(at, f"the weight of node {name!r} must be a number, not {weight}")
        if not 0 < number < math.inf:
            text.wrong(at, f"the weight of node {name!r} must be above 0 and finite, not {number}")
        return number

    def _zone(self, zone: object, at: Position) -> str | None:
        if zone is None:
            return None
        if not self.exact and isinstance(zone, str) and zone.casefold() in MISSING:
            self.text.wrong(
                at,
                (
                    f"the zone {zone!r} looks like a placeholder for a missing value: leave the zone out, or give it "
                    "another name"
                ),
            )
        if not self.exact and isinstance(zone, str) and (odd := _odd_characters(zone)):
            self.text.wrong(
                at,
                (
                    f"the zone {shown(zone)} {odd}; to use this zone anyway, list the nodes in a TOML file, where "
                    "names are taken literally"
                ),
            )
        try:
            return check_name(zone, "zone")
        except Misuse as wrong:
            self.text.wrong(at, str(wrong))

    def refuse_heading(self, at: Position) -> None:
        """Raise `Misuse` if a user's list of server names seems to start with a column heading, which
        would be mistaken for a server.

        ``at`` is the position of the first entry in the file, for the error message.
        """
        first, *others = self.nodes or [""]
        if not self.exact and others and self.nodes[first] == Node() and _is_heading(first, others):
            hint = (
                f"remove that entry; if {first} really is a node, use a format that makes this clear: TOML, "
                "or a table with the header row name,weight"
            )
            self.text.wrong(at, f"the first entry, {first!r}, looks like a heading rather than a node: {hint}")

    def described(self, options: dict[str, Any] | None = None, at: Position = None) -> DescribedNodes:
        """Return the servers collected from a nodes file, bundled with the file's settings, ``options``.

        Raise `Misuse` if only some servers have a weight. Also raise it if there are no servers,
        citing the file position ``at``.
        """
        if not self.nodes:
            self.text.wrong(at, "there are no nodes")
        if self._blank and self._weighted:
            name, at = self._blank[0]
            self.text.wrong(at, f"the node {name!r} has no weight, but others have one: write a number")
        return DescribedNodes(self.nodes, options or {}, self.urls)


def describe_template(name: str) -> str:
    """Return an error text if a server name is an unexpanded template, such as ``cache-[1-3]`` or ``$HOST``.
    Otherwise return an empty string.
    """
    if _RANGE.search(name):
        return "looks like a pattern for several node names: write out each name"
    return "contains an unexpanded shell or template variable" if _VARIABLE.search(name) else ""


def _is_heading(first: str, others: list[str]) -> bool:
    """Return whether a list of node names begins with a heading. ``first`` is the list's first line,
    and ``others`` are the rest.

    Common column titles, such as "hostname", always count as headings. A word such as "Production" counts only if all
    other lines look like host names, such as "db-1".
    """
    if first.casefold() in HEADINGS:
        return True
    is_title = first[0].isupper() or first.rpartition("_")[2] in HEADINGS
    return is_title and _LETTERS.fullmatch(first) is not None and all(map(_ADDRESS.search, others))


def _doubt(name: str) -> str:
    if name.casefold() in MISSING:
        return "looks like a placeholder for a missing value"
    if odd := _odd_characters(name):
        return odd
    if template := describe_template(name):
        return template
    if _RULE.fullmatch(name):
        return "looks like a separator line, such as ---"
    if "," in name and "://" not in name:
        return "has a comma, so it looks like a list of several names"
    if split_weight(name)[1] is not None:
        return "looks like a name and a weight: write the weight as a number of its own"
    return ""


def _odd_characters(name: str) -> str:
    visible = name.translate(_JOINERS)
    if not visible.isprintable():
        odd = next(char for char in visible if not char.isprintable())
        return f"has {invisible(odd)}"
    if name != name.strip():
        return "begins or ends with a space"
    if name != unicodedata.normalize("NFC", name):
        return (
            "stores its accents as separate characters, as macOS does, so it differs from the same name typed normally"
        )
    return ""
