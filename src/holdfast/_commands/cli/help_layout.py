"""Lays out help texts so that no line is wider than the terminal, and no word is broken."""

import inspect
import re
import textwrap
from collections.abc import Iterable, Iterator
from typing import override

import click

_HYPHEN = "\N{NON-BREAKING HYPHEN}"
"""Stands for "-" while click wraps, since it would break ``--keep-going`` there."""

# These are not compiled here, since every verb loads this file, and few calls print help.
_COMMENTED = r"(.*\S)  +(# .*)"
_TERM = r" *\S+  +"
_SHELL_WORD = r"""(?:'[^']*'|"[^"]*"|\S)+"""
_OPTION = rf"(?:--\S+|[|<>]) (?=[^-]){_SHELL_WORD}|{_SHELL_WORD}"


class HelpLayout(click.HelpFormatter):
    @override
    def write_text(self, text: str) -> None:
        import shutil  # It loads the libraries for compression.

        width = max(self.width, shutil.get_terminal_size().columns) - self.current_indent
        paragraphs = (_fitted(paragraph, width) for paragraph in inspect.cleandoc(f"\n{text}").split("\n\n"))
        super().write_text("\n\n".join(paragraphs).replace("-", _HYPHEN))

    @override
    def write_dl(self, rows: Iterable[tuple[str, str]], col_max: int = 30, col_spacing: int = 2) -> None:
        super().write_dl([(term, text.replace("-", _HYPHEN)) for term, text in rows], col_max, col_spacing)

    @override
    def getvalue(self) -> str:
        return super().getvalue().replace(_HYPHEN, "-")


class HelpContext(click.Context):
    formatter_class = HelpLayout


def _fitted(paragraph: str, width: int) -> str:
    """Wrap a paragraph that click would print as it is. Its indented lines are examples, or terms with meanings."""
    first_line, *lines = paragraph.split("\n")
    if first_line != "\b" or all(len(line) <= width for line in lines):
        return paragraph
    if not any(line.startswith(" ") for line in lines):
        return "\n".join(lines)
    return "\n".join([first_line, *(part for line in lines for part in _wrapped(line, width))])


def _wrapped(line: str, width: int) -> Iterator[str]:
    if commented := re.fullmatch(_COMMENTED, line):
        yield from _wrapped(commented[1], width)
        line = f"      {commented[2]}"
        hanging = "      # "
    elif term := re.match(_TERM, line):
        hanging = " " * term.end()
    elif line.startswith(" "):
        part = " "
        for word in re.findall(_OPTION, line):
            if len(line) > width and len(f"{part} {word} \\") > width:
                yield f"{part} \\"
                part = "   "
            part += f" {word}"
        yield part
        return
    else:
        hanging = ""
    yield from textwrap.wrap(line, width, subsequent_indent=hanging, break_on_hyphens=False, break_long_words=False)
