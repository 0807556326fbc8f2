"""The documentation's site can be built."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import ROOT

BARE = ("-D", "html_theme=basic")
"""The other one takes a third of the time, and says nothing of the pages."""


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_site_is_built_without_a_warning(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "sphinx", "-q", "-W", "--keep-going", *BARE, "-c", "docs", ".", str(tmp_path)],
        check=False,
        cwd=ROOT,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    assert "holdfast.connect" in (tmp_path / "docs/reference/locks.html").read_text("utf-8")
    assert (tmp_path / "index.html").exists()
