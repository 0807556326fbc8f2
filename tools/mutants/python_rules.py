"""The mutants of Python: in the bodies of functions, but not in what only words a message or writes a log line."""

import ast
import itertools
import re
from collections.abc import Iterator

from .mutant import (
    LOOSENED,
    NEIGHBOUR,
    NO_CONDITION,
    NO_STATEMENT,
    OPPOSITE,
    TURNED,
    WRONG_VALUE,
    Change,
    Probe,
    kind_of,
)

Function = ast.FunctionDef | ast.AsyncFunctionDef

_TURNED = {**OPPOSITE, "==": "!=", "!=": "==", "is": "is not", "is not": "is", "in": "not in", "not in": "in"}
_OPERATOR = re.compile(rb"[<>]=?|[=!]=|\bis not\b|\bis\b|\bnot in\b|\bin\b|[-+]")
_LOGS = re.compile(r"(\w+\.)*_?(log|logger|warnings)\.\w+\(", re.IGNORECASE)


class Source:
    """A parsed file, in which nodes are located by the offsets of their bytes."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.tree = ast.parse(data)
        self._lines = [0, 0, *itertools.accumulate(map(len, data.splitlines(keepends=True)))]

    def span(self, node: ast.expr | ast.stmt) -> tuple[int, int]:
        assert node.end_lineno is not None
        assert node.end_col_offset is not None
        return self._lines[node.lineno] + node.col_offset, self._lines[node.end_lineno] + node.end_col_offset

    def text(self, node: ast.expr | ast.stmt) -> str:
        return self.data[slice(*self.span(node))].decode()

    def operator(self, left: ast.expr, right: ast.expr) -> re.Match[bytes]:
        """Return the operator between two operands."""
        found = _OPERATOR.search(self.data, self.span(left)[1], self.span(right)[0])
        assert found is not None
        return found


def changes(data: bytes) -> Iterator[Change]:
    """Yield all faults that the rules plant in a file."""
    source = Source(data)
    for function in ast.walk(source.tree):
        if isinstance(function, Function) and not _is_left_out(function):
            nodes = [node for statement in function.body for node in _walk(source, statement)]
            for node in nodes:
                yield from _comparisons(source, node)
                yield from _conditions(source, node)
                yield from _arithmetic(source, node)
                if function.name != "__init__":  # without an attribute, the first test that uses it fails
                    yield from _statements(source, node)
            yield from _confusions(source, function, nodes)
            yield from _late_times(source, [function, *nodes])


def _is_left_out(function: Function) -> bool:
    """A mutant that misreads a URL could write to a server on the default port, which is not the test's."""
    return function.name in ("__repr__", "__str__") or any(one.arg == "url" for one in function.args.args)


def _walk(source: Source, node: ast.AST) -> Iterator[ast.AST]:
    if isinstance(node, Function | ast.ClassDef | ast.JoinedStr | ast.Assert | ast.pattern):
        return
    if isinstance(node, ast.Expr) and _LOGS.match(source.text(node)):
        return
    yield node
    if not isinstance(node, ast.Raise):
        for child in ast.iter_child_nodes(node):
            if child is not getattr(node, "annotation", None):
                yield from _walk(source, child)


def _comparisons(source: Source, node: ast.AST) -> Iterator[Change]:
    if not isinstance(node, ast.Compare):
        return
    evaluated = Probe(*source.span(node), "evaluated")
    for left, right in itertools.pairwise([node.left, *node.comparators]):
        found = source.operator(left, right)
        operator = found[0].decode()
        yield Change(TURNED, *found.span(), _TURNED[operator], evaluated)
        if operator in NEIGHBOUR:
            equal = Probe(*source.span(node), "equal", found.start()) if len(node.ops) == 1 else evaluated
            yield Change(LOOSENED, *found.span(), NEIGHBOUR[operator], equal)
        elif operator in ("==", "!=") and _kind(left) and _kind(right):
            for looser in (">=", "<=") if operator == "==" else (">", "<"):
                yield Change(LOOSENED, *found.span(), looser, evaluated)


def _conditions(source: Source, node: ast.AST) -> Iterator[Change]:
    def fixed(test: ast.expr, value: bool) -> Change:
        span = source.span(test)
        return Change(NO_CONDITION, *span, str(value), Probe(*span, "false" if value else "true"))

    def binds(test: ast.expr) -> bool:
        """Without its assignment, the next line would fail in any test."""
        return any(isinstance(part, ast.NamedExpr) for part in ast.walk(test))

    if isinstance(node, ast.BoolOp):
        yield from (fixed(value, isinstance(node.op, ast.And)) for value in node.values if not binds(value))
    elif isinstance(node, ast.If | ast.IfExp) and not binds(node.test):
        yield fixed(node.test, False)
        if not isinstance(node.test, ast.BoolOp):
            yield fixed(node.test, True)
    elif isinstance(node, ast.comprehension):
        yield from (fixed(test, True) for test in node.ifs if not binds(test))


def _statements(source: Source, node: ast.AST) -> Iterator[Change]:
    """Drop what has an effect. A guard's ``return`` or ``raise`` is dropped with its condition."""
    is_call = isinstance(node, ast.Expr) and not isinstance(node.value, ast.Constant)
    stores = isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Attribute | ast.Subscript)
    if isinstance(node, ast.stmt) and (is_call or stores or isinstance(node, ast.AugAssign | ast.Delete)):
        yield Change(NO_STATEMENT, *source.span(node), "pass", Probe(*source.span(node), "statement runs"))


def _arithmetic(source: Source, node: ast.AST) -> Iterator[Change]:
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Add | ast.Sub) and any(map(_kind, ast.walk(node))):
        found = source.operator(node.left, node.right)
        other = "-" if found[0] == b"+" else "+"
        yield Change(WRONG_VALUE, *found.span(), other, Probe(*source.span(node), "evaluated"))
    elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in ("min", "max"):
        other = "min" if node.func.id == "max" else "max"
        yield Change(WRONG_VALUE, *source.span(node.func), other, Probe(*source.span(node), "evaluated"))


def _confusions(source: Source, function: Function, nodes: list[ast.AST]) -> Iterator[Change]:
    """Replace a time or token by the latest other one of its kind that the function has mentioned."""
    known = [(kind_of(one.arg), one.arg) for one in (*function.args.args, *function.args.kwonlyargs)]
    inner = {part for node in nodes for part in (getattr(node, "func", None), _owner(node))}
    values = [node for node in nodes if isinstance(node, ast.expr) and node not in inner and _kind(node)]
    for node in sorted(values, key=source.span):
        if isinstance(getattr(node, "ctx", None), ast.Store | ast.Del):
            continue
        kind, text, span = _kind(node), source.text(node), source.span(node)
        if other := next((name for its, name in reversed(known) if its == kind and name != text), None):
            yield Change(WRONG_VALUE, *span, other, Probe(*span, "evaluated"))
        known.append((kind, text))


def _late_times(source: Source, nodes: list[ast.AST]) -> Iterator[Change]:
    """Read the clock again after the next wait, so that what counted from a request counts from its reply."""
    for block in (getattr(node, part, None) for node in nodes for part in ("body", "orelse", "finalbody")):
        for at, reading in enumerate(block if isinstance(block, list) else ()):
            if isinstance(reading, ast.Assign) and re.search(r"\b(now|monotonic)\(\)", source.text(reading)):
                waits = (wait for later in block[at + 1 :] for wait in ast.walk(later) if _waits(wait))
                if wait := next(waits, None):
                    span = source.span(wait)
                    text = f"{source.text(wait)}; {source.text(reading)}"
                    yield Change(WRONG_VALUE, *span, text, Probe(*span, "statement runs"))


def _waits(node: ast.AST) -> bool:
    return isinstance(node, ast.Assign | ast.AnnAssign | ast.Expr) and isinstance(
        node.value, ast.Await | ast.Yield | ast.YieldFrom
    )


def _owner(node: ast.AST) -> ast.AST | None:
    return node.value if isinstance(node, ast.Attribute) else None


def _kind(node: ast.AST) -> str | None:
    if isinstance(node, ast.Call) and not node.args and not node.keywords:
        return _kind(node.func)
    if isinstance(node, ast.Attribute):
        return kind_of(node.attr)
    return kind_of(node.id) if isinstance(node, ast.Name) else None
