"""Write the tables of docs/project/clusters.md from the saved results: ``python -m tools.cluster_table``.

With ``--run``, scenarios are measured first. Each replaces the saved result of the same deployment, version and event.
"""

from __future__ import annotations

import argparse
import dataclasses
import datetime
import json
import os
import platform
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from holdfast.lab.clusters import aims
from holdfast.lab.clusters.catalog import CLUSTERS, scenarios
from holdfast.lab.clusters.events import EVENTS
from holdfast.lab.clusters.findings import ClusterFindings
from holdfast.lab.clusters.scenario import RESULT, read_result

ROOT = Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs" / "project" / "clusters.md"
SAVED = ROOT / "docs" / "project" / "evidence" / "clusters.jsonl"

Row = dict[str, Any]
"""The ``findings`` of a scenario, with the ``day``, the ``machine`` and its ``load``."""


def saved() -> list[Row]:
    return [json.loads(line) for line in SAVED.read_text().splitlines()] if SAVED.exists() else []


def _place(row: Row) -> tuple[int, list[int], str, int]:
    found = row["findings"]
    numbers = [int(number) for number in re.findall(r"\d+", found["version"])]
    return list(CLUSTERS).index(found["cluster"]), numbers, found["version"], list(EVENTS).index(found["event"])


def save(row: Row) -> None:
    rows = sorted([*(one for one in saved() if _place(one) != _place(row)), row], key=_place)
    SAVED.write_text("".join(json.dumps(one) + "\n" for one in rows))


def measure(cluster: str, event: str, out: Path) -> Row | None:
    """Run one scenario in a process of its own. Return None if it did not even start its servers."""
    folder = out / f"{cluster}-{event}"
    shutil.rmtree(folder, ignore_errors=True)
    command = [sys.executable, "-m", "holdfast", "storm", "--cluster", cluster, "--event", event, "--out", str(out)]
    subprocess.run(command, check=False)
    if not (folder / RESULT).exists() or not (found := read_result(folder / RESULT)).version:
        return None
    return {
        "findings": dataclasses.asdict(found),
        "day": datetime.datetime.now(datetime.UTC).date().isoformat(),
        "machine": f"Python {platform.python_version()}, Linux {platform.machine()}, {os.cpu_count()} cores",
        "load": round(os.getloadavg()[0], 1),
    }


def _markdown(head: Sequence[str], numbers: int, rows: Iterable[Sequence[str]]) -> str:
    rule = ["---"] * (len(head) - numbers) + ["---:"] * numbers
    return "\n".join(f"| {' | '.join(row)} |".replace("|  |", "| |") for row in (head, rule, *rows))


def _marked(found: ClusterFindings, text: str, *of: str) -> str:
    """Return a figure in bold if it misses an aim, or with the numbers of the exceptions that cover it."""
    excuses = [aims.excuse_for(found, aim) for aim in of if aim in aims.shortfalls(found)]
    if None in excuses:
        return f"**{text}**"
    return text + "".join(f" ({aims.EXCUSES.index(one) + 1})" for one in dict.fromkeys(excuses) if one)


def _seconds(pause_s: float | None) -> str:
    return "no end" if pause_s is None else f"{pause_s:.1f}"


def _title(found: ClusterFindings) -> str:
    return f"{CLUSTERS[found.cluster].title}, {found.version}"


def results(rows: Sequence[Row]) -> str:
    every = [ClusterFindings(**row["findings"]) for row in rows]
    lines = [
        [
            "" if number and _title(every[number - 1]) == _title(found) else _title(found),
            EVENTS[found.event].title,
            _marked(found, str(found.second_holders), aims.SECOND, aims.NEW_SECOND),
            _marked(found, f"{found.lost_writes} of {found.writes}", aims.LOST),
            _marked(found, f"{found.deposed} of {found.leaders}", aims.DEPOSED),
            _seconds(found.away_s),
            "**no end**" if found.pause_s is None else _seconds(found.pause_s),
            _seconds(found.client_pause_s),
        ]
        for number, found in enumerate(every)
    ]
    head = ["deployment", "event", "second holders", "writes lost", "leaders deposed"]
    head += ["away, s", "holdfast's pause, s", "own client's pause, s"]
    missed = sum(bool(aims.failures(found)) for found in every)
    problems = [f"- {_title(one)}, {EVENTS[one.event].title}: {text}." for one in every for text in one.problems]
    parts = [f"Of {len(every)} scenarios, {len(every) - missed} met every aim.", _markdown(head, 6, lines)]
    return "\n\n".join([*parts, *(["Other failures:", "\n".join(problems)] if problems else [])])


def exceptions() -> str:
    def row(number: int, one: aims.Excuse) -> list[str]:
        where = (
            "all" if set(one.clusters) == set(CLUSTERS) else ", ".join(CLUSTERS[name].title for name in one.clusters)
        )
        events = "; ".join(EVENTS[name].title for name in one.events)
        return [f"({number})", where, events, ", ".join(one.aims), one.reason]

    rows = (row(number, one) for number, one in enumerate(aims.EXCUSES, 1))
    return _markdown(["", "deployments", "events", "what can happen", "why no client can prevent it"], 0, rows)


def run(rows: Sequence[Row]) -> str:
    machines, days = ("; ".join(sorted({row[name] for row in rows})) for name in ("machine", "day"))
    loads = [row["load"] for row in rows]
    stalls = [stall_s for row in rows if (stall_s := row["findings"]["stall_s"])]
    text = f"Made by `make clusters`: {machines}, {days}, with a load average of {min(loads):g} to {max(loads):g}."
    if stalls:
        text += f"\nIn {len(stalls)} scenarios, the machine held up the clients for 1 to {max(stalls):.1f} s."
    return text


def page() -> str:
    """Return the page with the current tables."""
    rows = saved()
    tables = {"results": results(rows), "exceptions": exceptions(), "run": run(rows)}
    place = r"(?s)(<!-- table: (\w+) -->\n).*?(?=<!-- end -->)"
    return re.sub(place, lambda found: f"{found[1]}\n{tables[found[2]]}\n\n", PAGE.read_text(encoding="utf-8"))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--run", action="store_true", help="measure first")
    add("--cluster", nargs="+", choices=CLUSTERS, help="only these deployments")
    add("--event", nargs="+", choices=EVENTS, help="only these events")
    add("--jobs", type=int, default=2 * (os.cpu_count() or 1), help="scenarios at a time; two for each core")
    add("--out", type=Path, default=ROOT / "build" / "clusters", help="the folder for histories and logs")
    given = parser.parse_args()
    # By event, so that the costly servers do not all run at the same time.
    chosen = scenarios(given.cluster, given.event) if given.run else []
    chosen.sort(key=lambda one: list(EVENTS).index(one[1]))
    is_good = True
    with ThreadPoolExecutor(given.jobs) as pool:
        for scenario, row in zip(chosen, pool.map(lambda one: measure(*one, given.out), chosen), strict=True):
            if row is None:
                print(f"not measured: {' '.join(scenario)}", file=sys.stderr)
            else:
                save(row)
            is_good &= row is not None and not aims.failures(ClusterFindings(**row["findings"]))
    PAGE.write_text(page(), encoding="utf-8", newline="\n")
    return 0 if is_good else 1


if __name__ == "__main__":
    sys.exit(main())
