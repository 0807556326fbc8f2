"""The sale's table in bench/results/rush.md, the table of its pairs, and its aims."""

import math
import statistics
from collections.abc import Iterator

from ...common import aims, pages
from ...common.aims import Aim
from ...common.parts import Origin, Results
from ...common.tables import median_and_range, table
from .plan import BOUNDED, BOUNDED_MUTEX, MULTIPLES, MUTEX, SHOPS, WITH_MAX_WAITERS, Record

PART = "sale"
PAIRS = "pairs"
LEAST_SHARE = 0.75
"""Of the sales of the unbounded mutex, which refuses more cheaply than any other shop without a bound."""
LEAST_PAIRED_SHARE = 0.95
"""Of the sales of the shop that bounds its waiters by hand."""


def judge(record: Record) -> Iterator[Aim]:
    for multiple in MULTIPLES:
        share = _share(record, multiple)
        is_kept = share is not None and share >= LEAST_SHARE
        reached = None if share is None else f"{share:.2f}"
        yield Aim(f"{BOUNDED}: sales at {multiple} ×", f"≥ {LEAST_SHARE:g} × {MUTEX}", reached, is_kept)
    harm = sum(sum(_harm(record, title)) for title in SHOPS if title.startswith("holdfast"))
    yield Aim("holdfast: errors and oversold items", "0", harm, not harm)


def judge_pairs(record: Record) -> Iterator[Aim]:
    for multiple in MULTIPLES:
        ratios = record.ratios(WITH_MAX_WAITERS, BOUNDED, multiple)
        is_kept = bool(ratios) and statistics.median(ratios) >= LEAST_PAIRED_SHARE
        reached = median_and_range(ratios) if ratios else None
        yield Aim(
            f"{WITH_MAX_WAITERS}: sales at {multiple} ×", f"≥ {LEAST_PAIRED_SHARE:g} × {BOUNDED}", reached, is_kept
        )
    harm = sum(_harm(record, WITH_MAX_WAITERS))
    yield Aim(f"{WITH_MAX_WAITERS}: errors and oversold items", "0", harm, not harm)


def report(results: Results) -> str:
    sections = []
    if PART in results:
        sections += [_figures(results[PART]), aims.section(judge(results[PART]))]
    if PAIRS in results:
        sections += [_paired_figures(results[PAIRS]), aims.section(judge_pairs(results[PAIRS]))]
    return "\n".join(sections)


def publish(results: Results, origin: Origin) -> None:
    blocks = {"sale": _figures(results[PART]), "sale-run": origin}
    pages.write("rush", blocks, owns=lambda place: place.startswith(PART))


def _share(record: Record, multiple: int) -> float | None:
    of_mutex = record.sales_per_s(MUTEX, multiple)
    return record.sales_per_s(BOUNDED, multiple) / of_mutex if of_mutex else None


def _harm(record: Record, title: str) -> tuple[int, int]:
    """Return the errors and the oversold items of a shop, at all loads."""
    trials = [trial for multiple in MULTIPLES for trial in record.trials[title, multiple]]
    return sum(trial.errors for trial in trials), sum(trial.oversold for trial in trials)


def _figures(record: Record) -> str:
    head = [
        "lock",
        *(f"{multiple} ×: sales/s" for multiple in MULTIPLES),
        *(f"{multiple} ×: p99, s" for multiple in MULTIPLES),
        "errors/oversold",
    ]
    lines = [
        [
            title,
            *(f"{record.sales_per_s(title, multiple):,.0f}" for multiple in MULTIPLES),
            *(_seconds(record.p99_s(title, multiple)) for multiple in MULTIPLES),
            "{:,}/{:,}".format(*_harm(record, title)),
        ]
        for title in SHOPS
    ]
    shares = [_share(record, multiple) for multiple in MULTIPLES]
    listed = ", ".join("–" if share is None else f"{share:.2f}" for share in shares)
    return (
        f"{table(head, lines)}\nThe calm rate is {record.calm_per_s:,.0f} orders a second. "
        f"Bounded holdfast has {listed} times the sales of the unbounded mutex.\n"
    )


def _paired_figures(record: Record) -> str:
    head = ["sales with `max_waiters`, divided by those of", *(f"{multiple} ×" for multiple in MULTIPLES)]
    lines = [
        [other, *(median_and_range(record.ratios(WITH_MAX_WAITERS, other, multiple)) for multiple in MULTIPLES)]
        for other in (BOUNDED, BOUNDED_MUTEX)
    ]
    rounds = len(record.trials[BOUNDED, MULTIPLES[0]])
    return (
        f"{table(head, lines)}\nEach cell has the median of {rounds} rounds, and their range. "
        f"The calm rate of these rounds is {record.calm_per_s:,.0f} orders a second.\n"
    )


def _seconds(wait_s: float) -> str:
    return "unanswered" if wait_s == math.inf else f"{wait_s:.2f}"
