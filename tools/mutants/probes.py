"""Puts probes into a copy of the package, so that a test marks each mutant that would have behaved differently in it.

A probe sets one byte of a file that is mapped into memory, so the processes that a test starts mark it as well, even
if they are killed. Probes add no lines.
"""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

from .mutant import Mutant, Probe
from .python_rules import Function, Source
from .targets import PACKAGE, with_generated

MARKS = "HOLDFAST_MARKS"
"""The environment variable with the path of the file."""

_MODULE = f"""
import mmap, operator, os

if {MARKS!r} in os.environ:
    with open(os.environ[{MARKS!r}], "r+b") as file:
        marks = mmap.mmap(file.fileno(), 0)
else:
    marks = {{}}
COMPARE = {{"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}}

def evaluated(number, value):
    marks[number] = 1
    return value

def true(number, value):
    if value: marks[number] = 1
    return value

def false(number, value):
    if not value: marks[number] = 1
    return value

def equal(number, left, how, right):
    if left == right: marks[number] = 1
    return COMPARE[how](left, right)
"""

CALLERS = {
    "engines/redis/lua/lock/": ("engines/redis/locks.py", ""),
    "engines/redis/lua/cell/": ("engines/redis/engine.py", "open|put|read"),
    "engines/redis/lua/marker/": ("engines/redis/marker.py", "call"),
    "engines/redis/lua/plain_lock/": ("_redis_lock/acquisition.py", ""),
    "engines/redis/lua/": ("engines/redis/engine.py", "enter|look"),
    "engines/quorum/lua/cell/": ("engines/quorum/cell_copies.py", ""),
    "engines/quorum/lua/": ("engines/quorum/protocol.py", ""),
    "engines/postgres/cell.sql": ("engines/postgres/engine.py", "open|put|read"),
    "engines/postgres/": ("engines/postgres/engine.py", "enter|look|page|list"),
    "fence/lua/": ("fence/__init__.py", "redis"),
    "integrations/apscheduler/lua/": ("integrations/apscheduler/rescheduling.py", "_in_redis"),
    "store/node/": ("store/node/packing.py", ""),
}
"""A script counts as reached by the tests that run its caller: a module, and a pattern for the names of functions."""


class Probes:
    """The probes of all mutants of a checkout, each with its number."""

    def __init__(self, root: Path, mutants: Sequence[Mutant]) -> None:
        self._of_file: dict[str, dict[Probe, int]] = defaultdict(dict)
        self.count = 0
        self.index: dict[str, list[int]] = defaultdict(list)
        """The probes of each mutant by its id, and of each file by its path."""
        for mutant in mutants:
            if mutant.change.probe:
                self.index[mutant.id] = [self._number(mutant.path, mutant.change.probe)]
        for path, probes in self._of_file.items():
            self.index[path] = list(probes.values())
        for script in sorted({mutant.path for mutant in mutants if not mutant.change.probe}):
            module, names = next(one for start, one in CALLERS.items() if script.startswith(f"{PACKAGE}/{start}"))
            path = f"{PACKAGE}/{module}"
            self.index[script] = [self._number(path, probe) for probe in _returns(root / path, names)]
            assert self.index[script], f"{path} has no function that matches {names!r}; correct CALLERS"

    def _number(self, path: str, probe: Probe) -> int:
        if probe not in self._of_file[path]:
            self._of_file[path][probe] = self.count
            self.count += 1
        return self._of_file[path][probe]

    def install(self, copy: Path) -> None:
        """Rewrite the package in a copy of the checkout."""
        (copy / PACKAGE / "_probes.py").write_text(_MODULE)
        for path, probes in self._of_file.items():
            for file, source in with_generated(path, probed((copy / path).read_bytes(), probes)).items():
                (copy / file).write_bytes(source)


def _returns(path: Path, names: str) -> Iterator[Probe]:
    source = Source(path.read_bytes())
    for function in ast.walk(source.tree):
        if isinstance(function, Function) and re.match(names, function.name):
            for node in ast.walk(function):
                if isinstance(node, ast.Return):
                    yield Probe(*source.span(node), "statement runs")


def probed(data: bytes, probes: dict[Probe, int]) -> bytes:
    """Return a Python file with these probes."""
    edits = sorted(edit for probe, number in probes.items() for edit in _edits(data, probe, number))
    for at, _, text in reversed(edits):
        data = data[:at] + text.encode() + data[at:]
    source = Source(data)  # this also reports a probe in a wrong place, which would otherwise fail every test
    # The import shares a line with the docstring, or with a future import, which no other import may precede.
    body = source.tree.body
    futures = [node for node in body if isinstance(node, ast.ImportFrom) and node.module == "__future__"]
    assert futures or ast.get_docstring(source.tree), "the file must begin with a docstring"
    _, end = source.span(futures[-1] if futures else body[0])
    return data[:end] + b"; import holdfast._probes as _probes" + data[end:]


def _edits(data: bytes, probe: Probe, number: int) -> Iterator[tuple[int, tuple[int, ...], str]]:
    """Yield where to insert which text. The second item orders insertions at one place, so that brackets nest."""
    start, end, when, operator = probe
    if when == "statement runs":
        yield start, (2, -len(data)), f"_probes.marks[{number}] = 1; "
        return
    # "equal" turns a comparison into three arguments, so it is the innermost of the probes around it.
    yield start, (2, -end, when == "equal"), f"_probes.{when}({number}, ("
    yield end, (0, -start, when != "equal"), "))"
    if when == "equal":
        yield operator, (1,), "), '"
        yield re.compile(rb"[<>]=?").match(data, operator).end(), (1,), "', ("
