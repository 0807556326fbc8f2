"""Run every test, simulation, storm and soak, and save the results in docs/project/evidence: ``make evidence``.

That takes hours. To save the results of parts that were run separately, pass their output:

    python -m tools.evidence --commit C --tests FILE --simulator FILE --storm FOLDER --rivals FOLDER --soak FILE
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import math
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from xml.etree import ElementTree

from bench.common import machine
from holdfast.lab import history
from holdfast.lab.rivals import RIVALS
from holdfast.lab.rivals.compare import figures
from holdfast.lab.rivals.member import KEY
from holdfast.lab.storm.targets import SITES
from holdfast.lab.storm.workloads.counter import BARE, FENCED
from tools import evidence_page
from tools.evidence_page import FOLDER, Run, load

RESULTS = Path("build/results")
"""Where the parts write their results. The Makefile puts those of pytest there."""


def commit() -> str:
    """Return the short hash of git's HEAD. Append a ``+`` if ``src`` has uncommitted changes."""
    head = subprocess.run(["git", "rev-parse", "--short", "HEAD"], capture_output=True, text=True, check=True)
    changed = subprocess.run(["git", "diff", "--quiet", "HEAD", "--", "src"], check=False).returncode
    return head.stdout.strip() + "+" * bool(changed)


def add(name: str, runs: Sequence[Run], folder: Path = FOLDER) -> None:
    """Add ``runs``, the results of one commit, to ``<name>.jsonl`` in ``folder``, and drop those of other commits."""
    if not runs:
        return
    kept = [run for run in load(name, folder) if run["commit"] == runs[0]["commit"] and run not in runs]
    lines = (json.dumps(run, ensure_ascii=False) + "\n" for run in (*kept, *runs))
    (folder / f"{name}.jsonl").write_text("".join(lines))


def counted(path: Path, of: str) -> Run:
    """Return the counts that pytest's ``--junitxml`` wrote to ``path``. The file's name is the name of the run."""
    (suite,) = ElementTree.parse(path).iter("testsuite")
    outcomes = [{child.tag for child in case} for case in suite.iter("testcase")]
    failed = sum(bool(one & {"failure", "error"}) for one in outcomes)
    skipped = sum(one & {"failure", "error", "skipped"} == {"skipped"} for one in outcomes)
    counts = {"passed": len(outcomes) - failed - skipped, "failed": failed, "skipped": skipped}
    return {**_about(path, of), "name": path.stem, "seconds": float(suite.attrib["time"]), **counts}


def soaked(path: Path, of: str) -> list[Run]:
    """Return the results that ``python -m bench.soak --json`` wrote to ``path``."""
    return [
        {**_about(path, of), "name": one["part"], **{key: one[key] for key in ("engine", "operations", "problems")}}
        for one in json.loads(path.read_text())
    ]


def simulated(path: Path, of: str) -> list[Run]:
    """Return the results that ``python -m simulator --json`` wrote to ``path``.

    ``of`` is the commit that was tested. A traceback is cut down to its error, since it has this machine's paths.
    """
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    for line in lines:
        for failure in line.get("failures", ()):
            failure[1] = re.sub(r"Traceback \(most recent call last\):\n(  .*\n)+", "", failure[1])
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
    return {**_about(path, of), **told}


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
            runs.append({**_about(path, of), "place": SITES[place].title, "name": title, **about, **found})
    return runs


def _about(path: Path, of: str) -> Run:
    return {"date": time.strftime("%Y-%m-%d", time.gmtime(path.stat().st_mtime)), "commit": of, "machine": machine()}


def run_all(seeds: str, minutes: float) -> bool:
    """Run all parts, with their results in `RESULTS`, and return whether all passed.

    ``seeds`` are the simulator's, such as "1-200", and ``minutes`` is the length of each storm.
    """
    shutil.rmtree(RESULTS, ignore_errors=True)
    RESULTS.mkdir(parents=True)
    storm = [sys.executable, "-m", "holdfast", "storm", "--for", f"{minutes:g}m"]
    parts = [
        ["make", "--keep-going", "test-all", f"SEEDS={seeds}", f"SIM_ARGS=--json {RESULTS}/simulator.jsonl"],
        *([*storm, "--engine", place, "--out", f"{RESULTS}/storms/{place}"] for place in SITES),
        [*storm, "--rival", ",".join(RIVALS), "--out", f"{RESULTS}/rivals"],
        ["make", "soak", f"SOAK_ARGS=--json {RESULTS}/soak.json"],
    ]
    codes = [subprocess.run(part, check=False).returncode for part in parts]
    return not any(codes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="1-200")
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--commit", help="the commit that was tested, for results from elsewhere")
    outputs = {
        "tests": "the file that pytest's --junitxml wrote",
        "simulator": "the file that the simulator's --json wrote",
        "storm": "the folder of one engine in the --out of holdfast storm",
        "rivals": "the --out of holdfast storm --rival",
        "soak": "the file that the soak's --json wrote",
    }
    for name, text in outputs.items():
        parser.add_argument(f"--{name}", type=Path, action="extend", nargs="+", default=[], help=text)
    given = parser.parse_args()
    of: str | None = given.commit
    held = True
    if of is None:
        if any(getattr(given, name) for name in outputs):
            parser.error("results from elsewhere need --commit, the commit that was tested")
        of, held = commit(), run_all(given.seeds, given.minutes)
        given.tests, given.simulator = sorted(RESULTS.glob("*.xml")), RESULTS.glob("simulator.jsonl")
        given.storm = [path.parent for path in sorted(RESULTS.glob("storms/*/*/verdicts.json"))]
        given.rivals, given.soak = RESULTS.glob("rivals"), RESULTS.glob("soak.json")
    add("tests", [counted(path, of) for path in given.tests])
    add("simulator", [run for path in given.simulator for run in simulated(path, of)])
    add("storms", [load_storm_result(folder, of) for folder in given.storm])
    add("rivals", [run for folder in given.rivals for run in beside(folder, of)])
    add("soak", [run for path in given.soak for run in soaked(path, of)])
    evidence_page.main()
    return 0 if held else 1


if __name__ == "__main__":
    sys.exit(main())
