"""The site: README, docs and changelog as they stand, so that a link leads where it leads in the repository.

``make docs`` builds it from the project's folder into build/docs. A new page appears by itself, in the first part below
whose pattern has it.
"""

from __future__ import annotations

import importlib
import inspect
import re
import shutil
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import click
from sphinx.application import Sphinx

import holdfast
from holdfast.cli.main import holdfast as command

PARTS = {
    "Start": ["docs/tutorial", "docs/choosing", "docs/index", "README.*"],
    "Tasks": [],  # what no other part has
    "Operations": [
        *("docs/connecting", "docs/redis", "docs/postgres", "docs/etcd-zookeeper", "docs/sqlite"),
        *("docs/stores", "docs/doctor", "docs/least-privilege", "docs/observing", "docs/store-servers"),
    ],
    "Code": ["docs/integrations/*", "docs/errors", "docs/testing", "docs/migrating"],
    "Reference": ["docs/reference/*"],
    "Measured": ["docs/measured/*"],
    "For contributors": ["docs/project/*", "[A-Z]*", "tests/*"],
}

project = "holdfast"
copyright = "the holdfast maintainers"
version = release = holdfast.__version__

root_doc = "README"
include_patterns = ["*.md", "docs/**.md", "tests/**/README.md"]
exclude_patterns = [".*", "bench", "build", "dist", "examples", "src"]  # not even walked through
extensions = ["myst_parser", "sphinx.ext.autodoc"]
suppress_warnings = ["ref.python"]  # a name that both APIs have: the nearer one is meant

html_theme = "furo"
html_title = "holdfast"
html_show_sphinx = False
html_copy_source = False
html_static_path = ["site.css"]
html_css_files = ["site.css"]

myst_heading_anchors = 4
smartquotes = False
default_role = "py:obj"
autodoc_default_options = {"exclude-members": "session"}
autodoc_member_order = "bysource"
autodoc_typehints_format = "short"
autodoc_preserve_defaults = True
python_use_unqualified_type_names = True


def list_pages(app: Sphinx, name: str, source: list[str]) -> None:
    """Add all pages to the table of contents, which belongs to the README, in parts."""
    if name != root_doc:
        return
    left = sorted(app.env.found_docs - {root_doc}, key=lambda page: (not page.endswith("/index"), page))
    parts: dict[str, list[str]] = {}
    for part, patterns in PARTS.items():
        parts[part] = [page for pattern in patterns for page in left if fnmatchcase(page, pattern)]
        left = [page for page in left if page not in parts[part]]
    parts["Topics"] = left
    for part, pages in parts.items():
        if pages:
            source[0] += "\n".join(
                ["\n\n```{toctree}", ":hidden:", ":titlesonly:", f":caption: {part}", *pages, "```\n"]
            )


def add_command_help(app: Sphinx, name: str, source: list[str]) -> None:
    """Write the help texts of `holdfast` and all its commands into their reference page."""
    if name != "docs/reference/command":
        return

    def add_help(command: click.Command, context: click.Context, level: int) -> None:
        context.max_content_width = context.terminal_width = 100
        source[0] += f"\n{'#' * level} {context.command_path}\n\n```text\n{command.get_help(context)}\n```\n"
        if isinstance(command, click.Group):
            for verb in command.list_commands(context):
                inner = command.get_command(context, verb)
                assert inner is not None
                add_help(inner, click.Context(inner, context, verb), min(level + 1, 3))

    add_help(command, click.Context(command, info_name="holdfast"), 2)


def edit_docstring(app: Sphinx, what: str, name: str, it: Any, options: Any, lines: list[str]) -> None:
    """Drop a docstring of `holdfast.aio` that only repeats the one of `holdfast.sync`, and turn names into links."""
    api, _, path = name.removeprefix("holdfast.").partition(".")
    if name == "holdfast.aio":
        lines.clear()  # this text is for developers of holdfast
    elif api == "aio":
        home = "holdfast.store.client.blocking" if path.startswith("ShardedStore") else "holdfast.sync"
        twin: Any = importlib.import_module(home)
        for part in path.split("."):
            twin = getattr(twin, part, None)
        if inspect.getdoc(twin) == inspect.getdoc(it):
            lines[:] = [""]
    lines[:] = [re.sub(r"(?<!`)`([A-Za-z_][\w.]*)`(?!`)", r"`.\1`", line) for line in lines]


def hide_constructor(
    app: Sphinx, what: str, name: str, it: Any, options: Any, signature: str | None, returns: str | None
) -> tuple[str, None] | None:
    """Hide the arguments of classes that users do not create themselves, because a client creates them."""
    made = (
        what == "class"
        and name.startswith(("holdfast.sync.", "holdfast.aio."))
        and not name.endswith(("Both", "Store"))
    )
    return ("", None) if made else None


def open_with_readme(app: Sphinx, failure: Exception | None) -> None:
    if app.builder.name == "html" and failure is None:
        shutil.copy(Path(app.outdir) / f"{root_doc}.html", Path(app.outdir) / "index.html")


def setup(app: Sphinx) -> None:
    app.connect("source-read", list_pages)
    app.connect("source-read", add_command_help)
    app.connect("autodoc-process-docstring", edit_docstring)
    app.connect("autodoc-process-signature", hide_constructor)
    app.connect("build-finished", open_with_readme)
