"""Translated pages know from which text of their original they were made."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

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


def test_the_chinese_tables_of_engines_have_the_measured_figures():
    def figures(page):
        text = (translations.ROOT / page).read_text("utf-8")
        return re.findall(r"\| (\d[\d,.]*(?: [µm]s)?) (?=\|)", text)

    assert figures("docs/zh/choosing.md") == figures("docs/choosing.md") != []
