"""Choose the members of a class that the reference shows."""

import ast
from collections.abc import Collection

from .source import Definition, Function

SPECIAL = ("__call__", "__getitem__", "__contains__", "__len__", "__iter__")
"""The special methods that are listed beside the public ones."""

INTERNAL = ("stored_preference", "get_backend_timeout", "make_and_validate_key")
"""Members that only other parts of holdfast, or a framework, use."""


def is_internal(member: Definition) -> bool:
    """Return whether a member is listed as internal, or has a `Session` in its signature."""
    node = member.node
    annotations = [node.annotation] if isinstance(node, ast.AnnAssign) else []
    if isinstance(node, Function):
        annotations = list(filter(None, [node.returns, *(parameter.annotation for parameter in node.args.args)]))
    return member.name in INTERNAL or "Session" in map(member.module.text, annotations)


def public_members(kind: Definition, without: Collection[Definition] = ()) -> dict[str, Definition]:
    """Return the public members of a class and its ancestors, except for those of the classes in ``without``."""
    found: dict[str, Definition] = {}
    for one in kind.lineage():
        for name, member in one.members().items() if one not in without else ():
            is_variable = isinstance(member.node, ast.Assign) and not member.doc
            public = (name in SPECIAL or not name.startswith("_")) and not is_variable
            if public and not is_internal(member) and (name not in found or not found[name].doc):
                found[name] = member
    return found
