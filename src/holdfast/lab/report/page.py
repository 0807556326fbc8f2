"""Build the HTML page of the report. It explains everything that it shows, and needs no other files."""

import math
import platform
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from html import escape
from typing import Any

from ..._util.numbers import duration, percentile
from ..._version import __version__
from ..history import Event, in_words
from . import pictures
from .figures import ReportFigures, figures, moments, why
from .style import STYLE
from .texts import AGAIN, AVAILABILITY, BARE, FAULTS, HAND_OVERS, INTRO, PROMISES, WAITS


@dataclass(frozen=True, slots=True)
class StormRun:
    """One storm's history and results."""

    title: str
    command: str
    events: Sequence[Event]
    results: Mapping[str, Any]


def page(runs: Sequence[StormRun]) -> str:
    """Return the HTML page of a report about one or more tests."""
    named = ", ".join(run.title for run in runs)
    found = [figures(run.events) for run in runs]
    body = [f"<h1>Storm report: {escape(named)}</h1>", *_head(), *_side_by_side(runs, found)]
    for number, (run, of) in enumerate(zip(runs, found, strict=True)):
        body += _run(run, of, number, len(runs) > 1)
    return (
        '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"<title>holdfast storm report: {escape(named)}</title>\n<style>{STYLE}</style>\n</head>\n"
        f"<body>\n{chr(10).join(body)}\n</body>\n</html>\n"
    )


def _head() -> list[str]:
    made = f"holdfast {__version__}, Python {platform.python_version()}, {platform.platform()}"
    return [_p(INTRO), _p(made, "soft")]


def _side_by_side(runs: Sequence[StormRun], found: Sequence[ReportFigures]) -> list[str]:
    """Return a table that compares the storms, if there are several."""
    if len(runs) < 2:
        return []
    rows: list[list[str]] = []
    for run, of in zip(runs, found, strict=True):
        _, windows = of.storm_windows()
        waits = sorted(of.waits_s)
        killed = [hand_over.length_s for hand_over in of.hand_overs if hand_over.cause == "killed"]
        rows.append(
            [
                run.title,
                f"{sum(run.results['acquired'].values()):,}",
                f"{sum(run.results['faults'].values()):,}",
                f"{100 * sum(map(bool, windows)) / len(windows):.1f} %" if windows else "–",
                duration(of.standstill()[1]) if windows else "–",
                duration(percentile(waits, 0.99)) if waits else "–",
                duration(max(killed)) if killed else "–",
                *(f"{_violations(run, promised):,}" for promised in (True, False)),
            ]
        )
    heads = [
        "",
        "turns",
        "faults",
        "share of the test's 0.1 s intervals in which an operation succeeded",
        "longest standstill",
    ]
    heads += [
        "99 % waited less than",
        "longest lock hand-over after a holder was killed",
        "violations of what was promised",
        "losses in plain files",
    ]
    links = " ".join(f'<a href="#run{number}">{escape(run.title)}</a>' for number, run in enumerate(runs))
    return ["<h2>Side by side</h2>", _table(heads, rows, numbers=8), f"<nav>{links}</nav>"]


def _violations(run: StormRun, promised: bool) -> int:
    """Count the violations of what holdfast promises, or of what it does not."""
    return sum(
        sum(verdict["violations"].values()) for verdict in run.results["verdicts"] if verdict["promised"] == promised
    )


def _run(run: StormRun, found: ReportFigures, number: int, several: bool) -> list[str]:
    origin = float(run.events[0]["at"]) if run.events else 0.0
    parts = [f'<section id="run{number}">']
    if several:
        parts.append(f"<h2>{escape(run.title)}</h2>")
    parts += [_verdict(run), *_availability(found), *_waits(found), *_hand_overs(found)]
    parts += [*_moments(run, found, origin), *_promises(run), *_faults(run, found)]
    return [*parts, "<h2>Do it again</h2>", *_again(run), "</section>"]


def _verdict(run: StormRun) -> str:
    results = run.results
    promised = [verdict for verdict in results["verdicts"] if verdict["promised"]]
    broken = _violations(run, True)
    unsure = sum(bool(verdict["undecided"]) for verdict in promised)
    turns = sum(results["acquired"].values())
    faults = sum(results["faults"].values())
    if broken:
        first = f"{broken:,} violation{'s' * (broken > 1)} of what was promised."
    elif unsure:
        first = f"No violation was found, but {unsure} check{'s' * (unsure > 1)} could not be completed."
    else:
        first = "All promises were kept."
    done = (
        f"{results['members']} processes acquired locks {turns:,} times in {results['seconds']:g} s, while "
        f"{faults:,} faults were injected."
    )
    bound = ""
    if not broken and turns:
        bound = (
            f" 0 violations in {turns:,} acquisitions: with 95 % confidence, the rate of violations is below "
            f"{_share(3 / turns)}."
        )
    kind = "verdict broken" if broken else "verdict"
    return f'<div class="{kind}"><strong>{escape(first)}</strong><br>{escape(done + bound)}</div>'


def _share(part: float) -> str:
    return f"1 in {1 / part:,.0f}" if part < 1 else "all"


def _availability(found: ReportFigures) -> list[str]:
    _, windows = found.storm_windows()
    some = sum(count > 0 for count in windows)
    since, still_s = found.standstill()
    content = (
        f"While faults were injected, {some:,} of {len(windows):,} windows of 100 ms "
        f"({100 * some / len(windows):.1f} %) had at least one successful operation."
        if windows
        else "No operation ever succeeded."
    )
    if still_s:
        content += (
            f" The longest time without a successful operation was {duration(still_s)}, beginning {since:.1f} s "
            "after the start."
        )
    return [
        "<h2>Did work go on?</h2>",
        _p(AVAILABILITY),
        _legend(("good", "succeeded"), ("bad", "failed, or unknown"), ("fault", "a fault, while it lasted")),
        pictures.availability(found),
        _p(content),
    ]


def _p(content: str, kind: str = "") -> str:
    return f'<p class="{kind}">{_text(content)}</p>' if kind else f"<p>{_text(content)}</p>"


def _text(content: str) -> str:
    return re.sub(r"`(.+?)`", r"<code>\1</code>", escape(content))


def _legend(*entries: tuple[str, str]) -> str:
    return "<p class=soft>" + "".join(f'<span class="key {kind}"></span>{name}' for kind, name in entries) + "</p>"


def _waits(found: ReportFigures) -> list[str]:
    if not found.waits_s:
        return []
    rows: list[list[str]] = []
    by_kind: dict[str, list[float]] = {}
    for key, some in found.waited.items():
        waits = [wait.end - wait.start for wait in some if wait.end < math.inf]
        by_kind.setdefault(_without_partition(key), []).extend(waits)
    for key, waits in sorted(by_kind.items()):
        if waits:
            rows.append([key, f"{len(waits):,}", *_spread(waits)])
    return [
        "<h2>How long did they wait?</h2>",
        _p(WAITS),
        pictures.histogram([("waited", "waits", found.waits_s)], "how many waited how long"),
        _table(["what", "times", "half within", "99 % within", "longest"], rows, numbers=4),
    ]


def _without_partition(key: object) -> str:
    """Turn "partition:shards/3" into "partition:shards"."""
    return str(key).split("/")[0]


def _spread(values: Iterable[float]) -> list[str]:
    some = sorted(values)
    return [duration(max(0.0, at)) for at in (percentile(some, 0.5), percentile(some, 0.99), some[-1])]


def _hand_overs(found: ReportFigures) -> list[str]:
    if not found.hand_overs:
        return []
    by_cause: dict[str, list[float]] = {}
    for hand_over in found.hand_overs:
        by_cause.setdefault(hand_over.cause, []).append(hand_over.length_s)
    rows = [[why(cause), f"{len(some):,}", *_spread(some)] for cause, some in by_cause.items()]
    series = [("released", "good", by_cause.get("released", []))]
    series.append(
        ("other causes", "bad", [value for cause, some in by_cause.items() if cause != "released" for value in some])
    )
    return [
        "<h2>How long did nobody have it?</h2>",
        _p(HAND_OVERS),
        _legend(("good", "it was released"), ("bad", "the holder was killed, or lost the lock")),
        pictures.histogram(series, "how many hand-overs took how long"),
        _table(["when", "times", "half within", "99 % within", "longest"], rows, numbers=4),
    ]


def _moments(run: StormRun, found: ReportFigures, origin: float) -> list[str]:
    chosen = moments(found, run.results["verdicts"], origin)
    if not chosen:
        return []
    parts = [
        "<h2>The moments that matter</h2>",
        _p("Each row is a process that held the lock or waited for it."),
        _legend(("has", "has it"), ("waits", "waits for it"), ("fault", "paused, killed or disconnected")),
    ]
    for moment in chosen:
        key = f"<span class=soft>{escape(str(moment.key))}</span>"
        parts.append(f"<h3>{escape(moment.title)}</h3><p>{escape(moment.text)} {key}</p>")
        parts.append(pictures.lanes(found, moment))
        if moment.events:
            lines = "\n".join(in_words(event, origin) for event in moment.events)
            parts.append(f"<pre>{escape(lines)}</pre>")
    return parts


def _promises(run: StormRun) -> list[str]:
    parts = ["<h2>What was promised, and what was found</h2>"]
    promised = [verdict for verdict in run.results["verdicts"] if verdict["promised"]]
    names = list(dict.fromkeys(verdict["workload"] for verdict in promised))
    rows: list[list[str]] = []
    for checker, (promise, unit) in PROMISES.items():
        found = {verdict["workload"]: verdict for verdict in promised if verdict["checker"] == checker}
        if found:
            rows.append([f"{promise} ({unit} checked)", *(_result(found.get(name)) for name in names)])
    parts.append(_table(["what must hold", *names], rows, colours_checks=True))
    bare = [verdict for verdict in run.results["verdicts"] if not verdict["promised"]]
    if bare:
        rows = [[verdict["workload"], _result(verdict)] for verdict in bare]
        parts += [
            "<h3>What no lock can promise</h3>",
            _p(BARE),
            _table(["what was done", "found"], rows),
        ]
    return parts


def _result(verdict: Mapping[str, Any] | None) -> str:
    if verdict is None:
        return ""
    if verdict["violations"]:
        return ", ".join(f"{count:,} × {kind}" for kind, count in verdict["violations"].items())
    if verdict["undecided"]:
        return f"undecided: {verdict['undecided'][0]}"
    return f"held ({verdict['checked']:,})" if verdict["checked"] else "nothing to check"


def _faults(run: StormRun, found: ReportFigures) -> list[str]:
    counts = Counter(run.results["faults"] or Counter(fault.kind for fault in found.faults))
    if not counts:
        return ["<h2>Faults</h2><p>There were none in this run.</p>"]
    rows = [[kind, f"{count:,}", FAULTS.get(kind, "")] for kind, count in counts.most_common()]
    return ["<h2>Faults</h2>", _table(["fault", "times", "what it is"], rows, numbers=1)]


def _again(run: StormRun) -> list[str]:
    return [f"<pre>{escape(run.command)}</pre>", _p(AGAIN)]


def _table(heads: Sequence[str], rows: Iterable[Sequence[str]], numbers: int = 0, colours_checks: bool = False) -> str:
    """Return a table. ``numbers`` columns after the first are right-aligned."""

    def cell(tag: str, index: int, content: str) -> str:
        kind = "number" if 0 < index <= numbers else ""
        if colours_checks and tag == "td" and index and content and not content.startswith(("nothing", "undecided")):
            kind = "kept" if content.startswith("held") else "broken"
        return f'<{tag} class="{kind}">{_text(content)}</{tag}>' if kind else f"<{tag}>{_text(content)}</{tag}>"

    def row(tag: str, cells: Sequence[str]) -> str:
        return "<tr>" + "".join(cell(tag, index, content) for index, content in enumerate(cells)) + "</tr>"

    return f"<table>{row('th', heads)}{''.join(row('td', cells) for cells in rows)}</table>"
