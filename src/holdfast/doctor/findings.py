"""The findings of `holdfast doctor`, and the checks that several engines share."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from .._util.numbers import duration
from ..engines.common.facts import EngineFacts, NodeFacts

Severity = Literal["unsafe", "risky", "unknown", "note", "fine"]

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


def unsafe(check: str, what: str, why: str, fix: str) -> Finding:
    return Finding("unsafe", check, what, why, fix)


def risky(check: str, what: str, why: str, fix: str) -> Finding:
    return Finding("risky", check, what, why, fix)


def unknown(check: str, what: str, why: str, fix: str) -> Finding:
    return Finding("unknown", check, what, why, fix)


def note(check: str, what: str, why: str = "", fix: str = "") -> Finding:
    """Return a check result of the severity "note": worth knowing, but harmless."""
    return Finding("note", check, what, why, fix)


def fine(check: str, what: str) -> Finding:
    """Return a check result of the severity "fine": there is no problem."""
    return Finding("fine", check, what)


def of_nodes(nodes: Iterable[NodeFacts], *checks: Callable[[NodeFacts], Finding | None]) -> list[Finding]:
    """Run ``checks`` on every reachable server. Identical findings become one that lists their servers."""
    readable = [node for node in nodes if node.says or node.unread]
    found: dict[Finding, list[str]] = {}
    for check in checks:
        for node in readable:
            finding = check(node)
            if finding is not None:
                found.setdefault(finding, []).append(node.where)
    return [replace(finding, where=tuple(where)) for finding, where in found.items()]


def by_severity(findings: Iterable[Finding]) -> list[Finding]:
    """Sort check results by their severity, the worst first."""
    return sorted(findings, key=lambda finding: SEVERITIES.index(finding.severity))


def number(node: NodeFacts, name: str, default: float = 0.0) -> float:
    """Return a setting as a number, or ``default`` if the server reported none."""
    try:
        return float(node.says[name])
    except (KeyError, ValueError):
        return default


def unreachable(facts: EngineFacts, *, enough: int = 1) -> list[Finding]:
    """Return a finding if servers are unreachable: unsafe if fewer than ``enough`` are left, and else risky."""
    away = [node for node in facts.nodes if node.trouble]
    if not away:
        return []
    present = sum(not node.trouble for node in facts.nodes)
    reasons = "; ".join(node.trouble for node in away)
    what = f"{len(away)} of {len(facts.nodes)} servers could not be reached: {reasons}"
    if present < enough:
        found, why = unsafe, f"locks need {enough} servers, so no lock can be acquired"
    else:
        found, why = risky, "locks still work, but there is less margin for further server failures"
    fix = "start the unreachable servers, or remove them from the URL"
    return [replace(found("reachable", what, why, fix), where=tuple(node.where for node in away))]


def even(check: str, size: int, what: str) -> list[Finding]:
    """Return a note if ``size`` is even, since one voter fewer would tolerate as much. ``what`` is a plural noun."""
    if size % 2:
        return []
    return [
        note(
            check,
            f"there is an even number of {what}: {size}",
            f"a majority must be running, so {size} {what} tolerate no more failures than {size - 1} would",
            f"use an odd number of {what}",
        )
    ]


def majority(check: str, size: int, named: int, what: str) -> list[Finding]:
    """Return how many failures ``size`` voters tolerate, and whether the URL, which has ``named`` of them, lists all.

    ``what`` is a plural noun for them, such as "members".
    """
    if size == 1:
        why = "while it is down, no lock can be acquired; if its disk is lost, so are all locks and cells"
        return [note(check, f"there is only one {what.removesuffix('s')}", why, f"run a cluster of three {what}")]
    found = even(check, size, what)
    if named < size:
        why = (
            "this client only connects to the servers in the URL. If those fail, it cannot use locks, even if "
            "the rest of the cluster still works"
        )
        found.append(risky(check, f"the URL names only {named} of {size} {what}", why, f"name all {what} in the URL"))
    return found or [fine(check, f"{size} {what}: {(size - 1) // 2} may fail")]


MAX_OFFSET_S = 1.0
"""Clocks that NTP synchronises differ by some milliseconds only."""


def clocks(nodes: Sequence[NodeFacts], why: str) -> list[Finding]:
    """Return a finding for each clock that is certainly more than `MAX_OFFSET_S` off. ``why`` says what that does."""
    read = [node for node in nodes if node.clock is not None]
    if not read:
        return []
    off = [node for node in read if node.clock and abs(node.clock.offset_s) - node.clock.within_s > MAX_OFFSET_S]
    if not off:
        most_s = max(abs(node.clock.offset_s) + node.clock.within_s for node in read if node.clock)
        return [fine("clock", f"the clocks of servers and this machine differ by {duration(most_s)} at most")]
    found: list[Finding] = []
    for node in off:
        assert node.clock is not None
        direction = "ahead of" if node.clock.offset_s > 0 else "behind"
        what = f"the server's clock is {duration(abs(node.clock.offset_s))} {direction} this machine's"
        fix = "one of the two clocks is wrong: run chrony or systemd-timesyncd on both machines"
        found.append(replace(risky("clock", what, why, fix), where=(node.where,)))
    return found
