"""Plants a bug by replacing a quoted piece of Python, Lua or SQL. Reformatting the code does not break a quote.

A quote matches whole words, whatever the white space between them. Python is matched in its `canonical` form, so a
quote of Python must leave out comments and parentheses that change nothing.
"""

import ast
import inspect
import re
import textwrap
from typing import Any

import pytest

_TOKEN = re.compile(r"\w+|\S")
_TRAILING_COMMA = re.compile(r",(?=\s*[)\]}])")


def occurrences(code: str, quote: str) -> int:
    return len(_pattern(quote).findall(code))


def replaced(code: str, right: str, wrong: str) -> str:
    """Return ``code`` with ``wrong`` in place of each ``right``."""
    # A match has no white space around it, so the code keeps its own indentation and line ends.
    wrong = wrong.removeprefix(right.removesuffix(right.lstrip()))
    wrong = wrong.removesuffix(right.removeprefix(right.rstrip()))
    return _pattern(right).sub(lambda _: wrong, code)


def rewrite(patch: pytest.MonkeyPatch, owner: Any, name: str, right: str, wrong: str) -> None:
    """Replace the only ``right`` in the function ``name`` of a class or module by ``wrong``."""
    function = getattr(owner, name)
    source = canonical(textwrap.dedent(inspect.getsource(function)))
    assert occurrences(source, right) == 1, f"{function.__qualname__} must contain {right!r} exactly once:\n{source}"
    source = replaced(source, right, wrong)
    # Outside its class, a function has no `super()` without arguments.
    source = source.replace("super()", f"super({function.__qualname__.partition('.')[0]}, self)")
    defined: dict[str, Any] = {}
    exec(source, function.__globals__, defined)
    patch.setattr(owner, name, defined[name])


def canonical(source: str) -> str:
    """Return Python code with one line for each statement, and without comments and needless parentheses."""
    lines = ast.unparse(ast.parse(source)).splitlines()
    return "\n".join(map(_without_needless_parentheses, lines))


def _without_needless_parentheses(line: str) -> str:
    """Undo the parentheses that `ast.unparse` adds, as in ``return (a, b)`` and ``a and (not b)``."""
    meaning = _meaning(line)
    if meaning is None:
        return line
    opened: list[int] = []
    for at, character in enumerate(line):
        if character == "(":
            opened.append(at)
        elif character == ")" and opened:
            start = opened.pop()
            bare = f"{line[:start]}\0{line[start + 1 : at]}\0{line[at + 1 :]}"  # the marks keep the positions valid
            if _meaning(bare.replace("\0", "")) == meaning:
                line = bare
    return line.replace("\0", "")


def _meaning(line: str) -> str | None:
    """Return the syntax tree of a statement or of a block's first line, or None if the line is not valid by itself."""
    statement = re.sub(r"^elif\b", "if", line.strip())
    try:
        return ast.dump(ast.parse(f"{statement} pass" if statement.endswith(":") else statement))
    except SyntaxError:
        return None


def _pattern(quote: str) -> re.Pattern[str]:
    tokens = _TOKEN.findall(_TRAILING_COMMA.sub("", quote))
    return re.compile(r"\s*".join(map(_token_pattern, tokens)))


def _token_pattern(token: str) -> str:
    if token in ("'", '"'):
        return "['\"]"
    if token in (")", "]", "}"):
        return rf"(?:,\s*)?{re.escape(token)}"
    if token[0].isdigit():  # `ast.unparse` writes 1_000 as 1000
        return rf"\b{'_?'.join(token.replace('_', ''))}\b"
    return rf"\b{token}\b" if re.match(r"\w", token) else re.escape(token)
