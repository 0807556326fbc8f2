"""Translated pages know from which text of their original they were made."""

import re
from pathlib import Path

import pytest

from tests.support.pages import blocks
from tools import translations


def test_a_translation_is_outdated_when_its_original_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(translations, "ROOT", tmp_path)
    monkeypatch.setattr(translations, "TRANSLATED", tmp_path / "docs" / "zh")
    (tmp_path / "docs" / "zh").mkdir(parents=True)
    for name in ("README.md", "README.zh.md", "docs/locks.md", "docs/zh/locks.md"):
        (tmp_path / name).write_text(f"{name}\n")
    assert len(translations.outdated()) == 2
    monkeypatch.setattr("sys.argv", ["translations", "--write"])
    assert translations.main() == 0
    assert translations.main() == 0, "to write it twice adds no second mark"
    assert (tmp_path / "docs/zh/locks.md").read_text().count("translated from docs/locks.md") == 1
    (tmp_path / "docs/locks.md").write_text("changed\n")
    monkeypatch.setattr("sys.argv", ["translations"])
    assert translations.main() == 1
    assert translations.outdated() == [tmp_path / "docs/zh/locks.md"]


def test_each_translation_has_an_original_and_a_mark() -> None:
    for page in translations.pages():
        assert translations.original_of(page).exists()
        assert translations.MARK.search(page.read_text(encoding="utf-8"))


def code_without_comments(page: Path) -> list[tuple[str, str]]:
    """Return the kind and text of each code block. A ``text`` block is output or configuration, and stays whole."""
    comment = re.compile(r"(?m)(^| +)# .*")
    return [(block.kind, block.text if block.kind == "text" else comment.sub("", block.text)) for block in blocks(page)]


@pytest.mark.parametrize("page", translations.pages(), ids=lambda page: page.name)
def test_a_translation_has_the_code_of_its_original(page: Path) -> None:
    assert code_without_comments(page) == code_without_comments(translations.original_of(page))


def yes_no_rows(page: Path, *, yes: str, no: str) -> list[list[bool]]:
    """Return the yes/no cells of each table row that has any."""
    lines = page.read_text(encoding="utf-8").splitlines()
    rows = [[cell.strip(" *") for cell in line.split("|")] for line in lines if line.startswith("|")]
    answers = [[cell == yes for cell in row if cell in (yes, no)] for row in rows]
    return [row for row in answers if row]


@pytest.mark.parametrize("name", ["engines.md", "hashing.md"])
def test_a_translated_feature_table_has_the_answers_of_its_original(name: str) -> None:
    page = translations.TRANSLATED / name
    original = yes_no_rows(translations.original_of(page), yes="yes", no="no")
    assert original
    assert yes_no_rows(page, yes="支持", no="不支持") == original
