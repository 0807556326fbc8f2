"""The results of `python -m bench store`: the full tables and aims that it prints, and the tables of its page."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from holdfast._util.numbers import duration, percent

from ..common import aims, pages
from ..common.aims import Aim
from ..common.pages import either
from ..common.parts import Origin
from ..common.tables import brief, table
from . import django_cache
from .bulk import Bulk
from .clients import KINDS, OURS
from .deaths import KILLED, STOPPED, Outage
from .growth import Growth
from .speed import COUNTERS, COUNTS, FLOOR, GET, INCR, MANY, ONE, SET, Speeds, median_us

CALLS = (GET, SET, INCR, MANY)
AROUND = (-1, 0, 1, 2, 4)
"""The columns of the latency tables in the report, as offsets in seconds from when a node fails or is restored."""

P99_S, SUCCESS, HITS = 0.25, 0.999, 0.99
RATIO_GET, RATIO_MANY, RATIO_SET = 1.2, 1.2, 3.0
MORE_COPIES, SLOWER = 1.05, 2.0
MILLION_S, MORE_MEMORY = 300.0, 1.5
"""`MILLION_S` is for a million keys; fewer keys get their share of it."""


class Found(NamedTuple):
    """All results of the key-value store benchmark. A field is None or empty if its measurement was skipped.

    ``deaths`` has the results of node failures, keyed by library and type of failure. ``growth`` has the results of
    adding a node under load. ``idle`` has those of adding a node to an idle store with very many keys.
    """

    speeds: Speeds | None
    deaths: Mapping[tuple[str, str], Outage]
    growth: Growth | None
    idle: Growth | None


def report(found: Found) -> str:
    """Return all tables, and then the aims."""
    judged = [*_speeds(found), *_deaths(found), *_growth(found), *_bulk(found)]
    return "\n".join([*_details(found), aims.section(judged)])


def publish(found: Found, origin: Origin) -> None:
    """Write bench/results/store.md, except for the section on Django's cache."""
    pages.write("store", blocks(found, origin), owns=lambda place: place not in django_cache.PLACES)


def blocks(found: Found, origin: Origin) -> dict[str, str]:
    """Return the tables of bench/results/store.md, by their places."""
    assert found.speeds
    assert found.idle
    assert found.idle.bulk
    rounds = len(next(iter(found.speeds.times.values())))
    away_s = either(one.back_at - one.struck_at for one in found.deaths.values())
    return {
        "speed": _ratio_table(found.speeds),
        "killed": _outage_table(found, KILLED),
        "stopped": _outage_table(found, STOPPED),
        "growth": _growth_table(found),
        "bulk": _bulk_table(found.idle.bulk),
        "run": f"{origin}\nRounds of single calls: {rounds}. A failed node returns after {away_s} s.\n",
    }


def _ratio_table(speeds: Speeds) -> str:
    def cell(title: str) -> str:
        return f"{speeds.times.ratio(title, speeds.bases[title]).median:.2f}"

    rows = [[who, *(cell(f"{what}: {who}") for what in CALLS)] for who in _clients(speeds) if who != FLOOR]
    return table(["", *CALLS], rows)


def _outage_table(found: Found, how: str) -> str:
    rows = [
        [KINDS[kind].title, one.troubles.total(), _counted(one.wrong), percent(one.hits), duration(one.longest_s)]
        for (kind, by), one in found.deaths.items()
        if by == how
    ]
    return table(["", "failed calls", "wrong reads", "keys found", "longest call"], rows)


def _growth_table(found: Found) -> str:
    rows = [
        [f"{one.keys:,}", f"{one.copied:,}", duration(one.took_s), f"{one.mover_bytes / 2**20:.0f} MiB",
         *(duration(p99_s) if p99_s else "–" for p99_s in (one.quiet_p99_s, one.moving_p99_s))]
        for one in (found.growth, found.idle)
        if one is not None
    ]  # fmt: skip
    return table(["keys", "copies moved", "time", "memory", "p99 before", "p99 meanwhile"], rows)


def _clients(speeds: Speeds) -> list[str]:
    return list(dict.fromkeys(title.partition(": ")[2] for title in speeds.times))


# -- aims


def _speeds(found: Found) -> Iterator[Aim]:
    if found.speeds is not None:
        for what, who, aim, on in (
            (GET, ONE, RATIO_GET, "cache, one node"),
            (MANY, KINDS["cache"].title, RATIO_MANY, "cache, five nodes"),
            (SET, KINDS["strict"].title, RATIO_SET, "strict, five nodes"),
        ):
            title = f"{what}: {who}"
            ratio = found.speeds.times.ratio(title, found.speeds.bases[title])
            yield Aim(f"{on}: {what} / redis-py's", f"≤ {aim:g}", str(ratio), ratio.median <= aim)
        for name, counted in found.speeds.counted.items():
            title = f"{INCR}: {KINDS[name].title}"
            ratio = found.speeds.times.ratio(title, found.speeds.bases[title])
            yield Aim(
                f"{name}, five nodes: {INCR} by {COUNTERS} threads at once",
                f"{COUNTS} of {COUNTS}",
                f"{counted} of {COUNTS}; alone, {ratio.median:.2f} × redis-py's time",
                counted == COUNTS,
            )


def _deaths(found: Found) -> Iterator[Aim]:
    for (kind, how), one in found.deaths.items():
        if kind not in OURS:
            continue
        node = f"{kind}: one of five nodes {how}"
        p99_s = one.struck.p99_s
        yield Aim(f"{node}: p99 in that second", f"≤ {duration(P99_S)}", duration(p99_s), p99_s <= P99_S)
        yield Aim(f"{node}: success", f"≥ {percent(SUCCESS)}", percent(one.success), one.success >= SUCCESS)
        yield Aim(f"{node}: wrong reads", "0", _counted(one.wrong), not one.wrong)
        yield Aim(f"{node}: found, after failover", f"≥ {percent(HITS)}", percent(one.hits), one.hits >= HITS)


def _growth(found: Found) -> Iterator[Aim]:
    if (one := found.growth) is not None:
        more, slower = one.copied / one.planned, one.moving_p99_s / one.quiet_p99_s
        yield Aim("a node added under load: copied / planned", f"≤ {MORE_COPIES:g}", f"{more:.3f}", more <= MORE_COPIES)
        yield Aim("the same: p99 meanwhile / before", f"≤ {SLOWER:g}", f"{slower:.2f}", slower <= SLOWER)
        yield Aim("the same: failed, wrong", "0, 0", f"{one.failed}, {one.wrong}", not one.failed and not one.wrong)
    if (many := found.idle) is not None:
        what = f"{many.keys:,} keys: a fifth of all copies is moved"
        limit_s = MILLION_S * many.keys / 1e6
        yield Aim(what, f"≤ {duration(limit_s)}", duration(many.took_s), many.took_s <= limit_s)
        if one is not None:
            more = many.mover_bytes / one.mover_bytes
            what = f"the same: memory of the mover / that for {one.keys:,} keys"
            yield Aim(what, f"≤ {MORE_MEMORY:g}", f"{more:.2f}", more <= MORE_MEMORY)


def _bulk(found: Found) -> Iterator[Aim]:
    if found.idle is not None and (bulk := found.idle.bulk) is not None:
        limit_s = MILLION_S * bulk.keys / 1e6
        for what, count, took_s in (
            ("import from one Redis server, with its check", bulk.imported, bulk.import_s),
            ("scan", bulk.scanned, bulk.scan_s),
        ):
            aim, reached = f"all, ≤ {duration(limit_s)}", f"{count:,}, {duration(took_s)}"
            yield Aim(f"{bulk.keys:,} keys: {what}", aim, reached, count == bulk.keys and took_s <= limit_s)


# -- the full tables


def _details(found: Found) -> Iterator[str]:
    if found.speeds is not None:
        yield "## While all is well\n"
        yield _speed_table(found.speeds)
    for how in (KILLED, STOPPED):
        some = {kind: one for (kind, by), one in found.deaths.items() if by == how}
        if some:
            yield f"## A node is {how}\n"
            yield table(
                ["", "success", "failed", "wrong reads", "found, after failover", "longest call"],
                [
                    [KINDS[kind].title, percent(one.success), _counted(one.troubles), _counted(one.wrong),
                     percent(one.hits), duration(one.longest_s)]
                    for kind, one in some.items()
                ],
            )  # fmt: skip
            for title, which in (("it dies", "struck_at"), ("it is back", "back_at")):
                yield f"Median / p99 of calls, and how many failed, in seconds from when {title}:\n"
                yield table(
                    ["", *(f"{second:+d} s" for second in AROUND)],
                    [[KINDS[kind].title, *_around(one, getattr(one, which))] for kind, one in some.items()],
                )
    if found.growth or found.idle:
        yield "## A node is added\n"
        yield _growth_table(found)
    if found.idle is not None and found.idle.bulk is not None:
        yield "## All keys\n"
        yield _bulk_table(found.idle.bulk)


def _bulk_table(bulk: Bulk) -> str:
    rows = [
        ["import from one Redis server, with its check", duration(bulk.import_s), f"{bulk.keys / bulk.import_s:,.0f}"],
        ["scan", duration(bulk.scan_s), f"{bulk.keys / bulk.scan_s:,.0f}"],
        ["redis-py's scan of that one server", duration(bulk.plain_scan_s), f"{bulk.keys / bulk.plain_scan_s:,.0f}"],
    ]
    return table([f"{bulk.keys:,} keys", "time", "keys/s"], rows)


def _speed_table(speeds: Speeds) -> str:
    """Return a table of each library's median latency for get, set, incr and get_many, also
    relative to plain redis-py.
    """
    rows: list[list[object]] = []
    for who in _clients(speeds):
        row: list[object] = [who]
        for what in CALLS:
            title = f"{what}: {who}"
            row += [
                brief(median_us(speeds, title)),
                "" if who == FLOOR else speeds.times.ratio(title, speeds.bases[title]),
            ]
        rows.append(row)
    return table(["µs; and / redis-py's", *(head for what in CALLS for head in (what, ""))], rows)


def _around(one: Outage, at: int) -> Iterator[str]:
    for second in AROUND:
        if not 0 <= at + second < len(one.seconds) or not one.seconds[at + second].count:
            yield "–"
            continue
        shown = one.seconds[at + second]
        failed = f", {shown.failed} failed" if shown.failed else ""
        yield f"{duration(shown.half_s)} / {duration(shown.p99_s)}{failed}"


def _counted(some: Mapping[str, int]) -> str:
    return ", ".join(f"{count} {what}" for what, count in some.items()) or "0"
