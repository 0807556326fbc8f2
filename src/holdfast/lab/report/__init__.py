"""Writes the results of fault-injection tests as one HTML report.

The report needs no other files and no scripts, and has both a light and a dark theme.
"""

import json
import shlex
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from .. import history
from ..checkers import CHECKERS, Verdict, check
from ..history import Event
from .page import StormRun, page

__all__ = ["StormRun", "load", "page", "results_of", "write"]


def write(folder: Path, target: Path | None = None) -> Path:
    """Write an HTML report about all tests in a folder, and return the report's path.

    By default this is ``report.html`` in the folder. Raises `history.CorruptHistory` and `OSError`.
    """
    found = sorted(path.parent for path in folder.rglob("history.jsonl"))
    if not found:
        raise FileNotFoundError(
            f"{folder} has no history.jsonl: give a folder to which a fault-injection test has written its results"
        )
    target = target or folder / "report.html"
    target.write_text(page([load(run_folder) for run_folder in found]), encoding="utf-8")
    return target


def load(folder: Path) -> StormRun:
    """Read the recorded events and the results of one test."""
    read = history.read(folder / "history.jsonl")
    verdicts = folder / "verdicts.json"
    if verdicts.exists():
        results: Mapping[str, Any] = json.loads(verdicts.read_text(encoding="utf-8"))
    else:
        results = results_of(read.events, check(read.events, [name for name in CHECKERS if name != "wellformed"]))
    start = read.start
    title = f"{results['rival'] or 'holdfast'} on {results['engine']}" if "rival" in results else str(results["engine"])
    return StormRun(title, command(start, results, folder.name), read.events, results)


def results_of(events: Sequence[Event], verdicts: Iterable[Verdict]) -> dict[str, Any]:
    """Build the summary of a fault-injection test from its recorded ``events`` and the checkers' ``verdicts``. This is
    for tests whose results were not saved.
    """
    start = history.History(list(events)).start
    whos = {event["who"] for event in events if event["what"] in ("ask", "own", "call")}
    return {
        "engine": start.get("engine") or start.get("workload") or "a history",
        "seed": start.get("seed"),
        "seconds": round(events[-1]["at"] - events[0]["at"], 1) if events else 0,
        "members": len(whos),
        "faults": dict(Counter(event["kind"] for event in events if event["what"] == "fault")),
        "acquired": {"": sum(event["what"] == "own" for event in events)},
        "verdicts": [
            {"workload": str(start.get("workload", "")), "promised": True, **verdict.as_json()}
            for verdict in verdicts
            if verdict.checked or not verdict.ok
        ],
    }


def command(start: Event, results: Mapping[str, Any], folder_name: str) -> str:
    """Return the shell command that repeats a test with the same settings."""
    if "members" not in start:
        return "python -m holdfast.lab.report FOLDER"
    engine = str(start["engine"]) if "://" in str(start["engine"]) else folder_name
    words = ["holdfast", "storm", *(["--rival", results["rival"]] if results.get("rival") else ["--engine", engine])]
    words += [
        "--for",
        f"{results['seconds']:.0f}s",
        "--seed",
        str(results["seed"]),
        "--members",
        str(results["members"]),
    ]
    if not results.get("rival"):
        words += ["--workload", str(start["workload"]).replace(" ", "")]
    return shlex.join([*words, "--faults", ",".join(start["faults"]) or "none"])
