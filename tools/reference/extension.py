"""A Sphinx extension that declares the names on the pages of the reference as Python objects.

Each gets an anchor such as ``#holdfast.Lock.acquire``, and a place in the search, the index and ``objects.inv``.
"""

import functools
from collections.abc import Iterator

from docutils import nodes
from pygments.lexers.python import PythonLexer
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.transforms import SphinxTransform

from .catalog import ENTRY_POINTS, Catalog, Entry
from .source import Definition

catalog = functools.cache(Catalog)


def kind_of_entry(found: Definition) -> str:
    if found.is_class:
        return "exception" if any(kind.name == "HoldfastError" for kind in found.lineage()) else "class"
    return "data" if found.is_variable else "function"


def kind_of_member(found: Definition) -> str:
    if found.is_variable:
        return "attribute"
    return "method" if found.is_call() else "property"


def objects(section: nodes.section, entry: Entry) -> Iterator[tuple[str, str, nodes.Element]]:
    """Yield the path, the kind and the node of an entry and each of its members."""
    yield entry.path, kind_of_entry(entry.definition), section
    places: dict[str, nodes.Element] = {bold.astext(): bold for bold in section.findall(nodes.strong)}
    for inner in section.findall(nodes.section, include_self=False):
        places[inner[0].astext().rpartition(".")[2]] = inner
    for name, member in entry.members.items():
        if name in places:  # a new member is missing until `make reference` has run
            yield f"{entry.path}.{name}", kind_of_member(member), places[name]


def declare(environment: BuildEnvironment, section: nodes.section, entry: Entry) -> None:
    python = environment.get_domain("py")
    index = addnodes.index(entries=[])
    for path, kind, node in objects(section, entry):
        node["ids"].insert(0, path)
        python.note_object(path, kind, path)
        owner, _, name = path.rpartition(".")
        index["entries"].append(("single", f"{name} ({kind} of {owner})", path, "", None))
    section.append(index)
    defined_as = f"{entry.definition.module.name}.{entry.definition.name}"
    if entry.definition.is_class and defined_as != entry.path:  # autodoc looks this up for a user's annotation
        python.note_object(defined_as, kind_of_entry(entry.definition), entry.path, aliased=True)
    package = entry.path.rpartition(".")[0]
    if ENTRY_POINTS.get(package) == entry.path:
        section["ids"].append(f"module-{package}")
        python.note_module(package, f"module-{package}", synopsis="", platform="", deprecated=False)


class DeclareObjects(SphinxTransform):
    default_priority = 800  # before Sphinx collects the index and the table of contents

    def apply(self) -> None:
        for section in list(self.document.findall(nodes.section)):
            entry = catalog().entries.get(section[0].astext())
            if entry and self.env.docname == f"docs/reference/{entry.page}":
                declare(self.env, section, entry)


def setup(app: Sphinx) -> dict[str, bool]:
    app.add_lexer("pyi", PythonLexer)  # Pygments before 2.19 lacks this name
    app.add_transform(DeclareObjects)
    return {"parallel_read_safe": True}
