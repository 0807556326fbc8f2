"""Format the report of `make bench-fleet`: which performance targets were met, and the results
for each engine and library.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from ..placement_timing import table
from .elections import Election
from .engines import ENGINES, FleetEngine
from .peers import TITLES
from .sale import Sale
from .sharing import SETTLES_WITHIN_S, Change, Round
from .storm import JUDGED, Storm

CHANGES = {"start": "all start", "killed": "one is SIGKILLed", "joined": "one joins"}


class Target(NamedTuple):
    """A performance or correctness target, the value that was measured, and whether the target was met."""

    engine: str
    what: str
    aim: str
    reached: str
    holds: bool


class Found(NamedTuple):
    """All results of `make bench-fleet`. Each field is keyed by the engine's name, and has no entry for an
    engine that was not measured.
    """

    elections: Mapping[str, Election]
    sharing: Mapping[str, Mapping[str, Sequence[Round]]]
    """The rounds of the partition assignment benchmark, as ``sharing[engine][library]``. The library
    key of holdfast is "owner".
    """
    sales: Mapping[str, Sale]
    storms: Mapping[str, Storm]


def targets(found: Found, sharing_ttl_s: float) -> str:
    rows = [*_elections(found), *_sharing(found, sharing_ttl_s), *_sales(found), *_storms(found)]
    cells = [[one.engine, one.what, one.aim, one.reached, "holds" if one.holds else "**not reached**"] for one in rows]
    return table(["", "", "aim", "reached", ""], cells, words=5)


def _elections(found: Found) -> Iterator[Target]:
    for name, one in found.elections.items():
        engine = ENGINES[name]
        # On SQLite, other processes notice at once that the leader has died.
        limit_s = 0.2 if name == "sqlite" else engine.ttl_s + 0.3
        yield _within(engine, f"leader SIGKILLed, TTL {engine.ttl_s:g} s, until the next leads", limit_s, one.killed)
        yield _within(engine, "leader resigns, until the next leads", 0.05, one.resigned)


def _sharing(found: Found, ttl_s: float) -> Iterator[Target]:
    for name, kinds in found.sharing.items():
        rounds, engine = kinds["owner"], ENGINES[name]
        yield _within(engine, "partitions: from start until owned and even", 3, [one.start.settled_s for one in rounds])
        kill = f"partitions, TTL {ttl_s:g} s: one SIGKILLed, until all are owned and even"
        yield _within(engine, kill, ttl_s + 1, [one.killed.settled_s for one in rounds])
        yield _within(
            engine, "partitions: one joins, until owned and even", 2, [one.joined.settled_s for one in rounds]
        )
        moves = max(one.joined.moved / one.joined.least for one in rounds)
        yield Target(engine.title, "partitions: one joins, moves", "≤ 1.1 × the least", f"{moves:.2f}", moves <= 1.1)


def _sales(found: Found) -> Iterator[Target]:
    for name, sale in found.sales.items():
        what = f"flash sale, {sale.orders:,} orders, {sale.kills} kills: oversold or lost"
        yield Target(ENGINES[name].title, what, "0", "; ".join(sale.wrong) or "0", not sale.wrong)


def _storms(found: Found) -> Iterator[Target]:
    for name, storm in found.storms.items():
        what = f"{storm.minutes:.0f} minutes of storm: {', '.join(JUDGED)}"
        reached = ", ".join(map(str, storm.wrong))
        yield Target(ENGINES[name].title, what, "0, 0, 0", reached, storm.outcome.ok)


def _within(engine: FleetEngine, what: str, limit_s: float, reached: Sequence[float]) -> Target:
    median = statistics.median(reached)  # this may be NaN, which is checked below
    bad = any(map(math.isnan, reached))
    return Target(engine.title, what, f"≤ {_time(limit_s)}", _times(reached), median <= limit_s and not bad)


# -- the report's tables of detailed results


def details(found: Found) -> Iterator[str]:
    if found.elections:
        yield "## Elections\n"
        rows = [
            [ENGINES[name].title, f"{ENGINES[name].ttl_s:g} s", _time(ENGINES[name].expiry_s(ENGINES[name].ttl_s)),
             _times(one.killed), len(one.killed), _times(one.resigned), len(one.resigned)]
            for name, one in found.elections.items()
        ]  # fmt: skip
        yield table(["", "TTL", "a dead claim stands", "SIGKILLed", "n", "resigned", "n"], rows)
        yield from (f"- {engine.title}: {engine.note}." for engine in ENGINES.values() if engine.note)
        yield ""
    for name, kinds in found.sharing.items():
        yield f"## Partitions on {ENGINES[name].title}\n"
        for field, title in CHANGES.items():
            changes = {kind: [getattr(one, field) for one in rounds] for kind, rounds in kinds.items()}
            yield f"### {title[0].upper()}{title[1:]}\n"
            yield table(
                [
                    "",
                    "settled after",
                    "longest without owner",
                    "claimed twice",
                    "moved",
                    "least possible",
                    "most / mean",
                ],
                [[TITLES[kind], *_cells(some, field)] for kind, some in changes.items()],
            )
    if found.sales:
        yield "## Flash sale\n"
        rows = [
            [ENGINES[name].title, f"{one.orders:,}", f"{one.served:,} of {one.stock:,}", one.kills,
             f"{one.orders / one.seconds:,.0f}", "; ".join(one.wrong) or "nothing"]
            for name, one in found.sales.items()
        ]  # fmt: skip
        yield table(["", "orders", "sold", "kills", "orders/s", "wrong"], rows)
    if found.storms:
        yield "## Storm\n"
        yield from (f"{ENGINES[name].title}: {one}\n".replace("\n", "\n\n", 1) for name, one in found.storms.items())


def _cells(some: Sequence[Change], field: str) -> list[object]:
    moves = [one.moved for one in some]
    return [
        _times([one.settled_s for one in some]),
        "–" if field == "start" else _times([one.longest_gap_s for one in some]),
        _numbers([one.twice for one in some]),
        "–" if field == "start" else _numbers(moves),
        "–" if field == "start" else _numbers([one.least for one in some]),
        f"{max(one.load for one in some):.2f}",
    ]


def _numbers(values: Sequence[int]) -> str:
    least, most = min(values), max(values)
    return f"{least}" if least == most else f"{least} … {most}"


def _times(values: Sequence[float]) -> str:
    """Format the durations ``values``, given in seconds, as "median (minimum … maximum)".

    NaN stands for a measurement that timed out. If there are any, the text says how many instead.
    """
    if any(map(math.isnan, values)):
        never = sum(map(math.isnan, values))
        return f"not in {SETTLES_WITHIN_S:.0f} s ({never} of {len(values)})"
    least, most = min(values), max(values)
    median = _time(statistics.median(values))
    return median if len(values) == 1 else f"{median} ({_time(least)} … {_time(most)})"


def _time(seconds: float) -> str:
    return f"{seconds * 1e3:.0f} ms" if seconds < 0.995 else f"{seconds:.2f} s"
