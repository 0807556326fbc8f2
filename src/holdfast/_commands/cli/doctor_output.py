"""The report of ``holdfast doctor``, for people and as JSON."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

import click

from ..._util.numbers import duration, percentile
from ...doctor import DoctorReport
from ...doctor.findings import SEVERITIES, Finding, Severity
from ...engines.common.facts import EngineFacts, NodeFacts
from .output import printable, show_text

COLOURS = {"unsafe": "red", "risky": "yellow", "unknown": "magenta", "note": "cyan", "fine": "green"}


def print_report(report: DoctorReport, everything: bool) -> None:
    """Print the findings, the worst first. With ``everything``, also print what is fine, and all settings."""
    several = len([node for node in report.facts.nodes if node.says]) > 1
    for finding in report.findings:
        if finding.severity == "fine" and not everything:
            continue
        where = f" ({', '.join(finding.where)})" if several and finding.where else ""
        title = click.style(finding.severity.upper().ljust(8), fg=COLOURS[finding.severity])
        show_text(f"{title} {printable(finding.check + where)}")
        for label, text in (("", finding.what), ("why: ", finding.why), ("fix: ", finding.fix)):
            if text:
                show_text(" " * 9 + label + printable(text), hanging=0)
    if not everything and (good := [finding.check for finding in report.findings if finding.severity == "fine"]):
        show_text(f"fine: {', '.join(dict.fromkeys(good))} (--all shows details)")
    click.echo()
    for line in measured(report):
        show_text(printable(line))
    if everything:
        click.echo()
        for where, name, value in settings(report.facts):
            show_text(printable(f"{where}  {name}  {value}"))
    click.echo(verdict(report.findings))


def measured(report: DoctorReport) -> list[str]:
    """Return the lines on round trips, clock offsets and the suggested TTL."""
    lines: list[str] = []
    for label, samples in (
        ("round trip", trips(report.facts)),
        ("a simulated lock acquire and release", pairs(report.facts)),
    ):
        if samples:
            half, most = (duration(percentile(samples, share)) for share in (0.5, 0.99))
            lines.append(f"measured: {label}: {half} (median of {len(samples)}), {most} (99th percentile)")
    for node in report.facts.nodes:
        if node.clock is not None:
            offset_s, within_s = node.clock
            direction = "behind" if offset_s < 0 else "ahead of"
            lines.append(
                f"measured: the clock of {node.where} is {duration(abs(offset_s))} {direction} this machine's, "
                f"± {duration(within_s)}"
            )
    lines.append(
        f"suggested: ttl_s={report.suggestion.ttl_s:g}. To leave time for renewals, a lease must last at "
        f"least {report.suggestion.in_words()}"
    )
    return lines


def settings(facts: EngineFacts) -> list[tuple[str, str, str]]:
    """Return ``(server, setting, value)`` for each setting. The value of an unreadable one says why."""
    found = [("all", name, value) for name, value in facts.says.items()]
    for node in facts.nodes:
        found += [(node.where, name, value) for name, value in node.says.items()]
        found += [(node.where, name, f"could not be read: {why}") for name, why in node.unread.items()]
    return found


def verdict(findings: Sequence[Finding]) -> str:
    """Return a summary such as ``2 unsafe, 1 risky``."""
    counts = {severity: sum(finding.severity == severity for finding in findings) for severity in SEVERITIES}
    words: dict[Severity, str] = {"unsafe": "unsafe", "risky": "risky", "unknown": "could not be read"}
    return (
        ", ".join(f"{counts[severity]} {word}" for severity, word in words.items() if counts[severity])
        or "nothing unsafe was found"
    )


def trips(facts: EngineFacts) -> list[float]:
    """Return the measured round-trip times of all servers, in seconds."""
    return [took_s for node in facts.nodes for took_s in node.trips_s]


def pairs(facts: EngineFacts) -> list[float]:
    """Return the seconds that each simulated acquire and release took, on all servers."""
    return [took_s for node in facts.nodes for took_s in node.pairs_s]


def as_document(report: DoctorReport, url: str) -> dict[str, Any]:
    """Return the report as ``--json`` prints it."""
    facts = report.facts
    return {
        "url": url,
        "engine": facts.engine,
        "verdict": report.findings[0].severity if report.findings else "fine",
        "findings": [asdict(finding) for finding in report.findings],
        "round_trip": spread(trips(facts)),
        "lock_calls": spread(pairs(facts)),
        "ttl": {"used_s": report.ttl_s, **rounded(report.suggestion)},
        "machine": {name: rounded(value) for name, value in asdict(report.machine).items()},
        "settings": dict(facts.says),
        "servers": [of_node(node) for node in facts.nodes],
    }


def of_node(node: NodeFacts) -> dict[str, Any]:
    return {
        "where": node.where,
        "trouble": node.trouble or None,
        "says": dict(node.says),
        "unread": dict(node.unread),
        "clock": rounded(node.clock),
        "round_trip": spread(node.trips_s),
        "lock_calls": spread(node.pairs_s),
    }


def spread(samples: Sequence[float]) -> dict[str, Any] | None:
    """Return the count, median and 99th percentile of durations in seconds, or None if there are none."""
    if not samples:
        return None
    return {
        "count": len(samples),
        "p50_s": rounded(percentile(samples, 0.5)),
        "p99_s": rounded(percentile(samples, 0.99)),
    }


def rounded(value: Any) -> Any:
    """Return a measurement for JSON: seconds are rounded to microseconds, and a named tuple becomes a dict."""
    if hasattr(value, "_asdict"):
        return {name: rounded(field) for name, field in value._asdict().items()}
    return round(value, 6) if isinstance(value, float) else value
