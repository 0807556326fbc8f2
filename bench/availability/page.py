"""The tables of docs/measured/availability.md."""

from __future__ import annotations

from collections.abc import Callable

from ..common import pages
from ..common.parts import Origin, Results
from ..common.tables import table
from .contenders import CONTENDERS
from .faults import FAULTS
from .hashing.contenders import CONTENDERS as HASHING_CONTENDERS
from .hashing.trial import FAULTS as HASHING_FAULTS
from .tally import Downtime
from .trial import Outcome


def cell(downtime: Downtime) -> str:
    text = f"{downtime.during_s:.1f} + {downtime.after_s:.1f}" if downtime.during_s or downtime.after_s else "0"
    if not downtime.is_back:
        text += ", not back"
    if downtime.before_s:
        text += f" ({downtime.before_s:.1f} before the fault)"
    return text


def _table(results: Results, downtime_of: Callable[[Outcome], Downtime]) -> str:
    titles = [contender.title for contender in CONTENDERS]
    rows = []
    for name, fault in FAULTS.items():
        if outcomes := results.get(f"locks-{name}"):
            cells = [cell(downtime_of(outcomes[title])) if title in outcomes else "–" for title in titles]
            rows.append([fault.title, *cells])
    return table(["fault", *titles], rows)


def _hashing_table(results: Results) -> str:
    titles = [contender.title for contender in HASHING_CONTENDERS]
    rows = []
    for name, fault in HASHING_FAULTS.items():
        if downtimes := results.get(f"hashing-{name}"):
            rows.append([fault.title, *(cell(downtimes[title]) if title in downtimes else "–" for title in titles)])
    return table(["fault", *titles], rows)


def _tables(results: Results) -> dict[str, str]:
    return {
        "locking": _table(results, lambda outcome: outcome.locking),
        "plain": _table(results, lambda outcome: outcome.plain),
        "hashing": _hashing_table(results),
    }


def report(results: Results) -> str:
    return "\n".join(
        f"Seconds without service for {kind} requests, during + after the fault\n\n{text}"
        for kind, text in _tables(results).items()
    )


def publish(results: Results, origin: Origin) -> None:
    pages.write("availability", {"run": origin, **_tables(results)})
