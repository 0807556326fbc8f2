"""Assembles the pages of the reference documentation, for the names in `tools.public_names`."""

from __future__ import annotations

import ast

from .. import public_names
from . import command
from .members import public_members
from .received import received
from .source import Definition, Function, find

ONLY = {
    "Capabilities": [
        *("engine", "scope", "fair", "weighted", "cells", "groups", "survives_restart", "token_survives_failover"),
        *("token_source", "min_ttl_s", "max_value_bytes", "ttl_s"),
    ],
    "Clock": ["now", "advance"],
    "AsyncClock": ["now", "advance"],
    "Claim": ["id", "weight", "ttl_s", "owner", "payload"],
    "Turnstile": ["kind", "name", "capacity", "address"],
    "Continuity": ["lost", "saw"],
    "Fault": [],
    "ScriptedEngine": ["unavailable", "available"],
    "StoreMap": ["name", "nodes", "replicas", "write", "read", "partitions", "epoch", "strict", "moving", "partition"],
    **{name: [] for name in ("LeaderScheduler", "Postgres")},
    **{f"{name}Store": [] for name in ("MySql", "Mongo", "Dynamo", "S3", "Kubernetes")},
}
"""For some classes, the only members to show in the reference documentation. Their other members are called only by
holdfast or by a framework, not by users.
"""

DECLARED_ONLY = {
    "RedisLock": [
        *("redis", "name", "timeout", "sleep", "blocking", "blocking_timeout", "local"),
        *("do_acquire", "lua_release", "lua_extend", "lua_reacquire"),
    ],
    "Fenced": ["fence"],
}
"""Attributes that holdfast declares only for type checkers, so that autodoc cannot describe them."""

ENTRY_POINTS = ("holdfast.connect", "holdfast.aio.connect")
"""A link to the package of either API leads to its function here."""

GENERATED = "<!-- Written from the source by `make reference`. -->"
ASYNCIO = "## asyncio and trio\n\nWith these names, write `async with` for `with`, and `async for` for `for`."


def definition(path: str) -> Definition:
    """Return the definition of ``path``. Raises `LookupError` if there is none."""
    found = find(path.rstrip("*"))
    if found is None:
        raise LookupError(f"{path} is not defined in the source: correct it in tools/public_names.py")
    return found


def listed_base(kind: Definition, listed: list[Definition]) -> Definition | None:
    """Return the nearest ancestor of a class that is in ``listed``."""
    return next((base for base in kind.lineage()[1:] if base in listed), None)


def shown_members(kind: Definition, listed: list[Definition]) -> dict[str, Definition]:
    """Return the members to show of a class. Those that it inherits from a class in ``listed`` are not repeated."""
    base = listed_base(kind, listed)
    members = public_members(kind, base.lineage() if base else ())
    hidden = DECLARED_ONLY.get(kind.name.removeprefix("Async"), ())
    return {name: members[name] for name in ONLY.get(kind.name, members) if name not in hidden}


def directive(marked_path: str, listed: list[Definition]) -> str:
    """Return autodoc's directive for a public name. ``listed`` is the result of `definitions`."""
    described = definition(marked_path)
    path = marked_path.replace("*", "()")  # an empty signature hides the constructor's
    if path in ENTRY_POINTS:
        return f".. py:module:: {path.rpartition('.')[0]}\n\n.. autofunction:: {path}"
    if isinstance(described.node, Function):
        return f".. autofunction:: {path}"
    if not isinstance(described.node, ast.ClassDef):
        return f".. autodata:: {path}\n   :no-value:"
    lineage = described.lineage()
    is_error = any(kind.name == "HoldfastError" for kind in lineage)
    lines = [f".. {'autoexception' if is_error else 'autoclass'}:: {path}"]
    constructor = next(filter(None, (kind.members().get("__init__") for kind in lineage)), None)
    if path == marked_path and constructor and constructor.doc:
        lines.append("   :class-doc-from: both")
    if members := shown_members(described, listed):
        lines.append(f"   :members: {', '.join(members)}")
    if base := listed_base(described, listed):
        lines += ["", f"   A subclass of `{public_names.paths()[listed.index(base)]}`."]
    return "\n".join(lines)


def directives(entries: list[public_names.Names], listed: list[Definition]) -> str:
    """Return a block of Markdown with the directives for all names in ``entries``."""
    text = "\n\n".join(directive(path, listed) for entry in entries for path in entry.paths())
    return f"```{{eval-rst}}\n{text}\n```"


def without_section() -> list[str]:
    """Return the classes that the documented API hands to its user, and that have no section."""
    listed = definitions()
    found = (kind for one in listed for kind in received(one, ONLY.get(one.name)))
    return sorted({f"{kind.module.package}: {kind.name}" for kind in found if kind not in listed})


def definitions() -> list[Definition]:
    """Return everything that has a section."""
    return [definition(path) for path in public_names.paths()]


def written() -> dict[str, str]:
    """Generate all pages of the reference documentation. Return a dict that maps each file
    name to its Markdown text.
    """
    listed = definitions()
    pages = {"command.md": ["# Reference: The command", GENERATED, *command.sections()]}
    for page in public_names.PAGES:
        entries = public_names.entries_of(page)
        awaited = [entry for entry in entries if entry.package == "aio"]
        others = [entry for entry in entries if entry.package != "aio"]
        parts = [f"# Reference: {page.title}", GENERATED, directives(others, listed)]
        if awaited:
            parts += [ASYNCIO, directives(awaited, listed)]
        pages[f"{page.name}.md"] = parts
    return {name: "\n\n".join(parts) + "\n" for name, parts in pages.items()}
