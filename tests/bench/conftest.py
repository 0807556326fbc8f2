import shutil
from pathlib import Path

import pytest

from bench.common import pages


@pytest.fixture
def measured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A copy of bench/results, into which the benches write during the test."""
    copy = shutil.copytree(pages.FOLDER, tmp_path / "measured")
    monkeypatch.setattr(pages, "FOLDER", copy)
    return copy
