"""Finds the nodes and the options in parsed data, which may come from TOML, JSON or YAML."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from ...errors import shown
from ..registry import ALGORITHMS
from .described import NAME_FIELDS, DescribedNodes, NodeList
from .records import FIELDS, REMARKS, add_record, field_name
from .short_forms import NUMBER, split_weight
from .text import NamedText, Position

USUAL_PORTS = {"2181", "2379", "3306", "5432", "6379", "6380", "8080", "11211", "26379", "27017"}
"""Numbers that are refused as weights in ``10.0.0.7: 6379``, because a port was probably meant."""

_COMMON_SETTINGS = {"timeout", "backlog", "redis", "redis_db"}
"""The settings of a twemproxy pool that are no sign of twemproxy, because many programs have them."""
_POOL_SETTINGS = {
    *_COMMON_SETTINGS,
    "auto_eject_hosts",
    "client_connections",
    "distribution",
    "hash",
    "hash_tag",
    "listen",
    "preconnect",
    "redis_auth",
    "reuseport",
    "server_connections",
    "server_failure_limit",
    "server_retry_timeout",
    "tcpkeepalive",
}

_MORE_THAN_A_NAME = re.compile(rf"\s(?:{NUMBER.pattern}$|(?:weight|zone)=)")


def read_data(text: NamedText, data: object, *, exact: bool = False) -> DescribedNodes:
    """Return the nodes in ``data``, which was parsed from ``text``. ``exact`` is as for `NodeList`."""
    nodes = NodeList(text, exact=exact)
    fields = as_map(data)
    if fields is not None:
        if "nodes" in fields:
            options = {option: value for option, value in fields.items() if option != "nodes"}
            start = text.find_key("nodes")
            _add_all(nodes, fields["nodes"], start)
            described = nodes.described(options, start)
            for option, value in options.items():
                _check_option(text, options.get("algorithm", "ring"), option, value)
            return described
        # The nodes may stand at the top level, as in {"a": 2, "b": 1}, but not in TOML.
        is_map = _is_map_of_nodes(fields)
        if exact or not is_map:
            hint = ": put the node names under the TOML heading [nodes]" if is_map else _hint(fields)
            text.wrong(None, f'there is no list or table "nodes"{hint}')
        if fields and all(field_name(field) in FIELDS for field in fields):
            # The mapping has only keys such as "name" or "weight", so it describes one node rather than several.
            data = [fields]
    _add_all(nodes, data, None)
    return nodes.described()


def as_map(data: object) -> dict[str, Any] | None:
    return cast(dict[str, Any], data) if isinstance(data, dict) else None


def _is_map_of_nodes(fields: dict[str, Any]) -> bool:
    if "points" in fields or [*fields.values()] == [None]:
        # "points" is an option of the ring, and a single key without a value is an empty section, as in "servers:".
        return False
    if all(field_name(field) in FIELDS for field in fields) or all(map(_is_url, fields.values())):
        return True
    return all(
        value is None
        or isinstance(value, int | float)
        or (isinstance(value, str) and NUMBER.fullmatch(value))
        or (isinstance(value, dict) and {*map(field_name, cast(dict[str, Any], value))} <= {*FIELDS, *REMARKS})
        for value in fields.values()
    )


def _is_url(value: object) -> bool:
    return isinstance(value, str) and "://" in value


def _hint(fields: dict[str, Any]) -> str:
    for name, value in fields.items():
        section = as_map(value)
        if section is not None and _is_pool(section):
            return f": {shown(name)} looks like a twemproxy pool; {_pool_hint(section)}"
    for name, value in fields.items():
        if isinstance(value, dict) and "servers" in value:
            return (
                f", but {shown(name)} has 'servers': keep only that list, and rename it to 'nodes'. "
                "If another program already places keys on these servers, also choose the algorithm that it uses"
            )
    lists = [name for name, value in fields.items() if isinstance(value, list) or field_name(name) == "nodes"]
    if len(lists) == 1:
        return f", but {shown(lists[0])}: call it nodes"
    for name, value in fields.items():
        if isinstance(value, str) and name not in ("algorithm", "hash") and not NUMBER.fullmatch(value):
            return f"; if {shown(name)} is a node, its weight must be a number, not {shown(value)}"
    return ""


def _is_pool(section: dict[str, Any]) -> bool:
    """Return whether a section has servers and settings of twemproxy, which refuses unknown settings."""
    settings = section.keys() - {"servers"}
    return "servers" in section and settings <= _POOL_SETTINGS and not settings <= _COMMON_SETTINGS


def _pool_hint(pool: dict[str, Any]) -> str:
    distribution = pool.get("distribution", "ketama")  # both defaults are twemproxy's
    key_hash = pool.get("hash", "fnv1a_64")
    if distribution != "ketama" or key_hash not in ("fnv1a_64", "md5", "crc32a", "one_at_a_time"):
        return f"no algorithm here agrees with its distribution {shown(distribution)} and hash {shown(key_hash)}"
    tag = f""", 'hash_tag: "{pool["hash_tag"]}"'""" if pool.get("hash_tag") else ""
    lines = f"'algorithm: ketama', 'hash: {key_hash}'{tag}"
    return f"keep only its 'servers' list, rename that to 'nodes', and add the lines {lines}"


def _add_all(nodes: NodeList, written: object, start: int | None) -> None:
    text = nodes.text
    if isinstance(written, list):
        for item in cast(list[object], written):
            if isinstance(item, dict):
                _add_object(nodes, cast(dict[str, Any], item), start)
            else:
                # An error about a repeated name points at the second occurrence.
                is_repeated = isinstance(item, str) and item in nodes.nodes
                at: Position = partial(text.find, item, start, nth=is_repeated) if isinstance(item, str) else start
                name = item
                weight = None
                if isinstance(item, str) and not nodes.exact:
                    name, weight = split_weight(item)
                    if _MORE_THAN_A_NAME.search(name):
                        hint = 'write it as in {"name": "a", "weight": 2}'
                        what = f"{shown(name)} is just a name, or includes a weight or a zone"
                        text.wrong(at, f"cannot tell whether {what}: {hint}")
                nodes.add(name, at, 1.0 if weight is None else weight)
        nodes.refuse_heading(start)
    elif isinstance(written, dict):
        for name, value in cast(dict[str, Any], written).items():
            _add_named(nodes, name, value, partial(text.find_key, name, start))
    else:
        text.wrong(start, f"nodes must be a list of names or a table, not {shown(written)}")


def _add_object(nodes: NodeList, fields: dict[str, Any], start: int | None) -> None:
    if len(fields) == 1 and field_name(key := next(iter(fields))) not in FIELDS:
        _add_named(nodes, key, fields[key], partial(nodes.text.find_key, key, start))
        return
    name = next((value for field, value in fields.items() if field_name(field) in NAME_FIELDS), None)
    at: Position = partial(nodes.text.find, name, start) if isinstance(name, str) else start
    add_record(nodes, fields, at, lambda field: partial(nodes.text.find_key, field, start))


def _add_named(nodes: NodeList, name: str, value: Any, at: Callable[[], int | None]) -> None:
    text = nodes.text
    if _is_url(value):
        value = {"url": value}
    if not isinstance(value, dict):
        if not nodes.exact and ":" not in name and str(value) in USUAL_PORTS:
            hint = f"for a port, write {name}:{value} as a list item; for a weight, write {value}.0"
            text.wrong(at, f"cannot tell whether {value} is the port or the weight of node {name!r}: {hint}")
        nodes.add(name, at, value)
        return
    fields = cast(dict[str, Any], value)
    for field in fields:
        if field not in ("weight", "zone", "url") and (
            field_name(field) not in REMARKS or as_map(fields[field]) is not None
        ):
            dotted = _whole_name(text, f"{name}.{field}", fields[field])
            hint = f' (quote a name with dots: "{dotted}")' if isinstance(fields[field], dict) else ""
            text.wrong(
                partial(text.find_key, field, at),
                f"a node can have the fields 'weight', 'zone' and 'url', not {shown(field)}{hint}",
            )
    places = {field: partial(text.find_key, field, at) for field in fields}
    nodes.add(
        name, at, fields.get("weight", 1.0), fields.get("zone"),
        weight_at=places.get("weight"), zone_at=places.get("zone"), url=fields.get("url"),
    )  # fmt: skip


def _whole_name(text: NamedText, name: str, value: object) -> str:
    """Return ``name`` with its further parts, which TOML has read as the nested tables of ``value``."""
    while isinstance(value, dict) and value:
        key, value = next(iter(cast(dict[str, object], value).items()))
        longer = f"{name}.{key}"
        if key in ("weight", "zone", "url") or longer not in text.text:
            break
        name = longer
    return name


def _check_option(text: NamedText, algorithm: object, option: str, value: object) -> None:
    if not isinstance(algorithm, str) or algorithm not in ALGORITHMS:
        known = ", ".join(ALGORITHMS)
        text.wrong(text.find_key("algorithm"), f"no algorithm is called {shown(algorithm)}; known: {known}")
    allowed = ("nodes", "algorithm", "hash", *ALGORITHMS[algorithm].options)
    if option not in allowed:
        message = f"{shown(option)} is unknown; the algorithm {algorithm} has {', '.join(allowed)}"
        text.wrong(text.find_key(option), message)
    if isinstance(value, dict | list):
        text.wrong(text.find_key(option), f"{option} must be a single value, not {shown(cast(object, value))}")
