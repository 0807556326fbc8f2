"""Turn a docstring into Markdown."""

import ast
import re
import textwrap
from collections.abc import Callable

CODE = re.compile(r"(``.+?``|`[^`]+`)", re.DOTALL)
EXAMPLE = re.compile(r"\n\n( {4}.*(?:\n+ {4}.*)*)")


def markdown(docstring: str, link: Callable[[str], str]) -> list[str]:
    """Return the paragraphs of a docstring. ``link`` writes a name that stands in single backticks."""
    paragraphs: list[str] = []
    for index, part in enumerate(EXAMPLE.split(docstring)):
        if index % 2:
            paragraphs.append(_example(textwrap.dedent(part)))
        else:
            paragraphs += [_prose(text, link) for text in part.strip().split("\n\n") if text]
    return paragraphs


def _example(text: str) -> str:
    try:
        ast.parse(text)
    except SyntaxError:
        return f"```text\n{text}\n```"
    return f"<!-- not run: a part of a program -->\n```python\n{text}\n```"


def _prose(text: str, link: Callable[[str], str]) -> str:
    written = ""
    for part in CODE.split(re.sub(r"::$", ":", text)):
        if part.startswith("``"):
            written += re.sub(r"\n *", " ", part[1:-1])
        elif part.startswith("`"):
            written += link(part[1:-1])
        else:
            written += re.sub(r"([<\\$~]|__)", r"\\\1", part)
    return written
