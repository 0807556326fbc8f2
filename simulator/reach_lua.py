"""Measures which statements of the Lua scripts the simulator's Redis server runs.

Redis offers scripts no debug hooks. So each script is loaded with a probe before each statement, and writes the numbers
of the probes that ran to the server's log. That changes neither its data nor its reply.
"""

from __future__ import annotations

import ast
import functools
import importlib
import re
from collections.abc import Hashable, Iterator
from pathlib import Path
from typing import NamedTuple

import tree_sitter
import tree_sitter_lua

from holdfast._transport.redis.script import Script

from .backends import real_redis
from .reach_meter import PACKAGE, FileReach

ENGINES = ("redis", "quorum")

_WRAPPER = b"""local _ran = {}
local _reply = (function()
%b
end)()
local _numbers = {}
for number in pairs(_ran) do _numbers[#_numbers + 1] = number end
redis.log(redis.LOG_WARNING, 'ran ' .. table.concat(_numbers, ' '))
return _reply"""


class Place(NamedTuple):
    """Where a statement begins, in the Python file that has its text. Several scripts may share it."""

    path: Path
    line: int
    column: int


class LuaMeter:
    """Records the statements that scripts run between `start` and `stop`, for the backends that connect meanwhile."""

    name = "lua"
    counts = (
        "Lua: a line has run if every statement that begins on it has run for a simulated client, in any script that "
        "includes it. The lines that define functions do not count."
    )

    def __init__(self) -> None:
        self._places: dict[Place, int] = {}  # the number of each probe
        self._probed: dict[bytes, bytes] = {}

    def start(self) -> None:
        real_redis.instruments.append(self._with_probes)

    def _with_probes(self, source: bytes) -> bytes:
        if source in statements() and source not in self._probed:
            text = source
            for offset, place in sorted(statements()[source].items(), reverse=True):
                number = self._places.setdefault(place, len(self._places))
                # A statement at the start of a line stays there, where `real_redis.edited` looks for constants.
                text = b"%b_ran[%d] = 1;%b%b" % (text[:offset], number, b" " if place.column else b"\n", text[offset:])
            self._probed[source] = _WRAPPER % text
        return self._probed.get(source, source)

    def stop(self) -> list[Hashable]:
        real_redis.instruments.remove(self._with_probes)
        if not self._probed:
            return []
        with (real_redis.real_redis().folder / "log").open("r+b") as log:
            calls = {found[1] for line in log if (found := re.search(rb"# ran ([\d ]+)", line))}
            log.truncate(0)
        ran = {int(number) for call in calls for number in call.split()}
        return [place for place, number in self._places.items() if number in ran]

    def files(self, marks: set[Hashable]) -> Iterator[FileReach]:
        places = {place for of_script in statements().values() for place in of_script.values()}
        for path in _paths():
            counted = frozenset(place.line for place in places if place.path == path)
            missed = frozenset(place.line for place in places - marks if place.path == path)
            yield FileReach(f"scripts/{path.parent.name}", path, counted, missed)


def _paths() -> list[Path]:
    scripts = [path for engine in ENGINES for path in sorted((PACKAGE / "engines" / engine).glob("*scripts.py"))]
    return [*scripts, PACKAGE / "engines" / "redis" / "first_release.py"]


@functools.cache
def statements() -> dict[bytes, dict[int, Place]]:
    """Return the source of each script, with the place of the statement at each offset."""
    texts = {path: list(_texts(path)) for path in _paths()}
    found: dict[bytes, dict[int, Place]] = {}
    for path in texts:
        module = importlib.import_module(f"holdfast.engines.{path.parent.name}.{path.stem}")
        own_first = [text for other in sorted(texts, key=lambda other: other != path) for text in texts[other]]
        for script in vars(module).values():
            if isinstance(script, Script) and script.source not in found:
                origins = _origins(script.source, own_first)
                found[script.source] = {
                    node.start_byte: Place(*origins[node.start_point.row], node.start_point.column)
                    for node in statement_nodes(script.source)
                    if node.start_point.row in origins
                }
    return found


def statement_nodes(source: bytes) -> Iterator[tree_sitter.Node]:
    """Yield the statements of a script, other than definitions of functions."""
    root = tree_sitter.Parser(tree_sitter.Language(tree_sitter_lua.language())).parse(source).root_node
    assert not root.has_error, source
    nodes = [root]
    for node in nodes:
        nodes += node.named_children
        if node.type in ("chunk", "block"):
            ignored = ("comment", "empty_statement", "function_declaration")
            yield from (child for child in node.named_children if child.type not in ignored)


class _Text(NamedTuple):
    """A string literal as `Script` includes it: its lines, and the file and number of each."""

    lines: list[bytes]
    origins: list[tuple[Path, int]]


def _texts(path: Path) -> Iterator[_Text]:
    for line_number, text in _literals(ast.parse(path.read_text(encoding="utf-8"))):
        if text.strip():
            first = line_number + text.count("\n", 0, len(text) - len(text.lstrip()))
            lines = enumerate(text.strip().encode().split(b"\n"), first)
            kept = {number: line for number, line in lines if not line.lstrip().startswith(b"--")}
            yield _Text(list(kept.values()), [(path, number) for number in kept])


def _literals(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield each string literal and each literal part of an f-string, with the line on which it begins."""
    begins_at: dict[ast.AST, int] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            # Python 3.11 gives each part the line of the whole f-string.
            line_number = node.lineno
            for part in node.values:
                begins_at[part] = line_number
                if isinstance(part, ast.Constant):
                    line_number += str(part.value).count("\n")
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield begins_at.get(node, node.lineno), node.value


def _origins(source: bytes, texts: list[_Text]) -> dict[int, tuple[Path, int]]:
    """Return the file and line of each row of a script. Rows that Python formats, such as the layout's, have none."""
    rows, origins = source.split(b"\n"), dict[int, tuple[Path, int]]()
    at = 0
    while at < len(rows):
        fitting = [text for text in texts if text.lines and rows[at : at + len(text.lines)] == text.lines]
        longest = max(fitting, key=lambda text: len(text.lines), default=_Text([], []))
        origins.update(enumerate(longest.origins, at))
        at += len(longest.lines) or 1
    return origins
