"""The results of `python -m bench fleet`: the full tables and aims that it prints, and the tables of its page."""

import math
import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from ..common import aims
from ..common.aims import Aim
from ..common.pages import either
from ..common.parts import Origin
from ..common.tables import table
from .elections import Election
from .engines import ENGINES, FleetEngine
from .peers import TITLES
from .sale import Sale
from .sharing import SETTLES_WITHIN_S, Change, Round
from .storm import JUDGED, Storm

SHARING_TTL_S = 3.0
CHANGES = {"start": "All start", "killed": "One is killed", "joined": "One joins"}


class Found(NamedTuple):
    """All results of `python -m bench fleet`. Each field is keyed by the engine's name, and has no entry for an
    engine that was not measured.
    """

    elections: Mapping[str, Election]
    sharing: Mapping[str, Mapping[str, Sequence[Round]]]
    """The rounds of the partition assignment benchmark, as ``sharing[engine][library]``. The library
    key of holdfast is "owner".
    """
    sales: Mapping[str, Sale]
    storms: Mapping[str, Storm]


def report(found: Found) -> str:
    """Return all tables, and then the aims."""
    judged = [*_elections(found), *_sharing(found, SHARING_TTL_S), *_sales(found), *_storms(found)]
    return "\n".join([*_details(found), aims.section(judged)])


def blocks(found: Found, origin: Origin) -> dict[str, str]:
    """Return the tables of bench/results/fleet.md, by their places."""
    rounds = either(len(kinds["owner"]) for kinds in found.sharing.values())
    kills, resignations = (either(map(len, times)) for times in zip(*found.elections.values(), strict=True))
    run = f"{origin}\nLeaders killed: {kills}. Leaders that resigned: {resignations}. Rounds of partitions: {rounds}.\n"
    return {"elections": _takeovers(found), "partitions": _moves(found), "sale": _orders(found), "run": run}


def _takeovers(found: Found) -> str:
    rows = [
        [ENGINES[name].title, f"{ENGINES[name].ttl_s:g} s", _times(one.killed), _times(one.resigned)]
        for name, one in found.elections.items()
    ]
    return table(["", "`ttl_s`", "the leader is killed", "the leader resigns"], rows)


def _moves(found: Found) -> str:
    def settled(changes: Sequence[Change]) -> str:
        times = [one.settled_s for one in changes]
        unsettled = sum(map(math.isnan, times))
        return f"{unsettled} of {len(times)} unsettled" if unsettled else _time(statistics.median(times))

    rows = [
        [f"{ENGINES[name].title}, {TITLES[kind]}", *map(settled, zip(*rounds, strict=True)),
         max(one.joined.moved for one in rounds), max(change.twice for one in rounds for change in one)]
        for name, kinds in found.sharing.items()
        for kind, rounds in kinds.items()
    ]  # fmt: skip
    return table(["", *map(str.lower, CHANGES.values()), "moved", "owned twice"], rows)


def _orders(found: Found) -> str:
    rows = [
        [ENGINES[name].title, f"{one.orders:,}", one.kills, f"{one.orders / one.seconds:,.0f}",
         "; ".join(one.wrong) or "none"]
        for name, one in found.sales.items()
    ]  # fmt: skip
    return table(["", "orders", "kills", "orders/s", "errors"], rows)


# -- aims


def _elections(found: Found) -> Iterator[Aim]:
    for name, one in found.elections.items():
        engine = ENGINES[name]
        # On SQLite, other processes notice at once that the leader has died.
        limit_s = 0.2 if name == "sqlite" else engine.ttl_s + 0.3
        yield _within(engine, f"leader SIGKILLed, TTL {engine.ttl_s:g} s, until the next leads", limit_s, one.killed)
        yield _within(engine, "leader resigns, until the next leads", 0.05, one.resigned)


def _sharing(found: Found, ttl_s: float) -> Iterator[Aim]:
    for name, kinds in found.sharing.items():
        rounds, engine = kinds["owner"], ENGINES[name]
        yield _within(engine, "partitions: from start until owned and even", 3, [one.start.settled_s for one in rounds])
        kill = f"partitions, TTL {ttl_s:g} s: one SIGKILLed, until all are owned and even"
        yield _within(engine, kill, ttl_s + 1, [one.killed.settled_s for one in rounds])
        yield _within(
            engine, "partitions: one joins, until owned and even", 2, [one.joined.settled_s for one in rounds]
        )
        moves = max(one.joined.moved / one.joined.least for one in rounds)
        yield Aim(f"{engine.title}: partitions: one joins, moves", "≤ 1.1 × the least", f"{moves:.2f}", moves <= 1.1)


def _sales(found: Found) -> Iterator[Aim]:
    for name, sale in found.sales.items():
        what = f"flash sale, {sale.orders:,} orders, {sale.kills} kills: oversold or lost"
        yield Aim(f"{ENGINES[name].title}: {what}", "0", "; ".join(sale.wrong) or "0", not sale.wrong)


def _storms(found: Found) -> Iterator[Aim]:
    for name, storm in found.storms.items():
        what = f"{storm.minutes:.0f} minutes of storm: {', '.join(JUDGED)}"
        reached = ", ".join(map(str, storm.wrong))
        yield Aim(f"{ENGINES[name].title}: {what}", "0, 0, 0", reached, storm.outcome.ok)


def _within(engine: FleetEngine, what: str, limit_s: float, reached: Sequence[float]) -> Aim:
    median = statistics.median(reached)  # this may be NaN, which is checked below
    bad = any(map(math.isnan, reached))
    return Aim(f"{engine.title}: {what}", f"≤ {_time(limit_s)}", _times(reached), median <= limit_s and not bad)


# -- the full tables


def _details(found: Found) -> Iterator[str]:
    if found.elections:
        yield "## Elections\n"
        yield _takeovers(found)
    for name, kinds in found.sharing.items():
        yield f"## Partitions on {ENGINES[name].title}\n"
        for field, title in CHANGES.items():
            changes = {kind: [getattr(one, field) for one in rounds] for kind, rounds in kinds.items()}
            yield f"### {title}\n"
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
        yield _orders(found)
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
