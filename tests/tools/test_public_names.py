"""A public name is listed once, and the packages' exports follow from that list."""

import sys

import pytest

from tools import public_names


def test_a_new_blocking_class_is_exported_for_programs_and_type_checkers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(
        public_names.PAGES, public_names.Page("new", "New"), [public_names.both_apis("newest", "Newest*")]
    )
    texts = public_names.init_files()
    blocking = texts[public_names.PACKAGE / "sync" / "__init__.py"]
    assert '"newest": "Newest",' in blocking
    assert "from .newest import Newest as Newest" in blocking
    assert "from .sync import Newest as Newest" in texts[public_names.PACKAGE / "__init__.py"]


def test_the_check_fails_while_a_listed_name_is_not_exported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["public_names", "--check"])
    public_names.main()
    monkeypatch.setitem(public_names.PAGES, public_names.Page("new", "New"), [public_names.top("model", "Newest")])
    with pytest.raises(SystemExit, match="out of date"):
        public_names.main()
