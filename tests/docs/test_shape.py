"""Guides begin with an example, the index leads to every page, and only the pages of releases name commits."""

import re

import pytest

from tests.support import ROOT
from tests.support.pages import PAGES, blocks

DOCS = ROOT / "docs"
SHORT_PATH = ["tutorial", "high-availability", "locks", "fencing", "once", "election", "partitions", "hashing"]
NO_GUIDES = {
    *("index", "tutorial", "recipes", "shop", "troubleshooting", "errors", "choosing"),
    *("redis", "postgres", "sqlite", "etcd-zookeeper", "document-stores"),
    *("processes", "pause", "least-privilege", "platforms"),
}
"""Pages for looking something up, such as those of the engines, and pages that tell one story."""
GUIDES = [page for page in sorted([*DOCS.glob("*.md"), *DOCS.glob("integrations/*.md")]) if page.stem not in NO_GUIDES]


def links(page):
    """Return the files that a page links to, in the order of their first links."""
    targets = re.findall(r"\]\(([^)#:]+\.md)", page.read_text("utf-8"))
    return list(dict.fromkeys((page.parent / target).resolve() for target in targets))


@pytest.mark.parametrize("guide", GUIDES, ids=lambda page: page.stem)
def test_a_guide_begins_with_an_example(guide):
    text = guide.read_text("utf-8")
    second_heading = [text.count("\n", 0, found.start()) for found in re.finditer(r"\n## ", text)][1]
    # A block that cannot run here, such as one that needs Redis, says which test runs it.
    assert any(block.line <= second_heading for block in blocks(guide))


@pytest.mark.parametrize("name", [name for name in SHORT_PATH if name not in NO_GUIDES])
def test_a_guide_of_the_short_path_ends_with_mistakes_and_links(name):
    headings = re.findall(r"^## (.*)", (DOCS / f"{name}.md").read_text("utf-8"), re.MULTILINE)
    assert [headings[0], *headings[-2:]] == ["Example", "Common mistakes", "See also"]


def test_the_index_shows_the_short_path_first():
    pages = [page.stem for page in links(DOCS / "index.md") if page.parent == DOCS]
    assert pages[: len(SHORT_PATH)] == SHORT_PATH


def test_the_index_lists_every_guide_and_every_page_of_the_reference():
    pages = {*DOCS.glob("*.md"), *DOCS.glob("integrations/*.md"), *DOCS.glob("reference/**/*.md")}
    assert pages - {DOCS / "index.md", *links(DOCS / "index.md")} == set()


def test_only_the_pages_of_releases_name_the_commits_of_releases():
    releases = {DOCS / "project" / "releases.md", ROOT / "tests" / "releases" / "previews.md"}
    commits = {commit for page in releases for commit in re.findall(r"`([0-9a-f]{7,8})`", page.read_text("utf-8"))}
    assert len(commits) >= 4
    naming = [page for page in PAGES if any(commit in page.read_text("utf-8") for commit in commits)]
    assert naming == [DOCS / "project" / "releases.md"]


def test_no_example_opens_a_file_at_the_root_of_the_file_system():
    """SQLAlchemy reads ``sqlite:///locks.db`` as a relative path, but holdfast reads it as ``/locks.db``."""
    at_root = re.compile(r"""(?:connect\(f?"|HOLDFAST_URL=|--engine )sqlite:///[\w.-]+\.db""")
    assert [page.name for page in PAGES for block in blocks(page) if at_root.search(block.text)] == []
