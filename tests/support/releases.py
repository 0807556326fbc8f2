"""The code of earlier releases, which is unpacked from the archives in tests/releases."""

from __future__ import annotations

import contextlib
import os
import tempfile
import zipfile
from pathlib import Path

from tests.support import ROOT

RELEASES = ("preview1", "preview2", "preview3", "0.1.0", "0.2.0", "0.3.0", "0.4.0")
"""Oldest first. The tests of upgrades run beside each."""

UNPACKED = ROOT / "build" / "releases"


def since(release: str) -> tuple[str, ...]:
    """Return this release and the later ones."""
    return RELEASES[RELEASES.index(release) :]


def unpack(release: str) -> str:
    """Return a folder with the code of a release. Python would compile the files of an archive at every start."""
    source = ROOT / "tests" / "releases" / f"{release}.zip"
    folder = UNPACKED / f"{release}-{source.stat().st_size}"
    if not folder.exists():
        UNPACKED.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=UNPACKED) as draft, zipfile.ZipFile(source) as zipped:
            zipped.extractall(Path(draft, "code"))
            with contextlib.suppress(OSError):  # another worker was faster
                Path(draft, "code").rename(folder)
    return str(folder)


def launcher(release: str) -> tuple[str, ...]:
    """Return the start of a command whose Python imports this release."""
    return ("env", f"PYTHONPATH={unpack(release)}")


def running_release() -> str | None:
    """Return the release that the programs of tests/programs are running on, or None if that is today's code."""
    return os.environ.get("HOLDFAST_PROGRAMS_RELEASE")
