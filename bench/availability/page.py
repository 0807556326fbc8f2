"""The tables of bench/results/availability.md."""

from collections.abc import Callable, Iterator, Sequence

from ..common import aims, pages
from ..common.parts import Origin, Results
from ..common.tables import table
from . import safety
from .contenders import CONTENDERS, SAFETY_CONTENDERS
from .faults import FAULTS
from .hashing.contenders import BARE_RINGS
from .hashing.contenders import CONTENDERS as HASHING_CONTENDERS
from .hashing.trial import FAULTS as HASHING_FAULTS
from .pairs import PAIRS
from .tally import Downtime, median
from .trial import Outcome

AIM_FACTOR = 1.25
AIM_MARGIN_S = 1.0
"""The router and the cache should lose at most AIM_FACTOR times a bare ring's seconds, plus this margin."""
NODE_FAULTS = ("slow", "death")
"""The README quotes these faults of the router, so they have a section that can be measured alone."""


def cell(downtime: Downtime) -> str:
    text = f"{downtime.during_s:.1f} + {downtime.after_s:.1f}" if downtime.during_s or downtime.after_s else "0"
    if not downtime.is_back:
        text += ", not back"
    if downtime.before_s:
        text += f" ({downtime.before_s:.1f} before the fault)"
    return text


def _harm_cell(harm: safety.Harm) -> str:
    """Return second holders/stale writes. A service that stayed down could do no harm, so it gets no zeros."""
    is_harmless = not (harm.second_holders or harm.stale_writes)
    if is_harmless and not harm.downtime.is_back:
        return "no service"
    return f"{harm.second_holders}/{harm.stale_writes}"


def _table(results: Results, downtime_of: Callable[[Outcome], Downtime]) -> str:
    titles = [contender.title for contender in CONTENDERS]
    rows = []
    for name, fault in FAULTS.items():
        if outcomes := results.get(f"locks-{name}"):
            cells = [cell(downtime_of(outcomes[title])) if title in outcomes else "–" for title in titles]
            rows.append([fault.title, *cells])
    return table(["fault", *titles], rows)


def _safety_table(results: Results, cell_of: Callable[[safety.Harm], str]) -> str:
    faults = {f"locks-safety-{name}": fault.title for name, fault in safety.FAULTS.items()}
    columns = {title: results[part] for part, title in faults.items() if part in results}
    titles = [contender.title for contender in SAFETY_CONTENDERS]
    rows = [[title, *(cell_of(harms[title]) for harms in columns.values())] for title in titles]
    return table(["contender", *columns], rows)


def _range(trials: Sequence[Downtime]) -> str:
    totals = [trial.total_s for trial in trials]
    return f"{min(totals):.1f} to {max(totals):.1f}"


def _pairs_table(results: Results) -> str:
    rows = []
    for name, pair in PAIRS.items():
        if trials := results.get(f"pairs-{name}"):
            ours, theirs = trials[pair.holdfast.name], trials[pair.peer.name]
            medians = [cell(median(ours)), cell(median(theirs))]
            rows.append([pair.title, pair.peer.name, *medians, _range(ours), _range(theirs), str(len(ours))])
    head = ["fault", "the peer is", "holdfast", "peer", "holdfast, range", "peer, range", "trials"]
    return table(head, rows, words=2)


def hashing_part(fault: str) -> str:
    """Return the name of the part that measures this fault of the router and the store."""
    return f"hashing-node-{fault}" if fault in NODE_FAULTS else f"hashing-{fault}"


def _hashing_table(results: Results, section: str, cell_of: Callable[[Sequence[Downtime]], str]) -> str:
    rows = []
    for name, fault in HASHING_FAULTS.items():
        if trials := results.get(f"{section}-{name}"):
            cells = [cell_of(trials[title]) if title in trials else "–" for title in HASHING_CONTENDERS]
            rows.append([fault.title, *cells])
    return table(["fault", *HASHING_CONTENDERS], rows)


def _hashing_aims(results: Results) -> Iterator[aims.Aim]:
    for title, bare_ring in BARE_RINGS.items():
        for name, fault in HASHING_FAULTS.items():
            trials = results.get(hashing_part(name), {})
            if title in trials and bare_ring in trials:
                limit_s = AIM_FACTOR * median(trials[bare_ring]).total_s + AIM_MARGIN_S
                middle = median(trials[title])
                reached = f"{middle.total_s:.1f} s ({_range(trials[title])})"
                holds = middle.is_back and middle.total_s <= limit_s
                yield aims.Aim(f"{title}, {fault.title}", f"at most {limit_s:.1f} s", reached, holds)


def section_of(part: str) -> str:
    """Return "locks", "locks-safety", "pairs", "hashing" or "hashing-node"."""
    return part.rpartition("-")[0]


def _tables(results: Results) -> dict[str, str]:
    """Return the tables of the sections that have results."""
    sections = set(map(section_of, results))
    tables = {}
    if "locks" in sections:
        tables["locking"] = _table(results, lambda outcome: outcome.locking)
        tables["plain"] = _table(results, lambda outcome: outcome.plain)
    if "locks-safety" in sections:
        tables["safety"] = _safety_table(results, _harm_cell)
        tables["safety-seconds"] = _safety_table(results, lambda harm: cell(harm.downtime))
    if "pairs" in sections:
        tables["pairs"] = _pairs_table(results)
    for section in sorted(sections & {"hashing", "hashing-node"}):
        tables[section] = _hashing_table(results, section, lambda trials: cell(median(trials)))
        tables[f"{section}-ranges"] = _hashing_table(results, section, _range)
    return tables


def report(results: Results) -> str:
    legend = "Seconds without service during + after the fault, or second holders/stale writes"
    tables = "\n".join(f"{name}\n\n{text}" for name, text in _tables(results).items())
    return f"{legend}\n\n{tables}\n{aims.section(_hashing_aims(results))}"


def publish(results: Results, origin: Origin) -> None:
    """Write the sections that have results. The others keep their figures, and the line that dates them."""
    blocks: dict[str, object] = {**_tables(results), **{f"{section_of(part)}-run": origin for part in results}}
    pages.write("availability", blocks, owns=lambda place: place in blocks)
