"""The manual is short, its index leads to every page, and the examples' paths are those that a reader means."""

import re

from tests.support import ROOT
from tests.support.pages import PAGES, blocks
from tools.reference.pages import written

DOCS = ROOT / "docs"


def links(page):
    """Return the files that a page links to, in the order of their first links."""
    targets = re.findall(r"\]\(([^)#:]+\.md)", page.read_text("utf-8"))
    return list(dict.fromkeys((page.parent / target).resolve() for target in targets))


def test_the_index_lists_every_guide_and_every_page_of_the_reference():
    pages = {*DOCS.glob("*.md"), *DOCS.glob("integrations/*.md"), *DOCS.glob("reference/**/*.md")}
    assert pages - {DOCS / "index.md", *links(DOCS / "index.md")} == set()


def test_the_english_pages_that_are_written_by_hand_have_at_most_36000_words():
    generated = {DOCS / "reference" / name for name in written()}
    pages = set(DOCS.rglob("*.md")) - generated - set(DOCS.glob("zh/*.md"))
    assert DOCS / "reference" / "messages.md" in pages
    assert sum(len(page.read_text("utf-8").split()) for page in pages) <= 36_000


def test_the_guides_have_fewer_than_28000_words():
    guides = [*DOCS.glob("*.md"), *DOCS.glob("integrations/*.md")]
    assert DOCS / "locks.md" in guides
    assert sum(len(page.read_text("utf-8").split()) for page in guides) < 28_000


def test_no_example_opens_a_file_at_the_root_of_the_file_system():
    """SQLAlchemy reads ``sqlite:///locks.db`` as a relative path, but holdfast reads it as ``/locks.db``."""
    at_root = re.compile(r"""(?:connect\(f?"|HOLDFAST_URL=|--engine )sqlite:///[\w.-]+\.db""")
    assert [page.name for page in PAGES for block in blocks(page) if at_root.search(block.text)] == []


def test_every_page_that_the_source_names_exists_with_its_heading():
    """Error messages and help texts give addresses such as ``docs/engines.md#tls``, which the site does not check."""
    sources = (ROOT / "src" / "holdfast").rglob("*.py")
    address = re.compile(r"\b((?:docs|bench|tests|simulator)/[\w/-]+\.md)(?:#([\w-]+))?")
    named = {found for file in sources for found in address.findall(file.read_text("utf-8"))}
    assert ("docs/engines.md", "tls") in named
    for path, anchor in named:
        headings = re.findall(r"(?m)^#+ (.*)", (ROOT / path).read_text("utf-8"))
        anchors = [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]
        assert not anchor or anchor in anchors, f"{path} has no heading for #{anchor}"
