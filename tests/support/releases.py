"""The code of earlier releases, which Python imports from the archives in tests/releases."""

from __future__ import annotations

import os

from tests.support import ROOT

RELEASES = ("preview1", "preview2", "preview3", "0.1.0", "0.2.0", "0.3.0")
"""Oldest first. The tests of upgrades run beside each."""


def since(release: str) -> tuple[str, ...]:
    """Return this release and the later ones."""
    return RELEASES[RELEASES.index(release) :]


def archive(release: str) -> str:
    return str(ROOT / "tests" / "releases" / f"{release}.zip")


def launcher(release: str) -> tuple[str, ...]:
    """Return the start of a command whose Python imports this release."""
    return ("env", f"PYTHONPATH={archive(release)}")


def running_release() -> str | None:
    """Return the release that the programs of tests/programs are running on, or None if that is today's code."""
    return os.environ.get("HOLDFAST_PROGRAMS_RELEASE")
