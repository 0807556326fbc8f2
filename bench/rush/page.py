"""The results of `python -m bench rush`: the full tables and aims that it prints, and the tables of its page."""

from collections.abc import Mapping, Sequence

from ..common import aims, pages
from ..common.parts import Origin, Results
from ..common.tables import table
from . import targets
from .chart import chart
from .engines import ENGINES
from .load import FEW
from .outcome import Outcome
from .plan import HAND_OVERS, KINDS, Row, of_part

type Rows = Mapping[str, Sequence[Row]]
"""Rows by their engine's name."""

_HARM = ("latest timeout, ms", "other errors", "overlaps")
_BYSTANDER = ("bystander's lock, ms", "bystander's lost leases")
_ONLY_IN_CHART = ("arrivals at 1 ×", "arrivals at 2 ×")


def report(results: Results) -> str:
    """Return all tables, and then the aims."""
    sections = [
        f"## {part.capitalize()}\n\n{_details(found, are_peers=part == 'peers')}"
        for part in ("locks", "production", "peers", "kinds")
        if (found := of_part(results, part))
    ]
    if trips := of_part(results, "trips"):
        sections.append(f"## Round trips of a hand-over\n\n{_trips(trips)}")
    return "\n".join([*sections, aims.section(targets.judge(results))])


def publish(results: Results, origin: Origin) -> None:
    locks = of_part(results, "locks")
    peers = of_part(results, "peers")
    kinds = of_part(results, "kinds")
    blocks = {
        "rates": _rates(locks),
        "harm": _worst({"": locks, ", for production": of_part(results, "production"), ", other kinds": kinds}),
        "kinds": _kinds(kinds),
        "trips": _trips(of_part(results, "trips")),
        "run": origin,
    }
    pages.write("rush", blocks, owns=lambda place: not place.startswith("sale"))
    panels = {ENGINES[name].title: [*rows, *peers.get(name, ())] for name, rows in locks.items()}
    (pages.FOLDER / "rush.svg").write_text(chart(panels))


def _rates(found: Rows) -> str:
    columns = [
        {str(row.calm.load): f"{row.calm.served_per_s:,.0f}" for row in rows}
        | {row.title: _served(row) for row in rows if row.title not in _ONLY_IN_CHART}
        for rows in found.values()
    ]
    titles = dict.fromkeys(title for column in columns for title in column)
    lines = [[title, *(column.get(title, "–") for column in columns)] for title in titles]
    return table(["", *(ENGINES[name].title for name in found)], lines)


def _kinds(found: Rows) -> str:
    served = {ENGINES[name].title: {row.title: _served(row) for row in rows} for name, rows in found.items()}
    lines = [[title, *(cells.get(kind, "–") for kind in KINDS)] for title, cells in served.items()]
    return table(["", *KINDS], lines)


def _worst(groups: Mapping[str, Rows]) -> str:
    """Return the harm on each engine. The keys of ``groups`` follow the engine's title."""
    spikes = {
        ENGINES[name].title + suffix: [row.spike for row in rows]
        for suffix, found in groups.items()
        for name, rows in found.items()
    }
    lines = [[title, *_harm(outcomes), *_bystander(outcomes)] for title, outcomes in spikes.items()]
    return table(["", *_HARM, *_BYSTANDER], lines)


def _details(found: Rows, *, are_peers: bool) -> str:
    head = ["engine", "", f"{FEW} callers: served/s", "offered/s", "served/s", *_HARM]
    lines = [
        [
            ENGINES[name].title,
            f"{row.spike.load.subject}: {row.title}" if are_peers else row.title,
            f"{row.calm.served_per_s:,.0f}",
            f"{row.spike.offered_per_s:,.0f}",
            _served(row),
            *_harm([row.spike]),
            *([] if are_peers else _bystander([row.spike])),
        ]
        for name, rows in found.items()
        for row in rows
    ]
    return table(head if are_peers else [*head, *_BYSTANDER], lines, words=2)


def _served(row: Row) -> str:
    return f"{row.spike.served_per_s:,.0f} ({row.ratio:.2f})"


def _harm(outcomes: Sequence[Outcome]) -> list[object]:
    late_s = [outcome.late_s for outcome in outcomes if outcome.load.timeout_s is not None]
    kinds = sorted({kind for outcome in outcomes for kind in outcome.errors})
    errors = ", ".join(f"{sum(outcome.errors[kind] for outcome in outcomes):,} {kind}" for kind in kinds)
    return [f"{max(late_s) * 1e3:,.0f}" if late_s else "–", errors or 0, sum(outcome.overlaps for outcome in outcomes)]


def _bystander(outcomes: Sequence[Outcome]) -> list[object]:
    longest_s = max(outcome.bystander_s for outcome in outcomes)
    return [f"{longest_s * 1e3:,.0f}", sum(outcome.leases_lost for outcome in outcomes)]


def _trips(found: Mapping[str, Mapping[str, float]]) -> str:
    lines = [[title, *(f"{trips[title]:.1f}" for trips in found.values())] for title in HAND_OVERS]
    return table(["", *(ENGINES[name].title for name in found)], lines)
