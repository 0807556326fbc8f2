"""A package whose path looks public is either promised by the manual, or says that it is internal."""

import ast
import re

from tests.support import ROOT


def test_exactly_the_packages_that_no_version_promises_say_that_they_are_internal() -> None:
    page = (ROOT / "docs" / "upgrading.md").read_text()
    promises = page.partition("## What a version promises")[2].partition("\n## ")[0]
    public = re.findall(r"`(holdfast[\w.]*)`", promises)
    public_with_modules = tuple(re.findall(r"the modules of `([\w.]+)`", promises))
    unpromised = set()
    marked = set()
    for file in (ROOT / "src/holdfast").rglob("__init__.py"):
        package = ".".join(file.parent.relative_to(ROOT / "src").parts)
        if "._" in package:
            continue
        if package not in public and not package.startswith(public_with_modules):
            unpromised.add(package)
        if (ast.get_docstring(ast.parse(file.read_text())) or "").startswith("Internal"):
            marked.add(package)
    assert "holdfast.core" in marked
    assert marked == unpromised
