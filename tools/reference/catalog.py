"""What the reference describes, and where: each public name with its members, its page and its anchor."""

import dataclasses
import re
from collections import Counter

from .. import public_names
from .members import public_members
from .received import received
from .source import Definition, find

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
    "ShardedCache": ["key_prefix", "make_key"],
}
"""Attributes that holdfast declares only for type checkers. Another library defines them."""

DESCRIBED_BY = {
    "AnyHook": "Hook",
    "CommonLockOptions": "LockOptions",
    "HasToken": "token_of",
    "LeaseBase": "Lease",
    "PlacementView": "Placement",
    "RouteHook": "RouteEvent",
}
"""For types that have no section of their own, the public name to which they link."""

ENTRY_POINTS = {"holdfast": "holdfast.connect", "holdfast.aio": "holdfast.aio.connect"}
"""A link to the package of either API leads to its function here."""


@dataclasses.dataclass
class Entry:
    """A public name, which has a section."""

    path: str
    page: str
    definition: Definition
    members: dict[str, Definition]
    is_constructed: bool
    """Whether users call the constructor, if this is a class."""
    base: str | None
    """The path of the nearest public ancestor."""
    twin: str | None
    """For a name of the asyncio API, the path of the blocking one. The section shows only the differences."""

    @property
    def name(self) -> str:
        return self.path.rpartition(".")[2]

    @property
    def is_aio(self) -> bool:
        return self.path.startswith("holdfast.aio.")

    def methods_with_headings(self) -> list[str]:
        return [] if self.twin else [name for name, member in self.members.items() if member.is_call()]


class Catalog:
    """All entries by their paths, in the order of the pages."""

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self._anchors: dict[str, str] = {}
        self._paths = {definition(path): path for path in public_names.paths()}
        for page in public_names.PAGES:
            marked_paths = [path for names in public_names.entries_of(page) for path in names.paths()]
            entries = sorted((self._entry(path, page.name) for path in marked_paths), key=lambda entry: entry.is_aio)
            self.entries |= {entry.path: entry for entry in entries}
            self._anchors |= anchors(entries)

    def _entry(self, marked_path: str, page: str) -> Entry:
        path = marked_path.rstrip("*")
        found = definition(path)
        ancestors = found.lineage()[1:] if found.is_class else []
        base = next((ancestor for ancestor in ancestors if ancestor in self._paths), None)
        blocking = re.sub(r"\.(aio\.|Async)", ".", path)
        return Entry(
            path=path,
            page=page,
            definition=found,
            members=shown_members(found, base) if found.is_class else {},
            is_constructed=path == marked_path,
            base=self._paths[base] if base else None,
            twin=blocking if blocking != path and blocking in self._paths.values() else None,
        )

    def entry_of(self, found: Definition, beside: Entry) -> Entry | None:
        """Return the entry that describes a definition, for a reader of the entry ``beside``."""
        if found in self._paths:
            return self.entries[self._paths[found]]
        return self._named(found.name, beside) if found.name in DESCRIBED_BY else None

    def address(self, name: str, beside: Entry) -> str | None:
        """Return the target of a link to ``name``, as a docstring of the entry ``beside`` means that name."""
        owner, _, member = name.rpartition(".")
        if inner := self._member_address(self._named(owner, beside) if owner else beside, member):
            return inner
        entry = self._named(ENTRY_POINTS.get(name, name), beside)
        return self._anchors[entry.path] if entry else None

    def _member_address(self, entry: Entry | None, member: str) -> str | None:
        while entry and member not in entry.members:
            entry = self.entries.get(entry.base or "")
        return self._anchors.get(f"{entry.path}.{member}", self._anchors[entry.path]) if entry else None

    def _named(self, name: str, beside: Entry) -> Entry | None:
        """Return the entry whose path ends with ``name``. Prefer the package of ``beside``, and then the top."""
        name = DESCRIBED_BY.get(name, name)
        package = beside.path.rpartition(".")[0]
        paths = [name, f"{package}.{name}", f"holdfast.{name}"]
        if not name.islower():  # a word such as `client` need not mean a function of some other package
            paths += [path for path in self.entries if path.endswith(f".{name}")]
        return next((self.entries[path] for path in paths if path in self.entries), None)


def anchors(entries: list[Entry]) -> dict[str, str]:
    """Return the address of each heading of one page, by its path. GitHub and the site derive the same from a title."""
    found: dict[str, str] = {}
    seen: Counter[str] = Counter()
    for entry in entries:
        methods = {f"{entry.path}.{name}": f"{entry.name}.{name}" for name in entry.methods_with_headings()}
        for path, title in {entry.path: entry.path, **methods}.items():
            slug = title.lower().replace(".", "")
            found[path] = f"{entry.page}.md#{slug}" + (f"-{seen[slug]}" if seen[slug] else "")
            seen[slug] += 1
    return found


def definition(path: str) -> Definition:
    """Return the definition of ``path``. Raises `LookupError` if there is none."""
    found = find(path.rstrip("*"))
    if found is None:
        raise LookupError(f"{path} is not defined in the source: correct it in tools/public_names.py")
    return found


def shown_members(kind: Definition, base: Definition | None) -> dict[str, Definition]:
    """Return the members to show of a class. Those that it inherits from its public ``base`` are not repeated."""
    hidden = DECLARED_ONLY.get(kind.name.removeprefix("Async"), ())
    names = ONLY.get(kind.name, public_members(kind, base.lineage() if base else ()))
    layers = [ancestor.members() for ancestor in kind.lineage()]
    shown: dict[str, Definition] = {}
    for name in names:
        versions = [layer[name] for layer in layers if name in layer]
        if name not in hidden:
            inherited_doc = next((version.doc for version in versions if version.doc), "")
            shown[name] = dataclasses.replace(versions[0], doc=inherited_doc)
    return shown


def without_section() -> list[str]:
    """Return the classes that the documented API hands to its user, and that have no section."""
    listed = [definition(path) for path in public_names.paths()]
    found = (kind for one in listed for kind in received(one, ONLY.get(one.name)))
    return sorted({f"{kind.module.package}: {kind.name}" for kind in found if kind not in listed})
