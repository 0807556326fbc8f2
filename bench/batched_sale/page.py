"""The tables of bench/results/batched_sale.md, and the aims."""

import statistics
from collections.abc import Iterator, Sequence

from ..busy_lock.crew import Round
from ..busy_lock.page import at_least
from ..busy_lock.plan import BATCHED, LOCK, Comparison
from ..common import aims, pages
from ..common.aims import Aim
from ..common.parts import Origin, Results
from ..common.tables import brief, median_and_range, table
from ..rush.engines import ENGINES
from .plan import LOADS, Cell

LEAST_OF_PEER = 4.0
LEAST_OF_PEER_WITH_COMMIT = 10.0
LEAST_OF_BY_HAND = 0.9
MOST_FOR_LONE = {"asyncio": 1.3, "threads": 1.6}


def report(results: Results) -> str:
    """Return the tables of the parts that were measured, and then the aims."""
    sections = [f"## {name}\n\n{text}" for name, text in _tables(results).items()]
    return "\n".join([*sections, aims.section(judge(results))])


def publish(results: Results, origin: Origin) -> None:
    pages.write("batched_sale", {**_tables(results), "summary": _summary(_cells(results, "sale")), "run": origin})


def _cells(results: Results, word: str) -> list[Cell]:
    return [cell for part, cells in results.items() if part.startswith(word) for cell in cells]


def _tables(results: Results) -> dict[str, str]:
    sales = _cells(results, "sale")
    makers = {
        "saturation": (_saturation, [cell for cell in sales if cell.ramp.steps]),
        "sale": (_sale, sales),
        "lone": (_lone, _cells(results, "lone")),
    }
    return {name: make(cells) for name, (make, cells) in makers.items() if cells}


def _title(cell: Cell) -> str:
    return f"{ENGINES[cell.comparison.engine].title}, {cell.comparison.condition}"


def _per_s(rounds: Sequence[Round]) -> str:
    return f"{statistics.median(measured.sales_per_s for measured in rounds):,.0f}"


def _cpu_us(rounds: Sequence[Round]) -> str:
    cpu_s = [measured.cpu_s for measured in rounds if measured.cpu_s is not None]
    return brief(statistics.median(cpu_s) * 1e6) if cpu_s else "–"


def _saturation(cells: Sequence[Cell]) -> str:
    def figure(cell: Cell, callers: int) -> str:
        if callers not in cell.ramp.steps:
            return "–"
        per_s = _per_s([cell.ramp.steps[callers]])
        return f"**{per_s}**" if callers == cell.ramp.saturating else per_s

    rows = [[_title(cell), *(figure(cell, callers) for callers in LOADS)] for cell in cells]
    return table(["", *(f"2 × {callers:,}" for callers in LOADS)], rows)


def _sale(cells: Sequence[Cell]) -> str:
    head = ["", "subject", "callers", "sales/s", "× peer", "× by hand", "batch", "longest wait, ms", "client's CPU, µs"]
    return table(head, [_sale_row(cell, title) for cell in cells for title in cell.comparison.rounds], words=2)


def _sale_row(cell: Cell, title: str) -> list[str]:
    comparison = cell.comparison
    rounds = comparison.rounds[title]
    return [
        _title(cell),
        title,
        f"2 × {cell.callers:,}",
        _per_s(rounds),
        "–" if title == comparison.peer else median_and_range(comparison.ratios(title, comparison.peer)),
        median_and_range(comparison.ratios(title, comparison.by_hand)) if title == BATCHED else "–",
        brief(statistics.median(measured.batch_size for measured in rounds)),
        f"{statistics.median(measured.longest_s for measured in rounds) * 1e3:,.0f}",
        _cpu_us(rounds),
    ]


def _summary(cells: Sequence[Cell]) -> str:
    """Return the sales over HTTP, which the manual shows."""
    rows = []
    for cell in cells:
        if cell.api == "http":
            comparison = cell.comparison
            titles = (LOCK, BATCHED, comparison.peer, comparison.by_hand)
            rates = [_per_s(comparison.rounds[title]) for title in titles]
            rows.append([ENGINES[comparison.engine].title, f"{cell.commit_ms:g} ms", *rates])
    head = ["sales/s", "commit", "`lock`", "`batched`", "redis-py or kazoo behind a mutex", "the same, batched by hand"]
    return table(head, rows)


def _lone_ratios(comparison: Comparison) -> dict[str, list[float]]:
    """Return what a call of ``batched`` costs, divided by what a plain lock costs, for each round."""
    pairs = zip(comparison.rounds[BATCHED], comparison.rounds[LOCK], strict=True)
    return {
        "time": comparison.ratios(LOCK, BATCHED),  # the time of a call is the inverse of the rate
        "CPU": [batched.cpu_s / lock.cpu_s for batched, lock in pairs if batched.cpu_s and lock.cpu_s],
    }


def _lone(cells: Sequence[Cell]) -> str:
    def time_us(rounds: Sequence[Round]) -> str:
        per_s = statistics.median(measured.sales_per_s for measured in rounds)
        return brief(1e6 / per_s) if per_s else "–"

    rows = []
    for cell in cells:
        lock = cell.comparison.rounds[LOCK]
        batched = cell.comparison.rounds[BATCHED]
        ratios = _lone_ratios(cell.comparison)
        times = [time_us(lock), time_us(batched), median_and_range(ratios["time"])]
        rows.append([_title(cell), *times, _cpu_us(lock), _cpu_us(batched), median_and_range(ratios["CPU"])])
    return table(["", "lock, µs", "batched, µs", "× lock", "lock's CPU, µs", "batched's CPU, µs", "× lock's CPU"], rows)


def judge(results: Results) -> Iterator[Aim]:
    for cell in _cells(results, "sale"):
        yield from _of_sale(cell)
    for cell in _cells(results, "lone"):
        most = MOST_FOR_LONE[cell.api]
        for cost, ratios in _lone_ratios(cell.comparison).items():
            yield Aim(
                what=f"{_title(cell)}: a lone caller's {cost}",
                limit=f"≤ {most:g} × lock",
                reached=median_and_range(ratios) if ratios else None,
                holds=bool(ratios) and statistics.median(ratios) <= most,
            )


def _of_sale(cell: Cell) -> Iterator[Aim]:
    comparison = cell.comparison
    if cell.ramp.steps and not cell.ramp.saturating:
        yield Aim(f"{_title(cell)}: the load", "saturates batching", f"not up to 2 × {cell.callers:,}", holds=False)
    least_of_peer = LEAST_OF_PEER_WITH_COMMIT if cell.commit_ms else LEAST_OF_PEER
    for other, least in ((comparison.peer, least_of_peer), (comparison.by_hand, LEAST_OF_BY_HAND)):
        yield at_least(least, comparison, BATCHED, other)
