"""The findings of `holdfast doctor`, and how checks are run.

A check is a function, and its findings carry its name, which users pass to ``--accept``. A check for `of_nodes` returns
a finding or None, and one for `run` yields any number.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Literal

from ..engines.common.facts import NodeFacts

type Severity = Literal["unsafe", "risky", "unknown", "note", "fine"]

SEVERITIES: tuple[Severity, ...] = ("unsafe", "risky", "unknown", "note", "fine")
"""The severities that a finding of `holdfast doctor` can have, the worst first.

- unsafe: one ordinary event, such as a restart or running out of memory, can give a lock two holders or lose a write.
  Also used if holdfast does not work at all.
- risky: the same harm is possible, but only after a rarer event or within a short time window.
- unknown: a setting could not be read.
- note: good to know, but safe.
- fine: checked, and no problem was found.
"""


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of the check ``check``: ``what`` was found, ``why`` it matters, the ``fix``, and on which servers."""

    severity: Severity
    check: str
    what: str
    why: str = ""
    fix: str = ""
    where: tuple[str, ...] = ()


def unsafe(what: str, why: str, fix: str) -> Finding:
    return Finding("unsafe", "", what, why, fix)


def risky(what: str, why: str, fix: str) -> Finding:
    return Finding("risky", "", what, why, fix)


def unknown(what: str, why: str, fix: str) -> Finding:
    return Finding("unknown", "", what, why, fix)


def note(what: str, why: str = "", fix: str = "") -> Finding:
    """Return a check result of the severity "note": worth knowing, but harmless."""
    return Finding("note", "", what, why, fix)


def fine(what: str) -> Finding:
    """Return a check result of the severity "fine": there is no problem."""
    return Finding("fine", "", what)


type Findings = Iterator[Finding]


def called[C: Callable[..., Any]](name: str) -> Callable[[C], C]:
    """Return a decorator for a check whose name is not that of its function."""

    def rename(check: C) -> C:
        check.__name__ = name
        return check

    return rename


def run[**P](check: Callable[P, Iterable[Finding]], *args: P.args, **options: P.kwargs) -> list[Finding]:
    """Run a check that is about more than one server, or about this machine."""
    return [replace(finding, check=check.__name__) for finding in check(*args, **options)]


def of_nodes(nodes: Iterable[NodeFacts], *checks: Callable[[NodeFacts], Finding | None]) -> list[Finding]:
    """Run ``checks`` on every reachable server. Identical findings become one that lists their servers."""
    readable = [node for node in nodes if node.says or node.unread]
    found: dict[Finding, list[str]] = {}
    for check in checks:
        for node in readable:
            finding = check(node)
            if finding is not None:
                found.setdefault(replace(finding, check=check.__name__), []).append(node.where)
    return [replace(finding, where=tuple(where)) for finding, where in found.items()]


def by_severity(findings: Iterable[Finding]) -> list[Finding]:
    """Sort check results by their severity, the worst first."""
    return sorted(findings, key=lambda finding: SEVERITIES.index(finding.severity))


def number(node: NodeFacts, name: str, default: float = 0.0) -> float:
    """Return a setting as a number, or ``default`` if the server reported none."""
    try:
        return float(node.says[name])
    except KeyError, ValueError:
        return default
