"""The results of `python -m bench placement`: the full tables and aims that it prints, and the tables of its page."""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from ..common import aims, pages, shipped
from ..common.aims import Aim
from ..common.parts import Origin, Results
from ..common.tables import brief, table
from ..common.timing import Times
from . import algorithms

NODES, HOT_NODES = (10, 100, 1000), (100, 1000)
UHASHRINGS = ("uhashring, xxh3", "uhashring, md5", "uhashring, ketama")
NOT_SHOWN = ("`len(key)`", "floor", "uhashring, ketama")
SHOWN_SIZE = 1000
"""The page compares the algorithms at this number of nodes."""


class Changes(NamedTuple):
    """The costs of a ring of 1,000 nodes with 512 points each, and the time to build one of 10,000 with 160."""

    build_ms: float
    add_ms: float
    remove_ms: float
    bytes_per_point: float
    build_many_ms: float


def _by_size(results: Results, kind: str) -> dict[int, Any]:
    return {int(part.partition("-")[2]): found for part, found in results.items() if part.startswith(f"{kind}-")}


def report(results: Results) -> str:
    """Return all tables of these parts, and then the aims."""
    sections, judged = [], list[Aim]()
    for nodes, found in _by_size(results, "lookups").items():
        sections.append(_against(f"One key at a time, {nodes} nodes", found, "floor"))
        judged += (aim for keys, times in found.items() for aim in _of_lookups(nodes, keys, times))
    for nodes, found in _by_size(results, "hot").items():
        sections.append(_against(f"A list of hot keys, {nodes} nodes", found, "floor locate"))
        for keys, times in found.items():
            slower = times.ratio("holdfast locate", "floor locate")
            judged.append(Aim(f"`locate`, hot, N = {nodes}, {keys}", "≤ 1.3 × floor", slower, slower.median <= 1.3))
    if "cold" in results:
        sections.append(_against("A million cold keys, 1000 nodes", results["cold"], "floor locate"))
        for keys, times in results["cold"].items():
            for method in ("locate", "locate_slots"):
                gain = times.ratio("numpy, both", f"holdfast {method}")
                judged.append(Aim(f"`{method}`, cold, {keys}", "≥ 3 × as fast as numpy", gain, gain.median >= 3))
    if "changes" in results:
        rows = [[who, *map(brief, one)] for who, one in results["changes"].items()]
        sections.append(f"## Changes and memory\n\n{table(['', *Changes._fields], rows)}")
        judged += _of_changes(results["changes"]["holdfast"])
    if speeds := _by_size(results, "speeds"):
        sections.append(algorithms.tables("Lookups of all algorithms", algorithms.SPEED_HEAD, speeds))
    if reports := _by_size(results, "algorithms"):
        rows = {size: one.rows for size, one in reports.items()}
        sections.append(algorithms.tables("Memory, balance and changes", algorithms.REST_HEAD, rows))
        judged += _of_moves(list(reports.values()))
    return "\n".join([*sections, aims.section(judged)])


def section_of(part: str) -> str:
    """Return "lookups", "algorithms" or "batches", which also has the changes."""
    kind = part.partition("-")[0]
    return {"lookups": "lookups", "speeds": "algorithms", "algorithms": "algorithms"}.get(kind, "batches")


def publish(results: Results, origin: Origin) -> None:
    """Write the sections that have results, each with its origin."""
    tables = {}
    if lookups := _by_size(results, "lookups"):
        tables["lookups"] = _lookups(lookups)
    if "cold" in results:
        cold = {"holdfast, `locate`": "holdfast locate", "xxhash and numpy's `searchsorted`": "numpy, both"}
        tables["batches"] = _least(dict(reversed(results["cold"].items())), cold)
    if "changes" in results:
        changes = [[who, *map(brief, one[:4])] for who, one in results["changes"].items()]
        tables["changes"] = table(["", "build, ms", "add a node, ms", "remove one, ms", "bytes per point"], changes)
    if speeds := _by_size(results, "speeds"):
        joined = {
            size: [[*speed, *rest] for speed, (_, *rest) in zip(speeds[size], one.rows, strict=True)]
            for size, one in _by_size(results, "algorithms").items()
        }
        tables["algorithms"] = _algorithms(joined[SHOWN_SIZE])
        shipped.ship("placement", origin, algorithms.tables("All algorithms", algorithms.HEAD, joined))
    pages.write("placement", {place: f"{text}\n{origin}" for place, text in tables.items()}, owns=tables.__contains__)


def _lookups(lookups: Mapping[int, Mapping[str, Times]]) -> str:
    columns = {
        f"{nodes:,} nodes, {keys}": times for nodes in HOT_NODES for keys, times in reversed([*lookups[nodes].items()])
    }
    return _least(columns, {who: who for who in lookups[100]["ids"] if who not in NOT_SHOWN})


def _least(columns: Mapping[str, Times], rows: Mapping[str, str]) -> str:
    cells = [[title, *(brief(times.least(who)) for times in columns.values())] for title, who in rows.items()]
    return table(["ns per key", *columns], cells)


def _algorithms(found: list[list[str]]) -> str:
    figures = {
        name: {head: cell.split()[0] for head, cell in zip(algorithms.HEAD, cells, strict=True)}
        for name, *cells in found
    }
    lookup_ns = {name: float(row["get_node, hot, ns"].replace(",", "")) for name, row in figures.items()}
    rows = [
        [name, f"{lookup_ns[name] / lookup_ns['`HashRing`']:.1f}", row["bytes / node"], row["remove ms"],
         row["max / mean"], f"{float(row['remove']) / SHOWN_SIZE:.2%}"]
        for name, row in figures.items()
    ]  # fmt: skip
    return table(["", "lookup", "bytes per node", "remove a node, ms", "fullest node", "keys moved"], rows)


def _against(title: str, found: Mapping[str, Times], floor: str) -> str:
    rows = [
        [who, *(cell for times in found.values() for cell in (brief(times.least(who)), times.ratio(who, floor)))]
        for who in next(iter(found.values()))
    ]
    return f"## {title}\n\n" + table(["", *(f"{keys}, {what}" for keys in found for what in ("ns", "× floor"))], rows)


def _of_lookups(nodes: int, keys: str, times: Times) -> Iterator[Aim]:
    best, where = min(UHASHRINGS, key=times.least), f"N = {nodes}, {keys}"
    if nodes > 10:
        slower, gain = times.ratio("holdfast", "floor"), times.ratio(best, "holdfast")
        yield Aim(f"`get_node`, {where}", "≤ 1.3 × floor", slower, slower.median <= 1.3)
        yield Aim(f"`get_node`, {where}", "≥ 15 × as fast as uhashring", gain, gain.median >= 15)
    gain = times.ratio(best, "holdfast, plain Python + xxhash")
    yield Aim(f"without a compiler, with xxhash, {where}", "≥ 1.5 × as fast as uhashring", gain, gain.median >= 1.5)


def _of_changes(found: Changes) -> Iterator[Aim]:
    for what, reached, limit, unit in (
        ("add a node at 1000 × 512 points", found.add_ms, 2, "ms"),
        ("remove a node at 1000 × 512 points", found.remove_ms, 2, "ms"),
        ("memory at 1000 × 512 points", found.bytes_per_point, 24, "bytes a point"),
        ("build 10,000 nodes × 160 points", found.build_many_ms, 1000, "ms"),
    ):
        yield Aim(what, f"≤ {limit} {unit}", brief(reached), reached <= limit)


def _of_moves(reports: list[algorithms.Report]) -> Iterator[Aim]:
    strays = sum(count for one in reports for name, count in one.strays.items() if name != "maglev")
    moved = sum(count for one in reports for name, count in one.moved.items() if name != "maglev")
    yield Aim("moves between nodes that stayed, except Maglev's", "none", f"{strays} of {moved:,}", strays == 0)
    outside = [line for one in reports for line in one.outside]
    within = f"all {sum(one.judged for one in reports)} within three standard deviations"
    yield Aim("moved share", "the ideal, within sampling error", "; ".join(outside) or within, not outside)
