"""The nodes that a file describes, and the checks that all formats share."""

import math
import re
import unicodedata
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from ...errors import Misuse, shown
from ...model import check_name
from ..node import Node
from .short_forms import split_weight
from .text import NamedText, Position, invisible

MAX_NODES = 1 << 18
"""The most nodes in a nodes file."""

NAME_FIELDS = ("name", "node", "host", "hostname", "server", "address", "url")
"""The fields that can name a node, in order of preference."""

HEADINGS = {
    f"{word}{end}"
    for word in (*NAME_FIELDS, "endpoint", "instance", "ip", "machine", "port", "weight", "zone")
    for end in ("", "s")
}
"""A list of names that begins with one of these words probably has a heading."""

CELL_ERRORS = {"#n/a", "#nv", "#ref!", "#name?", "#value!", "#div/0!", "#null!", "#num!"}
"""The error values of spreadsheet formulas, in lower case."""

MISSING = {"-", "n/a", "na", "nan", "<none>", "none", "null", "undefined", *CELL_ERRORS}
"""Texts that programs write where a value is missing."""

TOTAL = re.compile(
    r"(?i)(?:(?:.* |sub-?|grand|sous-|zwischen|gesamt)?(?:total[es]?|sum(?:me|a)?|somme|gesamt|ergebnis)(?: .*)?"
    r"|итого|всего|[合总小][计計]):?"
)
"""The label of a row of sums."""

_LITERALLY = "anyway, list the nodes in a TOML file, where names are taken literally"

_RANGE = re.compile(r"[\w.-](?:\[[\d\w]+[-:,\]]|\[\d+$|\{\w+(?:,|\.\.))")
_VARIABLE = re.compile(r"\$[\w({]|\{\{|^%\w+%")

_RULE = re.compile(r"[-_.*~+]{2,}")
_WORD = re.compile(r"[^\W\d]++(?:-[^\W\d]++)*+")
_BEGINS_PARAGRAPH = re.compile(r"\n[ \t]*+\n[ \t]*+(\S++)(?=\s++\S)")
_NAMED = re.compile(r""":\d++[ \t]++([^\s"',]++)""")
_ADDRESS = re.compile(r"[\d.:/]")

_JOINERS = str.maketrans("", "", "\u200c\u200d")
"""Invisible characters that emojis and some languages need."""


class DescribedNodes(NamedTuple):
    """The nodes of a file, its options such as the algorithm, and the URLs of the nodes that have a name and a URL."""

    nodes: dict[str, Node]
    options: dict[str, Any]
    urls: dict[str, str]
    named: frozenset[str] = frozenset()
    """The nodes whose name follows an address, as in twemproxy's ``HOST:PORT:WEIGHT NAME``."""


class NodeList:
    """The nodes read so far. With ``exact``, as for TOML, names are taken as written."""

    def __init__(self, text: NamedText, *, exact: bool = False) -> None:
        self.text = text
        self.exact = exact
        self.nodes: dict[str, Node] = {}
        self.urls: dict[str, str] = {}
        self.explicit: set[str] = set()  # the names that a field gives, which cannot be headings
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
        url: object = None,
    ) -> None:
        """Check a node and add it. ``at`` is the position of its name. A ``weight`` of None was left blank."""
        text = self.text
        if not isinstance(name, str):
            text.wrong(at, f"a node's name must be text, not {shown(name)}")
        try:
            check_name(name, "node name")
        except Misuse as wrong:
            text.wrong(at, str(wrong))
        name = self._composed(name)
        if not self.exact and (doubt := _doubt(name, weight)):
            text.wrong(at, f"the name {shown(name)} {doubt}; to use this name {_LITERALLY}")
        if name in self.nodes:
            text.wrong(at, f"the node {name!r} is given twice; to send it more keys, list it once with a higher weight")
        if len(self.nodes) == MAX_NODES:
            text.wrong(at, f"a nodes file has {MAX_NODES:,} nodes at most, and this one has more")
        if weight is None:
            self._blank.append((name, at))
        self._weighted |= weight is not None
        number = 1.0 if weight is None else self._number(name, weight, at if weight_at is None else weight_at)
        self.nodes[name] = Node(number, self._zone(zone, at if zone_at is None else zone_at))
        if isinstance(url, str):
            self.urls[name] = url

    def _composed(self, name: str) -> str:
        """Join the accents that macOS saves apart from their letters, so that a name is the same on every system."""
        return name if self.exact or "://" in name else unicodedata.normalize("NFC", name)

    def _number(self, name: str, weight: object, at: Position) -> float:
        text = self.text
        try:
            number = math.nan if isinstance(weight, bool) else float(weight)  # type: ignore[arg-type]
        except OverflowError:
            number = math.inf
        except TypeError, ValueError:
            text.wrong(at, f"the weight of node {name!r} must be a number, not {shown(weight)}")
        if isinstance(weight, bool):
            text.wrong(at, f"the weight of node {name!r} must be a number, not {weight}")
        if not 0 < number < math.inf:
            text.wrong(at, f"the weight of node {name!r} must be above 0 and finite, not {number}")
        return number

    def _zone(self, zone: object, at: Position) -> str | None:
        if zone is None:
            return None
        if not self.exact and isinstance(zone, str):
            zone = self._composed(zone)
            if zone.casefold() in MISSING:
                hint = "leave the zone out, or give it another name"
                self.text.wrong(at, f"the zone {zone!r} looks like a placeholder for a missing value: {hint}")
            if odd := _odd_characters(zone):
                self.text.wrong(at, f"the zone {shown(zone)} {odd}; to use this zone {_LITERALLY}")
        try:
            return check_name(zone, "zone")
        except Misuse as wrong:
            self.text.wrong(at, str(wrong))

    def refuse_heading(self, start: int | None = 0) -> None:
        """Raise `Misuse` if a heading or a title would become a node. The list begins at the offset ``start``."""
        if not self.exact and (heading := _heading(self.nodes, self.text.text)) and heading not in self.explicit:
            what = f"the first entry, {heading!r}," if heading == next(iter(self.nodes)) else repr(heading)
            hint = (
                f"remove that entry; if {heading} really is a node, use a format that makes this clear: TOML, "
                "or a table with the header row name,weight"
            )
            self.text.wrong(self.text.find(heading, start), f"{what} looks like a heading rather than a node: {hint}")

    def described(self, options: dict[str, Any] | None = None, at: Position = None) -> DescribedNodes:
        """Check the list as a whole, which begins at ``at``, and return it with the file's ``options``."""
        if not self.nodes:
            self.text.wrong(at, "there are no nodes")
        if self._blank and self._weighted:
            name, at = self._blank[0]
            self.text.wrong(at, f"the node {name!r} has no weight, but others have one: write a number")
        *others, last = self.nodes
        is_sum = len(others) > 1 and math.isclose(
            sum(self.nodes[name].weight for name in others), self.nodes[last].weight
        )
        if is_sum and not self.exact and _is_title(last) and not any(map(_is_title, others)):
            self.text.wrong(self.text.find(last), f"{last!r} has the sum of the other weights; to use it {_LITERALLY}")
        for spelling, what in two_spellings(self.nodes, of_hosts=not self.exact):
            self.text.wrong(self.text.find(spelling), what)
        named = frozenset(self.nodes.keys() & _NAMED.findall(self.text.text))
        return DescribedNodes(self.nodes, options or {}, self.urls, named)


def two_spellings(nodes: Mapping[str, Node], *, of_hosts: bool = False) -> Iterator[tuple[str, str]]:
    """Yield each zone that is another one spelled differently, with a message.

    With ``of_hosts``, do the same for host names.
    """
    zones = {node.zone: re.sub("[_ ]", "-", node.zone.rstrip(".")) for node in nodes.values() if node.zone}
    hosts = {name: name for name in nodes if of_hosts and _ADDRESS.search(name) and "/" not in name}
    for kind, names in (("zones", zones), ("nodes", hosts)):
        seen: dict[str, str] = {}
        for name, plain in names.items():
            folded = unicodedata.normalize("NFKC", plain).casefold()
            first = seen.setdefault(folded, name)
            if first != name:
                yield name, f"{first!r} and {name!r} would be two {kind}: use one spelling, or names that differ more"


def describe_template(name: str) -> str:
    """Return a message if a name is an unexpanded template, such as ``cache-[1-3]`` or ``$HOST``, else ""."""
    if _RANGE.search(name):
        return "looks like a pattern for several node names: write out each name"
    return "contains an unexpanded shell or template variable" if _VARIABLE.search(name) else ""


def _is_title(name: str) -> bool:
    """Return whether a name could be a title: a word such as "Production" or "cache_servers"."""
    return _WORD.fullmatch(name) is not None and (not name[0].islower() or name.rpartition("_")[2] in HEADINGS)


def _heading(nodes: Mapping[str, Node], text: str) -> str | None:
    """Return the entry that is a heading rather than a node, or None. A heading has no weight or zone, and is:

    - the first entry, if it is one of `HEADINGS`, or a title with an empty line below it; or
    - a title that begins a paragraph, if all other nodes are written in lower case or as addresses.
    """
    first, *others = nodes or [""]
    starts = {first, *_BEGINS_PARAGRAPH.findall(text)}
    titles = [name for name in nodes if name in starts and nodes[name] == Node() and _is_title(name)]
    if others and nodes[first] == Node():
        is_apart = len(others) > 1 and starts == {first, others[0]}
        if first.casefold() in HEADINGS or (is_apart and first in titles):
            return first
    rest = nodes.keys() - titles
    is_unlike = all(name[0].islower() or _ADDRESS.search(name) for name in rest) and not any(map(_is_title, rest))
    return titles[0] if titles and rest and is_unlike else None


def _doubt(name: str, weight: object) -> str:
    """Return why ``name`` is probably not meant as the name of a node, or ""."""
    if TOTAL.fullmatch(name) and (weight != 1 or not name.islower()):
        return "looks like the sum of the others, not like a node: remove it"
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
    return "begins or ends with a space" if name != name.strip() else ""
