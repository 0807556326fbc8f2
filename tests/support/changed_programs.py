"""Finds the programs of tests/programs that have to run on a release again.

A release's code never changes. So a program that has passed on it need not run there again until the program changes.
"""

from __future__ import annotations

import ast
import subprocess
from collections.abc import Callable
from pathlib import Path

from tests.support import ROOT
from tests.support.releases import COMMITS

FOLDER = "tests/programs"
RUNNERS = (f"{FOLDER}/conftest.py", "tests/support/on_release.py")
"""The files that take part in every program."""

Read = Callable[[str], str]
"""Returns the text of a file in one state of the checkout, which is empty if that state lacks the file."""


def changed_programs(release: str, passed_at: str, root: Path = ROOT) -> list[str]:
    """Return pytest's arguments for the programs to run on ``release``, if all passed at the commit ``passed_at``."""

    def read_then(path: str) -> str:
        command = ["git", "show", f"{passed_at}:{path}"]
        return subprocess.run(command, cwd=root, capture_output=True, encoding="utf-8", check=False).stdout

    def read_now(path: str) -> str:
        return (root / path).read_text(encoding="utf-8")

    was_released = COMMITS[release] in read_then("tests/support/releases.py")
    if not was_released or any(read_then(path) != read_now(path) for path in RUNNERS):
        return [FOLDER]
    changed: list[str] = []
    for file in sorted((root / FOLDER).glob("test_*.py")):
        path = f"{FOLDER}/{file.name}"
        programs_then, shared_then = _split(path, read_then)
        programs_now, shared_now = _split(path, read_now)
        if shared_now != shared_then:
            changed.append(path)
        else:
            changed += [f"{path}::{name}" for name, code in programs_now.items() if code != programs_then.get(name)]
    return changed


def _split(path: str, read: Read) -> tuple[dict[str, str], list[str]]:
    """Return the code of each program in a file, and all other code of the file and of the files that it imports."""
    programs: dict[str, str] = {}
    shared: list[str] = []
    module = ast.parse(read(path))
    for statement in module.body:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef) and statement.name.startswith("test_"):
            programs[statement.name] = ast.dump(statement)
        else:
            shared.append(ast.dump(statement))
    for node in ast.walk(module):
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("tests.programs."):
            _, imported = _split(f"{node.module.replace('.', '/')}.py", read)
            shared += imported
    return programs, shared
