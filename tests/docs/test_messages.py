"""Whoever pastes an exception or a warning into a search finds it in the manual, and the manual quotes no dead text.

A *quote* is a code span in the first column of a table whose heading is ``message``. In a quote, ``…`` stands for
a part that varies. A *text* is a string of the source, with ``…`` in place of each ``%s`` or ``{value}``.
"""

import ast
import functools
import itertools
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import ROOT

PACKAGE = ROOT / "src" / "holdfast"
MESSAGES = ROOT / "docs" / "reference" / "messages.md"
TROUBLESHOOTING = ROOT / "docs" / "troubleshooting.md"

GAP = "…"
PLACEHOLDER = re.compile(r"%[.\d]*[sdrfg]")
LOUD_METHODS = {"warning", "error", "exception", "critical"}
MAY_WARN = re.compile(r"\.(warn|warning|error|exception|critical|log)\b")
LOUD_LEVELS = re.compile(r"logging\.(WARNING|ERROR|CRITICAL)")

WITHOUT_OWN_TEXT = {
    "core/renewal/log_lines.py": "it logs what was passed to a method `warn`, and those calls are checked",
    "hooks/logs.py": "a router's line consists of the event's values",
}
"""The files that have one warning whose text cannot be quoted."""


@functools.cache
def sources() -> dict[str, str]:
    """Return the code of each file of the package, by its path in the package."""
    files = sorted(PACKAGE.rglob("*.py"))
    return {file.relative_to(PACKAGE).as_posix(): file.read_text("utf-8") for file in files}


@functools.cache
def texts_in(file: str) -> str:
    """Return all texts of a file, each on a line of its own."""
    return "\n".join(all_texts(ast.parse(sources()[file])))


def is_in_source(quote: str) -> bool:
    """Return whether a text of the package has the quote."""
    # Parsing takes long, so the search begins with the files that have the quote's longest part on one line.
    longest = max(quote.split(GAP), key=len)
    likely = (file for file, code in sources().items() if longest in code)
    possible = (file for file, code in sources().items() if all(word in code for word in longest.split()))
    files = itertools.chain(likely, possible)
    return any(is_quoted(quote, texts_in(file)) for file in files)


def text_of(node: ast.AST) -> str | None:
    """Return the text of a string literal, or None for any other node."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return PLACEHOLDER.sub(GAP, node.value)
    if isinstance(node, ast.JoinedStr):
        return "".join(text_of(part) or GAP for part in node.values)
    return None


def all_texts(node: ast.AST) -> Iterator[str]:
    """Yield the texts below a node. Docstrings are left out, since nobody gets them as a message."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return
    if (text := text_of(node)) is not None:
        yield text
        return
    for child in ast.iter_child_nodes(node):
        yield from all_texts(child)


def message_of(argument: ast.expr, module: ast.Module) -> str:
    """Return the text of an argument: a literal, a variable's last value above it, or what a method returns."""
    if isinstance(argument, ast.Name):
        assignments = [
            node
            for node in ast.walk(module)
            if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == argument.id
        ]
        above = [node for node in assignments if node.lineno < argument.lineno]
        return (text_of(max(above, key=lambda node: node.lineno).value) or "") if above else ""
    if isinstance(argument, ast.Call) and isinstance(argument.func, ast.Attribute):
        for node in ast.walk(module):
            if isinstance(node, ast.FunctionDef) and node.name == argument.func.attr:
                return " ".join(all_texts(node))
    return text_of(argument) or ""


def is_loud(node: ast.expr) -> bool:
    """Return whether an expression can be a function that logs at the level WARNING or above, or warns."""
    match node:
        case ast.Attribute(value=ast.Name(id="warnings"), attr="warn"):
            return True
        case ast.Attribute(value=logger, attr=method) if method in LOUD_METHODS:
            return method == "warning" or "log" in ast.unparse(logger).lower()
        case ast.IfExp(body=first, orelse=second):
            return is_loud(first) or is_loud(second)
        case _:
            return False


def warnings_of(module: ast.Module) -> Iterator[tuple[int, str]]:
    """Yield the line and the text of each warning in a module. The text is empty if it cannot be found."""
    nodes = list(ast.walk(module))
    aliases = {ast.unparse(node.targets[0]) for node in nodes if isinstance(node, ast.Assign) and is_loud(node.value)}
    for call in nodes:
        if not isinstance(call, ast.Call) or not call.args:
            continue
        arguments = message_arguments(call, aliases, module)
        if not arguments:
            continue
        text = message_of(arguments[0], module)
        if text == GAP and len(arguments) > 1:  # as in log.warning("%s", message)
            text = message_of(arguments[1], module)
        yield call.lineno, text


def message_arguments(call: ast.Call, aliases: set[str], module: ast.Module) -> list[ast.expr]:
    """Return a call's arguments from the message on, or nothing if the call is no warning."""
    if isinstance(call.func, ast.Name) and call.func.id in aliases:
        return call.args
    # The logger's method may be an argument itself, as in partial(log.warning, message).
    parts = [call.func, *call.args]
    for index, part in enumerate(parts):
        if is_loud(part):
            return parts[index + 1 :]
    match call.func:
        case ast.Attribute(value=logger, attr="log") if "log" in ast.unparse(logger):
            # The level is often a variable, so any such call counts in a module that names a loud level.
            return call.args[1:] if LOUD_LEVELS.search(ast.unparse(module)) else []
        case ast.Attribute(attr="warn"):
            # The renewer's `warn` takes a message for later. Other methods of that name log a message of their own.
            is_message = message_of(call.args[0], module).count(GAP) >= 2
            return call.args if is_message else []
        case _:
            return []


def quotes(page: str) -> list[str]:
    """Return the quotes in a page's Markdown."""
    tables = re.findall(r"^\| message \|.*\n((?:\|.*\n)+)", page, re.MULTILINE)
    first_cells = [row.split("|")[1] for table in tables for row in table.splitlines()]
    return [quote for cell in first_cells for quote in re.findall(r"`([^`]+)`", cell)]


def is_quoted(quote: str, text: str) -> bool:
    """Return whether the text has the parts of the quote, in their order."""
    return re.search(".*".join(map(re.escape, quote.split(GAP))), text) is not None


def has_entry(text: str, known: list[str]) -> bool:
    """Return whether a quote identifies a warning. A very short quote counts only if it is the whole text."""
    return any(is_quoted(quote, text) and (len(quote) >= 15 or quote == text) for quote in known)


def section(heading: str) -> str:
    """Return the part of the page of messages between a heading and the next one of its level or above."""
    level = heading.index(" ")
    rest = MESSAGES.read_text("utf-8").partition(f"\n{heading}\n")[2]
    return re.split(rf"^#{{1,{level}}} ", rest, maxsplit=1, flags=re.MULTILINE)[0]


def test_every_public_exception_has_an_entry_with_its_messages() -> None:
    errors = ast.parse(sources()["errors.py"])
    names = [node.name for node in errors.body if isinstance(node, ast.ClassDef) and not node.name.startswith("_")]
    assert "LeaseLost" in names
    for name in names:
        entry = section(f"### `{name}`")
        assert entry, f"add a section for {name} to {MESSAGES}"
        is_never_raised = name in ("HoldfastError", "TransientError")
        assert quotes(entry) or is_never_raised, f"list the usual messages of {name} in {MESSAGES}"


def test_every_warning_has_an_entry() -> None:
    known = quotes(section("## Warnings in the log"))
    missing: list[str] = []
    without_text: list[str] = []
    for file, code in sources().items():
        if not MAY_WARN.search(code):
            continue
        for line, text in warnings_of(ast.parse(code)):
            if file in WITHOUT_OWN_TEXT and not re.search(r"\w", text):
                without_text.append(file)
            elif not has_entry(text, known):
                missing.append(f"{file}:{line}: {text or 'this test cannot find the text; pass a literal'}")
    assert not missing, f"add a row to {MESSAGES} for:\n" + "\n".join(missing)
    assert without_text == list(WITHOUT_OWN_TEXT)


@pytest.mark.parametrize("page", [MESSAGES, TROUBLESHOOTING], ids=lambda page: page.name)
def test_every_quoted_message_is_in_the_source(page: Path) -> None:
    found = quotes(page.read_text("utf-8"))
    assert found
    assert [quote for quote in found if not is_in_source(quote)] == []


@pytest.mark.parametrize(
    "code",
    [
        "log.warning('it broke: %s', error)",
        "self._log.exception(f'it broke: {error}')",
        "logging.getLogger('holdfast').error('it broke: %r', error)",
        "warnings.warn(f'it broke: {error}')",
        "TEXT = 'it broke: %s'\nlog.log(logging.WARNING, TEXT, error)",
        "message = f'it broke: {error}'\nlog.warning('%s', message)",
        "in_context(context, log.error, 'it broke: %s', error)",
        "write = log.warning if is_new else log.info\nwrite('it broke: %s', error)",
        "(log.info if is_old else log.warning)('it broke: %s', error)",
    ],
)
def test_each_way_to_warn_is_found(code: str) -> None:
    assert MAY_WARN.search(code)
    assert [text for _, text in warnings_of(ast.parse(code))] == ["it broke: …"]


def test_a_new_warning_and_a_reworded_message_are_noticed() -> None:
    assert not has_entry("lost the keys of …: …", quotes(section("## Warnings in the log")))
    assert is_in_source("renewal of … failed, retrying")
    assert not is_in_source("failed, retrying … renewal of")
