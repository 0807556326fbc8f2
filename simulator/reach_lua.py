"""Measures which statements of the Lua scripts the simulator's Redis server runs.

Redis offers scripts no debug hooks. So each script is loaded with a probe before each statement, and writes the numbers
of the probes that ran to the server's log. That changes neither its data nor its reply.
"""

import functools
import importlib
import re
from collections.abc import Hashable, Iterator
from pathlib import Path
from typing import NamedTuple

import tree_sitter
import tree_sitter_lua

from holdfast._transport.redis.script import Script
from holdfast._util.lua_files import INCLUDE, NAME

from .backends import real_redis
from .reach_meter import PACKAGE, FileReach

ENGINES = ("redis", "quorum")

_CONSTANT = rb"(?:'[^']*'|[-\w.]+|(?:KEYS|ARGV)\[\d+\])"

_WRAPPER = b"""local _ran = {}
local _reply = (function()
%b
end)()
local _numbers = {}
for number in pairs(_ran) do _numbers[#_numbers + 1] = number end
redis.log(redis.LOG_WARNING, 'ran ' .. table.concat(_numbers, ' '))
return _reply"""


class Place(NamedTuple):
    """Where a statement begins, in the file that has its text. Several scripts may share it."""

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
        for path in sorted({place.path for place in places}):
            engine = path.relative_to(PACKAGE / "engines").parts[0]
            counted = frozenset(place.line for place in places if place.path == path)
            missed = frozenset(place.line for place in places - marks if place.path == path)
            yield FileReach(f"scripts/{engine}", path, counted, missed)


@functools.cache
def statements() -> dict[bytes, dict[int, Place]]:
    """Return the source of each script, with the place of the statement at each offset."""
    found: dict[bytes, dict[int, Place]] = {}
    for engine in ENGINES:
        folder = PACKAGE / "engines" / engine / "lua"
        texts = [_text(folder, path) for path in sorted(folder.rglob("*.lua"))]
        for source in _sources(engine):
            origins = _origins(source, texts)
            found[source] = {
                node.start_byte: Place(*origins[node.start_point.row], node.start_point.column)
                for node in statement_nodes(source)
                if node.start_point.row in origins
            }
    return found


def _sources(engine: str) -> Iterator[bytes]:
    for path in sorted((PACKAGE / "engines" / engine).glob("*scripts.py")):
        module = importlib.import_module(f"holdfast.engines.{engine}.{path.stem}")
        yield from (script.source for script in vars(module).values() if isinstance(script, Script))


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
    """A file as `read_lua` returns it: a pattern for each line, and the file and number of each."""

    lines: list[re.Pattern[bytes]]
    origins: list[tuple[Path, int]]

    def begins(self, rows: list[bytes]) -> bool:
        return 0 < len(self.lines) <= len(rows) and all(map(re.Pattern.fullmatch, self.lines, rows, strict=False))


@functools.cache
def pattern_of(line: str) -> re.Pattern[bytes]:
    """Return what a line of a file matches in a script, where constants stand for the names from tables."""
    between_names = NAME.sub("\n", line).encode().split(b"\n")
    return re.compile(_CONSTANT.join(map(re.escape, between_names)))


def _text(folder: Path, path: Path) -> _Text:
    text = _Text([], [])
    for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1):
        if line.lstrip().startswith(INCLUDE):
            included = _text(folder, folder / line.lstrip().removeprefix(INCLUDE))
            text.lines.extend(included.lines)
            text.origins.extend(included.origins)
        elif (line or text.lines) and not line.lstrip().startswith("--"):
            text.lines.append(pattern_of(line))
            text.origins.append((path, number))
    return text


def _origins(source: bytes, texts: list[_Text]) -> dict[int, tuple[Path, int]]:
    """Return the file and line of each row of a script. Rows that Python formats, such as the layout's, have none."""
    rows, origins = source.split(b"\n"), dict[int, tuple[Path, int]]()
    at = 0
    while at < len(rows):
        fitting = [text for text in texts if text.begins(rows[at:])]
        longest = max(fitting, key=lambda text: len(text.lines), default=_Text([], []))
        origins.update(enumerate(longest.origins, at))
        at += len(longest.lines) or 1
    return origins
