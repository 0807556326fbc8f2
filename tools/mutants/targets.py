"""The code that safety rests on, and all its mutants."""

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from tools import unasync

from . import lua_rules, python_rules, sql_rules
from .mutant import Change, Mutant, named

PACKAGE = "src/holdfast"

PARTS = {
    "core": ("core/**/*.py", "continuity.py", "_orms/*.py", "engines/common/*_change.py"),
    "APIs": ("aio/*.py", "sync/lifetime.py", "sync/threads.py", "sync/eviction.py", "_clients/**/*.py", "fence/*.py"),
    "compat": ("compat.py", "_redis_lock/*.py"),
    "integrations": ("integrations/**/*.py",),
    "Redis": ("engines/redis/*.py",),
    "Lua": ("**/*.lua",),
    "SQL": ("engines/postgres/*.sql",),
    "etcd": ("engines/etcd/*.py",),
    "ZooKeeper": ("engines/zookeeper/*.py",),
    "quorum": ("engines/quorum/*.py",),
    "documents": ("engines/document/**/*.py",),
    "store": ("store/protocol/*.py", "store/data/record.py"),
    "router": ("routing/routes.py", "routing/health.py", "routing/outcomes.py"),
}
"""A file belongs to the first part that matches it."""

LEFT_OUT = frozenset(
    {
        *("names", "options", "target", "settings", "log_lines", "errors", "health"),  # input, messages, the doctor
        *("access", "aws", "kubeconfig", "login_program"),  # logins
        *("http_client", "http_date"),  # formats of the wire
        "hook-holdfast",  # packaging
    }
)
"""Modules that decide nothing about a claim or a value. A new module counts until it is named here."""

_RULES: dict[str, Callable[[bytes], Iterable[Change]]] = {"Lua": lua_rules.changes, "SQL": sql_rules.changes}


def files(root: Path) -> dict[str, str]:
    """Return the part of each file that gets mutants, by its path in the checkout."""
    found: dict[str, str] = {}
    for part, patterns in PARTS.items():
        for path in sorted(path for pattern in patterns for path in (root / PACKAGE).glob(pattern)):
            if path.stem not in LEFT_OUT:
                found.setdefault(path.relative_to(root).as_posix(), part)
    return found


def mutants(root: Path) -> Iterator[Mutant]:
    """Yield all mutants of a checkout."""
    for path, part in files(root).items():
        source = (root / path).read_bytes()
        yield from named(path, source, _RULES.get(part, python_rules.changes)(source))


def with_generated(path: str, source: bytes) -> dict[str, bytes]:
    """Return a changed file by its path, together with the module of the blocking API that is generated from it."""
    origin = path.removeprefix(f"{PACKAGE}/")
    if origin not in unasync.FILES:
        return {path: source}
    return {
        path: source,
        f"{PACKAGE}/{unasync.FILES[origin]}": unasync.blocking_module(origin, source.decode()).encode(),
    }
