"""The saved results of runs: one JSON Lines file for each kind."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

type Run = dict[str, Any]

FOLDER = Path(__file__).resolve().parents[2] / "evidence"
ON_PAGE = ("release", "mutants")
"""The results that the page shows, and that are therefore kept in `FOLDER`."""

LONG_RUN = FOLDER.parent / "build" / "evidence"
"""The folder of all other results, which stay out of the repository."""


def file_of(name: str) -> Path:
    return (FOLDER if name in ON_PAGE else LONG_RUN) / f"{name}.jsonl"


def load(name: str) -> list[Run]:
    """Return the saved results ``name``. A missing file gives an empty list."""
    path = file_of(name)
    return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []


def save(name: str, part: str, rows: Sequence[Run]) -> None:
    """Replace the rows of ``part`` in the file ``name``."""
    kept = [row for row in load(name) if row.get("part", part) != part]
    lines = (json.dumps(row, ensure_ascii=False) + "\n" for row in (*kept, *({"part": part, **row} for row in rows)))
    file = file_of(name)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("".join(lines))


def forget(name: str) -> None:
    file_of(name).unlink(missing_ok=True)
