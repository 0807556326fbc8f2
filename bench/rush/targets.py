"""The aims of `python -m bench rush`. Peers are not judged."""

from collections.abc import Iterator, Sequence

from ..common.aims import Aim
from ..common.parts import Results
from .engines import ENGINES
from .load import FEW, Load
from .plan import AFTERWARDS, LARGEST, Row, of_part

LEAST_RATIO = 0.6
LEAST_RATIOS = {AFTERWARDS: 0.8}
"""The rate afterwards should be the same, but two measurements of one second differ by a fifth."""
QUICK_ENGINES = ("redis", "postgres")
MOST_LATE_S = 0.25
MOST_BYSTANDER_S = 0.5
MOST_TRIPS = {"redis": 1.5, "postgres": 1.5, "zookeeper": 1.5, "etcd": 2.5, "quorum": 3, "mysql": 3}


def judge(results: Results) -> Iterator[Aim]:
    for part in ("locks", "production", "kinds"):
        for name, rows in of_part(results, part).items():
            yield from of_rows(f"{ENGINES[name].title}, {part}", rows, is_quick=name in QUICK_ENGINES)
    for name, found in of_part(results, "trips").items():
        if name in MOST_TRIPS:
            yield _at_most(f"{ENGINES[name].title}: round trips of a hand-over", MOST_TRIPS[name], max(found.values()))


def _has_aims(load: Load, is_quick: bool) -> bool:
    """Return whether more than safety is asked of a spike. The figures of the others are only published."""
    return load.callers < LARGEST.callers and not load.cancels and (load.names == 1 or is_quick)


def of_rows(where: str, rows: Sequence[Row], is_quick: bool = True) -> Iterator[Aim]:
    yield _at_most(f"{where}: overlaps", 0, sum(row.calm.overlaps + row.spike.overlaps for row in rows))
    rows = [row for row in rows if _has_aims(row.spike.load, is_quick)]
    for row in rows:
        least = LEAST_RATIOS.get(row.title, LEAST_RATIO)
        yield Aim(f"{where}: {row.title}", f"≥ {least:g} × {FEW} callers", f"{row.ratio:.2f}", row.ratio >= least)
    calm = {row.calm.load: row.calm for row in rows}
    outcomes = [*calm.values(), *(row.spike for row in rows)]
    yield _at_most(f"{where}: latest timeout, s", MOST_LATE_S, max(outcome.late_s for outcome in outcomes))
    yield _at_most(f"{where}: other errors", 0, sum(outcome.errors.total() for outcome in outcomes))
    yield _at_most(f"{where}: bystander's lost leases", 0, sum(outcome.leases_lost for outcome in outcomes))
    yield _at_most(f"{where}: bystander's lock, s", MOST_BYSTANDER_S, max(outcome.bystander_s for outcome in outcomes))


def _at_most(what: str, limit: float, reached: float) -> Aim:
    return Aim(what, f"≤ {limit:g}", round(reached, 2), reached <= limit)
