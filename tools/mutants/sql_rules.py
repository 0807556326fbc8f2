"""The mutants of PostgreSQL's functions."""

import re
from collections.abc import Iterator

from .mutant import LOOSENED, NEIGHBOUR, NO_CONDITION, NO_STATEMENT, OPPOSITE, TURNED, WRONG_VALUE, Change, kind_of

_TURNED = {**OPPOSITE, "=": "<>", "<>": "="}
_BODY = re.compile(r"\$\$(.*?)\$\$", re.DOTALL)
_CONDITION = re.compile(r"(?<!END )\b(IF|ELSIF|WHEN|WHERE|WHILE)\s|:= ")
_PART = re.compile(r"[(),;]|\b(AND|OR|THEN|LOOP|ORDER|LIMIT|FOR|RETURNING|GROUP|INTO|UNION|ON|CASE|BETWEEN)\b")
_COMPARISON = re.compile(r"(?<= )(<>|[<>]=?|=)(?= )")
_STATEMENT = re.compile(r"(?:;|\b(?:THEN|ELSE|LOOP|BEGIN))\s+((?:PERFORM|UPDATE|DELETE|INSERT|[\w.]+ :=) [^;]*);")
_LOCK = re.compile(r" FOR (NO KEY UPDATE|UPDATE|KEY SHARE|SHARE)( OF \w+)?( SKIP LOCKED| NOWAIT)?")


def changes(data: bytes) -> Iterator[Change]:
    """Yield all faults that the rules plant in the bodies of a file's functions."""
    # One character for each byte, and no comments or strings, whose words would be taken for code.
    code = re.sub(r"--.*|'[^'\n]*'", _blank, data.decode("latin-1"))
    for body in _BODY.finditer(code):
        start, end = body.span(1)
        for found in _CONDITION.finditer(code, start, end):
            yield from _condition(code, found.end(), end, is_value=not found[1])
        at = start
        while found := _STATEMENT.search(code, at, end):
            yield Change(NO_STATEMENT, *found.span(1), "NULL")
            at = found.end(1)
        for found in _LOCK.finditer(code, start, end):
            yield Change(NO_STATEMENT, *found.span(), "")
        yield from _values(code, start, end)


def _blank(found: re.Match[str]) -> str:
    return (" " if found[0].startswith("--") else "'") * len(found[0])


def _condition(code: str, start: int, end: int, is_value: bool) -> Iterator[Change]:
    """Yield the faults of the expression at ``start``. If it ``is_value`` of a variable, it may be no condition."""
    parts, joints = [], set()
    depth = 0
    for found in _PART.finditer(code, start, end):
        depth += {"(": 1, ")": -1}.get(found[0], 0)
        if depth > 0 or (depth == 0 and found[0] == ")"):
            continue
        if found[0] in ("CASE", "BETWEEN"):
            return
        parts.append((start, start + len(code[start : found.start()].rstrip())))
        if found[0] not in ("AND", "OR"):
            break
        joints.add(found[0])
        start = found.end() + 1
    for part in parts:
        if joints or not is_value:
            yield Change(NO_CONDITION, *part, "true" if joints == {"AND"} else "false")
        for found in _COMPARISON.finditer(code, *part):
            yield Change(TURNED, *found.span(), _TURNED[found[0]])
            if found[0] in NEIGHBOUR:
                yield Change(LOOSENED, *found.span(), NEIGHBOUR[found[0]])


def _values(code: str, start: int, end: int) -> Iterator[Change]:
    for found in re.compile(r"\b(least|greatest)(?=\()").finditer(code, start, end):
        yield Change(WRONG_VALUE, *found.span(), "least" if found[0] == "greatest" else "greatest")
    for found in re.compile(r"([\w.]+) ([-+]) (?=([\w.]+))").finditer(code, start, end):
        if any(kind_of(name.rpartition(".")[2]) for name in (found[1], found[3])):
            yield Change(WRONG_VALUE, *found.span(2), "-" if found[2] == "+" else "+")
    # A parameter is confused with the column that the function compares it with.
    for stored, given in set(re.compile(r"(\w+\.\w+) [<>=]+ (p_\w+)").findall(code, start, end)):
        if kind_of(given):
            for found in re.compile(rf"\b{given}\b").finditer(code, code.index(stored, start), end):
                yield Change(WRONG_VALUE, *found.span(), stored)
