"""Generate the tables in docs/project/evidence.md from the test results in the folder docs/project/evidence.

A test fails if a table is out of date.
"""

from __future__ import annotations

import json
import math
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from simulator.protocols import KINDS

FOLDER = Path(__file__).resolve().parent.parent / "docs" / "project" / "evidence"
PAGE = FOLDER.parent / "evidence.md"
PLACE = re.compile(r"(<!-- table: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
"""A pattern that matches a generated table in evidence.md, from ``<!-- table: NAME -->`` to ``<!-- end -->``."""
Run = dict[str, Any]


def load(name: str, folder: Path = FOLDER) -> list[Run]:
    """Return the saved test results from the JSON Lines file ``<name>.jsonl`` in ``folder``. A
    missing file gives an empty list.
    """
    path = folder / f"{name}.jsonl"
    return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []


def latest(name: str) -> list[Run]:
    """Return the saved test results from the file ``<name>.jsonl``, keeping only the last result of each test.

    Two results belong to the same test if their fields "protocol", "engine", "place" and "name" are all equal.
    """
    found: dict[tuple[Any, ...], Run] = {}
    for run in load(name):
        found[tuple(run.get(field) for field in ("protocol", "engine", "place", "name"))] = run
    return list(found.values())


def most(seen: int) -> float:
    """Return the upper 95 % confidence bound for the mean of a Poisson distribution, after observing ``seen`` events.

    For example, if no events were seen, the result is about 3 (the "rule of three").
    """

    def chance(mean: float) -> float:
        """Return the probability that a Poisson variable with this ``mean`` is at most the
        observed number of events.
        """
        term = total = math.exp(-mean)
        for count in range(1, seen + 1):
            term *= mean / count
            total += term
        return total

    low, high = 0.0, 10.0 + 3 * seen
    for _ in range(60):
        middle = (low + high) / 2
        low, high = (middle, high) if chance(middle) > 0.05 else (low, middle)
    return high


def bound(seen: int, tried: int) -> str:
    """Format a table cell for ``seen`` failures in ``tried`` attempts, such as "0 in 1,000: under 0.3 %". The
    percentage is the upper 95 % confidence bound of the failure rate.
    """
    if not tried:
        return "–"
    share = most(seen) / tried
    return f"{seen} in {tried:,}: under {share * 100:.2g} %" if share < 1 else f"{seen} in {tried:,}"


def table(head: list[str], rows: list[list[str]], numbers: int = 0) -> str:
    """Return a table in Markdown. Its last ``numbers`` columns are aligned to the right."""
    rule = ["---"] * (len(head) - numbers) + ["---:"] * numbers
    return "".join(f"| {' | '.join(row)} |\n" for row in (head, rule, *rows))


def tests() -> str:
    counts = ["passed", "failed", "skipped"]
    rows = [
        [one["name"], *(f"{one[name]:,}" for name in counts), f"{one['seconds'] / 60:.0f}"] for one in latest("tests")
    ]
    return table(["run", *counts, "minutes"], rows, 4)


def distinct(runs: list[Run]) -> list[Run]:
    """Return runs of the simulator in which no seed counts twice. Of two that overlap, the longer one stays."""
    kept: list[Run] = []
    for run in sorted(runs, key=lambda one: -one["seeds"]):
        same = (one for one in kept if one["protocol"] == run["protocol"])
        if all(run["last"] < one["first"] or one["last"] < run["first"] for one in same):
            kept.append(run)
    return kept


def simulator() -> str:
    """Return a table with a row for each engine, which adds up the runs of its workloads."""
    engines: dict[str, list[Run]] = {}
    for run in distinct(load("simulator")):
        engines.setdefault(KINDS[run["protocol"]].backend.name, []).append(run)
    rows: list[list[str]] = []
    for engine, runs in engines.items():
        seeds, *more, failed = (
            sum(run[name] for run in runs) for name in ("seeds", "wild", "acquisitions", "faults", "violations")
        )
        workloads = len({run["protocol"] for run in runs})
        rows.append([engine, *(f"{count:,}" for count in (workloads, seeds, *more)), bound(failed, seeds)])
    counts = ["workloads", "seeds", "of them wild", "acquisitions", "faults", "seeds with a violation, at 95 %"]
    return table(["engine", *counts], rows, len(counts))


def violations(storm: Run) -> str:
    wrong = [f"{one['workload']}, {one['checker']}: {count} × {kind}" for one in storm["verdicts"] if one["promised"]
             for kind, count in one["violations"].items()]  # fmt: skip
    unsure = [f"{one['workload']}, {one['checker']}: undecided" for one in storm["verdicts"] if one["undecided"]]
    return "; ".join([*wrong, *unsure]) or "none"


def lost_bare(storm: Run) -> int:
    return sum(sum(one["violations"].values()) for one in storm["verdicts"] if not one["promised"])


def storms() -> str:
    rows = [
        [one["engine"], f"{one['seconds'] / 60:.1f}", f"{sum(one['faults'].values()):,}",
         f"{sum(one['acquired'].values()):,}", bound(_broken(one), sum(one["acquired"].values())),
         str(lost_bare(one)), violations(one)]
        for one in latest("storms")
    ]  # fmt: skip
    head = ["engine", "minutes", "faults", "turns", "violations by turn, at 95 %",
            "lost in a bare file", "what was promised and not kept, or not decided"]  # fmt: skip
    return table(head, rows)


def _broken(storm: Run) -> int:
    return sum(sum(one["violations"].values()) for one in storm["verdicts"] if one["promised"])


def faults() -> str:
    kinds = sorted({kind for one in latest("storms") for kind in one["faults"]})
    rows = [[one["engine"], *(f"{one['faults'].get(kind, 0):,}" for kind in kinds)] for one in latest("storms")]
    return table(["engine", *kinds], rows, len(kinds))


def turns() -> str:
    kinds = list(dict.fromkeys(kind for one in latest("storms") for kind in one["acquired"]))
    rows = [
        [one["engine"], *(f"{one['acquired'][kind]:,}" if kind in one["acquired"] else "–" for kind in kinds)]
        for one in latest("storms")
    ]
    return table(["engine", *kinds], rows, len(kinds))


def rivals() -> str:
    rows = [
        [one["place"], one["name"], f"{one['turns']:,}", f"{one['two_at_once']:,}",
         bound(one["lost_updates"], one["updates"]),
         "–" if one["orphan_s"] is None else f"{one['orphan_s']:.1f} s", f"{one['go_on_s']:.1f} s",
         str(one["told"]), str(one["joined_unawares"])]
        for one in latest("rivals")
    ]  # fmt: skip
    head = ["on", "lock", "turns", "two at once", "lost updates, at 95 %", "after a kill", "nobody for",
            "told of a loss", "joined unawares"]  # fmt: skip
    return table(head, rows, 7)


def soak() -> str:
    """Return a table of the operations of each part of the soak, with a mark at those that found a problem."""
    runs = {(one["engine"], one["name"]): one for one in latest("soak")}
    engines, parts = (list(dict.fromkeys(key[at] for key in runs)) for at in (0, 1))

    def cell(one: Run | None) -> str:
        return "–" if one is None else f"{one['operations']:,}" + ", failed" * bool(one["problems"])

    rows = [[engine, *(cell(runs.get((engine, part))) for part in parts)] for engine in engines]
    return table(["engine", *parts], rows, len(parts))


def runs() -> str:
    """Return a table of when and where each part ran, and on how many different commits."""
    rows: list[list[str]] = []
    for name in ("tests", "simulator", "storms", "rivals", "soak"):
        found = load(name)
        dates = sorted({one["date"] for one in found})
        machines = sorted({one["machine"].partition(", 20")[0] for one in found})  # the rest is a date and a remark
        rows.append([name, ", ".join(dates), "; ".join(machines), str(len({one["commit"] for one in found}))])
    return table(["part", "date", "machine", "commits"], rows, 1)


TABLES: dict[str, Callable[[], str]] = {
    one.__name__: one for one in (tests, simulator, storms, faults, turns, rivals, soak, runs)
}


def written(page: str) -> str:
    return re.sub(PLACE, lambda one: f"{one[1]}\n{TABLES[one[2]]()}\n{one[3]}", page)


def main() -> int:
    PAGE.write_text(written(PAGE.read_text()))
    return 0


if __name__ == "__main__":
    sys.exit(main())
