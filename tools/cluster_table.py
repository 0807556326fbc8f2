"""Write the tables of evidence/clusters.md from the saved results: ``python -m tools.cluster_table``.

With ``--run``, scenarios are measured first. Each replaces the saved result of the same deployment, version and event,
and all other results stay. ``--cluster``, ``--event``, ``--scenario`` and ``--again`` choose among the scenarios.
"""

import argparse
import dataclasses
import datetime
import json
import math
import os
import platform
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from holdfast.lab.clusters import aims
from holdfast.lab.clusters.catalog import CLUSTERS, scenarios
from holdfast.lab.clusters.events import EVENTS
from holdfast.lab.clusters.findings import ClusterFindings
from holdfast.lab.clusters.scenario import RESULT, read_result

ROOT = Path(__file__).resolve().parents[1]
PAGE = ROOT / "evidence" / "clusters.md"
SAVED = ROOT / "evidence" / "clusters.jsonl"

type Row = dict[str, Any]
"""The ``findings`` of a scenario, with the ``day``, the ``machine`` and its ``load``."""
type LineOf = Callable[[ClusterFindings], tuple[str, str]]
"""Names the line of a table to which a scenario belongs: its deployment and its events."""

OVERLOADED = 10
"""The load average above which the page warns of a scenario's times."""

HARMS = ("second holders", "writes lost", "leaders deposed")
TIMES = ("away, s", "holdfast's gap, s", "own client's gap, s", "others' wait, s", "held back, s")
COLUMNS = (*HARMS, *TIMES, "late tries refused")


def saved() -> list[Row]:
    return [json.loads(line) for line in SAVED.read_text().splitlines()] if SAVED.exists() else []


def _place(row: Row) -> tuple[int, list[int], str, int]:
    found = row["findings"]
    numbers = [int(number) for number in re.findall(r"\d+", found["version"])]
    return list(CLUSTERS).index(found["cluster"]), numbers, found["version"], list(EVENTS).index(found["event"])


def save(row: Row) -> None:
    rows = sorted([*(one for one in saved() if _place(one) != _place(row)), row], key=_place)
    SAVED.write_text("".join(json.dumps(one) + "\n" for one in rows))


def is_settled(found: ClusterFindings) -> bool:
    """Return whether a result has the figures of all aims, and meets them."""
    return found.held_back_s is not None and not aims.failures(found)


def unsettled(rows: Sequence[Row]) -> list[tuple[str, str]]:
    """Return the scenarios that have no result, or on some version a result that is not settled."""
    every = [ClusterFindings(**row["findings"]) for row in rows]
    settled = {(found.cluster, found.event) for found in every}
    settled -= {(found.cluster, found.event) for found in every if not is_settled(found)}
    return [scenario for scenario in scenarios() if scenario not in settled]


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


def _marked(runs: Sequence[ClusterFindings], text: str, *of: str) -> str:
    """Return a figure in bold if a run misses an aim, or with the numbers of the exceptions that cover it."""
    excuses = [aims.excuse_for(found, aim) for found in runs for aim in of if aim in aims.shortfalls(found)]
    if None in excuses:
        return f"**{text}**"
    return text + "".join(f" ({aims.EXCUSES.index(one) + 1})" for one in dict.fromkeys(excuses) if one)


def _seconds(runs: Sequence[ClusterFindings], field: str) -> str:
    """Return the range of a time over the runs."""
    times = sorted(math.inf if (time_s := getattr(found, field)) is None else time_s for found in runs)
    return "–".join(dict.fromkeys("no end" if one == math.inf else f"{one:.1f}" for one in (times[0], times[-1])))


def _scenario(found: ClusterFindings) -> tuple[str, str]:
    return f"{CLUSTERS[found.cluster].title}, {found.version}", EVENTS[found.event].title


def _kind(found: ClusterFindings) -> tuple[str, str]:
    event = EVENTS[found.event]
    title = CLUSTERS[found.cluster].title
    if event.loses_nothing:
        return title, "planned" if event.is_planned else "all restarted"
    if (needs_delay := aims.needs_delay(found)) is not None:
        return title, "faults that need the delay" if needs_delay else "faults that need no delay"
    if event.has_recovery:
        return title, "with `recovery_s`"
    return title, "data lost" if found.event in ("empty", "restore", "move") else "faults"


def _waits(runs: Sequence[ClusterFindings]) -> list[str]:
    """Return the figures of the other clients' waits, from the runs that have them."""
    measured = [found for found in runs if found.held_back_s is not None]
    if not measured:
        return ["–", "–", "–"]
    refused = sum(len(found.late_refusals) for found in measured)
    tries = sum(found.late_tries for found in measured)
    longest = [found for found in measured if found.longest_wait_s >= (found.pause_s or 0.0)]
    return [
        _marked(longest, _seconds(measured, "longest_wait_s"), aims.PAUSED),
        _marked(measured, _seconds(measured, "held_back_s"), aims.HELD_BACK, aims.DELAYED, aims.UNDELAYED),
        _marked(measured, f"{refused} of {tries}", aims.LATE),
    ]


def _figures(runs: Sequence[ClusterFindings]) -> list[str]:
    def total(field: str) -> int:
        return sum(getattr(found, field) for found in runs)

    pause = _seconds(runs, "pause_s")
    longest = [found for found in runs if (found.pause_s or 0.0) > found.longest_wait_s]
    return [
        _marked(runs, str(total("second_holders")), aims.SECOND, aims.NEW_SECOND),
        _marked(runs, f"{total('lost_writes')} of {total('writes')}", aims.LOST),
        _marked(runs, f"{total('deposed')} of {total('leaders')}", aims.DEPOSED),
        _seconds(runs, "away_s"),
        f"**{pause}**" if "no end" in pause else _marked(longest, pause, aims.PAUSED),
        _seconds(runs, "client_pause_s"),
        *_waits(runs),
    ]


def _lines(every: Iterable[ClusterFindings], line_of: LineOf) -> dict[tuple[str, str], list[ClusterFindings]]:
    """Group the scenarios by the two names of their line, with the lines of a deployment together."""
    groups: dict[str, dict[str, list[ClusterFindings]]] = {}
    for found in every:
        deployment, events = line_of(found)
        groups.setdefault(deployment, {}).setdefault(events, []).append(found)
    return {(deployment, events): runs for deployment, kinds in groups.items() for events, runs in kinds.items()}


def _table(lines: Mapping[tuple[str, str], Sequence[ClusterFindings]], columns: Sequence[str]) -> str:
    """Return a table with these of the `COLUMNS`. Only the first line of a deployment names it."""
    body = []
    previous = None
    for (deployment, events), runs in lines.items():
        figures = dict(zip(COLUMNS, _figures(runs), strict=True))
        body.append(["" if deployment == previous else deployment, events, *(figures[name] for name in columns)])
        previous = deployment
    return _markdown(["deployment", "events", *columns], len(columns), body)


def _summary(every: Sequence[ClusterFindings]) -> str:
    met = sum(map(is_settled, every))
    missed = sum(bool(aims.failures(found)) for found in every)
    summary = f"Of {len(every)} scenarios, {met} met every aim."
    if unjudged := len(every) - met - missed:
        summary += f" {missed} missed one, and {unjudged} missed none but lack the figures of the others' waits."
    return summary


def _failures(every: Sequence[ClusterFindings]) -> list[str]:
    """Return the paragraphs that list the missed aims, if there are any."""
    failures = [f"- {', '.join(_scenario(one))}: {text}." for one in every for text in aims.failures(one)]
    return ["The failures:", "\n".join(failures)] if failures else []


def results(rows: Sequence[Row], line_of: LineOf = _kind) -> str:
    """Return the full table, with one line for all scenarios for which ``line_of`` gives the same two names."""
    every = [ClusterFindings(**row["findings"]) for row in rows]
    return "\n\n".join([_summary(every), _table(_lines(every, line_of), COLUMNS), *_failures(every)])


def _is_harmful(found: ClusterFindings) -> bool:
    return bool(found.second_holders or found.lost_writes or found.deposed)


def brief_results(rows: Sequence[Row]) -> str:
    """Return the page's tables, in which sums replace the counts that are mostly zero.

    The refused late tries need no column, because the list of failures names each.
    """
    every = [ClusterFindings(**row["findings"]) for row in rows]
    lines = _lines(every, _kind)
    harmful = {names: runs for names, runs in lines.items() if any(map(_is_harmful, runs))}
    harmless = {names: runs for names, runs in lines.items() if names not in harmful}
    writes = sum(found.writes for runs in harmless.values() for found in runs)
    leaders = sum(found.leaders for runs in harmless.values() for found in runs)
    tries = sum(found.late_tries for found in every)
    refused = sum(len(found.late_refusals) for found in every)
    parts = [
        f"{_summary(every)} Of {tries} late tries, {refused} were refused.",
        f"These events gave no second holder, lost none of {writes:,} writes, and deposed none of {leaders} leaders:",
        _table(harmless, TIMES),
        "These events did harm:",
        _table(harmful, [*HARMS, *TIMES]),
        *_failures(every),
    ]
    return "\n\n".join(parts)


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
    machines = "; ".join(sorted({row["machine"] for row in rows}))
    stalls = [stall_s for row in rows if (stall_s := row["findings"]["stall_s"])]
    text = f"Made by `make clusters`: {machines}."
    versions: dict[str, dict[str, None]] = {}
    for found in (row["findings"] for row in rows):
        versions.setdefault(found["cluster"], {})[found["version"]] = None
    text += "\nVersions: " + "; ".join(f"`{name}` {', '.join(each)}" for name, each in versions.items()) + "."
    measured = {(row["findings"]["cluster"], row["findings"]["event"]) for row in rows}
    if missing := [f"`{':'.join(scenario)}`" for scenario in scenarios() if scenario not in measured]:
        text += f"\nNot measured: {', '.join(missing)}."
    if overloaded := [row for row in rows if row["load"] > OVERLOADED]:
        loads = [row["load"] for row in overloaded]
        names = ", ".join(dict.fromkeys(f"`{row['findings']['cluster']}`" for row in overloaded))
        text += f"\n{len(loads)} scenarios of {names} ran at a load average of {min(loads):.0f} to {max(loads):.0f},"
        text += " which lengthens their times."
    if stalls:
        text += f"\nIn {len(stalls)} scenarios, the machine held up the clients for 1 to {max(stalls):.1f} s."
    return text


def page() -> str:
    """Return the page with the current tables."""
    rows = saved()
    tables = {"results": brief_results(rows), "exceptions": exceptions(), "run": run(rows)}
    place = r"(?s)(<!-- table: (\w+) -->\n).*?(?=<!-- end -->)"
    return re.sub(place, lambda found: f"{found[1]}\n{tables[found[2]]}\n\n", PAGE.read_text(encoding="utf-8"))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--run", action="store_true", help="measure first")
    add("--cluster", nargs="+", choices=CLUSTERS, help="only these deployments")
    add("--event", nargs="+", choices=EVENTS, help="only these events")
    names = [":".join(scenario) for scenario in scenarios()]
    add("--scenario", nargs="+", choices=names, metavar="CLUSTER:EVENT", help="only these scenarios")
    add("--again", action="store_true", help="only scenarios that missed an aim, or lack a result or a figure")
    add("--jobs", type=int, default=os.cpu_count() or 1, help="scenarios at a time; one for each core")
    add("--out", type=Path, default=ROOT / "build" / "clusters", help="the folder for histories and logs")
    add("--show", action="store_true", help="only print the saved results, with a line for each scenario")
    given = parser.parse_args()
    if given.show:
        print(results(saved(), _scenario))
        return 0
    chosen: list[tuple[str, str]] = scenarios(given.cluster, given.event) if given.run else []
    if given.scenario:
        chosen = [scenario for scenario in chosen if ":".join(scenario) in given.scenario]
    if given.again:
        open_scenarios = unsettled(saved())
        chosen = [scenario for scenario in chosen if scenario in open_scenarios]
    # By event, so that the costly servers do not all run at the same time.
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
