"""Assemble the pages of the reference, for the names in `tools.public_names`.

`extension` finds the names again by their form: a heading that is code, or a member's name as bold code.
"""

import ast
import dataclasses
import re
import textwrap
from collections.abc import Iterator

from holdfast.core.locks.several import SET_OPTIONS

from .. import public_names
from . import command, environment, limits, topics
from .catalog import Catalog, Entry, definition
from .docstrings import markdown
from .signatures import Signature, constructor
from .source import Definition

GENERATED = "<!-- Written from the source by `make reference`. -->"
ASYNCIO = """\
## asyncio and trio

With these names, write `async with` for `with`, and `async for` for `for`. What the blocking API says of threads holds
for tasks, and methods return the classes of `holdfast.aio`. Only the other differences are described here."""


class Section:
    """The Markdown of one public name."""

    def __init__(self, catalog: Catalog, entry: Entry) -> None:
        self._catalog = catalog
        self._entry = entry

    def paragraphs(self) -> Iterator[str]:
        entry = self._entry
        yield f"{'###' if entry.is_aio else '##'} `{entry.path}`"
        if entry.twin:
            yield from self._differences(Section(self._catalog, self._catalog.entries[entry.twin]))
            return
        described, attributes = with_attributes(entry)
        yield from self._in_full(described)
        if attributes:
            yield "Attributes:"
            yield "\n".join(self._bullet(member, self._text(member)) for member in attributes)
        for name in entry.methods_with_headings():
            yield f"### `{entry.name}.{name}`"
            yield from self._in_full(entry.members[name])

    def link(self, name: str, path: str | None = None) -> str:
        """Return ``name`` as code, with a link if the reference describes it."""
        address = self._catalog.address(path or name, self._entry)
        return f"[`{name}`]({address.removeprefix(f'{self._entry.page}.md')})" if address else f"`{name}`"

    def _signature(self, described: Definition) -> Signature:
        return Signature(self._catalog, self._entry, described)

    def _text(self, described: Definition) -> list[str]:
        docstrings = [described.doc, lock_options(f"{self._entry.path}.{described.name}")]
        if described.is_class:
            if self._entry.is_constructed and (method := constructor(described)):
                docstrings.append(method.doc)
            if bases := [*filter(None, [self._entry.base]), *builtin_errors(described)]:
                docstrings.append(f"A subclass of {' and '.join(f'`{base}`' for base in bases)}.")
        return [paragraph for docstring in docstrings for paragraph in markdown(docstring, self.link)]

    def _types(self, signature: Signature, text: list[str]) -> list[str]:
        """Return a sentence with links to the types of a signature, unless ``text`` has these links already."""
        links = [self.link(name, path) for name, path in signature.types.items() if path != self._entry.path]
        missing = [link for link in links if link not in "".join(text)]
        return [f"See {', '.join(missing)}."] if missing else []

    def _in_full(self, described: Definition) -> list[str]:
        signature = self._signature(described)
        text = self._text(described)
        says_more_than_the_heading = signature.line() != f"class {self._entry.name}"
        block = [signature.block()] if says_more_than_the_heading else []
        return [*block, *text, *self._types(signature, text)]

    def _bullet(self, member: Definition, text: list[str]) -> str:
        signature = self._signature(member)
        declaration = signature.line().replace("\n", " ")
        if not member.is_call():
            declaration = declaration.removeprefix(member.name).removeprefix(": ")
        head = f"**`{member.name}`**" + (f" (`{declaration}`)" if declaration else "")
        first, *others = text or [""]
        summary = " ".join([first, *self._types(signature, text)]).strip()
        body = "\n\n".join([f"{head}: {summary}" if summary else head, *others])
        return "- " + textwrap.indent(body, "  ").lstrip()

    def _differences(self, blocking: Section) -> Iterator[str]:
        """Yield what a twin does not share with the blocking API."""
        ours = self._entry.definition
        theirs = blocking._entry.definition
        yield f"Like {self.link(blocking._entry.path)}."
        signature = self._signature(ours)
        text = self._new_text(ours, blocking._text(theirs))
        if ours.is_call() or _gist(signature.line()) != _gist(blocking._signature(theirs).line()):
            text = [signature.block(), *text, *self._types(signature, text)]
        yield from text
        if bullets := self._member_differences(blocking):
            yield "\n".join(bullets)

    def _member_differences(self, blocking: Section) -> list[str]:
        awaited: list[str] = []
        unchanged: list[str] = []
        bullets: list[str] = []
        for name, member in self._entry.members.items():
            theirs = blocking._entry.members.get(name)
            text = self._new_text(member, blocking._text(theirs) if theirs else [])
            line = self._signature(member).line()
            if text or not theirs or line.replace("async def", "def") != blocking._signature(theirs).line():
                bullets.append(self._bullet(member, text))
            else:
                link = self.link(name, f"{blocking._entry.path}.{name}")
                (awaited if "async def" in line else unchanged).append(f"**{link}**")
        absent = [f"`{name}`" for name in blocking._entry.members if not self._catalog.address(name, self._entry)]
        groups = {"With `await`": awaited, "As in the blocking API": unchanged, "Only in the blocking API": absent}
        return [f"- {title}:\n  " + ",\n  ".join(links) for title, links in groups.items() if links] + bullets

    def _new_text(self, described: Definition, known: list[str]) -> list[str]:
        gists = set(map(_gist, known))
        return [paragraph for paragraph in self._text(described) if _gist(paragraph) not in gists]


def with_attributes(entry: Entry) -> tuple[Definition, list[Definition]]:
    """Return the definition of an entry, and its attributes. A list of these that ends its docstring moves to them."""
    attributes = {name: member for name, member in entry.members.items() if not member.is_call()}
    summary, _, last_paragraph = entry.definition.doc.rpartition("\n\n")
    moved: list[Definition] = []
    for text in re.split(r"\n(?=- )", last_paragraph):
        bullet = re.fullmatch(r"- ``(\w+)``: (.*)", text.replace("\n  ", "\n"), re.DOTALL)
        if not bullet or bullet[1] not in attributes or attributes[bullet[1]].doc:
            return entry.definition, list(attributes.values())
        moved.append(dataclasses.replace(attributes[bullet[1]], doc=bullet[2]))
    others = [member for name, member in attributes.items() if all(name != listed.name for listed in moved)]
    return dataclasses.replace(entry.definition, doc=summary), [*moved, *others]


def _gist(text: str) -> str:
    """Return a text without what differs between the APIs by rule, as `ASYNCIO` tells the reader."""
    text = re.sub(r"\]\(.*?\)|\b(async|await|an?)\b|\bAsync", "", text)
    return re.sub(r"\W", "", text.replace("task", "thread"))


def builtin_errors(kind: Definition) -> list[str]:
    """Return those of Python's own exceptions that are bases of a class, since they catch it too."""
    assert isinstance(kind.node, ast.ClassDef)
    names = map(kind.module.text, kind.node.bases)
    return [name for name in names if name.endswith(("Error", "Exception")) and not kind.module.find(name)]


def lock_options(path: str) -> str:
    """Return the bullets of `LockOptions` that stand beside a call. Other calls with these options link to them."""
    if path not in ("holdfast.Client.lock", "holdfast.Client.locks"):
        return ""
    _summary, *bullets = definition("holdfast.LockOptions").doc.split("\n- ")
    if path == "holdfast.Client.locks":
        bullets = [bullet for bullet in bullets if bullet.split("``")[1] in SET_OPTIONS]
    return "\n".join(f"- {bullet}" for bullet in bullets)


def page_paragraphs(catalog: Catalog, page: public_names.Page) -> Iterator[str]:
    entries = [entry for entry in catalog.entries.values() if entry.page == page.name]
    first_of_aio = next((entry for entry in entries if entry.is_aio), None)
    contents = [Section(catalog, entry).link(entry.name, entry.path) for entry in entries if not entry.is_aio]
    if first_of_aio:
        contents.append("[asyncio and trio](#asyncio-and-trio)")
    yield from (f"# Reference: {page.title}", GENERATED, " ·\n".join(contents))
    for entry in entries:
        if entry is first_of_aio:
            yield ASYNCIO
        yield from Section(catalog, entry).paragraphs()


def most_used_paragraphs(catalog: Catalog) -> Iterator[str]:
    """Yield the first page of the reference. Raises `LookupError` for a name that has no section."""
    rows = ["| name | use it to |", "| --- | --- |"]
    for name, purpose in public_names.MOST_USED.items():
        path = f"holdfast.{name}"
        address = catalog.address(path, catalog.entries["holdfast.connect"])
        if address is None:
            raise LookupError(f"{path} has no section: correct it in tools/public_names.py")
        rows.append(f"| [`{path.replace('holdfast.Client.', 'hf.')}`]({address}) | {purpose} |")
    yield from ("# Reference: The most used names", GENERATED, "\n".join(rows))
    yield "Most programs need no more. [The other pages](../index.md#reference) have all names."


def written() -> dict[str, str]:
    """Return the Markdown of all pages, by the names of their files."""
    catalog = Catalog()
    pages = {"most-used.md": list(most_used_paragraphs(catalog))}
    pages |= {f"{page.name}.md": list(page_paragraphs(catalog, page)) for page in public_names.PAGES}
    pages["command.md"] = ["# Reference: The command", GENERATED, *command.sections()]
    pages["environment.md"] = ["# Reference: Environment variables", GENERATED, *environment.paragraphs()]
    pages["limits.md"] = ["# Reference: Size limits", GENERATED, *limits.paragraphs()]
    for topic in topics.TOPICS:
        pages[f"{topic.name}.md"] = [f"# Reference: {topic.title}", GENERATED, *topics.paragraphs(catalog, topic)]
    return {name: "\n\n".join(parts) + "\n" for name, parts in pages.items()}
