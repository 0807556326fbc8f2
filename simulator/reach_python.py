"""Measures with coverage.py which statements of ``core/`` and of the engines' protocol code the simulator runs."""

import ast
import contextlib
from collections.abc import Generator, Hashable, Iterator
from pathlib import Path
from typing import cast

from coverage import Coverage, CoverageData

from .reach_meter import PACKAGE, FileReach

PARTS: dict[str, tuple[str, ...]] = {
    "core": (),
    "_transport": (
        "connection_pool", "redis/connections", "redis/nodes/", "redis/target", "tls", "urls", "whole_reads",
        "async_opener", "redis/driver", "redis/openers", "redis/reply_order", "shrinking_pool",
    ),
    "engines/common": ("facts", "own_thread"),
    "engines/memory": (),
    "engines/redis": (
        "async_cluster", "cluster", "deployments", "health", "links", "one_endpoint", "sentinel", "trial",
        "signals", "slots",
    ),
    "engines/quorum": ("async_links", "health", "links", "signals"),
    "engines/postgres": ("connecting", "health", "hosts", "system", "target", "wake_socket"),
    "engines/sqlite": (
        "clock", "file", "file_locks", "health", "key_values", "links", "listener", "liveness", "signals", "watcher",
    ),
    "engines/document": ("health", "links"),
}  # fmt: skip
"""The parts that are measured, each with the modules that are not protocol code: they find servers, handle sockets,
files and threads, or serve ``holdfast doctor`` or the store. A new module counts until it is named here.
"""


class PythonMeter:
    """Records the Python statements that run between `start` and `stop`."""

    name = "python"
    counts = (
        "Python: a line is a statement in the body of a function, and has run if it ran during a seed. Imports, "
        "definitions, constants, docstrings and stubs do not count; error paths do, and no pragma exempts a line."
    )

    def __init__(self) -> None:
        self._coverage = Coverage(data_file=None, config_file=False, include=[str(path) for _, path in _sources()])
        self._coverage.set_option("run:concurrency", ["greenlet", "thread"])  # links that block run in greenlets
        self._coverage.set_option("report:exclude_lines", [])
        self._coverage.set_option("run:disable_warnings", ["no-data-collected"])  # the store's seeds run none of it

    def start(self) -> None:
        self._coverage.start()

    def stop(self) -> list[Hashable]:
        self._coverage.stop()
        with self._data() as data:
            return [(path, line) for path in data.measured_files() for line in data.lines(path) or ()]

    def files(self, marks: set[Hashable]) -> Iterator[FileReach]:
        ran: dict[str, list[int]] = {}
        for file, line in cast(set[tuple[str, int]], marks):
            ran.setdefault(file, []).append(line)
        with self._data() as data:
            data.add_lines(ran)
            for part, path in _sources():
                _, statements, _, missing, _ = self._coverage.analysis2(str(path))
                counted = frozenset(statements) & lines_in_functions(path.read_text(encoding="utf-8"))
                yield FileReach(part, path, counted, counted & frozenset(missing))

    @contextlib.contextmanager
    def _data(self) -> Generator[CoverageData]:
        """Use the recorded lines for the last time. coverage.py would leave its in-memory database open."""
        data = self._coverage.get_data()
        try:
            yield data
        finally:
            data.close(force=True)


def _sources() -> Iterator[tuple[str, Path]]:
    """Yield each measured file with its part."""
    paths = sorted(PACKAGE.rglob("*.py"))
    for part, outside in PARTS.items():
        left_out = tuple(f"{part}/{name}" if name.endswith("/") else f"{part}/{name}.py" for name in outside)
        for path in paths:
            name = path.relative_to(PACKAGE).as_posix()
            if name.startswith(part) and not name.startswith(left_out):
                yield part, path


def lines_in_functions(source: str) -> set[int]:
    """Return the lines in the bodies of functions, without docstrings and ``...``: those that no import runs."""
    lines: set[int] = set()
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            for statement in function.body:
                if not (isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)):
                    lines.update(range(statement.lineno, (statement.end_lineno or statement.lineno) + 1))
    return lines
