"""Run every test, simulation, storm, soak and mutant, and save the results: ``make evidence``.

That takes many hours, so each part is saved when it ends. The same command goes on with the parts that have not passed.
Results that a page shows go to evidence/, and the others to build/evidence.
"""

import dataclasses
import functools
import json
import math
import random
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from xml.etree import ElementTree

from bench.soak.__main__ import HELD
from holdfast.lab import history
from holdfast.lab.clusters.events import EVENTS
from holdfast.lab.rivals import RIVALS
from holdfast.lab.rivals.compare import figures
from holdfast.lab.rivals.member import KEY
from holdfast.lab.storm.targets import SITES
from holdfast.lab.storm.workloads.counter import BARE, FENCED
from simulator.protocols import KINDS, PROTOCOLS
from tools.evidence.conductor import OUT, Outcome, Part
from tools.evidence.results import Run, forget, load, save

FOLDERS = ("commands", "contract", "core", "engines", "lab", "simulator", "store")
"""Each of these folders of tests is a part, and all other tests together are one."""

MUTANTS = 100
"""The size of the sample of planted faults."""


def parts(seeds: str = "1-200", minutes: float = 10) -> Iterator[Part]:
    """Yield all parts, with so many ``seeds`` of the simulator, and ``minutes`` of each storm."""
    junit = f"--junitxml={OUT}/tests.xml"
    others = " ".join(["tests", *(f"--ignore=tests/{folder}" for folder in FOLDERS)])
    for versions in ("newest", "lowest"):
        for title, paths in {**{folder: f"tests/{folder}" for folder in FOLDERS}, "others": others}.items():
            command = ["make", f"test-{versions}", f"PYTEST_ARGS={paths} {junit}"]
            yield Part("tests", f"{versions}-libraries/{title}", command, counted)
    for servers in ("newest", "oldest", "valkey"):
        command = ["make", "test-servers", f"SERVERS={servers}", f"PYTEST_ARGS={junit}"]
        yield Part("tests", f"{servers}-servers", command, counted)
    for protocol in PROTOCOLS:
        title = f"{KINDS[protocol].backend.name}/{KINDS[protocol].workload.protocol}"
        arguments = f"SIM_ARGS=--protocol {protocol} --json {OUT}/simulator.jsonl"
        yield Part("simulator", title, ["make", "sim", f"SEEDS={seeds}", arguments], simulated)
    storm = [sys.executable, "-m", "holdfast", "storm", "--for", f"{minutes:g}m", "--out", OUT]
    for place in SITES:
        yield Part("storms", place, [*storm, "--engine", place], stormed)
    yield Part("rivals", "", [*storm, "--rival", ",".join(RIVALS)], beside)
    for event in EVENTS:  # `make clusters` saves its results itself
        yield Part("clusters", event, ["make", "clusters", f"CLUSTERS_ARGS=--event {event}"])
    for engine in HELD:
        yield Part("soak", engine, ["make", "soak", f"ENGINE={engine}", f"SOAK_ARGS=--json {OUT}/soak.json"], soaked)
    # Survivors get tests of their own, so only a seed that nobody has used gives a fair share.
    seed = random.randrange(1_000, 1_000_000)
    command = ["make", "mutants", f"MUTANTS_ARGS=--afresh --sample {MUTANTS} --seed {seed} --json {OUT}/mutants.json"]
    yield Part("mutants", "", command, functools.partial(planted, seed), only_measures=True)


def begin(every: Sequence[Part]) -> None:
    """Forget the results of the last run. Those of the clusters are not saved here."""
    for name in {"parts", *(part.kind for part in every)} - {"clusters"}:
        forget(name)


def due(every: Sequence[Part], names: Sequence[str] = ()) -> list[Part]:
    """Return the parts at or below ``names``. Without names, return those that have not passed."""
    if names:
        return [part for part in every if any(f"{part.name}/".startswith(f"{name}/") for name in names)]
    passed = {row["part"] for row in load("parts") if row["passed"]}
    return [part for part in every if part.name not in passed]


def record(part: Part, tested: str, outcome: Outcome) -> None:
    if outcome.rows != []:  # a part without rows saves its results itself
        save(part.kind, part.name, [{**row, "commit": tested} for row in outcome.rows or []])
    save("parts", part.name, [{**outcome.about, "commit": tested}])


def counted(out: Path) -> list[Run]:
    """Return the counts of pytest."""
    (suite,) = ElementTree.parse(out / "tests.xml").iter("testsuite")
    outcomes = [{child.tag for child in case} for case in suite.iter("testcase")]
    failed = sum(bool(one & {"failure", "error"}) for one in outcomes)
    skipped = sum(one & {"failure", "error", "skipped"} == {"skipped"} for one in outcomes)
    counts = {"passed": len(outcomes) - failed - skipped, "failed": failed, "skipped": skipped}
    return [{"seconds": float(suite.attrib["time"]), **counts}]


def simulated(out: Path) -> list[Run]:
    """Return the results of the simulator. A traceback is cut down to its error, since it has this machine's paths."""
    lines = [json.loads(line) for line in (out / "simulator.jsonl").read_text().splitlines()]
    for line in lines:
        for failure in line.get("failures", ()):
            failure[1] = re.sub(r"Traceback \(most recent call last\):\n(  .*\n)+", "", failure[1])
    return lines


def stormed(out: Path) -> list[Run]:
    runs = [json.loads(path.read_text()) for path in sorted(out.glob("*/verdicts.json"))]
    for verdict in (verdict for run in runs for verdict in run["verdicts"]):
        verdict["first"] = [one["text"] for one in verdict["first"]]
    return runs


def beside(out: Path) -> list[Run]:
    """Return the figures of each lock in the storms that compare holdfast with other libraries."""
    runs: list[Run] = []
    for path in sorted(out.glob("*/*/verdicts.json")):
        told, place, name = json.loads(path.read_text()), path.parts[-3], path.parts[-2]
        events = history.read(path.parent / "history.jsonl").events
        registers = {name: BARE} if told["rival"] else {name: BARE, f"{name}, with a cell": FENCED}
        for title, register in registers.items():
            found = dataclasses.asdict(figures(events, KEY, register))
            found["orphan_s"] = None if math.isnan(found["orphan_s"]) else found["orphan_s"]
            about = {key: told[key] for key in ("seed", "seconds", "members", "faults")}
            runs.append({"place": SITES[place].title, "name": title, **about, **found})
    return runs


def soaked(out: Path) -> list[Run]:
    return [
        {"name": one["part"], **{key: one[key] for key in ("engine", "operations", "problems")}}
        for one in json.loads((out / "soak.json").read_text())
    ]


def planted(seed: int, out: Path) -> list[Run]:
    fates_by_part = json.loads((out / "mutants.json").read_text())
    return [{"name": name, "seed": seed, **fates} for name, fates in fates_by_part.items()]
