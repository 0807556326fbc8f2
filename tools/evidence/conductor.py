"""Run parts one after the other on one commit, and record each part when it ends."""

import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from bench.common import machine
from tools.evidence.results import Run

OUT = "build/results/part"
"""The folder that a part writes its results to."""

CODE = (".", ":!evidence")
"""All that a run tests. Saving its results changes none of this."""


class Part(NamedTuple):
    """A ``command`` of a run. ``read`` takes `OUT`, and returns the rows for the file of its ``kind``."""

    kind: str
    title: str
    command: list[str]
    read: Callable[[Path], list[Run]] = lambda _: []
    only_measures: bool = False
    """Whether the part has passed once it has its figures, whatever its command's exit code says of them."""

    @property
    def name(self) -> str:
        return f"{self.kind}/{self.title}" if self.title else self.kind


class Outcome(NamedTuple):
    """What came of running a part."""

    about: Run
    """Whether the part ``passed``, its ``seconds``, the ``date`` and the ``machine``."""
    rows: list[Run] | None
    """What the part has measured, or None if it ended before it had a result."""


type Record = Callable[[Part, str, Outcome], None]
"""Saves the outcome of a part on a commit."""


def conduct(parts: Sequence[Part], tested: str, record: Record, out: Path = Path(OUT)) -> Iterator[Part]:
    """Run ``parts`` on the commit ``tested``, and yield each when its outcome is recorded."""
    for part in parts:
        print(f"holdfast: running {part.name}", flush=True)
        outcome = _execute(part, out)
        if commit() != tested:
            raise SystemExit("holdfast: the checkout has changed during the run, so this part does not count")
        record(part, tested, outcome)
        yield part


def commit() -> str | None:
    """Return the last commit that changed `CODE`, or None if there are changes that no commit has."""

    def git(*arguments: str) -> str:
        return subprocess.run(["git", *arguments, "--", *CODE], capture_output=True, text=True, check=True).stdout

    return None if git("status", "--porcelain") else git("log", "-1", "--format=%h").strip()


def _execute(part: Part, out: Path) -> Outcome:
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
