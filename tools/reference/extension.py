"""A Sphinx extension that adapts autodoc to holdfast's docstrings and public paths."""

from __future__ import annotations

import inspect
import re

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx

import holdfast
from holdfast.core.locks.several import SET_OPTIONS

from .. import public_names
from .pages import definition

PUBLIC = public_names.paths()
OWN_TYPE = re.compile(r"(?P<module>(?:holdfast|aio|sync|core)\.(?:[a-z_0-9]+\.)*)?(?P<name>[A-Z]\w*)(?P<member>\.\w+)?")
BEFORE_EXAMPLE = re.compile(r"^(\S.*?):*\n\n(?= {4})", re.MULTILINE)

DESCRIBED_BY = {
    "AnyHook": "Hook",
    "CommonLockOptions": "LockOptions",
    "HasToken": "token_of",
    "LeaseBase": "Lease",
    "PlacementView": "Placement",
    "RouteHook": "RouteEvent",
}
"""For types that have no section of their own, the public name to which they link."""

OPTIONS = {"Unpack[LockOptions]": tuple(holdfast.LockOptions.__annotations__), "Unpack[CommonLockOptions]": SET_OPTIONS}
"""The options that a call accepts, by the annotation of its ``**options``. Only ``locks()`` has the second."""


def option_bullets(names: tuple[str, ...]) -> str:
    """Return those bullets of the docstring of `LockOptions` that describe ``names``."""
    _summary, *bullets = inspect.cleandoc(holdfast.LockOptions.__doc__ or "").split("\n- ")
    return "\n".join(f"- {bullet}" for bullet in bullets if bullet.split("``")[1] in names)


def complete_docstring(app: Sphinx, what: str, path: str, found: object, options: object, lines: list[str]) -> None:
    """Mark indented examples as code, and list the options of locks below each call that takes them."""
    # autodoc looks for a variable's docstring only in the module that exports the variable.
    text = definition(path).doc if what == "data" else "\n".join(lines)
    text = BEFORE_EXAMPLE.sub(lambda before: before[0].replace("::\n", ":\n") + "::\n\n", text)
    if inspect.isfunction(found) and (accepted := OPTIONS.get(found.__annotations__.get("options", ""))):
        text += f"\n\n{option_bullets(accepted)}"
    lines[:] = [*text.splitlines(), ""]


def mend_signature(
    app: Sphinx, what: str, path: str, found: object, options: object, parameters: str | None, result: str | None
) -> tuple[str, str | None] | None:
    """Spell defaults and each `ParamSpec` as Python. Sphinx cannot parse their ``repr``, and would link no type."""
    if not parameters or not re.search("~P|<object|<class", parameters):
        return None
    parameters = re.sub(r"<class '([\w.]+)'>", r"\1", parameters.replace("<object object>", "..."))
    parameters = re.sub(r"(\w+): ~typing\.~P", r"\1: P.\1", parameters)
    return parameters.replace("[~P]", "P"), result


def simplify_signatures(app: Sphinx, domain: str, kind: str, content: addnodes.desc_content) -> None:
    """Remove what would mislead a reader. This edits nodes, since autodoc passes no overload to `mend_signature`."""
    description = content.parent
    first, *overloads = (child for child in description.children if isinstance(child, addnodes.desc_signature))
    if overloads and "Skipping" in first.astext():
        # This overload is for type checkers, and makes on_busy look required. Its node stays, for it has the anchor.
        first[:] = overloads[0].children
        description.remove(overloads[0])
    for parameter in list(first.findall(addnodes.desc_parameter)):
        if parameter.astext().endswith(": Never"):  # it only catches other libraries' arguments, to refuse them
            parameter.parent.remove(parameter)
    for link in list(description.findall(addnodes.pending_xref)):
        siblings = link.parent.children
        position = siblings.index(link)
        around = "".join(node.astext() for node in siblings[position - 2 : position + 2])
        if around == "[[P]":  # Sphinx writes Callable[P, R] as Callable[[P], R], which means a single argument
            siblings[position - 1 : position + 2] = [link]


def public_path(name: str, *, awaited: bool) -> str | None:
    """Return the public path of a class. Of two twins, choose that of `holdfast.aio` if ``awaited`` is true."""
    name = DESCRIBED_BY.get(name, name)
    paths = [path for path in PUBLIC if path.endswith(f".{name}")]
    return max(paths, key=lambda path: path.startswith("holdfast.aio.") == awaited, default=None)


def link_public_paths(app: Sphinx, domain: str, kind: str, content: addnodes.desc_content) -> None:
    """Point the types in an object's description to their public paths, instead of the modules that define them."""
    description = content.parent
    signature = next(description.findall(addnodes.desc_signature))
    for link in description.findall(addnodes.pending_xref):
        in_signature = isinstance(link[0], nodes.Text)
        full_path = f"holdfast.{link['reftarget']}"
        if not in_signature and "." in link["reftarget"] and full_path in PUBLIC:  # such as `aio.connect`
            link["reftarget"] = full_path
        target = OWN_TYPE.fullmatch(link["reftarget"])
        if not target or link["reftarget"] in PUBLIC:
            continue
        module = target["module"] or signature["module"]
        member = target["member"] or ""
        if path := public_path(target["name"], awaited="aio" in module.split(".")):
            link["reftarget"] = path + member
            link["reftype"] = "obj"
        if in_signature:
            link[0] = nodes.Text(target["name"] + member)


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("autodoc-process-docstring", complete_docstring)
    app.connect("autodoc-process-signature", mend_signature)
    app.connect("object-description-transform", simplify_signatures)
    app.connect("object-description-transform", link_public_paths)
    return {"parallel_read_safe": True}
