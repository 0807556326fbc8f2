"""Run holdfast's long fault tests, and save their results in docs/project/evidence: ``make evidence``.

The tests are the simulator and ``holdfast storm``, which injects faults into real servers and processes.

To save the results of runs that were made separately, pass their output:

    python -m tools.evidence --commit C --simulator FILE --storm FOLDER --rivals FOLDER
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import math
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from bench.common import machine
from holdfast.lab import history
from holdfast.lab.rivals.compare import figures
from holdfast.lab.rivals.member import KEY
from holdfast.lab.storm.targets import SITES
from holdfast.lab.storm.workloads.counter import BARE, FENCED
from tools import evidence_page
from tools.evidence_page import FOLDER, Run, load


def commit() -> str:
    """Return the short hash of git's HEAD. Append a ``+`` if ``src`` has uncommitted changes."""
    head = subprocess.run(["git", "rev-parse", "--short", "HEAD"], capture_output=True, text=True, check=True)
    changed = subprocess.run(["git", "diff", "--quiet", "HEAD", "--", "src"], check=False).returncode
    return head.stdout.strip() + "+" * bool(changed)


def add(name: str, runs: Sequence[Run], folder: Path = FOLDER) -> None:
    """Append the test results ``runs`` to the file ``<name>.jsonl`` in ``folder``. Skip results
    that the file already has.
    """
    known = load(name, folder)
    with (folder / f"{name}.jsonl").open("a") as file:
        for run in runs:
            if run not in known:
                file.write(json.dumps(run, ensure_ascii=False) + "\n")
                known.append(run)


def simulated(path: Path, of: str) -> list[Run]:
    """Return the results that ``python -m simulator --json`` wrote to ``path``.

    ``of`` is the commit that was tested.
    """
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    return [{"date": line["when"][:10], "commit": of, "machine": machine(), **line} for line in lines]


def load_storm_result(folder: Path, of: str) -> Run:
    """Load the result of one run of ``holdfast storm``, the fault-injection test.

    ``folder`` is the directory that the run wrote for one lock engine. ``of`` is the hash of the
    git commit that was tested.
    """
    path = folder / "verdicts.json"
    told = json.loads(path.read_text())
    for verdict in told["verdicts"]:
        verdict["first"] = [one["text"] for one in verdict["first"]]
    return {"date": _date(path), "commit": of, "machine": machine(), **told}


def beside(folder: Path, of: str) -> list[Run]:
    """Load the results of fault-injection tests that compare holdfast's locks with those of other libraries.

    ``folder`` is the output directory of ``holdfast storm --rival``, the command that runs those tests. ``of`` is the
    hash of the git commit that was tested.
    """
    runs: list[Run] = []
    for path in sorted(folder.glob("*/*/verdicts.json")):
        told, place, name = json.loads(path.read_text()), path.parts[-3], path.parts[-2]
        events = history.read(path.parent / "history.jsonl").events
        registers = {name: BARE} if told["rival"] else {name: BARE, f"{name}, with a cell": FENCED}
        for title, register in registers.items():
            found = dataclasses.asdict(figures(events, KEY, register))
            found["orphan_s"] = None if math.isnan(found["orphan_s"]) else found["orphan_s"]
            about = {key: told[key] for key in ("seed", "seconds", "members", "faults")}
            runs.append({"date": _date(path), "commit": of, "machine": machine(), "place": SITES[place].title,
                         "name": title, **about, **found})  # fmt: skip
    return runs


def _date(path: Path) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(path.stat().st_mtime))


def run_all(seeds: str, minutes: float) -> bool:
    """Run the simulator, and then the fault-injection test ``holdfast storm`` on each lock engine.
    Return whether all runs passed.

    ``seeds`` selects the simulator's random seeds, such as "1-20000". ``minutes`` is the duration of
    each fault-injection test.

    Each result is saved in docs/project/evidence at once, so that a later crash does not lose it.
    """
    of, held = commit(), True
    with tempfile.TemporaryDirectory() as name:
        out = Path(name)
        lab = [sys.executable, "-m", "simulator", "--seeds", seeds, "--json", str(out / "sim.jsonl")]
        held = subprocess.run(lab, check=False).returncode == 0 and held
        if (out / "sim.jsonl").exists():
            add("simulator", simulated(out / "sim.jsonl", of))
        for place in SITES:
            storm = [sys.executable, "-m", "holdfast", "storm", "--engine", place, "--for", f"{minutes:g}m", "--out",
                     str(out / place)]  # fmt: skip
            held = subprocess.run(storm, check=False).returncode == 0 and held
            if (out / place / place / "verdicts.json").exists():
                add("storms", [load_storm_result(out / place / place, of)])
    return held


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="1-200")
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--commit", help="the commit that was tested, for results from elsewhere")
    parser.add_argument("--simulator", type=Path, help="the file that the simulator's --json wrote")
    parser.add_argument(
        "--storm",
        type=Path,
        action="append",
        default=[],
        help="the folder of one engine in the --out of holdfast storm",
    )
    parser.add_argument("--rivals", type=Path, help="the --out of holdfast storm --rival")
    options = parser.parse_args()
    of: str | None = options.commit
    held = True
    if of is None:
        if options.simulator or options.storm or options.rivals:
            parser.error("results from elsewhere need --commit, the commit that was tested")
        held = run_all(options.seeds, options.minutes)
    else:
        if options.simulator:
            add("simulator", simulated(options.simulator, of))
        add("storms", [load_storm_result(folder, of) for folder in options.storm])
        if options.rivals:
            add("rivals", beside(options.rivals, of))
    evidence_page.main()
    return 0 if held else 1


if __name__ == "__main__":
    sys.exit(main())
