"""Detects the format of a nodes file, and builds a placement from one or several."""

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Any

from ...errors import HoldfastError, Misuse
from ..base import Placement
from ..registry import from_dict, make
from .data import as_map, read_data
from .described import DescribedNodes, two_spellings
from .json_format import parse_json
from .line_format import read_lines, read_names
from .table_format import find_header, read_table
from .text import NamedText, read_text
from .toml_format import KEY, parse_toml
from .yaml_format import parse_yaml

SHOWN = 40
"""How many characters of a list of names an error message shows."""

SIGNIFICANT_LINES = 200
"""How many lines decide whether a file is YAML. Comments and empty lines do not count."""

_JSON = re.compile(r"""\s*+(?:\{\s*+["}]|\[\s*+(?:["\[{\]]|-?\d[\d.]*+\s*+[,\]])|"[^"\n]*+"[ ]*+(?:\n|$))""")
_TOML_NODES = re.compile(r"""(?m)^[ \t]*+(?:\[{1,2}+[ \t]*+["']?nodes["']?[ \t]*+[.\]]|["']?nodes["']?[ \t]*+=)""")
_TOML_LINE = re.compile(rf"""{KEY}[ \t]*+=(?:\s|["'\[{{])|\[{{1,2}}+[ \t]*+{KEY}[ \t]*+\]{{1,2}}+$""")
_YAML_LINE = re.compile(r"-(\s|$)|---$|%YAML|.*:(\s|$)|[\[{][^\]]*,")
_NGINX_LINE = re.compile(r"upstream\s++[^\s{]++\s*+\{|server\s++[^\s;,:=.]++[.:][^;]*+;$")
_HAPROXY_LINE = re.compile(r"server(?:-template)?\s++[\w.-]++\s++(?:[^\s=]*[.:][\w.-]++|.*\scheck)(?:\s|$)")
"""Matches ``server NAME ADDRESS``, if the address has a dot or a port, or the server has a health check."""

_BRACKETED = re.compile(r"""\s*+(?:\{\s*+["']|\[\s*+["'{]|\[[^\]\\,]*+,[^\]\\]*+\]\s*$)""")
"""Matches a list or a map as JSON, YAML or Python write it, but not an IPv6 address."""

type Source = str | os.PathLike[str]


def load(given: Source | Sequence[Source], **options: Any) -> Placement:
    """Create a `Placement`, such as a hash ring, from a list of servers.

    ``given`` is the path of a file that lists them, or a text such as ``a,b,c`` or a JSON list. Pass a sequence of
    these to combine several lists. Keyword arguments, such as ``algorithm="ring"``, override the file's options.

    ``holdfast place --help`` describes the formats. Only TOML keeps every name exactly as written. In TOML, ``hash``
    and options such as ``hash_tag`` go beside ``algorithm``. A list of servers for memcached or twemproxy works too,
    but does not select the algorithm, so pass ``algorithm="ketama"``. A whole configuration file of twemproxy or nginx
    is rejected.

    Raises `Misuse` if the file cannot be read, is invalid, or has an ambiguous line. Raises `Unsupported` if the file
    asks for a feature that the chosen hashing algorithm lacks.
    """
    wanted = {name: value for name, value in options.items() if value is not None}
    sources = [given] if isinstance(given, str | os.PathLike) else list(given)
    name = _shown(os.fspath(sources[0])) if len(sources) == 1 else "the nodes"
    try:
        found = [_read(os.fspath(source)) for source in sources]
        if len(found) == 1 and isinstance(found[0], Placement) and not wanted:
            return found[0]
        joined = _join([_described(content, wanted) for content in found], sources)
        chosen = {"algorithm": "ring", **joined.options, **wanted}
        if chosen["algorithm"] == "ketama" and "named" not in chosen and _is_named(joined.nodes, joined.named):
            chosen["named"] = True
        return make(chosen.pop("algorithm"), joined.nodes, **chosen)
    except HoldfastError as wrong:
        if any(str(wrong).startswith(_shown(os.fspath(source))) for source in sources):
            raise  # the message already names its source
        raise type(wrong)(f"{name}: {wrong}") from None


def describe(given: Source) -> DescribedNodes:
    """Parse a nodes file, or a list of names such as ``a,b,c``, and return its nodes (servers) and placement options.

    Raises `Misuse` if the input is invalid.
    """
    return _described(_read(os.fspath(given)), {})


def _is_named(nodes: Iterable[str], named: frozenset[str]) -> bool:
    """Return whether ketama has to hash ``:11211``, which twemproxy does in a name but not in an address."""
    with_port = {name for name in nodes if name.endswith(":11211")}
    bare = with_port - named
    if with_port & named and bare:
        raise Misuse(f"the server {min(bare)!r} has no name, so its port is not hashed: give its host as its name")
    return bool(with_port & named)


def _shown(source: str) -> str:
    if _is_file(source):
        return source
    if len(source) <= SHOWN:
        return repr(source)
    # Errors hide the passwords of URLs, but cannot recognize one that is cut off.
    start, separator, _ = source[:SHOWN].partition("://")
    return repr(f"{start}{separator}…")


def _is_file(source: str) -> bool:
    is_list = "," in source or _BRACKETED.match(source) is not None
    return not is_list or os.path.exists(source)


def _join(found: Sequence[DescribedNodes], sources: Sequence[Source]) -> DescribedNodes:
    """Merge several lists. Raises `Misuse` if a node is given twice, or options or spellings of zones differ."""
    nodes, options, urls, named = found[0]
    for described, source in zip(found[1:], sources[1:], strict=True):
        if twice := nodes.keys() & described.nodes.keys():
            raise Misuse(f"{_shown(os.fspath(source))}: the node {min(twice)!r} is given twice")
        for option, value in described.options.items():
            if options.setdefault(option, value) != value:
                raise Misuse(
                    f"{_shown(os.fspath(source))}: {option} is {value} here, and {options[option]} in an earlier "
                    "nodes file; the files must agree"
                )
        nodes = nodes | described.nodes
        urls = urls | described.urls
        named = named | described.named
        for _, what in two_spellings(nodes):
            raise Misuse(f"{_shown(os.fspath(source))}: {what}")
    return DescribedNodes(nodes, options, urls, named)


def _described(found: DescribedNodes | Placement, wanted: Mapping[str, Any]) -> DescribedNodes:
    if isinstance(found, DescribedNodes):
        return found
    keeps_algorithm = wanted.get("algorithm", found.algorithm) == found.algorithm
    own = {option: getattr(found, option) for option in found.options} if keeps_algorithm else {}
    nodes = found.nodes
    in_order = {name: nodes[name] for name in found.slots if name is not None}
    return DescribedNodes(in_order, {"algorithm": found.algorithm, "hash": found.hash, **own}, {})


def _read(source: str) -> DescribedNodes | Placement:
    if not source.strip():
        raise Misuse("the list of nodes is empty, perhaps because a variable is not set")
    if _is_file(source):
        return _read_any_format(read_text(source))
    text = NamedText(_shown(source), source)
    if _BRACKETED.match(source):
        return _from_data(text, parse_json(text) if _JSON.match(source) else parse_yaml(text))
    return read_names(text)


def _read_any_format(text: NamedText) -> DescribedNodes | Placement:
    if _TOML_NODES.search(text.text):
        return _from_data(text, parse_toml(text), exact=True)
    header = find_header(text)
    # A table with a single quoted column is also valid JSON Lines, but must be parsed as a table.
    if _JSON.match(text.text) and not (header and text.text.lstrip().startswith('"')):
        return _from_data(text, parse_json(text))
    lines = [line for _, line in islice(text.contents(), SIGNIFICANT_LINES)]
    if lines and _TOML_LINE.match(lines[0]):
        return _from_data(text, parse_toml(text), exact=True)
    if header:
        return read_table(text, header)
    rewrite = "write only the address and weight of each server, as in '10.0.0.1:80 weight=2', one on each line"
    if any(_NGINX_LINE.match(line) for line in lines):
        hint = f"{rewrite}, and leave out those marked 'down' or 'backup'"
        options = "--algorithm nginx then agrees with 'hash … consistent', but with no other method of nginx"
        text.wrong(None, f"this looks like a configuration of nginx: {hint}; {options}")
    if any(_HAPROXY_LINE.match(line) for line in lines):
        hint = f"{rewrite}, and leave out those marked 'disabled' or 'backup'"
        text.wrong(
            None, f"this looks like a configuration of HAProxy: {hint}; no algorithm here agrees with its hashing"
        )
    if lines and lines[0].startswith(("//", "/*")):
        what = "a file that lists nodes cannot have // or /* comments (use # instead, except in JSON)"
        text.wrong(text.text.index(lines[0]), f"remove this comment: {what}")
    if any(map(_YAML_LINE.match, lines)):
        return _from_data(text, parse_yaml(text))
    return read_lines(text)


def _from_data(text: NamedText, data: object, *, exact: bool = False) -> DescribedNodes | Placement:
    fields = as_map(data)
    if fields is not None and "version" in fields:
        return from_dict(fields)
    return read_data(text, data, exact=exact)
