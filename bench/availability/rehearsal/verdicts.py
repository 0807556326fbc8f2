"""Judge the outcomes, and put them into tables: one with verdicts to print, and one of figures for the manual."""

from collections.abc import Iterator, Mapping

from ...common.tables import table
from .deployments import DEPLOYMENTS
from .faults import FAULTS, Fault
from .hosts import Lead
from .trial import Outcome

ORDERS_BEYOND_ABSENCE_S = 2.0
PAGES_S = 5.0

type Results = Mapping[tuple[str, str], Mapping[str, Outcome]]
"""The outcomes by the names of engine and fault, and then by the host's title."""


def _errors(fault: Fault, outcome: Outcome) -> Iterator[str]:
    """Yield a few words for each thing that went wrong, apart from the seconds without service."""
    if outcome.second_holders:
        yield "a second holder"
    if outcome.is_load_behind:
        yield "the machine was too busy"
    if outcome.crashes:
        yield "an unexpected error"
    if not (outcome.orders.is_back and outcome.pages.is_back):
        yield "not back"
    if outcome.restarts and not fault.stops_the_leader:
        yield "the program was stopped"


def misses(fault: Fault, outcome: Outcome) -> Iterator[str]:
    """Yield a few words for each error, and for each limit that the outcome breaks."""
    yield from _errors(fault, outcome)
    if fault.is_routine and round(outcome.orders.total_s - outcome.away_s, 1) > ORDERS_BEYOND_ABSENCE_S:
        yield "orders"
    if round(outcome.pages.total_s, 1) > PAGES_S:
        yield "pages"


def all_hold(results: Results) -> bool:
    return not any(_misses_of_all(FAULTS[fault], outcomes) for (_, fault), outcomes in results.items())


def _misses_of_all(fault: Fault, outcomes: Mapping[str, Outcome]) -> list[str]:
    return sorted({miss for outcome in outcomes.values() for miss in misses(fault, outcome)})


def _seconds(title: str, outcome: Outcome) -> str:
    text = f"{outcome.orders.total_s:.1f}"
    if title != Lead.title:
        text += f" / {outcome.pages.total_s:.1f}"
    return text


def _cell(title: str, fault: Fault, outcome: Outcome) -> str:
    text = _seconds(title, outcome)
    return f"**{text}**" if any(misses(fault, outcome)) else text


def report(results: Results) -> str:
    rows = []
    for (engine, name), outcomes in results.items():
        fault = FAULTS[name]
        missed = _misses_of_all(fault, outcomes)
        verdict = f"**falls short**: {', '.join(missed)}" if missed else "holds"
        away_s = max(outcome.away_s for outcome in outcomes.values())
        cells = [_cell(title, fault, outcome) for title, outcome in outcomes.items()]
        rows.append([f"{DEPLOYMENTS[engine].title}: {fault.title}", verdict, f"{away_s:.1f}", *cells])
    titles = next(iter(results.values()))
    return table(["fault", "verdict", "server away", *titles], rows, words=2)


def figures(results: Results) -> str:
    """Return the table for the manual, which has no verdicts."""
    rows = []
    for (engine, name), outcomes in results.items():
        fault = FAULTS[name]
        away_s = max(outcome.away_s for outcome in outcomes.values())
        cells = [_seconds(title, outcome) for title, outcome in outcomes.items()]
        errors = {error for outcome in outcomes.values() for error in _errors(fault, outcome)}
        errors_cell = ", ".join(sorted(errors)) or "none"
        rows.append([f"{DEPLOYMENTS[engine].title}: {fault.title}", f"{away_s:.1f}", *cells, errors_cell])
    titles = next(iter(results.values()))
    return table(["fault", "server away", *titles, "errors"], rows)
