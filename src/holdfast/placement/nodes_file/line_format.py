"""Reads a node on each line, with an optional weight and zone, and lists such as ``a,b,c``."""

import re
from collections.abc import Sequence

from ...errors import shown
from .described import DescribedNodes, NodeList, describe_template
from .short_forms import NUMBER, split_weight
from .text import NamedText

_WORD = re.compile(r"\S+")
_PART = re.compile(r"[^,\s]+")
_OPTION = re.compile(r"(weight|zone)=")
_WITH_OPTIONS = re.compile(r"[^,\s]+(,(weight|zone)=[^,\s]*)+")
"""Matches ``a,weight=2,zone=east``, as for ``holdfast store --node``."""

_TITLE = re.compile(r"\s*+(?:[^\W\da-z_][^\W\d]*+ [^\W\d][^\n=]*+\n)++[ \t]*+\n")
"""A title such as ``Our caches``: capitalized lines of several words, and then an empty line."""

_OTHER_FORMAT = re.compile(r"""[<>|;`“”„‘’]|^[{}]|^//|^["']|["':]$|^\[(?!\w*:[\w:.%]*\])""")
"""Signs that a line is in another format, such as a row of a table, or a part of a program."""

_LIST_SYNTAX = re.compile(r"""^[\[({]?\s*\\?["'“„‘]|^\[[^\]]*$|^\([^)]*$|^\{[^}]*$|^\[\[""")
"""Matches a name that begins with a quote, or with a bracket that it does not close."""


def read_names(text: NamedText, *, exact: bool = True) -> DescribedNodes:
    """Parse ``a,b,c`` or ``a=2,b=1``. Unless ``exact``, names that look like mistakes are refused."""
    nodes = NodeList(text, exact=exact)
    at = len(text.text) - len(text.text.lstrip())
    weight: str | None = None
    for part in text.text.strip().removesuffix(",").split(","):
        word = part.strip()
        if not word:
            text.wrong(at, "there is no name between two commas")
        start = at + part.index(word)
        if not exact:
            _check_format(text, word, start)
        if _LIST_SYNTAX.search(word):
            hint = 'write a,b,c or ["a", "b", "c"]; if the name really has such characters, use a TOML file'
            text.wrong(start, f"a quote or bracket of the list would become part of a node's name: {hint}")
        if "\n" in word:
            text.wrong(start + word.index("\n"), "put a comma at the end of this line, or two names would become one")
        if template := describe_template(word):
            text.wrong(start, f"{shown(word)} {template}")
        if _OPTION.match(word):
            hint = "write a weight as in a=2; to set zones, list the nodes in a file"
            text.wrong(start, f"{shown(word)} is not allowed in a comma-separated list of nodes: {hint}")
        if weight is not None and "." not in weight and NUMBER.fullmatch(word):
            what = f"{weight},{word} is one decimal number, or a weight followed by a node named {word}"
            hint = f"write a fractional weight with a dot, as in a={weight}.{word}, or list the nodes in a file"
            text.wrong(start, f"cannot tell whether {what}: {hint}")
        name, weight = split_weight(word)
        _check_equals(text, name, start)
        nodes.add(name, start, 1.0 if weight is None else weight)
        at += len(part) + 1
    return nodes.described()


def read_lines(text: NamedText) -> DescribedNodes:
    """Parse lines such as ``NAME weight=2 zone=eu-1``, or the forms of `split_weight`. ``#`` begins a comment."""
    is_one_line = "\n" not in text.text.strip() and "#" not in text.text
    if "," in text.text and is_one_line and not _WITH_OPTIONS.fullmatch(text.text.strip()):
        numbers = [NUMBER.fullmatch(part.strip()) is not None for part in text.text.strip().strip(",").split(",")]
        if all(numbers) or not any(numbers):
            # A mix such as `a,2` may be a row of a table instead.
            return read_names(text, exact=False)
    nodes = NodeList(text)
    title = _TITLE.match(text.text)
    for at, line in text.contents(title.end() if title else 0):
        pattern = _PART if _WITH_OPTIONS.fullmatch(line.strip()) else _WORD
        words = [(word[0], at + word.start()) for word in pattern.finditer(line)]
        first, start = words[0]
        if "," in first:
            hint = (
                "if this file is a table, add a header such as name,weight; if the comma is part of the name, "
                "use a TOML file"
            )
            text.wrong(start, f"each line must be one node, not {shown(first)} ({hint})")
        _check_format(text, first, start)
        _add_line(nodes, words)
    nodes.refuse_heading()
    if not nodes.nodes:
        text.wrong(None, "there are no nodes in this file: write one name per line")
    return nodes.described()


def _check_format(text: NamedText, name: str, at: int) -> None:
    if "://" not in name and _OTHER_FORMAT.search(name):
        hint = (
            "if this file is a table, add a header such as name,weight; if the name really has special "
            "characters, use a TOML file"
        )
        text.wrong(at, f"{shown(name)} does not look like the name of a node; {hint}")


def _check_equals(text: NamedText, name: str, at: int) -> None:
    before, equals, after = name.partition("=")
    if equals and "://" not in name:
        text.wrong(at, f"{before}= must be followed by a number, the weight of the node, not {shown(after)}")


def _add_line(nodes: NodeList, words: Sequence[tuple[str, int]]) -> None:
    """Add the node of one line. ``words`` has each word with its offset."""
    text = nodes.text
    start = words[0][1]
    options: dict[str, tuple[str, int]] = {}
    others: list[tuple[str, int]] = []
    for word, at in words:
        key, equals, value = word.partition("=")
        is_option = bool(equals) and key in ("weight", "zone")
        if not others or not is_option:  # the first word is always the name
            others.append((word, at))
        elif key in options:
            text.wrong(at, f"{key} is given twice for node {words[0][0]!r}")
        else:
            options[key] = (value, at + len(key) + 1)
    name, short_weight = split_weight(" ".join(word for word, _ in others))
    if short_weight is None and len(others) > 1:
        (first, _), (word, at), *_ = others
        title = "" if nodes.nodes else "; if this line is the file's title, begin it with # to make it a comment"
        if NUMBER.fullmatch(word):
            hint = f"write {first}:{word} or {first} weight={word}{title}"
            text.wrong(at, f"cannot tell whether {word} is the port or the weight of node {first!r}: {hint}")
        hint = f"(a name with spaces needs TOML){title}"
        text.wrong(at, f"after a name only its weight and zone=… may follow, not {shown(word)} {hint}")
    _check_equals(text, name, start)
    if short_weight is not None:
        if "weight" in options:
            text.wrong(options["weight"][1], f"weight is given twice for node {name!r}")
        options["weight"] = (short_weight, start)
    weight, weight_at = options.get("weight", (1.0, start))
    zone, zone_at = options.get("zone", (None, start))
    nodes.add(name, start, weight, zone, weight_at=weight_at, zone_at=zone_at)
