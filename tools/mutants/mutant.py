"""What a mutant is, in any language."""

import hashlib
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Literal, NamedTuple

TURNED = "comparison turned"
LOOSENED = "comparison loosened or tightened"
NO_CONDITION = "condition dropped"
NO_STATEMENT = "statement dropped"
WRONG_VALUE = "wrong time or token"

OPPOSITE = {"<": ">=", "<=": ">", ">": "<=", ">=": "<"}
NEIGHBOUR = {"<": "<=", "<=": "<", ">": ">=", ">=": ">"}

_KINDS = {
    "token": re.compile(r"(^|_)(token|fence|frontier)$"),
    "version": re.compile(r"(^|_)(version|revision|epoch|counter|opening)$"),
    "moment": re.compile(r"(^|_)(now|at|at_s|at_ms|now_s|now_ms|deadline|until|since|ends|expires|sent|began)$"),
    "duration": re.compile(r"(_s|_ms|ttl)$"),
}


def kind_of(name: str) -> str | None:
    """Return what a name stands for, if that is a time or a token. Values of one kind can be confused."""
    return next((kind for kind, pattern in _KINDS.items() if pattern.search(name.lower())), None)


class Probe(NamedTuple):
    """Where and when a mutant behaves differently. A test in which that never happens cannot kill it."""

    start: int
    end: int
    when: Literal["statement runs", "evaluated", "true", "false", "equal"]
    operator: int = 0
    """For "equal": where the comparison's operator begins."""


class Change(NamedTuple):
    """A rule's proposal to replace the bytes of a file from ``start`` to ``end``."""

    rule: str
    start: int
    end: int
    text: str
    probe: Probe | None = None
    """Scripts have none, since they run in a server."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """One fault in one file."""

    id: str
    """It depends on the text of the line and not on its number, so it outlasts changes elsewhere in the file."""
    path: str
    line: int
    original: str
    change: Change

    def applied(self, source: bytes) -> bytes:
        """Return the file with this fault."""
        return source[: self.change.start] + self.change.text.encode() + source[self.change.end :]

    def __str__(self) -> str:
        before, after = _short(self.original), _short(self.change.text) or "nothing"
        return f"{self.id} {self.path}:{self.line}: {self.change.rule}: {before} -> {after}"


def named(path: str, source: bytes, changes: Iterable[Change]) -> Iterator[Mutant]:
    """Yield a mutant for each change of a file."""
    seen: Counter[str] = Counter()
    for change in sorted(set(changes), key=lambda change: change[:4]):
        line_start = source.rfind(b"\n", 0, change.start) + 1
        line = source[line_start : source.find(b"\n", change.start)].strip()
        original = source[change.start : change.end].decode()
        key = repr((path, line, original, change.text))
        seen[key] += 1
        name = hashlib.sha256(f"{key}{seen[key]}".encode()).hexdigest()[:10]
        yield Mutant(name, path, source.count(b"\n", 0, change.start) + 1, original, change)


def _short(code: str) -> str:
    words = " ".join(code.split())
    return words if len(words) <= 100 else f"{words[:99]}…"
