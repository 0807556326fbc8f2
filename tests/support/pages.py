"""Extract the code blocks of a documentation page, and the commands in its ``sh`` blocks."""

import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import click
from markdown_it import MarkdownIt

from holdfast._commands.cli.main import holdfast
from holdfast._commands.cli.parameters import URL
from holdfast._commands.cli.store_options import NODE_URL
from tests.support import ROOT

FOLDERS = ("docs", "bench", "evidence", "examples", "simulator", "tests")
PAGES = [*sorted(ROOT.glob("*.md")), *(page for folder in FOLDERS for page in sorted((ROOT / folder).rglob("*.md")))]

NOT_RUN = re.compile(r"<!-- not run: \S.*-->\s*")
NAMED = re.compile(r"(?:#|//) (\w[\w.-]*\.\w+)\n")
PREFIXES = {"!", "do", "else", "env", "exec", "if", "nohup", "then", "time", "until", "while"}
# With these and the embedded engine a block runs anywhere.
TOOLS = re.compile(
    "cat|cd|cmp|cut|diff|do|done|echo|export|expr|fi|find|for|grep|head|holdfast|kill|ls|mkdir|mv|printf|rm|sed|seq|set|"
    "sha256sum|sleep|sort|tail|tee|test|touch|tr|true|uniq|wait|wc"
)


@dataclass(frozen=True)
class Block:
    kind: str
    text: str
    line: int
    wanted: bool  # False: the page says above it why it is not run

    @property
    def file(self) -> str | None:
        """``# counter.py`` on its first line: the file in which a reader would keep it."""
        named = NAMED.match(self.text)
        return named[1] if named else None


def blocks(page: Path) -> list[Block]:
    found: list[Block] = []
    wanted = True
    for token in MarkdownIt().parse(page.read_text("utf-8")):
        if token.type == "fence" and token.map:
            kind = token.info.split()[0] if token.info else "text"
            found.append(Block(kind, token.content, token.map[0] + 1, wanted))
        elif token.type == "code_block" and token.map:
            found.append(Block("indented", token.content, token.map[0] + 1, wanted))
        wanted = not (token.type == "html_block" and NOT_RUN.fullmatch(token.content))
    return found


def commands(text: str) -> Iterator[list[str]]:
    """The words of each command, without assignments before it and redirections."""
    lexer = shlex.shlex(text.replace("\\\n", " ").replace("\n", "\n;"), posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    words: list[str] = []
    redirected = False
    for word in [*lexer, ";"]:
        if redirected:
            redirected = False
        elif set(word) <= set("<>&") and set(word) & set("<>"):
            redirected = True
            if words and words[-1] in ("1", "2"):
                words.pop()
        elif set(word) <= set(";|&()"):
            if words:
                yield words
            words = []
        elif words or not (word in PREFIXES or re.match(r"\w+=", word)):
            words.append(word)


def runs_anywhere(text: str, files: set[str]) -> bool:
    """Whether holdfast, the embedded engine, common tools and the page's own files are all that it needs."""
    if re.search(r"\b(?!sqlite|memory)\w+://", text):
        return False
    for words in commands(text):
        _, _, inner = " ".join(words).partition(" -- ")
        for head, *rest in filter(None, (words, inner.split())):
            if not TOOLS.fullmatch(head) and not (head == "python" and rest and rest[0] in files):
                return False
    return True


def check_command(words: list[str]) -> None:
    """Let click read what follows ``holdfast``, and do nothing of it. Raises `click.UsageError`."""
    command: click.Command | None = holdfast
    context, name = click.Context(holdfast, info_name="holdfast", **holdfast.context_settings), "holdfast"
    while isinstance(command, click.Group) and words and not words[0].startswith("-"):
        found, command, words = command.resolve_command(context, words)
        assert command is not None
        assert found is not None
        name, context = found, click.Context(command, parent=context, info_name=found)
    assert command is not None
    try:
        command.make_context(name, list(words), parent=context.parent)
    except click.exceptions.Exit:  # --help, --version
        pass
    except click.BadParameter as wrong:
        kind = getattr(wrong.param, "type", None)
        if not isinstance(kind, click.File | click.Path) and kind not in (URL, NODE_URL):  # the reader has this file
            raise
