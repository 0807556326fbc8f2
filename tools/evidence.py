"""Run every test, simulation, storm, soak and mutant, and save the results: ``make evidence``.

That takes many hours, so each part is saved when it ends. The same command goes on with the parts that have not passed.
Results that a page shows go to evidence/, and the others to build/evidence.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from bench.common import machine
from tools import evidence_page
from tools.evidence_page import file_of, load
from tools.evidence_parts import OUT, Part, Run, parts

CODE = (".", ":!evidence")
"""All that a run tests. Saving its results changes none of this."""


def commit() -> str | None:
    """Return the last commit that changed `CODE`, or None if there are changes that no commit has."""

    def git(*arguments: str) -> str:
        return subprocess.run(["git", *arguments, "--", *CODE], capture_output=True, text=True, check=True).stdout

    return None if git("status", "--porcelain") else git("log", "-1", "--format=%h").strip()


def save(name: str, part: str, rows: Sequence[Run], folder: Path | None) -> None:
    """Replace the rows of ``part`` in the file ``name``."""
    kept = [row for row in load(name, folder) if row.get("part", part) != part]
    lines = (json.dumps(row, ensure_ascii=False) + "\n" for row in (*kept, *({"part": part, **row} for row in rows)))
    file = file_of(name, folder)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("".join(lines))


class Outcome(NamedTuple):
    """What came of running a part."""

    about: Run
    """Whether the part ``passed``, its ``seconds``, the ``date`` and the ``machine``."""
    rows: list[Run] | None
    """What the part has measured, or None if it ended before it had a result."""


def execute(part: Part, out: Path) -> Outcome:
    """Run the command of a part, which writes its results to the folder ``out``."""
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir(parents=True)
    started = time.monotonic()
    # As in CI, a test that is skipped has failed.
    ended = subprocess.run(part.command, check=False, env={**os.environ, "CI": "true"})
    try:
        rows = part.read(out)
    except FileNotFoundError:
        rows = None
    passed = rows is not None and (ended.returncode == 0 or part.only_measures)
    if not passed:  # a storm cannot be replayed, and the next part would delete its history
        kept = out.parent / "failed" / f"{re.sub(r'[^A-Za-z0-9]+', '-', part.name)}-{time.strftime('%Y%m%d-%H%M%S')}"
        shutil.copytree(out, kept, dirs_exist_ok=True)
        print(f"holdfast: {part.name} has failed; what it wrote is in {kept}", flush=True)
    about = {
        "passed": passed,
        "seconds": round(time.monotonic() - started),
        "date": time.strftime("%Y-%m-%d", time.gmtime()),
        "machine": machine().partition(", 20")[0],
    }
    return Outcome(about, rows)


def run(part: Part, of: str, out: Path = Path(OUT), folder: Path | None = None) -> bool:
    """Run one part on the commit ``of``, save its results, and return whether it passed."""
    outcome = execute(part, out)
    if outcome.rows != []:  # a part without rows saves its results itself
        save(part.kind, part.name, [{**row, "commit": of} for row in outcome.rows or []], folder)
    save("parts", part.name, [{**outcome.about, "commit": of}], folder)
    return bool(outcome.about["passed"])


def chosen(every: Sequence[Part], names: Sequence[str], folder: Path | None = None) -> list[Part]:
    """Return the parts at or below ``names``. Without names, return those that have not passed."""
    if names:
        return [part for part in every if any(f"{part.name}/".startswith(f"{name}/") for name in names)]
    passed = {row["part"] for row in load("parts", folder) if row["passed"]}
    return [part for part in every if part.name not in passed]


def main() -> int:
    parser = argparse.ArgumentParser("python -m tools.evidence", description=__doc__)
    add = parser.add_argument
    add("part", nargs="*", help="run these even if they have passed, as after a mend: storms, or storms/redis")
    add("--list", action="store_true", help="print the parts that would run")
    add("--show", action="store_true", help="print the tables of the saved results, and run nothing")
    add("--afresh", action="store_true", help="begin a new run: forget all results first")
    add("--seeds", default="1-200", help="of each workload of the simulator, on each engine (1-200)")
    add("--minutes", type=float, default=10, help="of each storm (10)")
    given = parser.parse_args()
    if given.show:
        print(evidence_page.long_run())
        return 0
    every = list(parts(given.seeds, given.minutes))
    if unknown := [name for name in given.part if not chosen(every, [name])]:
        parser.error(f"no part is called {', '.join(unknown)}; see --afresh --list")
    todo = every if given.afresh and not given.part else chosen(every, given.part)
    if given.list:
        print(*(part.name for part in todo), sep="\n")
        return 0
    if (of := commit()) is None:
        parser.error("commit your changes first, so that the results can name what was tested")
    for name in {"parts", *(part.kind for part in every)} - {"clusters"} if given.afresh else ():
        file_of(name).unlink(missing_ok=True)
    failed: list[str] = []
    for part in todo:
        print(f"holdfast: running {part.name}", flush=True)
        failed += [] if run(part, of) else [part.name]
        evidence_page.main()
    print(f"failed: {', '.join(failed) or 'none'}; parts left: {len(chosen(every, []))}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
