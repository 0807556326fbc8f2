"""Checks the saved form of a placement, as `to_dict` returns it, and the names of nodes."""

from collections.abc import Iterable, Mapping
from typing import Any, cast

from ..errors import Misuse, shown
from .hashing import is_whole
from .node import Node

VERSION = 1
"""The version of the data that `to_dict` writes."""


def node_data(node: Node) -> dict[str, Any]:
    """Return the weight and the zone of a node as a dictionary. The zone is left out if there is none."""
    return {"weight": node.weight} | ({} if node.zone is None else {"zone": node.zone})


def algorithm_in(data: object) -> object:
    """Return the algorithm's name in a saved placement. Raises `Misuse` if it is malformed, or from a newer release."""
    fields = checked_mapping(data, "a placement's data")
    # A newer release may use other fields, so check the version first.
    check_version(fields.get("version", VERSION), VERSION, "assignment of keys to nodes")
    if "algorithm" not in fields:
        raise Misuse(
            "the saved assignment of keys to nodes lacks the field 'algorithm': pass everything that to_dict() returned"
        )
    return fields["algorithm"]


def check_version(version: object, newest: int, what: str) -> None:
    """Raise `Misuse` unless the saved ``what`` has a version from 1 to ``newest``."""
    if not is_whole(version) or version < 1:
        raise Misuse(f"cannot load the saved {what}: its 'version' must be a positive integer, not {shown(version)}")
    if version > newest:
        raise Misuse(
            f"cannot load the saved {what}: its data has version {shown(version)}, but this release reads up to "
            f"{newest}: upgrade holdfast"
        )


def checked_mapping(data: object, what: str) -> dict[str, Any]:
    """Return ``data`` as a dict. Raises `Misuse`, which calls it ``what``, if it is not a mapping."""
    if not isinstance(data, Mapping):
        raise Misuse(f"{what} must be a mapping, such as a dict, not {type(data).__name__}")
    return dict(cast(Mapping[str, Any], data))


def checked_fields(data: object, what: str, *required: str, optional: str = "") -> dict[str, Any]:
    """Return ``data`` as a dict. Raises `Misuse` if a ``required`` field is missing, or any but ``optional``
    is extra.
    """
    fields = checked_mapping(data, what)
    if missing := set(required) - fields.keys():
        raise Misuse(f"{what} lacks required fields: {', '.join(sorted(missing))}")
    if unknown := fields.keys() - {*required, optional}:
        raise Misuse(
            f"{what} has unknown fields: {', '.join(sorted(map(repr, unknown)))}; remove them or check their spelling"
        )
    return fields


def checked_slots(slots: object, nodes: Mapping[str, Node]) -> tuple[str | None, ...]:
    """Return the saved ``slots``. Raises `Misuse` unless they name each node once, with None for removed ones."""
    if not isinstance(slots, list | tuple):
        raise Misuse(
            "cannot load the saved assignment of keys to nodes: the field 'slots' must be a list of node "
            f"names, not {type(slots).__name__}"
        )
    names = tuple(cast(list[str | None], slots))
    if sorted(name for name in names if name is not None) != sorted(nodes):
        raise Misuse(
            "cannot load the saved consistent-hashing configuration: its list 'slots' must contain each node "
            "once; any other entries must be null"
        )
    return names


def checked_exclude(exclude: Iterable[str]) -> frozenset[str]:
    """Return ``exclude`` as a set. Raises `Misuse` if it is not a collection of strings."""
    if isinstance(exclude, str | bytes):
        raise Misuse(f"exclude must be a set of names, not one name: write exclude={{{shown(exclude)}}}")
    names: list[object] = list(exclude)
    for name in names:
        if not isinstance(name, str):
            raise Misuse(f"exclude must contain names of nodes, not {type(name).__name__}: {shown(name)}")
    return frozenset(cast(list[str], names))
