"""The text of a nodes file, and where in it something is. Errors have the line and column of a mistake."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import NoReturn

from ...errors import Misuse
from ...text_input import decode_text

MAX_BYTES = 1 << 24
"""The largest nodes file. With 100,000 nodes, a file has about 5 MB."""

Position = int | None | Callable[[], int | None]
"""The index of a mistake in a text, or a function that searches it, which takes long in a large file."""

_CONTENTS = re.compile(r"\S.*")
_COMMENT = re.compile(r"(?<!\S)#.*")

_NO_TEXT = {
    b"PK\x03\x04": "this is an Excel workbook or another ZIP archive: save the sheet as CSV",
    b"\xd0\xcf\x11\xe0": "this is an Excel workbook: save the sheet as CSV",
    b"\x1f\x8b": "this file is compressed: unpack it first, for example with gunzip",
}
"""Why a file that begins with these bytes has no text."""

_FENCE = re.compile(r"\s*```\w*\n(.*)\n```\s*", re.DOTALL)


def invisible(char: str) -> str:
    """Return a name for an invisible character, for error messages."""
    return f"the invisible character U+{ord(char):04X}"


class NamedText:
    """The text of a file, with the name of the file for error messages."""

    def __init__(self, name: str, text: str) -> None:
        self.name = name
        self.text = text

    def wrong(self, at: Position, what: str) -> NoReturn:
        """Raise `Misuse` for a mistake in the file, with the line and the column."""
        # The message has the line and the column of the mistake.
        at = at() if callable(at) else at
        if at is None:
            raise Misuse(f"{self.name}: {what}")
        line, column = self.text.count("\n", 0, at) + 1, at - self.text.rfind("\n", 0, at)
        raise Misuse(f"{self.name}:{line}:{column}: {what}")

    def wrong_syntax(self, at: int | None, what: str, allowed: str = "\t") -> NoReturn:
        """Raise `Misuse` for a syntax error in the file."""
        # `allowed` has the invisible characters that are valid in this format.
        hint = ""
        if at is not None:
            # A parser may notice only on the next line what is wrong.
            start = self.text.rfind("\n", 0, max(self.text.rfind("\n", 0, at), 0)) + 1
            lines = self.text[start:at] + self.text[at:].partition("\n")[0]
            odd = next((char for char in lines if not char.isprintable() and char not in "\n" + allowed), None)
            hint = "" if odd is None else f" (there is {'a tab' if odd == chr(9) else invisible(odd)})"
        self.wrong(at, what + hint)

    def find_key(self, key: str, after: Position = None) -> int | None:
        """Return the index of a key in a JSON, YAML or TOML text, or None."""
        after = after() if callable(after) else after
        return self.find(key, 0 if after is None else after + 1, behind=r"""(?=["']?[ \t]*(?:[=.\]]|:(?!\d)))""")

    def find(self, word: str, start: int | None = 0, nth: int = 0, behind: str = "") -> int | None:
        """Return the index of a word in the text, or None. Comments are ignored."""
        # `nth` is 0 for the first occurrence. `behind` is a regular expression for what must follow the word.
        # Search the text, because the parsers of JSON and TOML do not report where a value is.
        masked = re.sub(r"(?m)(?<!\S)#.*$", lambda found: " " * len(found[0]), self.text)
        pattern = rf"(?<![\w-]){re.escape(word)}(?![\w-])" if word else "\"\"|''"
        found = list(re.compile(pattern + behind).finditer(masked, start or 0))
        return found[nth].start() if nth < len(found) else None

    def lines(self, at: int = 0) -> Iterator[str]:
        """Yield the lines of the text, without their newlines."""
        while at <= len(self.text):
            end = self.text.find("\n", at)
            end = len(self.text) if end < 0 else end
            yield self.text[at:end]
            at = end + 1

    def contents(self, start: int = 0) -> Iterator[tuple[int, str]]:
        """Yield the lines from the index ``start`` on, without comments and empty lines, each with its index."""
        for found in _CONTENTS.finditer(self.text, start):
            line = found[0]
            if "#" in line:
                line = _COMMENT.sub("", line)
            if line:
                yield found.start(), line.rstrip()

    def index(self, line: int, column: int) -> int:
        """Convert a line and a column, which count from 1, to an index in the text."""
        at = 0
        for _ in range(line - 1):
            at = self.text.index("\n", at) + 1
        return at + column - 1


def read_text(path: str) -> NamedText:
    """Return the text of a file, whose lines end with ``\\n``. Raises `Misuse` if it cannot be read."""
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_BYTES + 1)
    except FileNotFoundError:
        raise Misuse(f"{path}: there is no such file (names are given as a,b,c; one alone as {path},)") from None
    except OSError as error:
        raise Misuse(f"{path}: {error.strerror}") from None
    if len(data) > MAX_BYTES:
        raise Misuse(f"{path}: a nodes file has {MAX_BYTES:,} bytes at most, and this one has more")
    for start, what in _NO_TEXT.items():
        if data.startswith(start):
            raise Misuse(f"{path}: {what}")
    try:
        text = decode_text(data)
    except UnicodeDecodeError as wrong:
        before = NamedText(path, wrong.object[: wrong.start].decode(wrong.encoding))
        before.wrong(len(before.text), "this is not UTF-8 from here on: save the file in the encoding UTF-8")
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    if fenced := _FENCE.fullmatch(text):
        # The text was copied with the marks of a code block in Markdown. The empty line keeps the numbers of lines.
        text = "\n" + fenced[1]
    return NamedText(path, text)
