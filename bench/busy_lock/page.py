"""The tables of bench/results/busy_lock.md, and the aims. Only this source tree is judged."""

import math
import statistics
from collections.abc import Iterator, Sequence

from ..common import aims, pages
from ..common.aims import Aim
from ..common.parts import Origin, Results
from ..common.tables import brief, median_and_range, table
from ..rush.engines import ENGINES
from .crew import Round
from .plan import LIMIT, LOCK, STICKY, Comparison

LEAST_OF_LIMIT = 0.85
"""With a delay."""
LEAST_STICKY_RATIO = 8.0
SPIKE_MULTIPLE = 3.0


def report(results: Results) -> str:
    """Return the table of each part, and then the aims."""
    sections = [f"## {part}\n\n{figures(comparisons)}" for part, comparisons in results.items()]
    return "\n".join([*sections, aims.section(judge(results))])


def publish(results: Results, origin: Origin) -> None:
    blocks = {part: f"{figures(comparisons)}\n{origin}" for part, comparisons in results.items()}
    pages.write("busy_lock", blocks, owns=blocks.__contains__)


def figures(comparisons: Sequence[Comparison]) -> str:
    """Return a table with the medians of the rounds. It leaves out the columns that no row has a figure for."""
    rows = [_row(comparison, title) for comparison in comparisons for title in comparison.rounds]
    head = [column for column in rows[0] if any(row[column] != "–" for row in rows)]
    return table(head, [[row[column] for column in head] for row in rows], words=2)


def _row(comparison: Comparison, title: str) -> dict[str, str]:
    rounds = comparison.rounds[title]
    longest_s = _longest_s(rounds)
    cpu_s = [measured.cpu_s for measured in rounds if measured.cpu_s is not None]
    faults = ", ".join(f"{count:,} × {fault}" for fault, count in comparison.faults(title).items())

    def ratio_to(other: str) -> str:
        return "–" if other == title else median_and_range(comparison.ratios(title, other))

    return {
        "": comparison.condition,
        "lock": title,
        "per second": f"{statistics.median(measured.sales_per_s for measured in rounds):,.0f}",
        "× peer": ratio_to(comparison.peer),
        "× limit": ratio_to(LIMIT),
        "× this tree": ratio_to(title.partition(" (")[0]),
        "longest wait, ms": "unanswered" if longest_s == math.inf else f"{longest_s * 1e3:,.0f}",
        "in a row": "–" if title == LIMIT else brief(statistics.median(measured.in_a_row for measured in rounds)),
        "client's CPU, µs": brief(statistics.median(cpu_s) * 1e6) if cpu_s else "–",
        "tokens": "yes" if _has_tokens(rounds) else "no",
        "faults": faults or "0",
    }


def _longest_s(rounds: Sequence[Round]) -> float:
    return statistics.median(measured.longest_s for measured in rounds)


def _has_tokens(rounds: Sequence[Round]) -> bool:
    return all(measured.has_tokens for measured in rounds)


def judge(results: Results) -> Iterator[Aim]:
    for part, comparisons in results.items():
        for comparison in comparisons:
            if part.startswith("contention") and comparison.delay_ms:
                yield at_least(LEAST_OF_LIMIT, comparison, LOCK, LIMIT)
            elif part.startswith("loop"):
                yield from _of_sticky(comparison)
            elif part.startswith("contention") or comparison.multiple == SPIKE_MULTIPLE:
                yield at_least(1.0, comparison, LOCK, comparison.peer)


def _of_sticky(comparison: Comparison) -> Iterator[Aim]:
    yield at_least(LEAST_STICKY_RATIO, comparison, STICKY, comparison.peer)
    ours = comparison.rounds.get(STICKY)
    theirs = comparison.rounds.get(comparison.peer)
    if ours:
        yield Aim(f"{STICKY}: tokens", "yes", "yes" if _has_tokens(ours) else "no", _has_tokens(ours))
    if ours and theirs:
        ours_ms = _longest_s(ours) * 1e3
        theirs_ms = _longest_s(theirs) * 1e3
        yield Aim(f"{STICKY}: longest wait, ms", f"< {theirs_ms:,.0f}", f"{ours_ms:,.0f}", ours_ms < theirs_ms)


def at_least(least: float, comparison: Comparison, title: str, other: str) -> Aim:
    ratios = comparison.ratios(title, other)
    return Aim(
        what=f"{ENGINES[comparison.engine].title}, {comparison.condition}: {title}",
        limit=f"≥ {least:g} × {other}",
        reached=median_and_range(ratios) if ratios else None,
        holds=bool(ratios) and statistics.median(ratios) >= least,
    )
